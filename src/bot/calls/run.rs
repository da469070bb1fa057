//! One run of a handler, step or job: numbers its calls, and makes or replays each one.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tracing::Instrument;

use super::error::CallError;
use super::failure::{Effect, ErrorType, Failure};
use super::key;
use super::ledger::{self, Host};
use super::matching::History;
use super::overlap::InFlight;
use super::record::{FINAL_FAILURE, Outcome, Owner, Record, SPILLED, is_read};
use super::spill;
use super::tally::{Halt, Place, Tally};
use crate::bot::error::{BoxError, Result};
use crate::bot::work_metrics::CallOutcome;
use crate::coordinator::error::LostReason;
use crate::store::{CommitError, Consistency, Op, StoreError};
use crate::trace;

/// The number of calls of one message, visit or job occurrence.
const CALLS_MAX: usize = 256;
/// The size of the row beyond which no call starts. The largest result still fits into the row then.
const LEDGER_BYTES_MAX: usize = 512 * 1024;
/// The same two limits for a persistent step, whose results are spilled beyond `LEDGER_BYTES_MAX`.
const PERSISTENT_LIMITS: (usize, usize) = (2_000, 768 * 1024);
/// The number of pauses for which a call lets concurrent calls claim their records.
const CONTEST_PAUSES: u32 = 10;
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
    /// The position of a persistent step. See [`Record::after`].
    pub(crate) after: Option<u32>,
    /// The step has passed this point in an earlier run.
    pub(crate) is_replaying: bool,
    /// The rest of that run has received or awaited a signal.
    pub(crate) precedes_signal: bool,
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
    pub(crate) lane: Option<String>,
    pub(crate) siblings: Vec<String>,
    /// Whether concurrent calls can start while this one waits.
    pub(crate) awaits_others: bool,
    /// See [`Place::knows_failures`].
    pub(crate) knows_failures: bool,
    pub(crate) errors: Vec<ErrorType>,
    pub(crate) perform: Perform<'c>,
}

impl<'c> Request<'c> {
    pub(crate) fn new(name: String, result_type: String, perform: Perform<'c>) -> Self {
        let errors = vec![ErrorType::UNSTORABLE];
        Self {
            name,
            about: None,
            result_type,
            at_most_once: false,
            is_stream: false,
            lane: None,
            siblings: Vec::new(),
            awaits_others: true,
            knows_failures: true,
            errors,
            perform,
        }
    }
}

/// A call in progress. Unless it succeeds, dropping it leaves its place to a retry.
struct Attempt<'r> {
    run: &'r Run,
    place: Place,
    /// What went wrong, if the closure was started and the call has not succeeded.
    failure: Option<String>,
    error: Option<Box<Failure>>,
    /// Whether the next call with this name is a new one.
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
        self.place.sequence = tally.overlaps.count;
        tally.unfinished.push(self.place.clone());
        tally.used.extend(failure.as_ref().map(|failure| failure.id));
        tally.failures.extend(failure);
    }
}

impl Run {
    /// Returns the run of a handler or job.
    pub(crate) fn of(host: Arc<dyn Host>, owner: Owner, is_recorded: bool) -> Self {
        let tally = host.ledger().tally.get_or_init(Arc::default).clone();
        Self {
            host,
            is_recorded,
            owner,
            tally,
            answer: None,
            is_resumed: false,
            after: None,
            is_replaying: false,
            precedes_signal: false,
        }
    }

    /// Returns a new record of this run.
    pub(super) fn record(&self, name: &str, about: Option<String>, outcome: Outcome) -> Record {
        // A replayed part of a step does not depend on the turn's message.
        let by =
            if self.is_replaying && self.after.is_some() { 0 } else { self.host.pending_ticket() };
        let (id, owner) = (crate::env::uuid().as_u64_pair().1, self.owner.clone());
        Record {
            by,
            id,
            owner,
            name: name.to_owned(),
            nth: 0,
            about,
            outcome,
            unused: false,
            is_optional: false,
            after: self.after,
            lane: None,
            key: None,
            error: None,
        }
    }

