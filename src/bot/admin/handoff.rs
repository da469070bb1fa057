//! Starts and ends a human handoff from outside a turn.
//!
//! The rows change at once. The chat then gets a turn, which pauses or resumes its conversation
//! (`bot/turn/handoff.rs`). If that turn is lost, the chat's next message or timer does the same.

use super::PeopleError;
use crate::bot::delivery::record;
use crate::bot::handle::BotHandle;
use crate::store::row_kinds::{HANDOFFS, PAUSES};
use crate::store::{Authority, CommitError, Consistency, Expect, Feature, Op};
use crate::types::{ChatKey, Message, hidden};

impl BotHandle {
    /// Hands a chat off to a human.
    ///
    /// Until you call [`hand_back`](Self::hand_back), incoming messages go to the
    /// [`Route::WithPerson`](crate::bot::route::Route::WithPerson) handler. The bot asks no
    /// questions, and conversation timeouts are paused. Messages [posted](BotHandle::post) to the
    /// chat are still delivered.
    #[doc(alias("handoff", "escalate"))]
    pub async fn hand_to_person(&self, chat: &ChatKey) -> Result<(), PeopleError> {
        if !self.services.people.person {
            return Err(PeopleError::Off { add: ".on(Route::WithPerson, ..)" });
        }
        let (row, value) = (HANDOFFS.of(chat), b"1".to_vec());
        self.change_handoff(chat, Op::Put { row, value, expect: Expect::Any, ttl_ms: None }).await
    }

    /// Returns a chat from a human to the bot. Does nothing if the chat is not handed off.
    ///
    /// A paused conversation repeats its open question, and its timeouts start again. A flow that
    /// was [entered](BotHandle::enter) during the handoff starts now.
    pub async fn hand_back(&self, chat: &ChatKey) -> Result<(), PeopleError> {
        let row = HANDOFFS.of(chat);
        if self.services.store.read(&row, Consistency::Linearizable).await?.is_none() {
            return Ok(());
        }
        self.change_handoff(chat, Op::Delete { row, expect: Expect::Any }).await
    }

    async fn change_handoff(&self, chat: &ChatKey, change: Op) -> Result<(), PeopleError> {
        let (store, row) = (&self.services.store, PAUSES.of(chat));
        let paused = store.read(&row, Consistency::Linearizable).await?;
        let value = paused.map(|row| row.value).unwrap_or_default();
        let lang = String::from_utf8(value.clone()).ok().filter(|lang| !lang.is_empty());
        let message = record::handoff(chat.clone(), lang);
        let admit = record::admit(&message).map_err(|error| {
            let (chat, why) = (chat.to_string(), error.to_string());
            PeopleError::Chat { chat, why }
        })?;
        // Also written when the handoff ends, because version 0.1.0 starts one without this row.
        let ops = vec![Op::Put { row, value, expect: Expect::Any, ttl_ms: None }, change];
        // An old replica would treat the journaled message as the user's.
        if self.services.mode.is_journaled() && store.supports(Feature::Version9) {
            let with_turn = ops.iter().cloned().chain([Op::Post(admit)]).collect();
            match store.commit(Authority::Nobody, with_turn).await {
                // The chat's queue is full, so it has a turn coming anyway.
                Err(CommitError::TooLarge { .. }) => store.commit(Authority::Nobody, ops).await?,
                written => written?,
            };
            return Ok(());
        }
        if self.services.mode.is_fenced() {
            store.commit(Authority::Nobody, ops).await?;
        } else {
            for op in ops {
                store.commit(Authority::Nobody, vec![op]).await?;
            }
        }
        self.queue_here(message).await;
        Ok(())
    }

    /// Queues a turn on this replica, without journaling its message.
    async fn queue_here(&self, message: Message) {
        let Some(begin_turn) = self.services.begin_turn.get() else { return };
        match self.services.coordinator.take_ticket(&message.chat).await {
            Ok(ticket) => begin_turn(ticket, message),
            Err(error) => tracing::warn!(
                chat = %hidden(&message.chat.to_string()), %error,
                "failed to queue a turn after a handoff change; the change is applied with the chat's next message"
            ),
        }
    }
}
