//! Queues this replica's updates of one shared value, and commits them in batches (guarantee CH16).
//!
//! One task for each busy value offers the value to one update at a time. An update either commits alone, or joins a
//! batch and so passes its uncommitted result to the next update. A batch is one commit: the last value, and the record
//! of every member. Each write is still a compare-and-set, so correctness depends on none of the timeouts here.

mod claim;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use crate::store::{Authority, CommitError, Consistency, Expect, Op, RowKey, Store, StoreError};
use crate::types::Revision;
use claim::Claim;

/// How long an update can keep the others waiting. The time halves with each successive update that exceeds it.
const HOLD_MAX: Duration = Duration::from_millis(500);
const HOLD_MIN: Duration = Duration::from_millis(20);
/// A batch is committed once it has reached one of these limits.
const MEMBERS_MAX: usize = 64;
const BYTES_MAX: usize = 256 * 1024;
/// On a slow store, a batch stays open for as long as four commits take.
const AGE_MAX: Duration = Duration::from_millis(50);
/// A conflict that is not caused by the update's own record.
const CONFLICT: CommitError = CommitError::Superseded { op: usize::MAX, found: None };

type Committed = Result<Vec<Revision>, CommitError>;

/// The waiting updates, by the key of their row. A key is present while its task runs.
#[derive(Clone, Default)]
pub(crate) struct UpdateQueues(Arc<Mutex<BTreeMap<String, VecDeque<Waiter>>>>);

struct Waiter {
    joins: bool,
    offer: oneshot::Sender<Result<Offer, StoreError>>,
}

/// The value for one attempt at an update. Dropping it lets the next update proceed.
pub(crate) struct Offer {
    /// If the update joins a batch, this may not be committed yet.
    pub(crate) value: Option<Vec<u8>>,
    pub(crate) expect: Expect,
    joins: bool,
    reply: Option<oneshot::Sender<Reply>>,
}

enum Reply {
    Alone { has_conflict: bool },
    Join(Vec<Op>, oneshot::Sender<Committed>),
}

impl Offer {
    /// Reads the value for an update that bypasses the queue.
    pub(crate) async fn read(
        store: &dyn Store,
        row: &RowKey,
        how: Consistency<'_>,
    ) -> Result<Self, StoreError> {
        let found = store.read(row, how).await?;
        let expect = found.as_ref().map_or(Expect::Absent, |row| Expect::Revision(row.revision));
        Ok(Self { value: found.map(|row| row.value), expect, joins: false, reply: None })
    }

    /// Commits the write of the value, if any, followed by the write of the record. A batch does not check `by`.
    pub(crate) async fn commit(
        self,
        store: &dyn Store,
        by: Authority<'_>,
        ops: Vec<Op>,
    ) -> Committed {
        match self.reply {
            _ if ops.is_empty() => Ok(Vec::new()),
            Some(reply) if self.joins => {
                let (done, committed) = oneshot::channel();
                reply.send(Reply::Join(ops, done)).map_err(|_| CONFLICT)?;
                // The record's condition rejects a repetition, even if the batch was committed.
                committed.await.unwrap_or(Err(CONFLICT))
            }
            reply => {
                let committed = store.commit(by, ops).await;
                if let Some(reply) = reply {
                    let _ = reply.send(Reply::Alone { has_conflict: is_conflict(&committed) });
                }
                committed
            }
        }
    }
}

fn is_conflict(committed: &Committed) -> bool {
    matches!(committed, Err(CommitError::Superseded { .. }))
}

impl UpdateQueues {
    pub(crate) fn is_busy(&self, row: &RowKey) -> bool {
        self.0.lock().contains_key(&row.key)
    }

    /// Waits for the earlier updates. An update that `joins` a batch must write a record that fences it.
    pub(crate) async fn wait(
        &self,
        store: &Arc<dyn Store>,
        row: &RowKey,
        joins: bool,
    ) -> Result<Offer, StoreError> {
        let (offer, offered) = oneshot::channel();
        let start = || {
            let (queues, store, row) = (self.clone(), store.clone(), row.clone());
            // The task ends with its last update, so nothing waits for it.
            drop(crate::task::spawn(
                Worker { queues, store, row, hold: HOLD_MAX, age_max: AGE_MAX }.run(),
            ));
            VecDeque::new()
        };
        self.0
            .lock()
            .entry(row.key.clone())
            .or_insert_with(start)
            .push_back(Waiter { joins, offer });
        let stopped =
            |_| StoreError::Unavailable { why: "the process is shutting down".to_owned() };
        offered.await.map_err(stopped)?
    }
}

