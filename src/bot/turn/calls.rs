//! Connects recorded calls to a turn: its lease, its conversation and its last commit.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::leftovers;
use super::scope::{Scope, Stored};
use super::state::TurnRun;
use crate::bot::calls::handled;
use crate::bot::calls::ledger::{Host, Ledger, Remains};
use crate::bot::calls::record::{Mark, Owner};
use crate::bot::calls::run::Run;
use crate::bot::calls::running::RunningCalls;
use crate::bot::calls::{Call, Once};
use crate::bot::chat_state::ChatState;
use crate::bot::conversation::checkpoint::Checkpoint;
use crate::bot::conversation::convo::Convo;
use crate::bot::conversation::core::Core;
use crate::bot::conversation::flow_id::State;
use crate::bot::conversation::position::first_id;
use crate::bot::error::{BoxError, ConvoError};
use crate::bot::services::live_chats::Live;
use crate::bot::user_state::{SharedState, UserState};
use crate::coordinator::error::LostReason;
use crate::store::row_kinds::CALLS;
use crate::store::{Authority, Consistency, RowKey, Store};
use crate::types::ChatKey;

#[async_trait]
impl Host for Scope {
    fn ledger(&self) -> &Ledger {
        &self.calls
    }

    fn ledger_row(&self) -> RowKey {
        CALLS.of(self.chat())
    }

    fn running_calls(&self) -> (&RunningCalls, Option<&ChatKey>) {
        (&self.services().running_calls, Some(self.chat()))
    }

    fn store(&self) -> &dyn Store {
        &*self.services().store
    }

    fn writer(&self) -> Authority<'_> {
        self.authority()
    }

    fn reader(&self) -> Consistency<'_> {
        self.services().mode.consistency(self.turn())
    }

    fn lost_reason(&self) -> Option<LostReason> {
        self.check().err()
    }

    fn permit(&self) -> crate::coordinator::Permit {
        self.turn().permit()
    }

    fn first_ticket(&self) -> u64 {
        self.retried.unwrap_or_else(|| self.turn().ticket()).0
    }

    fn pending_ticket(&self) -> u64 {
        self.journaled().map_or(0, |_| self.first_ticket())
    }

    fn occurrence(&self) -> Option<&Owner> {
        None
    }

    fn repeats_steps(&self) -> bool {
        self.queues_replies()
    }

    fn can_upgrade(&self) -> bool {
        self.services().mode.is_fenced()
    }

    fn restart_timeout(&self) {
        self.restart_step_timeout();
    }

    async fn pause(&self, time: Duration) {
        self.services().clock.sleep_until(self.now() + time).await;
    }
}

impl<S> Convo<S> {
    /// Makes an external call and records its result, so that this visit of the step does not
    /// repeat the call. Entering the step again makes a new call. See [`Once`].
    ///
    /// ```no_run
    /// # async fn charge(cents: u32, key: &str) -> botmesh::Result<String> { Ok(format!("{cents}{key}")) }
    /// # async fn step(c: &mut botmesh::Convo<u32>) -> botmesh::Result {
    /// let receipt = c.once("charge", async |call| charge(c.state, call.key()).await).await?;
    /// c.say(format!("Your receipt is {receipt}.")).await?;
    /// # Ok(()) }
    /// ```
    pub fn once<'c, T, E, F, Fut>(&'c self, name: impl Into<String>, call: F) -> Once<'c, T>
    where
        T: Serialize + DeserializeOwned + 'c,
        E: Into<BoxError>,
        F: FnOnce(Call) -> Fut + Send + 'c,
        Fut: Future<Output = Result<T, E>> + Send + 'c,
    {
        Once::new(self.step_run().map_err(BoxError::from), name.into(), call)
    }

    pub(super) fn step_run(&self) -> Result<Run, ConvoError> {
        let core = self.core();
        let (after, is_replaying) =
            (core.is_logged().then(|| core.position()), core.is_replaying());
        Ok(Run {
            after,
            is_replaying,
            precedes_signal: is_replaying && core.expects_signal(),
            ..core.calls.run(self.turn_scope()?, &core.id, core.step().0)
        })
    }

    /// Returns the user's persistent state. See [`Ctx::user`](crate::bot::context::Ctx::user).
    pub fn user<T: State + Default>(&self) -> Result<UserState<'_, T>, ConvoError> {
        let scope = self.turn_scope()?;
        Ok(UserState::new(scope.clone(), scope.chat(), self.step_run()?))
    }

    /// Returns the chat's persistent state. See [`Ctx::chat_state`](crate::Ctx::chat_state).
    pub fn chat_state<T: State + Default>(&self) -> Result<ChatState<'_, T>, ConvoError> {
        Ok(ChatState::new(self.turn_scope()?, self.core().midway(), self.core().is_replaying()))
    }

    /// Returns the state named `name`, which all chats share. See
    /// [`Ctx::shared`](crate::bot::context::Ctx::shared).
    pub fn shared<T: State + Default>(&self, name: &str) -> Result<SharedState<T>, ConvoError> {
        Ok(SharedState::new(self.turn_scope()?, name).recorded_by(self.step_run()?))
    }
}

