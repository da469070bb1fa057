//! One run of a handler, step or job: numbers its calls, and makes or replays each one.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tracing::Instrument;

use super::error::CallError;
use super::key;
use super::ledger::{self, Host};
use super::record::{Outcome, Owner, Record};
use super::tally::{Place, Tally};
use crate::bot::error::{BoxError, Result};
use crate::bot::work_metrics::CallOutcome;
use crate::coordinator::error::LostReason;
use crate::store::{CommitError, Op, StoreError};
use crate::trace;

/// The number of calls of one message, visit or job occurrence.
const CALLS_MAX: usize = 256;
/// The size of the row beyond which no call starts. The largest result still fits into the row then.
const LEDGER_BYTES_MAX: usize = 512 * 1024;
/// The number of characters of a handled error that are recorded.
const ERROR_CHARS_MAX: usize = 200;
/// The time between two checks for a finished upgrade, and between two attempts to write a record.
const PAUSE: Duration = Duration::from_millis(100);
/// How long each attempt at a message waits for an upgrade.
const UPGRADE_WAIT: Duration = Duration::from_secs(30 * 60);

/// See the module.
#[derive(Clone)]
pub(crate) struct Run {
    pub(crate) host: Arc<dyn Host>,
    /// `false` if the code never runs again, so that it needs no records.
    pub(crate) is_recorded: bool,
    pub(crate) owner: Owner,
    pub(crate) tally: Arc<Mutex<Tally>>,
    /// The digest of the id of the step's latest answer or signal.
    pub(crate) answer: Option<String>,
    /// The step continues a visit that an earlier message may have worked on.
    pub(crate) is_resumed: bool,
}

/// Makes a call with the given idempotency key. Returns the result as JSON, and the idempotent operations to commit
/// together with its record.
pub(crate) type Perform<'c> =
    Box<dyn FnOnce(String) -> BoxFuture<'c, Result<(String, Vec<Op>)>> + Send + 'c>;

pub(crate) struct Request<'c> {
    pub(crate) name: String,
    pub(crate) about: Option<String>,
    pub(crate) result_type: String,
    pub(crate) at_most_once: bool,
    pub(crate) is_stream: bool,
    pub(crate) perform: Perform<'c>,
}

/// A call in progress. Unless it succeeds, dropping it leaves its place to a retry.
struct Attempt<'r> {
    run: &'r Run,
    place: Place,
    /// What went wrong, if the closure was started and the call has not succeeded.
    failure: Option<String>,
    succeeded: bool,
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if self.succeeded {
            return;
        }
        let is_replayable = self.run.is_recorded && matches!(self.run.owner, Owner::Visit { .. });
        let why = self.failure.take().filter(|_| is_replayable);
        let failure = why.map(|why| Record { by: 0, ..self.record(Outcome::Failed { why }) });
        let mut tally = self.run.tally.lock();
        tally.unfinished.push(self.place.clone());
        tally.used.extend(failure.as_ref().map(|failure| failure.id));
        tally.failures.extend(failure);
    }
}

impl Run {
    /// Returns the run of a handler or job.
    pub(crate) fn of(host: Arc<dyn Host>, owner: Owner, is_recorded: bool) -> Self {
        let tally = host.ledger().tally.get_or_init(Arc::default).clone();
        Self { host, is_recorded, owner, tally, answer: None, is_resumed: false }
    }

    /// Returns a new record of this run.
    pub(super) fn record(&self, name: &str, about: Option<String>, outcome: Outcome) -> Record {
        let by = self.host.pending_ticket();
        let (id, owner) = (crate::env::uuid().as_u64_pair().1, self.owner.clone());
        Record { by, id, owner, name: name.to_owned(), nth: 0, about, outcome, unused: false }
    }

    pub(super) fn mark_used(&self, id: u64) {
        self.host.ledger().copy.lock().used.insert(id);
        self.tally.lock().used.insert(id);
    }

