//! When a message may go out, as far as its account is concerned.
//!
//! Problem: each chat sends by itself, and what a platform limits, or refuses, is the account. A thousand
//! chats that each learn of a limit, or of a token that was withdrawn, make a thousand calls in vain, and go on.
//! Idea: one gate an account. It hands out moments to send at, by the [`Pace`] that the provider states; and where
//! a person has to change something, it closes and lets one message through now and then, to see.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::bot::runtime::services::{Phase, Services};
use crate::clock::BootInstant;
use crate::provider::{Pace, Provider, Rate, SendError};
use crate::types::ChatKey;

/// How long a gate is closed at first, and at most, before one message is let through to see.
const CLOSED: Duration = Duration::from_secs(5);
const CLOSED_MAX: Duration = Duration::from_secs(60);
/// How long it is believed how many replicas there are.
const COUNTED: Duration = Duration::from_secs(1);
/// Chats of which it is remembered when they were sent to, before those are forgotten that may speak again.
const CHATS_MAX: usize = 4_096;

/// The gates, by provider and account.
#[derive(Debug, Default)]
pub(crate) struct Gates {
    // Held for a look.
    accounts: Mutex<HashMap<(String, String), Account>>,
    /// How many replicas send, as of when.
    replicas: Mutex<Option<(BootInstant, u32)>>,
}

#[derive(Debug, Default)]
struct Account {
    all: Moments,
    chats: HashMap<String, Moments>,
    /// Nothing goes out before; after it, one.
    closed_until: Option<BootInstant>,
    /// Nothing goes out before: the platform said wait.
    paused_until: Option<BootInstant>,
    /// How often it was closed without anything going out since.
    closings: u32,
    /// The last chat that was refused for what a person has to change.
    refused: Option<String>,
    /// The last chat that was told to wait, and until when.
    waits: Option<(String, BootInstant)>,
    /// Whether it was told that a person has to change something.
    told: bool,
}

/// The last moments at which something went out, or is to: as many as a rate allows.
#[derive(Debug, Default)]
struct Moments(VecDeque<BootInstant>);

impl Moments {
    /// The next moment at or after that one.
    fn next(&mut self, rate: Rate, from: BootInstant) -> BootInstant {
        let most = usize::try_from(rate.most).unwrap_or(usize::MAX);
        while self.0.len() > most {
            self.0.pop_front();
        }
        let full = self.0.len() == most;
        let free = self.0.front().filter(|_| full).map(|first| *first + rate.per);
        let last = self.0.back().copied();
        let at = from.max(free.unwrap_or(from)).max(last.unwrap_or(from));
        if full {
            self.0.pop_front();
        }
        self.0.push_back(at);
        at
    }

    fn is_over(&self, now: BootInstant) -> bool {
        // Longer than any rate is counted by.
        self.0.back().is_none_or(|last| now - *last > CLOSED_MAX)
    }
}

impl Gates {
    /// When a message may go out; or how long to wait before asking again, where nobody may now.
    fn moment(
        &self,
        provider: &str,
        pace: &Pace,
        chat: &str,
        now: BootInstant,
    ) -> Result<BootInstant, Shut> {
        let mut accounts = self.accounts.lock();
        let account = accounts.entry((provider.to_owned(), pace.account.clone())).or_default();
        if let Some(until) = account.paused_until.filter(|until| now < *until) {
            return Err(Shut { wait: until - now, refused: false });
        }
        if let Some(until) = account.closed_until {
            if now < until {
                return Err(Shut { wait: until - now, refused: true });
            }
            // This one is to see; the others wait for what becomes of it.
            account.closed_until = Some(now + account.wait());
        }
        let mut at = now;
        if let Some(rate) = pace.chat {
            if account.chats.len() >= CHATS_MAX {
                account.chats.retain(|_, moments| !moments.is_over(now));
            }
            at = account.chats.entry(chat.to_owned()).or_default().next(rate, at);
        }
        match pace.all {
            Some(rate) => Ok(account.all.next(rate, now).max(at)),
            None => Ok(at),
        }
    }

    /// How many replicas share an account's pace. Each keeps to its part: what one does not use is nobody's, but
    /// together they are never too fast, and none has to ask another.
    fn replicas(&self, services: &Services, now: BootInstant) -> u32 {
        let mut known = self.replicas.lock();
        match *known {
            Some((since, count)) if now < since + COUNTED => count,
            _ => {
                let others = services.coordinator.others().len();
                let count = u32::try_from(others).unwrap_or(u32::MAX).saturating_add(1);
                *known = Some((now, count));
                count
            }
        }
    }

