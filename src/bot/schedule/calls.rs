//! Connects recorded calls to one attempt at a job's occurrence.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;

use crate::bot::calls::ledger::{self, Host, Ledger};
use crate::bot::calls::record::Owner;
use crate::bot::calls::run::Run;
use crate::bot::calls::running::RunningCalls;
use crate::bot::error::Result;
use crate::bot::events::Event;
use crate::bot::services::Services;
use crate::coordinator::error::LostReason;
use crate::store::row_kinds::JOB_CALLS;
use crate::store::{Authority, Consistency, RowKey, Store};
use crate::types::{ChatKey, Incarnation};

/// See the module.
pub(crate) struct JobCalls {
    services: Arc<Services>,
    id: String,
    due_ms: u64,
    owner: Owner,
    /// The claimer and the attempt number. A job without an id has none, and is never retried.
    claim: Option<(Incarnation, u32)>,
    ledger: Ledger,
}

impl JobCalls {
    pub(crate) fn new(
        services: &Arc<Services>,
        (id, due_ms): (&str, u64),
        claim: Option<(Incarnation, u32)>,
    ) -> Arc<Self> {
        let (services, id) = (services.clone(), id.to_owned());
        let owner = Owner::Job { id: id.clone(), due_ms };
        Arc::new(Self { services, id, due_ms, owner, claim, ledger: Ledger::default() })
    }

    pub(crate) fn run(self: &Arc<Self>) -> Run {
        Run::of(self.clone(), self.owner.clone(), self.claim.is_some())
    }

    fn may_have_records(&self) -> bool {
        self.ledger.has_row() || self.claim.is_some_and(|(_, attempt)| attempt > 1)
    }

    /// Reports the records that a successful attempt did not ask for.
    pub(crate) async fn report_unused(&self) {
        if self.may_have_records() && ledger::load(self).await.is_ok() {
            for name in self.ledger.unused() {
                let key = format!("job:{}", self.id);
                self.services.events.emit(Event::CallUnused { key, name });
            }
        }
    }

    /// Deletes the records if the occurrence has ended.
    pub(crate) async fn clean_up(&self) {
        if self.may_have_records()
            && let Err(error) = self.delete().await
        {
            tracing::debug!(
                job = %self.id, %error,
                "failed to delete a job's recorded calls; they will be replaced or expire"
            );
        }
    }

    async fn delete(&self) -> Result {
        let store = &self.services.store;
        if store.task(&self.id).await?.is_none_or(|task| task.due_ms != self.due_ms) {
            ledger::load(self).await?;
            if let Some(deletion) = self.ledger.deletion(self.ledger_row()) {
                store.commit(Authority::Nobody, vec![deletion]).await?;
            }
        }
        Ok(())
    }
}

#[async_trait]
impl Host for JobCalls {
    fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    fn ledger_row(&self) -> RowKey {
        JOB_CALLS.row(&self.id)
    }

    fn running_calls(&self) -> (&RunningCalls, Option<&ChatKey>) {
        (&self.services.running_calls, None)
    }

    fn store(&self) -> &dyn Store {
        &*self.services.store
    }

    fn writer(&self) -> Authority<'_> {
        Authority::Nobody
    }

    fn reader(&self) -> Consistency<'_> {
        Consistency::Linearizable
    }

    fn lost_reason(&self) -> Option<LostReason> {
        let (claimer, _) = self.claim?;
        self.services.scheduler.valid_until(claimer).is_none().then_some(LostReason::Expired)
    }

    fn permit(&self) -> crate::coordinator::Permit {
        self.services.job_permit(self.claim.map(|(claimer, _)| claimer))
    }

    fn first_ticket(&self) -> u64 {
        0
    }

    fn pending_ticket(&self) -> u64 {
        0
    }

    fn occurrence(&self) -> Option<&Owner> {
        Some(&self.owner)
    }

    fn repeats_steps(&self) -> bool {
        false
    }

    fn can_upgrade(&self) -> bool {
        self.services.mode.is_fenced()
    }

    fn restart_timeout(&self) {}

    async fn pause(&self, time: Duration) {
        let clock = &self.services.clock;
        clock.sleep_until(clock.now() + time).await;
    }
}
