//! Who talks here: people who may not, people who talk to a person, and what is remembered of it.

use std::time::SystemTime;

use super::gather::Next;
use super::scope::{Cause, Scope};
use super::state::{End, OpenConversation, TurnRun};
use crate::bot::admin::PeopleError;
use crate::bot::context::Ctx;
use crate::bot::error::{ReplyError, RuntimeError};
use crate::bot::handle::{BotHandle, PostError};
use crate::bot::outreach::reminders;
use crate::bot::people::access::{Judged, Listed};
use crate::bot::people::{access, history};
use crate::bot::route::Routed;
use crate::bot::services::live_chats::Held;
use crate::bot::services::send_state::Sender;
use crate::content::Content;
use crate::provider::room;
use crate::store::row_kinds::HANDOFFS;
use crate::store::{Authority, CommitError, Consistency, Op, RowKey, StoreError};

impl Scope {
    /// Gives the chat to a person, with the commit that ends the turn: what fails before has not done it.
    pub(crate) async fn give_to_person(&self) -> Result<(), PeopleError> {
        if !self.services().people.person {
            return Err(PeopleError::Off { add: ".on(Route::WithPerson, ..)" });
        }
        Ok(self.hand_off().await?)
    }

    /// Sets a reminder of this chat, or cancels it, under the turn.
    pub(crate) async fn set_reminder(
        &self,
        key: &str,
        what: Option<(SystemTime, Content)>,
    ) -> Result<(), PostError> {
        let handle = BotHandle { services: self.services().clone() };
        let reminder = match what {
            None => None,
            Some((at, content)) => {
                let content = handle.prepared(self.chat(), content).await?;
                Some((reminders::due_ms(at), content))
            }
        };
        reminders::set(&handle, self.authority(), (key, self.chat()), reminder).await.map(drop)
    }
}

impl TurnRun {
    /// A row about this chat or its user, as this node knows it.
    pub(super) async fn noted(&self, row: &RowKey) -> Result<Option<Vec<u8>>, RuntimeError> {
        let found = self.runtime.store.read(row, Consistency::Local).await;
        let found = found.map_err(|source| self.unread(source))?;
        Ok(found.map(|row| row.value))
    }

    fn unread(&self, source: StoreError) -> RuntimeError {
        RuntimeError::Store { chat: self.chat(), source }
    }

    /// Whether this person may talk to the bot now. One who may not is told so, where there is a text for it.
    pub(crate) async fn is_admitted(&self) -> Result<bool, End> {
        let Some(gate) = &self.runtime.gate else { return Ok(true) };
        let listed = self.noted(&access::row(self.scope.chat())).await.map_err(End::Failed)?;
        let listed = listed.and_then(|listed| Listed::read(&listed));
        // A message counts once, however often it is tried.
        let now = self.is_first_run().then(|| self.runtime.clock.now());
        let judged = gate.judge(self.scope.chat(), listed, now);
        let told = match judged {
            Judged::Admitted => return Ok(true),
            Judged::Refused => &gate.access.on_refusal,
            Judged::Limited { first: true } => &gate.access.on_limit,
            Judged::Limited { first: false } => &None,
        };
        tracing::debug!(chat = %self.scope.chat(), ?judged, "message dropped by the access rules");
        if let Some(told) = told {
            Box::pin(self.say_as("access", told.clone())).await.map_err(End::Failed)?;
        }
        Ok(false)
    }

    pub(super) async fn say_as(&self, what: &str, content: Content) -> Result<(), RuntimeError> {
        let id = format!("{}/{}/{what}", self.scope.chat(), self.scope.origin());
        let said: Result<(), ReplyError> = self.scope.send(id.clone(), content).await;
        said.map_err(|source| RuntimeError::Send { chat: self.chat(), id, source })
    }

    /// Who gets what is said in this chat while a person talks there.
    pub(crate) async fn with_person(&self) -> Result<Option<&Routed>, End> {
        let Some(routed) = self.runtime.routes.with_person() else { return Ok(None) };
        let taken = self.noted(&HANDOFFS.of(self.scope.chat())).await.map_err(End::Failed)?;
        Ok(taken.map(|_| routed))
    }

    /// Hands on what is said to a person. A conversation waits as it is.
    pub(crate) async fn to_person(
        &self,
        found: OpenConversation,
        routed: &Routed,
        ctx: &mut Ctx,
        held: &mut Held,
    ) -> End {
        if let Err(source) = self.scope.record_pause(ctx.lang()).await {
            return self.retry_with(found, held, source);
        }
        let handled = match self.gather(routed, ctx).await {
            Ok(Next::Handle) => self.run_handler(routed, ctx).await,
            Ok(Next::Skip) => Ok(()),
            Err(end) => Err(end),
        };
        if let Err(end) = handled {
            if let (OpenConversation::Memory(live), End::Failed(_)) = (found, &end) {
                self.put(held, live);
            }
            return end;
        }
        match ctx.take_entering() {
            Some(entering) => self.enter(entering, ctx).await,
            None => End::Stopped(found.into_live()),
        }
    }

    /// Notes what the user said.
    pub(crate) fn remember_user(&self, ctx: &Ctx) {
        let is_message = matches!(self.scope.cause(), Cause::Journaled | Cause::Message);
        if is_message && !self.scope.remembers_user() {
            self.scope.remember_input(ctx.messages());
        }
    }

    /// The write of what was said in this turn; `None` where nothing is to be written with the turn's end.
    pub(crate) async fn remembered(&self) -> Result<Option<Op>, RuntimeError> {
        let new = self.scope.take_remembered();
        if new.is_empty() {
            return Ok(None);
        }
        let (chat, max) = (self.scope.chat(), self.scope.history_max());
        // Only this chat's turns write it, and this node has applied what the last one wrote.
        let how = match self.runtime.fenced_store {
            true => Consistency::Under(self.scope.turn()),
            false => Consistency::Linearizable,
        };
        let known = self.runtime.store.read(&history::row(chat), how).await;
        let known = known.map_err(|source| self.unread(source))?;
        let known = known.map(|row| row.value).unwrap_or_default();
        let write = history::add(chat, &known, new, max);
        if self.runtime.fenced_store {
            return Ok(Some(write));
        }
        // This store does one thing at a time.
        let written = self.runtime.store.commit(Authority::Nobody, vec![write]).await;
        let failed = |source| RuntimeError::Commit { chat: self.chat(), source };
        written.map(|_| None).map_err(failed)
    }

    /// Deletes all that is kept of this chat, and its conversation with it.
    pub(crate) async fn forget(&self, held: &mut Held) {
        drop(held.take());
        match self.runtime.chat_data(self.scope.chat()).delete(self.scope.authority()).await {
            Ok(()) => self.end_with(Vec::new()).await,
            Err(source) => self.failed(RuntimeError::Commit { chat: self.chat(), source }).await,
        }
    }

    /// Ends the turn of a message that is the bot's own, with these.
    pub(crate) async fn end_with(&self, mut ops: Vec<Op>) {
        let turn = self.scope.turn();
        ops.push(Op::Acknowledge(turn.ticket()));
        // It is journaled, so it is this commit that ends its turn.
        ops.push(self.ending().unwrap_or(Op::Release(turn.ticket())));
        let written: Result<_, CommitError> = self.written(&ops).await;
        match written {
            Ok(_) => {
                turn.mark_released();
                Sender::ready(&self.runtime.services, room(self.scope.chat()));
            }
            Err(error) => self.refused(error),
        }
    }
}