    /// What became of a message that was let through.
    pub(crate) fn ended<T>(
        &self,
        provider: &str,
        pace: &Pace,
        chat: &str,
        sent: &Result<T, SendError>,
        now: BootInstant,
    ) {
        let mut accounts = self.accounts.lock();
        let Some(account) = accounts.get_mut(&(provider.to_owned(), pace.account.clone())) else {
            return;
        };
        match sent {
            Err(SendError::Misconfigured { .. }) => {
                // One chat alone may be at fault itself.
                let others = account.refused.as_ref().is_some_and(|refused| refused != chat);
                account.refused = Some(chat.to_owned());
                if others || account.closed_until.is_some() {
                    account.closings = account.closings.saturating_add(1);
                    account.closed_until = Some(now + account.wait());
                }
            }
            Err(SendError::RateLimited { retry_after }) => {
                let until = now + *retry_after;
                let others = account.waits.replace((chat.to_owned(), until));
                let others = others.is_some_and(|(other, until)| other != chat && until > now);
                if pace.pauses && others {
                    account.paused_until = account.paused_until.max(Some(until));
                }
            }
            // It did not get there, or nothing is known of it: that says nothing of the account.
            Err(
                SendError::Transport { .. }
                | SendError::ProviderNotLeader { .. }
                | SendError::OutcomeUnknown { .. },
            ) => {}
            // Whatever it says of this message, the account is one.
            _ => {
                (account.closed_until, account.refused) = (None, None);
                (account.closings, account.told) = (0, false);
            }
        }
    }

    /// Whether it is to be told that a person has to change something: once, until something goes out.
    pub(crate) fn tell(&self, provider: &str, pace: &Pace) -> bool {
        let mut accounts = self.accounts.lock();
        let account = accounts.entry((provider.to_owned(), pace.account.clone())).or_default();
        !std::mem::replace(&mut account.told, true)
    }
}

impl Account {
    fn wait(&self) -> Duration {
        (CLOSED * 2_u32.saturating_pow(self.closings.saturating_sub(1).min(8))).min(CLOSED_MAX)
    }
}

/// Nobody may send now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shut {
    /// How long to wait before asking again.
    pub(crate) wait: Duration,
    /// Whether a person has to change something first.
    pub(crate) refused: bool,
}

impl Shut {
    /// An error where waiting would be for nothing.
    pub(crate) fn or_refused(self) -> Result<(), SendError> {
        let why =
            "the platform rejects this account; see the earlier error for the cause".to_owned();
        if self.refused { Err(SendError::Misconfigured { why }) } else { Ok(()) }
    }
}

