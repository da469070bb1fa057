//! What the platform's responses reveal about an account: whether it is rejected or rate limited as a whole.
//!
//! If a token is revoked, a thousand chats would each retry on their own. Instead, the account is closed and one message
//! probes it now and then.

use std::time::Duration;

use crate::clock::BootInstant;
use crate::provider::{ACCOUNT_EVIDENCE, SendError};

/// How long an account is closed at first, and at most, before a message probes it.
const CLOSED: Duration = Duration::from_secs(5);
const CLOSED_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct Health {
    /// No message is sent before this instant. After it, one message probes the account.
    closed_until: Option<BootInstant>,
    /// How often the account was closed since its last successful send.
    closings: u32,
    /// The last chat whose message failed because of the configuration.
    refused: Option<String>,
    /// Whether that failure was reported.
    is_reported: bool,
    /// The recipients that were rate limited since the last successful send: until when, and with how much evidence.
    limited: Vec<(String, BootInstant, u8)>,
}

impl Health {
    /// Returns how much longer the account is closed.
    pub(super) fn closed_for(&self, now: BootInstant) -> Option<Duration> {
        self.closed_until.filter(|until| now < *until).map(|until| until - now)
    }

    /// Records that a send begins. If it probes a closed account, the other messages wait for its result.
    pub(super) fn begin(&mut self, now: BootInstant) {
        if self.closed_until.is_some() {
            self.closed_until = Some(now + self.wait());
        }
    }

    /// Records the result of a send.
    pub(super) fn ended<T>(&mut self, chat: &str, sent: &Result<T, SendError>, now: BootInstant) {
        match sent {
            Err(SendError::Misconfigured { .. }) => {
                // A failure in a single chat may be caused by that chat.
                let others = self.refused.as_ref().is_some_and(|refused| refused != chat);
                self.refused = Some(chat.to_owned());
                if others || self.closed_until.is_some() {
                    self.closings = self.closings.saturating_add(1);
                    self.closed_until = Some(now + self.wait());
                }
            }
            // These do not show whether the platform accepts the account.
            Err(
                SendError::RateLimited { .. }
                | SendError::Transport { .. }
                | SendError::ProviderNotLeader { .. }
                | SendError::OutcomeUnknown { .. },
            ) => {}
            // The platform accepts the account, even if it rejected this message.
            _ => *self = Self::default(),
        }
    }

    /// Records a rate limit of unknown scope, and returns whether the whole account appears to be limited.
    pub(super) fn limited(
        &mut self,
        recipient: &str,
        until: BootInstant,
        evidence: u8,
        now: BootInstant,
    ) -> bool {
        self.limited.retain(|(other, until, _)| other != recipient && now < *until);
        if self.limited.len() >= usize::from(ACCOUNT_EVIDENCE) {
            self.limited.remove(0);
        }
        self.limited.push((recipient.to_owned(), until, evidence));
        self.limited.iter().map(|(.., evidence)| evidence).sum::<u8>() >= ACCOUNT_EVIDENCE
    }

    /// Returns `true` once for each period in which the account is misconfigured.
    pub(super) fn should_report(&mut self) -> bool {
        !std::mem::replace(&mut self.is_reported, true)
    }

    fn wait(&self) -> Duration {
        (CLOSED * 2_u32.saturating_pow(self.closings.saturating_sub(1).min(8))).min(CLOSED_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> BootInstant {
        BootInstant::from_boot(Duration::from_millis(ms))
    }

    fn misconfigured() -> Result<(), SendError> {
        Err(SendError::Misconfigured { why: "the token was revoked".to_owned() })
    }

    #[test]
    fn p4_a_revoked_token_stops_all_chats_and_one_message_probes_now_and_then() {
        let mut health = Health::default();
        health.ended("a", &misconfigured(), at(0));
        assert_eq!(health.closed_for(at(1)), None, "one chat may be the cause");
        health.ended("b", &misconfigured(), at(1));
        assert!(health.should_report() && !health.should_report());
        let mut calls = 0;
        for ms in (1..600_000).step_by(100) {
            for chat in ["a", "b", "c", "d"] {
                if health.closed_for(at(ms)).is_none() {
                    calls += 1;
                    health.begin(at(ms));
                    health.ended(chat, &misconfigured(), at(ms));
                }
            }
        }
        assert!((8..20).contains(&calls), "{calls} calls in ten minutes");
        health.begin(at(700_000));
        assert!(health.closed_for(at(700_000)).is_some());
        health.ended("a", &Ok(()), at(700_001));
        assert!(health.closed_for(at(700_002)).is_none() && health.should_report());
    }

    #[test]
    fn p4_only_a_response_of_the_platform_reopens_an_account() {
        let mut health = Health::default();
        for chat in ["a", "b"] {
            health.ended(chat, &misconfigured(), at(0));
        }
        let why = String::new;
        for error in [
            SendError::Transport { why: why() },
            SendError::OutcomeUnknown { why: why() },
            SendError::ProviderNotLeader { leader: None },
        ] {
            health.ended("a", &Err::<(), _>(error.clone()), at(1));
            assert!(health.closed_for(at(2)).is_some(), "{error}");
        }
        health.ended("a", &Err::<(), _>(SendError::Refused { why: why() }), at(1));
        assert_eq!(health.closed_for(at(2)), None);
    }
}