    pub(super) fn mark_used(&self, id: u64) {
        self.host.ledger().copy.lock().used.insert(id);
        self.tally.lock().used.insert(id);
    }

    fn with_history<T>(&self, access: impl FnOnce(&mut History<'_>) -> T) -> T {
        let (copy, mut tally) = (self.host.ledger().copy.lock(), self.tally.lock());
        let records = copy.records.iter().filter(|old| old.owner == self.owner).collect();
        access(&mut History { tally: &mut tally, records })
    }

    pub(super) fn read_lane(&self) -> Option<String> {
        self.answer.as_ref().map(|digest| digest.chars().take(8).collect())
    }

    /// Returns the place of a call, without its number.
    fn place_of(&self, request: &Request<'_>) -> Place {
        let Request { name, about, lane, .. } = request;
        let lane = if is_read(name) { self.read_lane() } else { lane.clone() };
        Place {
            name: name.clone(),
            about: about.clone(),
            lane,
            after: self.after,
            siblings: request.siblings.clone(),
            knows_failures: request.knows_failures,
            sequence: u64::MAX,
            ..Place::default()
        }
    }

    /// See [`History::is_contested`]. Only an interrupted run leaves some of its concurrent calls without a record.
    pub(super) fn is_contested(&self, request: &Request<'_>) -> bool {
        !self.is_replaying
            && self.with_history(|history| history.is_contested(&self.place_of(request)))
    }

    /// Stops the step. The turn drops it, so this never returns.
    pub(super) async fn halt<T>(&self, halt: Halt) -> T {
        self.tally.lock().halt.get_or_insert(halt);
        std::future::pending().await
    }

    /// Returns the error of a call that differs from its record. A persistent step is halted instead, because its
    /// code could mistake the error for a failure of the call.
    pub(super) async fn reject(&self, error: CallError) -> BoxError {
        match self.after {
            Some(_) => self.halt(Halt::Mismatch(error.to_string())).await,
            None => error.into(),
        }
    }

    /// Returns the call's result as JSON, or `None` if an at-most-once call is in doubt.
    pub(crate) async fn call(&self, request: Request<'_>) -> Result<Option<String>> {
        let mut place = self.place_of(&request);
        let flight = InFlight::begin(&self.tally, &mut place);
        for _ in 0..CONTEST_PAUSES {
            if !request.awaits_others || !self.is_contested(&request) {
                break;
            }
            self.host.pause(PAUSE).await;
        }
        let place = self.with_history(|history| history.take(place));
        let mut attempt =
            Attempt { run: self, place, failure: None, error: None, succeeded: false };
        if request.awaits_others {
            flight.let_others_begin().await;
        }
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
        let Place { name, nth, about, lane, key, is_optional, .. } = self.place.clone();
        Record {
            nth,
            lane,
            key,
            is_optional,
            error: self.error.clone(),
            ..self.run.record(&name, about, outcome)
        }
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
        let Request { result_type, at_most_once, is_stream, errors, perform, .. } = request;
        self.await_support(host).await?;
        if let Some(finished) = self.place.finished.clone() {
            Box::pin(self.save(host, &finished, &[])).await?;
        }
        let begun = match self.find(host).await? {
            Some(found) => {
                self.compare(&found).await?;
                if found.outcome != Outcome::Begun {
                    return Box::pin(self.replay(found, result_type, &errors)).await.map(Some);
                }
                if at_most_once {
                    return Ok(None);
                }
                Some(found.after)
            }
            None => None,
        };
        let key = Box::pin(self.begin(host, begun, at_most_once, is_stream)).await?;
        // The step may have blocked its thread since this poll began.
        host.permit().valid().await;
        self.check(host)?;
        self.failure = Some("the call was canceled".to_owned());
        let repeatable =
            (!at_most_once && !is_stream && !is_read(&self.place.name)).then(|| key.clone());
        let note = |is_finished| {
            host.ledger().made.lock().extend(repeatable.clone().zip(Some(is_finished)))
        };
        note(false);
        match self.perform(perform, key, is_stream).await {
            Ok((result, with)) => {
                self.finish(Outcome::Done { result_type, result: result.clone() }, &with).await?;
                note(true);
                Ok(Some(result))
            }
            Err(error) => {
                self.error = Failure::record(&error, &errors).map(Box::new);
                let effect = self.error.as_ref().map_or(Effect::Unknown, |error| error.effect);
                if effect != Effect::Unknown {
                    let (result_type, result) = (FINAL_FAILURE.to_owned(), String::new());
                    self.finish(Outcome::Done { result_type, result }, &[]).await?;
                    note(true);
                    (self.failure, self.succeeded) = (None, effect == Effect::Nothing);
                }
                Err(error)
            }
        }
    }

    /// Checks that a record belongs to this call, and adopts its key.
    async fn compare(&mut self, found: &Record) -> Result {
        let name = self.name();
        if !self.place.has_input_of(found) {
            return Err(self.run.reject(CallError::InputChanged { name }).await);
        }
        if !self.place.has_position_of(found) {
            let why = format!(
                "the started call {name:?} now follows other answers or signals than before; \
                 deploy the previous order"
            );
            return self.run.halt(Halt::Mismatch(why)).await;
        }
        self.place.key.clone_from(&found.key);
        Ok(())
    }

    /// Returns the result or the error of a call that has ended before.
    async fn replay(
        &mut self,
        found: Record,
        expected: String,
        errors: &[ErrorType],
    ) -> Result<String> {
        let (host, name) = (&*self.run.host, self.name());
        let spilled = host.running_calls().1.and_then(|chat| spill::row(chat, &found));
        let why = match found.outcome {
            Outcome::Done { result_type, result } if found.error.is_none() => {
                let recorded = result_type.trim_start_matches(SPILLED);
                if recorded != expected {
                    let why = format!("its type is {recorded}");
                    return Err(self
                        .run
                        .reject(CallError::ResultChanged { name, expected, why })
                        .await);
                }
                host.running_calls().0.metrics.outcomes.inc(CallOutcome::Replayed);
                let Some(row) = spilled else { return Ok(result) };
                // An error would look like a failure of the call.
                return match host.store().read(&row, Consistency::Linearizable).await {
                    Ok(Some(row)) => Ok(String::from_utf8(row.value)?),
                    _ => {
                        self.run
                            .halt(Halt::Mismatch(format!(
                                "failed to read the result of call {name:?}"
                            )))
                            .await
                    }
                };
            }
            Outcome::Failed { why } => why,
            _ => found.error.as_ref().map(|error| error.message.clone()).unwrap_or_default(),
        };
        let error = found.error.as_deref();
        let rebuilt = error.and_then(|error| error.rebuild(&name, errors));
        if rebuilt.is_none() || !error.is_some_and(|error| error.is_exact) {
            self.run.tally.lock().inexact = self.run.after.map(|after| (name.clone(), after));
        }
        self.succeeded = error.is_some_and(|error| error.effect == Effect::Nothing);
        Err(rebuilt.unwrap_or_else(|| CallError::FailedBefore { name, why }.into()))
    }

    /// Stores whatever has to precede the call, and returns its key. `begun` is the position of an earlier start.
    async fn begin(
        &mut self,
        host: &dyn Host,
        begun: Option<Option<u32>>,
        at_most_once: bool,
        is_stream: bool,
    ) -> Result<String, CallError> {
        let Run { after, is_replaying, precedes_signal, .. } = *self.run;
        let halt = self.run.with_history(|history| {
            let objection = begun
                .is_none()
                .then(|| history.objection(&self.place, is_replaying, precedes_signal));
            if begun.is_some() {
                history.tally.repeated_at = after;
            }
            history.tally.halt.clone().or(objection.flatten().map(Halt::Mismatch))
        });
        let is_check = host.ledger().is_check.load(Ordering::Acquire);
        if let Some(halt) = halt.or_else(|| is_check.then(|| Halt::Unrecorded(self.name()))) {
            return self.run.halt(halt).await;
        }
        if self.place.is_unordered && begun.is_none() {
            let error = CallError::Unordered { name: self.name() };
            if after.is_some() {
                self.run.tally.lock().is_unordered = true;
                self.failure = Some(error.to_string());
                return Err(error);
            }
            tracing::warn!(%error, "only timing orders two recorded calls");
        }
        if begun.is_none() || self.place.is_retry {
            self.check_limits(host).inspect_err(|_| self.run.tally.lock().is_full = true)?;
        }
        let salt = key::salt(host).await.map_err(|error| self.store_error(error))?;
        let key = self.place.key.clone().unwrap_or_else(|| self.key(&salt));
        let binds_answers = after.is_some() && !is_read(&self.place.name);
        if binds_answers {
            self.store_checkpoint(host).await?;
        }
        // An interrupted stream starts over, so only its result binds the step.
        let has_input = self.place.about.is_some() && matches!(self.run.owner, Owner::Message(_));
        let binds_input = (binds_answers || has_input) && !is_stream;
        self.place.key = binds_input.then(|| key.clone());
        if at_most_once || (binds_input && begun != Some(after)) {
            self.save(host, &self.record(Outcome::Begun), &[]).await?;
        }
        Ok(key)
    }

    /// Waits until the answers that led to the call are stored. The conversation can then also receive signals.
    async fn store_checkpoint(&self, host: &dyn Host) -> Result<(), CallError> {
        loop {
            let (notify, stored) = tokio::sync::oneshot::channel();
            host.ledger().awaiting_checkpoint.lock().push(notify);
            if stored.await.is_ok() {
                return Ok(());
            }
            self.check(host)?;
            host.pause(PAUSE).await;
        }
    }

    async fn finish(&mut self, outcome: Outcome, with: &[Op]) -> Result<(), CallError> {
        let record = self.record(outcome);
        self.place.finished = Some(record.clone());
        // Boxed, so that a long call does not hold the memory for its commit.
        Box::pin(self.save(&*self.run.host, &record, with)).await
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
        let (found, start) = {
            let (copy, tally) = (host.ledger().copy.lock(), self.run.tally.lock());
            let Place { name, nth, .. } = &self.place;
            let mut mine =
                copy.records.iter().filter(|old| old.is_call(&self.run.owner, name, *nth));
            let open = mine.clone().filter(|old| old.is_effect() || !tally.used.contains(&old.id));
            let start =
                mine.find(|old| old.outcome == Outcome::Begun && old.after <= self.run.after);
            (open.min_by_key(|old| old.is_effect()).cloned(), start.map(|start| start.id))
        };
        found.iter().map(|found| found.id).chain(start).for_each(|id| self.run.mark_used(id));
        Ok(found)
    }

    fn check_limits(&self, host: &dyn Host) -> Result<(), CallError> {
        let (max, bytes_max) =
            self.run.after.map_or((CALLS_MAX, LEDGER_BYTES_MAX), |_| PERSISTENT_LIMITS);
        let copy = host.ledger().copy.lock();
        let calls =
            copy.records.iter().filter(|old| old.owner == self.run.owner && !old.is_update());
        if calls.count() + self.run.tally.lock().failures.len() >= max {
            return Err(CallError::TooMany { name: self.name(), max });
        }
        if copy.bytes > bytes_max {
            let (bytes, max) = (copy.bytes, bytes_max);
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
                let blocks = (record.outcome == Outcome::Begun && record.after == old.after)
                    || old.outcome != Outcome::Begun;
                let is_same =
                    old.is_effect() && old.is_call(&record.owner, &record.name, record.nth);
                (is_same && blocks).then_some(old.id)
            });
            if let Some(id) = rival {
                return if id == record.id { Ok(()) } else { Err(superseded()) };
            }
            let (mut record, mut with) = (record.clone(), with.to_vec());
            if record.after.is_some() && host.ledger().copy.lock().bytes > LEDGER_BYTES_MAX {
                with.extend(
                    host.running_calls().1.and_then(|chat| spill::write(chat, &mut record)),
                );
            }
            match ledger::append(host, &record, with).await {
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
