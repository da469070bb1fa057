//! One send: from its hand-over to the provider until an answer, or until it may go on no longer.
//!
//! Problem: an answer may take longer than a lease is long, and whoever stops waiting for it does not
//! know whether the reply arrived, and sends it again.
//! Idea: a send lives as long as its lease is *renewed*, and is dropped the moment the right to send is
//! lost. At every poll the clock is asked, against the end of the lease as it is known by then.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tracing::Instrument;

use super::{files, spans, tagged};
use crate::bot::services::{Phase, Services};
use crate::clock::{BootInstant, ended};
use crate::content::{Content, Platform};
use crate::provider::{ContentBody, Delivery, Provider, SendError, SendLease, SentId, Until};
use crate::store::Outgoing;
use crate::types::{ChatKey, Fence, Incarnation, Message};

/// Tries of a send made at once, without an outbox.
pub(crate) const DIRECT_TRIES_MAX: u32 = 8;
/// Longest wait between two tries of what certainly did not arrive.
const BACK_OFF_MAX: Duration = Duration::from_secs(5);
/// The wait after the first try that may have arrived; each next one is twice as long.
const UNKNOWN_WAIT: Duration = Duration::from_millis(250);
/// Longest wait between two tries that may each have arrived.
const UNKNOWN_WAIT_MAX: Duration = Duration::from_secs(600);
/// Tries of a reply that may each have arrived: so often a user sees it at most. Their waits take two
/// hours, which outlasts most outages of a platform.
const UNKNOWN_TRIES_MAX: u32 = 24;
/// After so long it is not tried again either, however slow each try was.
const UNKNOWN_FOR_MAX: Duration = Duration::from_secs(4 * 3_600);

/// Of the time that a reply has failed for, the part that is waited before its next try; and the longest wait.
const FAILING_SHARE: u32 = 30;
const REFUSED_WAIT: Duration = Duration::from_secs(1);
const FAILING_WAIT_MAX: Duration = Duration::from_secs(60);
/// A platform that does not take a reply for so long keeps the rest of the chat back no longer.
const FAILING_FOR_MAX: Duration = Duration::from_secs(24 * 3_600);

/// How long to wait before the next try.
pub(crate) fn back_off(attempt: u32) -> Duration {
    BACK_OFF_MAX.min(Duration::from_millis(50) * 2_u32.saturating_pow(attempt.min(10)))
}

/// A reply as a provider is given it.
pub(crate) fn delivery(
    chat: &ChatKey,
    send: &Outgoing,
    fence: Fence,
    deadline: BootInstant,
) -> (Delivery, Content) {
    let (_, text, content) = ContentBody::decode(&send.body).into_parts();
    let delivery = Delivery {
        id: send.id.clone(),
        chat: chat.clone(),
        in_reply_to: send.in_reply_to.clone(),
        text,
        fence,
        turn_seq: send.turn_seq,
        deadline,
    };
    (delivery, content)
}

/// Where the bot hears an answer only as a reply to its question: the platform's id of the message to ask under,
/// if there is one of the user's own.
pub(crate) fn ask_under(
    platform: &Platform,
    content: &Content,
    message: &Message,
) -> Option<Option<String>> {
    let asks = content.is_question && platform.hears_replies && message.chat.participant.is_some();
    let id = || message.extra.get("message_id").filter(|_| message.choice().is_none());
    asks.then(|| id().filter(|id| !id.is_null()).map(ToString::to_string))
}

/// Until when this session may send by a provider, as far as is known now; `None` once it may not.
fn may_send_until(services: &Services, provider: &str, me: Incarnation) -> Option<BootInstant> {
    if services.leads.borrow().get(provider) == Some(&false) {
        return None;
    }
    services.coordinator.valid_until(me).filter(|until| services.clock.now() < *until)
}

/// Returns the check behind a [`SendLease`].
pub(super) fn lease_of(services: &Arc<Services>, provider: &str, me: Incarnation) -> Arc<Until> {
    let (shared, name) = (services.clone(), provider.to_owned());
    Arc::new(move || {
        let until = || may_send_until(&shared, &name, me);
        shared.permit(me).confirm(|| until().is_none()).then(until)?
    })
}

