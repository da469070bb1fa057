//! Takes backups at an interval (guarantees BK3 to BK7).
//!
//! The next backup is due one interval after the newest one in the directory, so a restart neither resets the timer nor
//! causes an extra backup. All file access runs on blocking threads, and a shutdown does not wait for them, because the
//! directory may be on a network file system that hangs.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use jiff::Timestamp;
use parking_lot::Mutex;

use super::capture::{Capture, CaptureError};
use super::series::{Kind, Series};
use super::store::{self, Stored};
use crate::env;
use crate::group::file_records;
use crate::raft::node::Node;
use crate::raft::node::shared::NodeState;
use crate::raft::storage::files;

/// The longest sleep. The wall clock may jump, for example when the machine resumes.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The delay after a failure. It doubles up to the maximum, and never exceeds the interval.
const RETRY_MIN: Duration = Duration::from_secs(10);
const RETRY_MAX: Duration = Duration::from_secs(15 * 60);
/// The delay after a crash during a backup, which the backup itself may have caused.
const CRASH_DELAY: Duration = Duration::from_secs(5 * 60);
/// How long an attempt waits for a quorum, so that a restart or an election is not a failure.
const QUORUM_WAIT_MIN: Duration = Duration::from_secs(5);
const QUORUM_WAIT_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How often a file operation that has not finished is logged.
const SLOW_AFTER: Duration = Duration::from_secs(30 * 60);
/// How long after the start the time of the last backup may be unknown, instead of being reported as zero.
const UNKNOWN_MAX: Duration = Duration::from_secs(30);
const UNKNOWN: u64 = u64::MAX;

/// The options of a schedule.
#[derive(Debug)]
#[doc(hidden)]
pub struct Options {
    #[doc(hidden)]
    pub dir: PathBuf,
    pub interval: Duration,
    /// The number of backups to retain.
    pub keep: usize,
}

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("{0}; a node backs up only while it is up to date with a majority of the cluster")]
    Capture(#[from] CaptureError),
    #[error("{0}; {fix}", fix = fix_for(.0))]
    Disk(#[from] io::Error),
}

fn fix_for(error: &io::Error) -> &'static str {
    match error.kind() {
        _ if files::is_full(error) => "free some disk space, or move `backup_dir` to another disk",
        io::ErrorKind::NotFound => "create or mount the directory, or correct `backup_dir`",
        io::ErrorKind::InvalidData => "the backup failed verification, so check the disk",
        _ => "check that the node's user can read and write `backup_dir`",
    }
}

/// A node's running schedule. It stops when the node shuts down.
#[derive(Debug)]
#[doc(hidden)]
pub struct Schedule {
    options: Options,
    started: Instant,
    last_success: AtomicU64,
    failures: AtomicU64,
    error: Mutex<Option<String>>,
}

impl Schedule {
    pub fn start(node: &Node, options: Options) -> Arc<Self> {
        let schedule = Arc::new(Self {
            options,
            started: Instant::now(),
            last_success: AtomicU64::new(UNKNOWN),
            failures: AtomicU64::new(0),
            error: Mutex::default(),
        });
        let (running, inner) = (schedule.clone(), node.inner.clone());
        node.inner.tasks.spawn(async move {
            inner.stop.run_until_cancelled(running.run(&inner)).await;
        });
        schedule
    }

    pub fn interval(&self) -> Duration {
        self.options.interval
    }

    /// Returns the Unix time of the newest complete backup, or zero if there is no such backup. Returns `None` while
    /// a starting node reads the directory.
    pub fn last_success(&self) -> Option<u64> {
        match self.last_success.load(Ordering::Relaxed) {
            UNKNOWN => (self.started.elapsed() > UNKNOWN_MAX).then_some(0),
            seconds => Some(seconds),
        }
    }

    pub fn failures(&self) -> u64 {
        self.failures.load(Ordering::Relaxed)
    }

    /// Returns the latest failure, unless the schedule has recovered from it.
    pub fn error(&self) -> Option<String> {
        self.error.lock().clone()
    }