impl Scope {
    /// Stores the failures that a persistent step has handled. Returns `false` if they are not stored yet.
    pub(super) async fn store_failures(&self, core: &Core) -> bool {
        let Some(tally) = core.calls.tally().filter(|_| core.is_logged()) else { return true };
        let stored = Box::pin(handled::store(self, &tally)).await;
        stored
            .inspect_err(|error| tracing::debug!(%error, "failed to store a call's failure"))
            .is_ok()
    }

    /// Returns the run of this message's hooks and handler.
    pub(crate) fn handler_run(self: &Arc<Self>) -> Run {
        let owner = Owner::Message(self.first_ticket());
        Run::of(self.clone(), owner, self.journaled().is_some())
    }
}

impl TurnRun {
    fn is_begun_again(&self, core: &Core) -> bool {
        self.scope.retried.is_some() && core.id == self.scope.origin()
    }

    /// Gives a conversation that a retried dead letter begins the records and keys of the earlier attempts.
    pub(crate) fn begin_calls(&self, core: &Core) {
        if self.is_begun_again(core) {
            let conversation = Some(first_id(&core.id).into());
            core.calls.set(Mark { conversation, ..core.calls.mark() }, false);
        }
    }

    /// Puts a conversation back into the visit of its checkpoint.
    pub(crate) fn resume_calls(&self, core: &Core, checkpoint: &Checkpoint) {
        if checkpoint.ticket.is_some() {
            self.scope.calls.skips();
        }
        core.calls.set(checkpoint.mark(), true);
    }

    /// Expects a resumed step to ask for its records. A checkpoint that is restored but not run expects nothing.
    pub(crate) fn start_calls(&self, core: &Core) {
        if let Some(mark) = core.calls.start() {
            self.scope.calls.resumes(&core.id, mark);
        }
    }

    /// Adds the deletion of finished records to the turn's last commit. `waits` is the conversation after the turn,
    /// unless `is_unchanged`. Returns the names of the calls that no code asked for.
    pub(crate) fn settle_calls(&self, waits: Option<&Live>, is_unchanged: bool) -> Vec<String> {
        let (ledger, tally) = (&self.scope.calls, waits.and_then(|live| live.core.calls.tally()));
        ledger.close();
        let owner_of = |live: &Live| live.core.calls.owner(&live.core.id, live.core.step().0);
        // The conversation of an earlier attempt may have continued, so later calls must not reuse its keys.
        let former = waits.filter(|live| self.is_begun_again(&live.core)).map(|live| {
            let former = owner_of(live);
            live.core.calls.use_own_id();
            former
        });
        if tally.is_none() && !ledger.has_row() {
            return Vec::new();
        }
        let remains = match waits {
            Some(live) if self.runtime.keeping(&live.flow, &live.core).is_checkpointed() => {
                let renamed = owner_of(live);
                Remains::Visit { owner: former.unwrap_or_else(|| renamed.clone()), renamed, tally }
            }
            None if is_unchanged && self.scope.stored() != Stored::Known(None) => Remains::Same,
            _ => {
                if let Some(tally) = tally {
                    tally.lock().discard_failures();
                }
                Remains::Nothing
            }
        };
        let (writes, unused) =
            ledger.settle(self.scope.chat(), self.scope.pending_ticket(), remains);
        let names = unused.iter().map(|record| record.name.clone()).collect();
        let leftover = leftovers::of_unused_calls(&self.scope, unused);
        writes.into_iter().chain(leftover).for_each(|write| self.scope.write_at_end(write));
        names
    }
}
