//! Retries a message without using an attempt, after a service was down or has crashed (guarantees HA2, HA3).
//!
//! The replica reassigns the message to itself. That counts no attempt, issues a new fencing token (turn rule 9), and
//! withdraws `Coordinator::begin`, so a crash of the replica during the wait is not blamed on the message. A note in
//! memory makes the new turn wait before it starts. It may [move](super::placement) to another replica, which starts at once.
//!
//! Crashes are counted in a row, and are isolated like [interruptions](super::interrupted). Replicas can share a
//! service, so the last retries also hold a leader lease.

use std::time::Duration;

use super::outages::Outage;
use super::runtime::Runtime;
use super::state::TurnRun;
use super::suspects::{Quarantine, Started, crashes_on_everything};
use crate::bot::error::{RuntimeError, ServiceFailure};
use crate::bot::services::Phase;
use crate::bot::services::health::condition::Fitness;
use crate::coordinator::{Lead, Turn};
use crate::store::row_kinds::RETRY_DELAYS;
use crate::store::{Expect, Op, RowKey, StoreError};

/// After this number of crashes, a message is retried alone.
const CRASHES_UNTIL_ALONE: u32 = 3;
/// The crash at which a message that ran alone becomes a dead letter.
pub(super) const CRASHES_MAX: u32 = 5;
/// The same while the service crashes on other messages too.
const CRASHES_MAX_IF_BROKEN: u32 = 100;
/// How long the count of crashes is retained.
const CRASHES_TTL_MS: u64 = 24 * 3_600_000;
/// The leader lease of the message that is retried alone.
const ISOLATION_LEASE: &str = "botmesh:isolation";
/// How long the lease is held after a crash, so that the next message does not reach the dying process.
const AFTER_CRASH: Duration = Duration::from_secs(1);
/// The time before a failed request for the lease is repeated.
const LEASE_RETRY_WAIT: Duration = Duration::from_secs(1);

/// The circumstances of a turn whose message has been handled before.
#[derive(Default)]
pub(crate) struct Rerun {
    /// The outage that ended the previous turn.
    pub(super) outage: Option<Outage>,
    pub(super) crashes: u32,
    /// Whether one of the crashes was a hang.
    has_hung: bool,
    started: Option<Started>,
    quarantine: Option<Quarantine>,
    isolation: Option<Lead>,
}

impl Rerun {
    pub(super) fn after(outage: Option<Outage>) -> Self {
        Self { outage, ..Self::default() }
    }

    /// Reads the message's count of crashes.
    pub(super) async fn load(&mut self, runtime: &Runtime, turn: &Turn) {
        self.crashes = stored_crashes(runtime, turn).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to read a count of crashes; retrying without isolation");
            0
        });
        if self.crashes > 0 {
            let row = runtime.store.read(&hang_row(turn), runtime.mode.consistency(turn)).await;
            self.has_hung = row.is_ok_and(|row| row.is_some());
        }
    }

    /// Undoes [`Rerun::isolate`].
    pub(super) fn end_isolation(&mut self) {
        (self.quarantine, self.isolation) = (None, None);
    }

    /// Waits until the message cannot be mistaken for another cause of a crash.
    pub(super) async fn isolate(&mut self, runtime: &Runtime) {
        Quarantine::ended(runtime).await;
        while self.crashes >= CRASHES_UNTIL_ALONE && self.isolation.is_none() {
            match runtime.campaign(ISOLATION_LEASE, Duration::ZERO).await {
                Ok(lease) => self.isolation = Some(lease),
                Err(error) => {
                    tracing::warn!(%error, "failed to isolate a message that may crash a service; retrying");
                    runtime.clock.sleep_until(runtime.clock.now() + LEASE_RETRY_WAIT).await;
                }
            }
        }
        if self.has_hung {
            self.started = runtime.apart.line.pass(runtime).await;
        }
        if self.crashes >= CRASHES_MAX - 1 {
            self.quarantine = Some(Quarantine::begin(&runtime.services));
        }
    }
}

fn hang_row(turn: &Turn) -> RowKey {
    RETRY_DELAYS.row(format_args!("hang/{}", turn.ticket()))
}

fn crashes_row(turn: &Turn) -> RowKey {
    RETRY_DELAYS.row(format_args!("crashes/{}", turn.ticket()))
}

async fn stored_crashes(runtime: &Runtime, turn: &Turn) -> Result<u32, StoreError> {
    let row = runtime.store.read(&crashes_row(turn), runtime.mode.consistency(turn)).await?;
    Ok(row.and_then(|row| serde_json::from_slice(&row.value).ok()).unwrap_or(0))
}