    async fn run(&self, inner: &Arc<NodeState>) {
        let Options { dir, interval, .. } = &self.options;
        let identity = loop {
            if let Some(identity) = inner.dir().ok().and_then(|dir| dir.identity()) {
                break identity;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        // The `name` setting defaults to the host name, which changes when a container is recreated.
        let series = Series::new(dir, identity.cluster_id, &identity.name);
        let mut last = self.retry(|| self.resume(&series)).await;
        loop {
            while let Some(left) = last.and_then(|last| time_left(last, *interval)) {
                tokio::time::sleep(left.min(CLOCK_CHECK_INTERVAL)).await;
            }
            let (time, took) = self.retry(|| self.back_up(inner, &series)).await;
            last = Some(time);
            // Even if a backup takes longer than the interval, the node spends at most half of its time on backups.
            tokio::time::sleep(took).await;
        }
    }

    async fn retry<T, F: Future<Output = Result<T, Error>>>(&self, attempt: impl Fn() -> F) -> T {
        let mut backoff = RETRY_MIN;
        loop {
            let error = match attempt().await {
                Ok(done) => return done,
                Err(error) => error,
            };
            let delay = backoff.min(self.options.interval);
            let shown = humantime::format_duration(delay);
            self.report_failure(&format!(
                "a scheduled backup failed: {error}; retrying in {shown}"
            ));
            tokio::time::sleep(delay).await;
            backoff = (backoff * 2).min(RETRY_MAX);
        }
    }

    fn report_failure(&self, why: &str) {
        error!(dir = %self.options.dir.display(), "{why}");
        *self.error.lock() = Some(why.to_owned());
        self.failures.fetch_add(1, Ordering::Relaxed);
    }

    fn record_success(&self, time: Option<Timestamp>) {
        let seconds = time.and_then(|time| u64::try_from(time.as_second()).ok());
        self.last_success.store(seconds.unwrap_or(0), Ordering::Relaxed);
    }

    /// Continues the schedule of an earlier process. Returns the time of its last backup.
    async fn resume(&self, series: &Series) -> Result<Option<Timestamp>, Error> {
        let series = series.clone();
        let entries = self.on_disk(move || store::clean_up(&series)).await;
        let entries = entries.inspect_err(|_| self.record_success(None))?;
        *self.error.lock() = None;
        let newest = |kinds: &[Kind]| {
            entries.iter().rfind(|entry| kinds.contains(&entry.kind)).map(|entry| entry.time)
        };
        // A date in the future would hide that later backups fail.
        let latest =
            Timestamp::now().saturating_add(CLOCK_CHECK_INTERVAL).unwrap_or(Timestamp::MAX);
        let valid =
            entries.iter().rfind(|entry| entry.kind == Kind::Complete && entry.time < latest);
        self.record_success(valid.map(|entry| entry.time));
        if let Some(interrupted) = newest(&[Kind::Partial]) {
            self.report_failure(
                "the node stopped during a scheduled backup; the partial file was deleted, and \
                 the backup will be retried",
            );
            let delay = time_left(interrupted, CRASH_DELAY.min(self.options.interval));
            tokio::time::sleep(delay.unwrap_or_default()).await;
        }
        Ok(newest(&[Kind::Complete, Kind::Incomplete]))
    }

    /// Takes one backup. Returns the time of its state, and how long it took to store.
    async fn back_up(
        &self,
        inner: &Arc<NodeState>,
        series: &Series,
    ) -> Result<(Timestamp, Duration), Error> {
        let capture = self.capture(inner).await?;
        let (time, began) = (Timestamp::now(), Instant::now());
        let (inner, series, keep) = (inner.clone(), series.clone(), self.options.keep);
        let Stored { path, missing, pruned } =
            self.on_disk(move || store::store(&inner, &series, (capture, time), keep)).await?;
        let (file, took) = (path.display(), began.elapsed());
        if missing.is_empty() {
            *self.error.lock() = None;
            self.record_success(Some(time));
            info!(%file, ?took, "wrote and verified a scheduled backup");
        } else {
            self.report_failure(&format!(
                "the scheduled backup {file} is incomplete, because no reachable node has these \
                 stored files: {}; start any nodes that are down, or restore the files",
                file_records::names(missing.iter())
            ));
        }
        if let Err(error) = pruned {
            self.report_failure(&format!("failed to delete an old backup: {}", Error::Disk(error)));
        }
        Ok((time, took))
    }

    async fn capture(&self, inner: &Arc<NodeState>) -> Result<Capture, CaptureError> {
        let until = Instant::now() + self.options.interval.clamp(QUORUM_WAIT_MIN, QUORUM_WAIT_MAX);
        loop {
            match Capture::take(inner).await {
                Err(_) if Instant::now() < until => {}
                captured => return captured,
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Runs a file operation on a blocking thread. There is never more than one, even if it hangs.
    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (began, mut work) = (Instant::now(), std::pin::pin!(env::off_thread(work)));
        loop {
            if let Ok(done) = tokio::time::timeout(SLOW_AFTER, &mut work).await {
                return done.map_err(io::Error::other)?;
            }
            warn!(
                dir = %self.options.dir.display(),
                "a scheduled backup has been running for {} minutes; check that its disk responds",
                began.elapsed().as_secs() / 60
            );
        }
    }
}

/// Returns the time until `wait` has passed since `last`, or `None` if it has passed.
///
/// If `last` is in the future, the clock was wrong then or is wrong now, and waiting for it could take years.
fn time_left(last: Timestamp, wait: Duration) -> Option<Duration> {
    let elapsed = Timestamp::now().duration_since(last);
    if elapsed.is_negative() {
        return (elapsed.unsigned_abs() < CLOCK_CHECK_INTERVAL).then_some(wait);
    }
    wait.checked_sub(elapsed.unsigned_abs())
}
