//! The task with which every node verifies, repairs and collects its files (guarantees S1, S2).
//!
//! It needs no bot: the node's own state lists the files of all namespaces. A file that cannot be fetched does not
//! hold up the others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::{FutureExt, StreamExt, stream};
use tokio::sync::Semaphore;

use super::audit;
use super::counts::FileCounts;
use super::exchange::{PIECE, PeerError};
use super::fetch::Fetcher;
use super::files::{Survey, on_disk};
use super::ledger::Absence;
use crate::clock::BootInstant;
use crate::group::file_records::{self, FileKey, FileRecord};
use crate::group::{BlobError, Group};
use crate::raft::member::{Leader, Member};
use crate::raft::node::shared::NodeState;

/// The pause between two repairs is this multiple of the time that a check takes, within these limits.
const PAUSE_FACTOR: u32 = 20;
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// The first pause after a fetch failed. It doubles up to [`PAUSE_MIN`].
const RETRY_AFTER: Duration = Duration::from_millis(100);
const COLLECT_EVERY: Duration = Duration::from_secs(60);
const WARN_EVERY: Duration = Duration::from_secs(60);
const BARRIER_WITHIN: Duration = Duration::from_secs(3);
/// Files that are fetched concurrently.
const FETCHES: usize = 8;
/// The bytes that their current pieces may have together. With more, they could all time out on a slow link.
const IN_FLIGHT_BYTES: usize = 2 * PIECE;
/// A file whose record is younger than this is probably still being sent to this node.
const ARRIVAL_MS: u64 = 3_000;

/// Maintains the files of one member. `group` is the same node.
#[derive(Clone)]
pub(crate) struct Upkeep {
    pub(super) inner: Arc<NodeState>,
    pub(super) member: Arc<Member>,
    pub(super) group: Arc<dyn Group>,
}

impl Upkeep {
    /// Waits until this node has applied everything that is committed.
    pub(super) async fn barrier(&self) -> Result<(), BlobError> {
        self.group.barrier(self.member.clock.now() + BARRIER_WITHIN).await.map_err(BlobError::new)
    }

    /// Compares the disk with the records, publishes the counts, and returns the files that this node lacks.
    ///
    /// Unless `is_exact` is set, files that are still arriving do not count. Under steady traffic there always are some.
    pub(super) async fn check(
        &self,
        is_exact: bool,
    ) -> Result<(FileCounts, Vec<FileRecord>), BlobError> {
        let ledger = &self.inner.file_ledger;
        let _one_at_a_time = ledger.checking.lock().await;
        let records = file_records::current(&*self.group).await?;
        let (files, referenced) = (self.inner.blobs.clone(), records.len() as u64);
        let mut survey = if records.is_empty() {
            Survey::default()
        } else {
            on_disk(move || Ok(files.survey(&records))).await?
        };
        let arriving_from = self.group.time_ms().saturating_sub(ARRIVAL_MS);
        let mut absent = ledger.absent.lock();
        survey.missing.retain(|record| {
            is_exact || record.written_ms <= Some(arriving_from) || absent.contains_key(&record.key)
        });
        let still_absent =
            survey.missing.iter().filter_map(|record| absent.remove_entry(&record.key));
        *absent = still_absent.collect::<BTreeMap<_, _>>();
        let lost = absent.values().filter(|absence| **absence == Absence::Lost).count() as u64;
        let counts = FileCounts {
            checked: true,
            referenced,
            missing: survey.missing.len() as u64 - lost,
            unavailable: absent.len() as u64 - lost,
            unverified: survey.unverified,
            lost,
        };
        self.member.peers.conditions.set_own_files(counts);
        Ok((counts, survey.missing))
    }

    /// Fetches the files that this node lacks. Returns the first failure, after trying all of them.
    pub(super) async fn repair(&self, is_exact: bool) -> Result<(), BlobError> {
        let ledger = &self.inner.file_ledger;
        let _one_at_a_time = ledger.repairing.lock().await;
        let is_first = !ledger.has_synced.load(Ordering::Acquire);
        let (_, missing) = self.check(is_exact || is_first).await?;
        if !missing.is_empty() {
            let fetched = self.fetch_all(missing).await;
            self.check(is_first && fetched.is_err()).await?;
            fetched?;
        }
        ledger.has_synced.store(true, Ordering::Release);
        Ok(())
    }

    async fn fetch_all(&self, missing: Vec<FileRecord>) -> Result<(), BlobError> {
        let ledger = &self.inner.file_ledger;
        let fetcher = Fetcher::new(&self.inner, &self.member);
        let link = Semaphore::new(IN_FLIGHT_BYTES);
        let fetches = stream::iter(missing).map(|record| fetch(&fetcher, &link, record).boxed());
        let mut fetches = fetches.buffer_unordered(FETCHES).boxed();
        let (mut repaired, mut lost, mut unavailable) = (0, Vec::new(), Vec::new());
        let mut result = Ok(());
        while let Some((key, outcome)) = fetches.next().await {
            let mut absent = ledger.absent.lock();
            match (outcome, absent.get(&key).copied()) {
                (Ok(None), _) => {
                    absent.remove(&key);
                    repaired += 1;
                }
                // A file that every member has denied stays lost while one of them restarts.
                (Ok(Some(_)), Some(Absence::Lost)) => {}
                (Ok(Some(absence)), known) if known != Some(absence) => {
                    absent.insert(key.clone(), absence);
                    if absence == Absence::Lost { lost.push(key) } else { unavailable.push(key) }
                }
                (Ok(Some(_)), _) => {}
                (Err(error), _) => {
                    absent.remove(&key);
                    result = result.and(Err(BlobError::new(format!("{key}: {error}"))));
                }
            }
        }
        log_outcome(repaired, &lost, &unavailable);
        result
    }

