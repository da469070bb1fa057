//! A turn's view of a human handoff, and the rows that record it.
//!
//! A chat is *paused* from the start of a handoff until the user has seen the open question again. The pause has its
//! own row, so it outlasts the handoff, however that ends. A paused conversation takes no message as an answer.

use std::sync::atomic::{AtomicBool, Ordering};

use super::Scope;
use crate::bot::delivery::record;
use crate::bot::error::RuntimeError;
use crate::bot::people::batch::unread;
use crate::store::row_kinds::{HANDOFFS, PAUSES, RowKind, WAITING_FLOWS};
use crate::store::{CommitError, Consistency, Expect, Op, Row};

/// Whether this turn leaves the conversation paused.
#[derive(Default)]
pub(super) struct Pauses(AtomicBool);

/// See the module.
#[derive(Clone, Copy)]
pub(crate) struct Handoff<'a>(&'a Scope);

impl Scope {
    pub(crate) fn handoff(&self) -> Handoff<'_> {
        Handoff(self)
    }
}

impl Handoff<'_> {
    async fn read(self, kind: RowKind) -> Result<Option<Row>, CommitError> {
        if !self.0.services.people.person {
            return Ok(None);
        }
        self.0
            .services
            .store
            .read(&kind.of(self.0.chat()), Consistency::Local)
            .await
            .map_err(unread)
    }

    async fn put(self, kind: RowKind, value: Vec<u8>) -> Result<(), CommitError> {
        let row = kind.of(self.0.chat());
        self.0.write_with_turn(Op::Put { row, value, expect: Expect::Any, ttl_ms: None }).await
    }

    /// Returns whether a human has the chat, or gets it when this turn ends.
    pub(crate) async fn is_handed_off(self) -> Result<bool, CommitError> {
        Ok(self.pauses() || self.read(HANDOFFS).await?.is_some())
    }

    pub(crate) async fn is_paused(self) -> Result<bool, CommitError> {
        Ok(self.read(PAUSES).await?.is_some())
    }

    /// Returns whether a human has the chat, and whether the chat is paused.
    pub(crate) async fn state(self) -> Result<(bool, bool), RuntimeError> {
        let both = async { Ok((self.is_handed_off().await?, self.is_paused().await?)) };
        both.await.map_err(|source| self.0.commit_error(source))
    }

    /// Returns whether this turn leaves the conversation paused.
    pub(crate) fn pauses(self) -> bool {
        self.0.pauses.0.load(Ordering::Acquire)
    }

    /// Hands the chat off when this turn ends. An attempt that fails has not done so.
    pub(crate) async fn hand_off(self) -> Result<(), CommitError> {
        self.pause().await?;
        self.put(HANDOFFS, b"1".to_vec()).await
    }

    /// Withholds this turn's further questions, and records the pause.
    pub(crate) async fn pause(self) -> Result<(), CommitError> {
        if !self.pauses() {
            self.record_pause(self.0.message.lang.as_deref()).await?;
            self.0.pauses.0.store(true, Ordering::Release);
        }
        Ok(())
    }

    /// Records the pause with the user's language, which a step needs to repeat its question on another replica.
    pub(crate) async fn record_pause(self, lang: Option<&str>) -> Result<(), CommitError> {
        let value = match lang {
            Some(lang) => lang.as_bytes().to_vec(),
            None => self.read(PAUSES).await?.map(|row| row.value).unwrap_or_default(),
        };
        self.put(PAUSES, value).await
    }

    /// Ends the pause when this turn ends, and queues a flow that waited for it. Returns whether there was a pause.
    pub(crate) async fn end_pause(self) -> Result<bool, CommitError> {
        if !self.is_paused().await? {
            return Ok(false);
        }
        let row = PAUSES.of(self.0.chat());
        self.0.write_with_turn(Op::Delete { row, expect: Expect::Any }).await?;
        self.start_waiting_flow().await?;
        Ok(true)
    }

    /// Queues the flow that was entered during the handoff. Its id makes a second call harmless.
    pub(crate) async fn start_waiting_flow(self) -> Result<(), CommitError> {
        let Some(waiting) = self.read(WAITING_FLOWS).await? else { return Ok(()) };
        let row = WAITING_FLOWS.of(self.0.chat());
        self.0.write_at_end(Op::Delete { row, expect: Expect::Any });
        let id = format!("enter-after-handoff-{}", waiting.revision.0);
        // The message was admitted once before, so it is valid.
        if let Ok(enter) = serde_json::from_slice(&waiting.value)
            && let Ok(admit) = record::admit(&record::enter(id, self.0.chat().clone(), &enter))
        {
            self.0.write_at_end(Op::Post(admit));
        }
        Ok(())
    }

    /// Stores this turn's request to enter a flow until the handoff ends. Returns `false` if another flow is waiting.
    pub(crate) async fn defer_flow(self) -> Result<bool, CommitError> {
        if self.read(WAITING_FLOWS).await?.is_some() {
            return Ok(false);
        }
        self.pause().await?;
        self.put(WAITING_FLOWS, self.0.message.extra.to_string().into_bytes()).await?;
        Ok(true)
    }

    /// Returns whether a question may be sent now, and records the consequence.
    pub(super) async fn may_ask(self) -> Result<bool, CommitError> {
        if self.is_handed_off().await? {
            self.pause().await?;
            return Ok(false);
        }
        self.end_pause().await?;
        Ok(true)
    }
}
