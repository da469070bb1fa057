//! One send: from its hand-over to the provider until an answer, or until it may go on no longer.
//!
//! Problem: an answer may take longer than a lease is long, and whoever stops waiting for it does not
//! know whether the reply arrived, and sends it again.
//! Idea: a send lives as long as its lease is *renewed*, and is dropped the moment the right to send is
//! lost. At every poll the clock is asked, against the end of the lease as it is known by then.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tracing::Instrument;

use super::{files, spans, tagged};
pub(crate) use crate::bot::services::tries::back_off;
use crate::bot::services::{Phase, Services};
use crate::clock::{BootInstant, ended};
use crate::content::{Content, Platform};
use crate::provider::{ContentBody, Delivery, Provider, SendError, SendLease, SentId, Until};
use crate::store::Outgoing;
use crate::types::{ChatKey, Fence, Incarnation, Message};

/// Tries of a send made at once, without an outbox.
pub(crate) const DIRECT_TRIES_MAX: u32 = 8;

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