    /// Returns the call's result as JSON, or `None` if an at-most-once call is in doubt.
    pub(crate) async fn call(&self, request: Request<'_>) -> Result<Option<String>> {
        let place = self.tally.lock().take_place(&request.name, request.about.clone());
        let mut attempt = Attempt { run: self, place, failure: None, succeeded: false };
        let span = trace::call(&request.name);
        let result = match self.is_recorded {
            true => attempt.recorded(&*self.host, request).instrument(span.clone()).await,
            false => attempt.unrecorded(request).instrument(span.clone()).await,
        };
        if result.is_err() {
            trace::fail(&span, "failed");
        }
        match (&result, &mut attempt.failure) {
            (Ok(_), _) => attempt.succeeded = true,
            (Err(error), Some(why)) => {
                *why = error.to_string().chars().take(ERROR_CHARS_MAX).collect();
            }
            (Err(_), None) => {}
        }
        result
    }
}

impl Attempt<'_> {
    fn name(&self) -> String {
        self.place.name.clone()
    }

    fn record(&self, outcome: Outcome) -> Record {
        let Place { name, nth, about, .. } = &self.place;
        Record { nth: *nth, ..self.run.record(name, about.clone(), outcome) }
    }

    fn key(&self, salt: &str) -> String {
        key::derive(salt, &self.run.owner, &self.place.name, self.place.nth)
    }

    fn store_error(&self, source: impl Into<BoxError>) -> CallError {
        CallError::Store { name: self.name(), source: Arc::from(source.into()) }
    }

    fn check(&self, host: &dyn Host) -> Result<(), CallError> {
        let lost = |reason| Err(CallError::LeaseLost { name: self.name(), reason });
        host.lost_reason().map_or(Ok(()), lost)
    }

    /// Runs the call's closure, and lists the call as running in the meantime.
    async fn perform(
        &self,
        perform: Perform<'_>,
        key: String,
        is_stream: bool,
    ) -> Result<(String, Vec<Op>)> {
        let (calls, chat) = self.run.host.running_calls();
        let started = calls.start(chat, &self.place.name, is_stream);
        let result = perform(key).await;
        started.end(result.is_ok());
        result
    }

    async fn unrecorded(&mut self, request: Request<'_>) -> Result<Option<String>> {
        if request.at_most_once && self.place.finished.is_some() {
            return Ok(None);
        }
        self.run.host.permit().valid().await;
        self.check(&*self.run.host)?;
        let nonce = || crate::env::uuid().to_string();
        let key = self.key(self.run.tally.lock().nonce.get_or_insert_with(nonce));
        self.place.finished = Some(self.record(Outcome::Begun));
        Ok(Some(self.perform(request.perform, key, request.is_stream).await?.0))
    }

    async fn recorded(&mut self, host: &dyn Host, request: Request<'_>) -> Result<Option<String>> {
        let Request { result_type, at_most_once, is_stream, perform, .. } = request;
        self.await_support(host).await?;
        if let Some(finished) = self.place.finished.clone() {
            Box::pin(self.save(host, &finished, &[])).await?;
        }
        if let Some(found) = self.find(host).await? {
            let name = self.name();
            if found.about.zip(self.place.about.as_ref()).is_some_and(|(old, new)| old != *new) {
                return Err(CallError::InputChanged { name }.into());
            }
            match found.outcome {
                Outcome::Done { result_type: recorded, result } if recorded == result_type => {
                    host.running_calls().0.metrics.outcomes.inc(CallOutcome::Replayed);
                    return Ok(Some(result));
                }
                Outcome::Done { result_type: recorded, .. } => {
                    let why = format!("its type is {recorded}");
                    return Err(
                        CallError::ResultChanged { name, expected: result_type, why }.into()
                    );
                }
                Outcome::Failed { why } => return Err(CallError::FailedBefore { name, why }.into()),
                Outcome::Begun if at_most_once => return Ok(None),
                Outcome::Begun | Outcome::Updated(_) => {}
            }
        }
        self.check_limits(host)?;
        let key = self.key(&key::salt(host).await.map_err(|error| self.store_error(error))?);
        if at_most_once {
            Box::pin(self.save(host, &self.record(Outcome::Begun), &[])).await?;
        }
        // The step may have blocked its thread since this poll began.
        host.permit().valid().await;
        self.check(host)?;
        self.failure = Some("the call was canceled".to_owned());
        let (result, with) = self.perform(perform, key, is_stream).await?;
        let record = self.record(Outcome::Done { result_type, result: result.clone() });
        self.place.finished = Some(record.clone());
        // Boxed, so that a long call does not hold the memory for its commit.
        Box::pin(self.save(host, &record, &with)).await?;
        Ok(Some(result))
    }

    /// Waits until all nodes and replicas understand records. The wait does not count as the step's time.
    async fn await_support(&self, host: &dyn Host) -> Result<(), CallError> {
        let mut waited = Duration::ZERO;
        while !ledger::is_supported(host.store()) {
            self.check(host)?;
            if !host.can_upgrade() {
                return Err(CallError::Unsupported { name: self.name() });
            }
            if waited >= UPGRADE_WAIT {
                return Err(CallError::UpgradePending { name: self.name(), waited });
            }
            if waited.is_zero() {
                tracing::warn!(
                    call = %self.place.name,
                    "a recorded call is waiting until all nodes and all replicas of this bot are \
                     upgraded"
                );
                host.restart_timeout();
            }
            host.pause(PAUSE).await;
            host.restart_timeout();
            waited += PAUSE;
        }
        self.check(host)
    }

    /// Returns the record to replay. The failures that the step once handled precede the result.
    async fn find(&self, host: &dyn Host) -> Result<Option<Record>, CallError> {
        let _writing = host.ledger().writing.lock().await;
        ledger::load_intact(host).await.map_err(|error| self.store_error(error))?;
        let found = {
            let (copy, tally) = (host.ledger().copy.lock(), self.run.tally.lock());
            let Place { name, nth, .. } = &self.place;
            let mine = copy.records.iter().filter(|old| old.is_call(&self.run.owner, name, *nth));
            let open = mine.filter(|old| old.is_effect() || !tally.used.contains(&old.id));
            open.min_by_key(|old| old.is_effect()).cloned()
        };
        if let Some(found) = &found {
            self.run.mark_used(found.id);
        }
        Ok(found)
    }

    fn check_limits(&self, host: &dyn Host) -> Result<(), CallError> {
        let copy = host.ledger().copy.lock();
        let calls =
            copy.records.iter().filter(|old| old.owner == self.run.owner && !old.is_update());
        if calls.count() + self.run.tally.lock().failures.len() >= CALLS_MAX {
            return Err(CallError::TooMany { name: self.name(), max: CALLS_MAX });
        }
        if copy.bytes > LEDGER_BYTES_MAX {
            let (bytes, max) = (copy.bytes, LEDGER_BYTES_MAX);
            return Err(CallError::Full { name: self.name(), bytes, max });
        }
        Ok(())
    }

    /// Makes a record durable. It retries for as long as the lease is held, because giving up could repeat the call.
    async fn save(&self, host: &dyn Host, record: &Record, with: &[Op]) -> Result<(), CallError> {
        self.run.mark_used(record.id);
        let _writing = host.ledger().writing.lock().await;
        loop {
            self.check(host)?;
            match ledger::load_intact(host).await {
                Ok(()) => {}
                Err(StoreError::Unavailable { .. }) => {
                    host.pause(PAUSE).await;
                    continue;
                }
                Err(error) => return Err(self.store_error(error)),
            }
            let superseded = || {
                let reason = host.lost_reason().unwrap_or(LostReason::Superseded);
                CallError::LeaseLost { name: self.name(), reason }
            };
            // The store cannot fence a job, so a replica that has lost its claim may have written too.
            let rival = host.ledger().copy.lock().records.iter().find_map(|old| {
                let blocks = record.outcome == Outcome::Begun || old.outcome != Outcome::Begun;
                let is_same =
                    old.is_effect() && old.is_call(&record.owner, &record.name, record.nth);
                (is_same && blocks).then_some(old.id)
            });
            if let Some(id) = rival {
                return if id == record.id { Ok(()) } else { Err(superseded()) };
            }
            match ledger::append(host, record, with.to_vec()).await {
                Ok(()) => return Ok(()),
                Err(CommitError::Superseded { .. }) => {}
                Err(CommitError::Unavailable { .. } | CommitError::OutcomeUnknown { .. }) => {
                    host.pause(PAUSE).await;
                }
                Err(CommitError::Fenced { .. }) => return Err(superseded()),
                Err(error) => return Err(self.store_error(error)),
            }
        }
    }
}