    /// Removes the files that nothing refers to. The leader also decides which records to delete.
    pub(super) async fn collect(&self) -> Result<(), BlobError> {
        let leads = self.member.leader() == Leader::Here;
        let (records, orphans) = self.orphans().await?;
        if orphans.is_empty() && (records.is_empty() || !leads) {
            return Ok(());
        }
        // Nothing is removed on the word of a state that may be out of date.
        self.barrier().await?;
        let (records, orphans) = self.orphans().await?;
        let records = if leads { &records[..] } else { &[] };
        let unused = file_records::collect(&*self.group, records, orphans).await?;
        let files = self.inner.blobs.clone();
        on_disk(move || unused.iter().try_for_each(|key| files.remove_orphan(key))).await
    }

    async fn orphans(&self) -> Result<(Vec<FileRecord>, Vec<(FileKey, u64)>), BlobError> {
        let (records, files) =
            (file_records::current(&*self.group).await?, self.inner.blobs.clone());
        on_disk(move || files.orphans(&records).map(|orphans| (records, orphans))).await
    }

    /// Runs for as long as the node does.
    pub(crate) async fn run(self) {
        while !self.member.caught_up() || self.inner.member().is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        tokio::join!(
            self.repair_regularly(),
            self.collect_regularly(),
            audit::run(&self.inner, &self.member, &*self.group)
        );
    }

    async fn repair_regularly(&self) {
        let clock = &self.member.clock;
        let (mut retry, mut warned) = (RETRY_AFTER, None::<BootInstant>);
        loop {
            let fetched = || self.inner.file_ledger.repaired.load(Ordering::Relaxed);
            let (began, fetched_before) = (clock.now(), fetched());
            let repaired = self.repair(false).await;
            let (now, counts) = (clock.now(), self.member.peers.conditions.own_files());
            let pause = match repaired {
                Err(error) => {
                    if retry == PAUSE_MIN && warned.is_none_or(|at| now - at >= WARN_EVERY) {
                        let missing = counts.missing;
                        warn!(missing, %error, "failed to fetch stored files; retrying");
                        warned = Some(now);
                    }
                    retry = (retry * 2).min(PAUSE_MIN);
                    retry
                }
                Ok(()) if counts.unverified > 0 || !counts.is_synced() => Duration::from_millis(10),
                Ok(()) => {
                    retry = RETRY_AFTER;
                    let overhead =
                        if fetched() == fetched_before { now - began } else { Duration::ZERO };
                    (overhead * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX)
                }
            };
            // Being woken and timing out mean the same here.
            let _ = tokio::time::timeout(pause, self.inner.file_ledger.wake.notified()).await;
        }
    }

    async fn collect_regularly(&self) {
        loop {
            // Without a quorum it cannot succeed, and that is reported elsewhere.
            if let Err(error) = self.collect().await
                && self.member.unavailable_reason().is_none()
            {
                warn!(%error, "failed to remove unused files; retrying in a minute");
            }
            tokio::time::sleep(COLLECT_EVERY).await;
        }
    }
}

/// Fetches and stores one file. The outcome is `None` if it was stored.
async fn fetch(
    fetcher: &Fetcher<'_>,
    link: &Semaphore,
    FileRecord { key, bytes, .. }: FileRecord,
) -> (FileKey, Result<Option<Absence>, BlobError>) {
    // The semaphore is never closed.
    let _share = link.acquire_many(bytes.min(PIECE as u64) as u32).await;
    let outcome = async {
        fetcher.check_space(bytes)?;
        match fetcher.download(&key).await {
            Ok(Some(content)) => fetcher.store(&key, content).await.map(|()| None),
            Ok(None) => Ok(Some(Absence::Lost)),
            Err(PeerError::Unreachable(_)) => Ok(Some(Absence::Unavailable)),
            Err(PeerError::Failed(error)) => Err(error),
        }
    };
    let outcome = outcome.await;
    (key, outcome)
}

fn log_outcome(repaired: u64, lost: &[FileKey], unavailable: &[FileKey]) {
    if repaired > 0 {
        info!(files = repaired, "fetched missing stored files from other nodes");
    }
    if !unavailable.is_empty() {
        warn!(
            "stored files are missing on every reachable node: {}; start the unreachable nodes, \
             which may hold them",
            file_records::names(unavailable.iter())
        );
    }
    if !lost.is_empty() {
        error!(
            "stored files are lost because no node has an intact copy: {}; replies that contain \
             them cannot be sent until the bot sends the same files again",
            file_records::names(lost.iter())
        );
    }
}
