//! The methods of [`Convo`] that return the context of its turn.
//!
//! They are defined here because `conversation` is a lower layer than the types that they need.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::scope::Scope;
use crate::bot::conversation::convo::Convo;
use crate::bot::delivery::record::OWN_KINDS;
use crate::bot::error::{ConvoError, Result};
use crate::bot::handle::BotHandle;
use crate::bot::people::history::PastMessage;
use crate::bot::people::history_entry::HistoryEntry;
use crate::types::{Fence, Message};

impl<S> Convo<S> {
    /// Returns the turn in which the step is running.
    pub(crate) fn turn_scope(&self) -> Result<Arc<Scope>, ConvoError> {
        let lent: Arc<dyn Any + Send + Sync> = self.core().scope()?;
        Ok(lent.downcast().expect("only `Scope` implements `LentTurn`"))
    }

    /// Returns a handle to the bot that remains usable after this turn.
    ///
    /// Unlike [`Convo::post`] and [`Convo::remind`], calls on the handle are repeated if the step
    /// runs again.
    pub fn handle(&self) -> Result<BotHandle, ConvoError> {
        Ok(BotHandle { services: self.turn_scope()?.services().clone() })
    }

    /// Returns the chat's recent messages, oldest first, excluding those of the current turn. The
    /// list is empty unless [`keep_history`](crate::BotBuilder::keep_history) is set.
    pub async fn history(&self) -> Result<Vec<PastMessage>> {
        Ok(self.turn_scope()?.history().await?)
    }

    /// Adds an entry to the chat's history. A retry or a replay of the step does not duplicate it.
    /// See [`Ctx::add_to_history`](crate::Ctx::add_to_history).
    pub fn add_to_history(&self, entry: HistoryEntry) -> Result {
        let core = self.core();
        let owner = core.calls.owner(&core.id, core.step().0);
        Ok(self.turn_scope()?.add_entry(owner, entry, core.is_replaying())?)
    }

    /// Returns the user's latest answer, or the message that started the flow if there is no answer
    /// yet. The message includes any changes made by hooks.
    ///
    /// Returns `None` if the step is running without a message from the user, for example after
    /// [`BotHandle::enter`]. If a step is resumed on another replica, its code before the first
    /// question sees the message that resumed the step. If you need data from a message later,
    /// store that data in [`Convo::state`].
    pub fn message(&self) -> Option<Arc<Message>> {
        let latest = self.core().heard().filter(|message| !message.kind.starts_with(OWN_KINDS))?;
        let hooked = self.turn_scope().ok().and_then(|scope| scope.after_hooks());
        Some(hooked.filter(|hooked| hooked.id == latest.id).unwrap_or(latest))
    }

    /// Returns `true` if `deploy check` is replaying the conversation. Recorded calls do not run
    /// during a check, but all other code does.
    pub fn is_deploy_check(&self) -> bool {
        self.turn_scope().is_ok_and(|scope| scope.calls.is_check.load(Ordering::Acquire))
    }

    /// Returns the attempt number of the current turn, starting at 1. See
    /// [`Ctx::attempt`](crate::Ctx::attempt).
    pub fn attempt(&self) -> Result<u32, ConvoError> {
        Ok(self.turn_scope()?.attempt())
    }

    /// Returns the current turn's fencing token. See [`Ctx::fence`](crate::Ctx::fence).
    #[doc(alias = "fencing_token")]
    pub fn fence(&self) -> Result<Fence, ConvoError> {
        Ok(self.turn_scope()?.fence())
    }

    /// Returns `true` if the user has stopped the current turn, with a stop button or with a
    /// [stop word](crate::Route::stop_on) of any route. See [`Ctx::is_stopped`](crate::Ctx::is_stopped).
    pub async fn is_stopped(&self) -> Result<bool, ConvoError> {
        let scope = self.turn_scope()?;
        // The replayed code belongs to an earlier turn.
        Ok(!self.core().is_replaying() && scope.stops().is_stopped().await)
    }
}