/// Waits until a message may go out. Refused where nobody may for longer, or the bot stops.
pub(crate) async fn pass(
    services: &Arc<Services>,
    provider: &dyn Provider,
    chat: &ChatKey,
) -> Result<(), Shut> {
    let now = services.clock.now();
    let mut pace = provider.pace(chat);
    if !provider.capabilities().exclusive_session {
        let replicas = services.sender.gates.replicas(services, now);
        pace.all = pace.all.map(|rate| rate.shared_by(replicas));
    }
    let at = services.sender.gates.moment(provider.id(), &pace, &chat.chat, now)?;
    if at > now {
        tokio::select! {
            biased;
            () = services.reached(Phase::Cutting) => return Err(Shut { wait: CLOSED, refused: false }),
            () = services.clock.sleep_until(at) => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> BootInstant {
        BootInstant::from_boot(Duration::from_millis(ms))
    }

    fn misconfigured() -> Result<(), SendError> {
        Err(SendError::Misconfigured { why: "the token was withdrawn".to_owned() })
    }

    #[test]
    fn p4_replicas_together_are_no_faster_than_one() {
        let rate = |most, s| Rate::new(most, Duration::from_secs(s));
        assert_eq!(rate(30, 1).shared_by(3), rate(10, 1));
        assert_eq!(rate(31, 1).shared_by(3), rate(10, 1));
        assert_eq!(rate(1, 1).shared_by(3), rate(1, 3), "each in its turn");
        assert_eq!(rate(2, 1).shared_by(4), rate(1, 2));
    }

    #[test]
    fn p4_no_window_holds_more_than_its_rate() {
        let (gates, rate) = (Gates::default(), Rate::per_second(30));
        let pace = Pace::default().all(rate).chat(Rate::new(20, Duration::from_secs(60)));
        let mut moments: Vec<BootInstant> = Vec::new();
        for n in 0..300 {
            moments.push(gates.moment("p", &pace, &format!("c{n}"), at(n)).unwrap());
        }
        assert!(moments.is_sorted());
        for window in moments.windows(31) {
            assert!(window[30] - window[0] >= rate.per, "{window:?}");
        }
        assert_eq!(moments[29], at(29), "what is not too much does not wait");
        // A group, which may hear less.
        let group: Vec<BootInstant> =
            (0..21).map(|_| gates.moment("p", &pace, "group", at(60_000)).unwrap()).collect();
        assert!(group[20] - group[0] >= Duration::from_secs(60), "{group:?}");
        assert!(group[19] - group[0] <= Duration::from_secs(1), "{group:?}");
    }

    /// As the providers say it: 30 a second and 20 a minute in a group, 50 calls a second.
    #[cfg(all(feature = "telegram", feature = "discord"))]
    #[test]
    fn p4_td8_td9_all_chats_together_keep_to_what_telegram_and_discord_allow() {
        use crate::provider::{discord::Discord, telegram::Telegram};
        let chat = |id: &str| ChatKey::new("p", id);
        let (telegram, discord) = (Telegram::new("p", "1:t"), Discord::new("p", "t"));
        let paces = [(telegram.pace(&chat("7")), 30), (discord.pace(&chat("7")), 50)];
        for (pace, most) in paces {
            let gates = Gates::default();
            let go = |n: u32| gates.moment("p", &pace, &n.to_string(), at(0)).unwrap();
            let moments: Vec<BootInstant> = (0..1_500).map(go).collect();
            for window in moments.windows(most + 1) {
                assert!(window[most] - window[0] >= Duration::from_secs(1), "{window:?}");
            }
        }
        let (gates, pace) = (Gates::default(), telegram.pace(&chat("-7")));
        let moments: Vec<BootInstant> =
            (0..21).map(|_| gates.moment("p", &pace, "-7", at(0)).unwrap()).collect();
        assert!(moments[20] - moments[0] >= Duration::from_secs(60));
    }

    #[test]
    fn p4_a_withdrawn_token_ends_the_calls_of_all_chats_and_one_looks_now_and_then() {
        let (gates, pace) = (Gates::default(), Pace::default());
        let go = |chat: &str, ms| gates.moment("p", &pace, chat, at(ms));
        // One alone may be at fault itself.
        assert!(go("a", 0).is_ok());
        gates.ended("p", &pace, "a", &misconfigured(), at(0));
        assert!(go("b", 1).is_ok());
        gates.ended("p", &pace, "b", &misconfigured(), at(1));
        assert!(gates.tell("p", &pace) && !gates.tell("p", &pace), "told once");
        let mut calls = 0;
        for ms in (1..600_000).step_by(100) {
            for chat in ["a", "b", "c", "d"] {
                if go(chat, ms).is_ok() {
                    calls += 1;
                    gates.ended("p", &pace, chat, &misconfigured(), at(ms));
                }
            }
        }
        assert!((8..20).contains(&calls), "{calls} calls in ten minutes");
        // Another account is not concerned; and what goes out opens it for all.
        assert!(gates.moment("p", &Pace::default().account("2"), "a", at(600_000)).is_ok());
        assert!(go("a", 700_000).is_ok() && go("b", 700_000).is_err());
        gates.ended("p", &pace, "a", &Ok(()), at(700_001));
        assert!(go("b", 700_002).is_ok() && gates.tell("p", &pace));
    }

    #[test]
    fn p4_what_says_nothing_of_the_platform_opens_no_gate() {
        let (gates, pace) = (Gates::default(), Pace::default());
        for chat in ["a", "b"] {
            assert!(gates.moment("p", &pace, chat, at(0)).is_ok());
            gates.ended("p", &pace, chat, &misconfigured(), at(0));
        }
        let why = String::new;
        let silent: [SendError; 3] = [
            SendError::Transport { why: why() },
            SendError::OutcomeUnknown { why: why() },
            SendError::ProviderNotLeader { leader: None },
        ];
        for error in silent {
            gates.ended("p", &pace, "a", &Err::<(), _>(error.clone()), at(1));
            assert!(gates.moment("p", &pace, "c", at(2)).is_err(), "{error}");
        }
        // A refusal of this message alone does: the account is one.
        gates.ended("p", &pace, "a", &Err::<(), _>(SendError::Refused { why: why() }), at(1));
        assert!(gates.moment("p", &pace, "c", at(2)).is_ok());
    }

    #[test]
    fn p4_two_chats_that_are_told_to_wait_make_all_wait() {
        let (gates, pace) = (Gates::default(), Pace::default().pauses());
        let wait = |s| Err::<(), _>(SendError::RateLimited { retry_after: Duration::from_secs(s) });
        for chat in ["a", "b"] {
            assert!(gates.moment("p", &pace, chat, at(0)).is_ok());
        }
        gates.ended("p", &pace, "a", &wait(30), at(0));
        assert!(gates.moment("p", &pace, "c", at(1)).is_ok(), "one chat's limit is its own");
        gates.ended("p", &pace, "b", &wait(20), at(2));
        let shut = Shut { wait: Duration::from_millis(19_999), refused: false };
        assert_eq!(gates.moment("p", &pace, "c", at(3)), Err(shut));
        assert!(gates.moment("p", &pace, "c", at(20_002)).is_ok());
    }
}