/// Resolves once this session may not send by a provider any more.
pub(super) async fn lost(services: &Services, provider: &str, me: Incarnation) {
    let (mut leads, mut sessions) = (services.leads.subscribe(), services.sender.sessions());
    let told = async {
        while let Some(until) = may_send_until(services, provider, me) {
            // The services has both senders.
            tokio::select! {
                biased;
                _ = leads.changed() => {}
                _ = sessions.changed() => {}
                () = services.clock.sleep_until(until) => {}
            }
        }
    };
    ended(|| may_send_until(services, provider, me).is_none().then_some(()), told).await;
}

/// Gives a delivery to its provider and waits for the answer, as long as this session may send: after
/// that another replica may speak in the chat.
pub(crate) async fn hand_over(
    services: &Arc<Services>,
    provider: &dyn Provider,
    said: (&Delivery, &Content),
    me: Incarnation,
) -> Result<SentId, SendError> {
    // A provider that lists its replies needs no second copy of them.
    let in_flight =
        (provider.capabilities().listed == 0).then(|| services.sender.recent.begin(&said.0.chat));
    let span = spans::send(services, said.0).await;
    let sent = under_lease(services, provider, said, me).instrument(span.clone()).await;
    spans::sent(span, sent.as_ref().err());
    if let (Some(in_flight), Ok(id)) = (in_flight, &sent) {
        in_flight.accepted(id, said);
    }
    let (chat, now) = (&said.0.chat, services.clock.now());
    match &sent {
        Ok(_) => services.metrics.replied(chat, &said.0.in_reply_to, 1, now),
        Err(error) => services.metrics.send_failed(provider.id(), error, now),
    }
    let pace = provider.pace(chat);
    services.sender.gates.ended(provider.id(), &pace, &chat.chat, &sent, now);
    sent
}

async fn under_lease(
    services: &Arc<Services>,
    provider: &dyn Provider,
    (delivery, content): (&Delivery, &Content),
    me: Incarnation,
) -> Result<SentId, SendError> {
    services.check_lead(provider.id())?;
    let (permit, until) = (services.permit(me), lease_of(services, provider.id(), me));
    let lease = SendLease::new(&until);
    let timeout = provider.send_timeout();
    let unknown = |why: String| Err(SendError::OutcomeUnknown { why });
    // Programs load files themselves.
    let program = services.platforms.get(provider.id()).is_some_and(|one| one.program);
    // Before it is sent: what ends here has certainly not arrived.
    let not_loaded = |why: &str| {
        Err(SendError::Transport { why: format!("failed to load the attachment: {why}") })
    };
    let loaded = match program || content.media.is_none() {
        true => None,
        false => tokio::select! {
            biased;
            loaded = files::load(&*services.store, content) => loaded?,
            () = lost(services, provider.id(), me) => return not_loaded("this replica lost its lease"),
            () = services.reached(Phase::Cutting) => return not_loaded("the bot stopped"),
            () = services.clock.sleep_until(services.clock.now() + timeout) => {
                return not_loaded("timed out");
            }
        },
    };
    let has_begun = AtomicBool::new(false);
    let sending = std::pin::pin!(async {
        has_begun.store(true, Ordering::Relaxed);
        let said = (delivery, loaded.as_ref().unwrap_or(content));
        match program {
            true => provider.send_content(said.0, said.1, &lease).await,
            false => tagged::send(services, provider, said, &lease).await,
        }
    });
    tokio::select! {
        biased;
        () = lost(services, provider.id(), me) => match has_begun.load(Ordering::Relaxed) {
            true => unknown("this replica lost its lease while sending".to_owned()),
            false => Err(SendError::Transport { why: "this replica lost its lease".to_owned() }),
        },
        sent = permit.gate_within(&*services.clock, timeout, sending) => {
            sent.unwrap_or_else(|| unknown(format!("the send timed out after {timeout:?}")))
        }
    }
}