struct Worker {
    queues: UpdateQueues,
    store: Arc<dyn Store>,
    row: RowKey,
    hold: Duration,
    age_max: Duration,
}

#[derive(Default)]
struct Batch {
    /// The latest write of the value.
    put: Option<Op>,
    records: Vec<Op>,
    /// For each record: its index among its member's operations, and the member.
    members: Vec<(usize, oneshot::Sender<Committed>)>,
    bytes: usize,
}

impl Worker {
    async fn run(mut self) {
        let (mut claim, mut size) = (Claim::of(&self.row), MEMBERS_MAX / 4);
        loop {
            claim.wait(&*self.store).await;
            // An update that arrives after the read might not see a write that preceded it.
            let count = size.min(self.waiting());
            if self.serve(count).await {
                // A shorter batch is more likely to fit between the writes of other replicas.
                (claim.is_needed, size) = (true, count.div_ceil(2));
            } else {
                size = MEMBERS_MAX.min(size * 2);
            }
            if self.waiting() == 0 {
                claim.release(&*self.store).await;
            }
            let mut queues = self.queues.0.lock();
            if queues.get(&self.row.key).is_none_or(VecDeque::is_empty) {
                queues.remove(&self.row.key);
                return;
            }
        }
    }

    fn waiting(&self) -> usize {
        self.queues.0.lock().get(&self.row.key).map_or(0, VecDeque::len)
    }

    /// Returns the next update, unless it has to wait for the batch's commit.
    fn next(&self, batch: &Batch) -> Option<Waiter> {
        let mut queues = self.queues.0.lock();
        let queue = queues.get_mut(&self.row.key)?;
        if queue.front()?.joins || batch.members.is_empty() { queue.pop_front() } else { None }
    }

    /// Serves up to `count` updates with one commit. Returns `true` after a conflict.
    async fn serve(&mut self, count: usize) -> bool {
        let stored = Offer::read(&*self.store, &self.row, Consistency::Linearizable).await;
        let (mut batch, started) = (Batch::default(), Instant::now());
        for _ in 0..count {
            let Some(Waiter { joins, offer }) = self.next(&batch) else { break };
            let (reply, replied) = oneshot::channel();
            let offered = stored.as_ref().map_err(StoreError::clone).map(|stored| {
                let value = match &batch.put {
                    Some(Op::Put { value, .. }) => Some(value.clone()),
                    _ => stored.value.clone(),
                };
                Offer { value, expect: stored.expect, joins, reply: Some(reply) }
            });
            drop(offer.send(offered));
            let replied = timeout(self.hold, replied).await;
            self.hold = if replied.is_ok() { HOLD_MAX } else { HOLD_MIN.max(self.hold / 2) };
            match replied {
                Ok(Ok(Reply::Alone { has_conflict })) => return has_conflict,
                Ok(Ok(Reply::Join(ops, done))) => batch.add(ops, done),
                Ok(Err(_)) => {}
                Err(_) => break,
            }
            if batch.bytes >= BYTES_MAX || started.elapsed() >= self.age_max {
                break;
            }
        }
        let started = Instant::now();
        let has_conflict = !batch.members.is_empty() && batch.commit(&*self.store).await;
        self.age_max = (started.elapsed() * 4).clamp(AGE_MAX, HOLD_MAX);
        has_conflict
    }
}

impl Batch {
    fn add(&mut self, mut ops: Vec<Op>, done: oneshot::Sender<Committed>) {
        let Some(record) = ops.pop() else { return };
        if let Op::Put { value, .. } = &record {
            self.bytes += value.len();
        }
        self.records.push(record);
        self.members.push((ops.len(), done));
        self.put = ops.pop().or(self.put.take());
    }

    /// Gives each member the result for its record. Returns `true` after a conflict.
    async fn commit(self, store: &dyn Store) -> bool {
        let ops = self.records.into_iter().chain(self.put).collect();
        let committed = store.commit(Authority::Nobody, ops).await;
        for (index, (own, done)) in self.members.into_iter().enumerate() {
            let _ = done.send(match &committed {
                Ok(revisions) => Ok(vec![revisions[index]; own + 1]),
                Err(CommitError::Superseded { op, found }) if *op == index => {
                    Err(CommitError::Superseded { op: own, found: *found })
                }
                Err(CommitError::Superseded { .. }) => Err(CONFLICT),
                Err(error) => Err(error.clone()),
            });
        }
        is_conflict(&committed)
    }
}