/// The result of [`Rerun::postpone`].
#[derive(PartialEq, Eq)]
pub(super) enum Postponing {
    /// The turn has ended, and the message will be retried.
    Done,
    /// The message has crashed a service too often.
    GivenUp,
    /// The turn ends as usual.
    No,
}

impl Rerun {
    /// Ends the turn without using an attempt, if it has failed because of a service.
    pub(super) async fn postpone(&self, run: &TurnRun, error: Option<&RuntimeError>) -> Postponing {
        let failed = error.and_then(|error| Some((error.service_failure()?, error)));
        let earlier = self.outage.as_ref();
        let is_still_down = |outage: &Outage| {
            failed.is_some_and(|(failure, _)| failure == ServiceFailure::Down(outage.service()))
        };
        if let Some(outage) = earlier.filter(|outage| !is_still_down(outage)) {
            outage.end();
            run.runtime.health.outcomes.lock().service_recovered(outage.service());
        }
        match failed.filter(|_| run.scope.check().is_ok()) {
            None => Postponing::No,
            Some((ServiceFailure::Crashed, error)) => Box::pin(self.after_crash(run, error)).await,
            Some((ServiceFailure::Down(service), error)) => {
                let now = run.runtime.clock.now();
                let outage = run.runtime.outages.begin(service, earlier, now);
                // The error itself names the chat, so it differs for each message.
                let cause = match error {
                    RuntimeError::Handler { source, .. } | RuntimeError::Step { source, .. } => {
                        source.to_string()
                    }
                    _ => String::new(),
                };
                let health = &run.runtime.health;
                if !matches!(health.handler_fault(now), Some((Fitness::Down, _))) {
                    health.outcomes.lock().service_failed(service, cause.clone(), now);
                }
                if outage.take_report(cause, now) {
                    run.scope.report_failure(error.clone());
                }
                Box::pin(return_message(run, Some(outage))).await
            }
        }
    }

    async fn after_crash(&self, run: &TurnRun, error: &RuntimeError) -> Postponing {
        let is_alone = self.isolation.is_some();
        let (runtime, ticket) = (&run.runtime, run.scope.turn().ticket());
        if is_alone {
            run.scope.wait(AFTER_CRASH, Phase::Cutting).await;
        } else {
            runtime.health.outcomes.lock().crashed(ticket, self.crashes == 0, run.scope.now());
        }
        let is_broken = is_alone && crashes_on_everything(runtime, ticket).await;
        let limit = if is_broken { CRASHES_MAX_IF_BROKEN } else { CRASHES_MAX };
        let is_latest = self.started.as_ref().is_some_and(|own| runtime.apart.line.is_latest(own));
        match count_crash(run, is_latest).await {
            Ok(crashes) if is_alone && crashes >= limit => Postponing::GivenUp,
            Ok(_) => {
                run.scope.report_failure(error.clone());
                return_message(run, None).await
            }
            // An attempt is used instead, so the message cannot be retried indefinitely.
            Err(error) => {
                run.scope.report_failure(error);
                Postponing::No
            }
        }
    }
}

async fn count_crash(run: &TurnRun, is_latest: bool) -> Result<u32, RuntimeError> {
    let turn = run.scope.turn();
    let stored = stored_crashes(&run.runtime, turn).await;
    let stored = stored.map_err(|source| run.scope.read_error(source))?;
    // A hang costs far more time than a crash, so the likely cause of a second one has only its last attempt left.
    let has_hung = run.scope.has_hung();
    let crashes =
        stored.saturating_add(1).max(if has_hung && is_latest { CRASHES_MAX - 1 } else { 0 });
    let put = |row| {
        let value = crashes.to_string().into_bytes();
        Op::Put { row, value, expect: Expect::Any, ttl_ms: Some(CRASHES_TTL_MS) }
    };
    let rows = std::iter::once(crashes_row(turn)).chain(has_hung.then(|| hang_row(turn)));
    let puts: Vec<Op> = rows.map(put).collect();
    let written = run.scope.write_now(&puts).await;
    written.map_err(|source| run.scope.commit_error(source))?;
    Ok(crashes)
}

async fn return_message(run: &TurnRun, outage: Option<Outage>) -> Postponing {
    let turn = run.scope.turn();
    // Before the commit, because the new turn can be granted before the commit returns.
    run.runtime.postponed.insert(turn, outage);
    if run.runtime.coordinator.reassign(turn, turn.incarnation()).await || turn.check().is_err() {
        return Postponing::Done;
    }
    // The coordinator cannot reassign messages.
    run.runtime.postponed.take(turn.ticket());
    Postponing::No
}
