//! The calls that show a streamed answer before its final reply exists.
//!
//! A preview bypasses the outbox, but is subject to the same lease and the same rate limits as a reply.

use std::sync::Arc;
use std::time::Duration;

use super::send::{lease_of, lost};
use crate::bot::services::Services;
use crate::bot::services::gate::{Blocked, Permit, Place};
use crate::content::Content;
use crate::coordinator::Turn;
use crate::provider::{Delivery, Priority, Provider, SendError, SendLease, room};
use crate::store::StoreError;
use crate::types::Message;

/// The time limit of one call. The final reply waits for the call that is in flight.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The chat that a stream's previews go to, and the turn under which they are sent.
#[derive(Clone, Copy)]
pub(crate) struct Target<'a> {
    pub(crate) services: &'a Arc<Services>,
    pub(crate) provider: &'a dyn Provider,
    pub(crate) turn: &'a Turn,
    /// The message that is being answered.
    pub(crate) message: &'a Message,
}

impl Target<'_> {
    /// Returns `true` if the chat's outbox has no reply that a preview could overtake.
    pub(crate) async fn is_outbox_sent(&self) -> Result<bool, StoreError> {
        let (services, room) = (self.services, room(&self.message.chat));
        if !services.mode.is_journaled() || !self.provider.capabilities().sends {
            return Ok(true);
        }
        let Some(owner) = services.store.outbox_owner(&room).await? else { return Ok(true) };
        // This replica may have sent the last reply without recording that yet.
        let me = self.turn.incarnation();
        let Some(sent) = services.sender.unmarked(&room, me).filter(|_| owner == me) else {
            return Ok(false);
        };
        let unsent = services.store.unsent_replies(&room, me, sent, 1).await?;
        Ok(unsent.is_some_and(|unsent| unsent.entries.is_empty()))
    }

    /// Waits until this replica may make one call. Once the user sees some text, replies in other chats go first.
    pub(crate) async fn slot(&self, has_shown: bool) -> Permit {
        let (clock, chat) = (&self.services.clock, &self.message.chat);
        // After a failover, the turn can arrive just before the provider's leader lease.
        let mut leads = self.services.leads.subscribe();
        let _ = leads.wait_for(|leads| leads.get(self.provider.id()) != Some(&false)).await;
        let yields = has_shown && self.provider.pace(chat).all.is_some();
        let priority = if yields { Priority::Post } else { Priority::Reply };
        let mut place = Place::new(priority, Arc::default());
        loop {
            let entered = place.enter(self.services, self.provider, chat, &Content::default());
            match entered {
                Ok(permit) => return permit,
                Err(Blocked::Queued) => place.woken().await,
                Err(Blocked::Closed(wait)) => clock.sleep_until(clock.now() + wait).await,
            }
        }
    }

    /// Makes one call to the provider, and cancels it if this replica may no longer send.
    pub(crate) async fn call<T, F>(&self, call: impl FnOnce(SendLease) -> F) -> Result<T, SendError>
    where
        F: Future<Output = Result<T, SendError>>,
    {
        let (services, name, me) = (self.services, self.provider.id(), self.turn.incarnation());
        services.check_lead(name)?;
        if let Err(reason) = self.turn.check() {
            return Err(SendError::Transport { why: format!("the turn was lost ({reason:?})") });
        }
        let (permit, until) = (services.permit(me), lease_of(services, name, me));
        let unknown = |why: &str| Err(SendError::OutcomeUnknown { why: why.to_owned() });
        let calling = std::pin::pin!(call(SendLease::new(&until)));
        let sent = tokio::select! {
            biased;
            () = lost(services, name, me) => unknown("this replica lost its lease while sending"),
            sent = permit.gate_within(&*services.clock, TIMEOUT, calling) => {
                sent.unwrap_or_else(|| unknown("the preview timed out"))
            }
        };
        let (chat, now) = (&self.message.chat, services.clock.now());
        if let Err(error) = &sent {
            services.metrics.send_failed(name, error, now);
        }
        services.sender.gates.ended(name, &self.provider.pace(chat), &chat.chat, &sent, now);
        sent
    }

    /// Describes a preview message. Its id differs from all others, because a platform may deduplicate by id.
    pub(super) fn delivery(&self, stream: &str, seq: u64, content: Option<&Content>) -> Delivery {
        let fence = self.turn.fence();
        Delivery {
            id: format!("{stream}.p{}.{seq}", fence.0),
            chat: self.message.chat.clone(),
            in_reply_to: self.message.id.clone(),
            text: content.map(Content::to_text).unwrap_or_default(),
            fence,
            turn_seq: 0,
            deadline: self.turn.valid_until(),
        }
    }
}