/// What became of the reply that a room is at, in this process.
#[derive(Debug, Default)]
pub(crate) struct Tries {
    /// The reply's number in its outbox.
    number: u64,
    /// Tries that certainly did not arrive.
    failed: u32,
    /// When the first of those was made.
    failing_since: Option<BootInstant>,
    /// Tries that may have arrived.
    unknown: u32,
    /// When the first of those ended.
    since: Option<BootInstant>,
    /// Whether it was told that a person has to change something.
    told: bool,
    /// The session under which it was told that it came here in doubt.
    doubted: Option<Incarnation>,
}

impl Tries {
    /// The reply of that number is next; of another one nothing counts.
    pub(crate) fn at(&mut self, number: u64) {
        if self.number != number {
            *self = Self { number, ..Self::default() };
        }
    }

    /// It, or a look at the outbox, failed: how long to wait.
    pub(crate) fn failed(&mut self, now: BootInstant) -> Duration {
        let since = *self.failing_since.get_or_insert(now);
        self.failed = self.failed.saturating_add(1);
        // The longer it has failed, the less a moment more matters.
        let long = (now - since) / FAILING_SHARE;
        back_off(self.failed).max(long.min(FAILING_WAIT_MAX))
    }

    /// The platform says to wait. One that says so for ever does not take it.
    pub(crate) fn put_off(&mut self, now: BootInstant) {
        self.failing_since.get_or_insert(now);
    }

    /// It is refused until a person changes something: how long to wait. An account that is asked on and on is
    /// locked.
    pub(crate) fn refused(&mut self, now: BootInstant) -> Duration {
        let wait = self.failed(now);
        let seldom = REFUSED_WAIT * 2_u32.saturating_pow(self.failed.min(8) - 1);
        wait.max(seldom.min(FAILING_WAIT_MAX))
    }

    /// Whether it has failed for so long that others behind it go first.
    pub(crate) fn is_hopeless(&self, now: BootInstant) -> bool {
        self.failing_since.is_some_and(|since| now - since >= FAILING_FOR_MAX)
    }

    /// It may have arrived: how long to wait before it is sent again; `None` = it is not.
    pub(crate) fn unknown(&mut self, now: BootInstant) -> Option<Duration> {
        self.unknown += 1;
        let since = *self.since.get_or_insert(now);
        let wait = UNKNOWN_WAIT * 2_u32.saturating_pow(self.unknown.min(16) - 1);
        let again = self.unknown < UNKNOWN_TRIES_MAX && now - since < UNKNOWN_FOR_MAX;
        again.then_some(wait.min(UNKNOWN_WAIT_MAX))
    }

    /// How many may have arrived.
    pub(crate) fn unknowns(&self) -> u32 {
        self.unknown
    }

    /// It came to this session in doubt. Whether that is still to be told.
    pub(crate) fn doubt(&mut self, me: Incarnation) -> bool {
        self.doubted.replace(me) != Some(me)
    }

    /// Whether what hinders it is to be told: once a reply.
    pub(crate) fn tell(&mut self) -> bool {
        !std::mem::replace(&mut self.told, true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn q2_what_may_have_arrived_is_sent_ever_more_seldom_and_not_for_ever() {
        let (mut tries, mut now) = (Tries::default(), BootInstant::from_boot(Duration::ZERO));
        tries.at(7);
        let mut waits = Vec::new();
        while let Some(wait) = tries.unknown(now) {
            assert!(waits.last().is_none_or(|last| *last <= wait), "{waits:?}");
            waits.push(wait);
            now = now + wait;
        }
        assert_eq!(tries.unknowns(), UNKNOWN_TRIES_MAX);
        assert!(waits[0] <= Duration::from_secs(1), "a lost answer costs a moment");
        let all: Duration = waits.iter().sum();
        assert!((3_600..4 * 3_600).contains(&all.as_secs()), "{all:?}");
        // The next reply has all of its tries.
        tries.at(8);
        assert_eq!(tries.unknown(now), Some(waits[0]));
        // One that certainly did not arrive keeps its place for a day.
        assert!(tries.failed(now) > Duration::ZERO && !tries.is_hopeless(now));
        assert!(tries.is_hopeless(now + FAILING_FOR_MAX));
        // Where each takes long, time ends it.
        let later = now + UNKNOWN_FOR_MAX;
        assert_eq!(tries.unknown(later), None);
    }
}
