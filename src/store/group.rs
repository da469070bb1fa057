//! The store over a group: a node of a Raft group, or a hub in memory.
//!
//! Every write is one command, so it is done whole or not at all, and exactly once however often
//! the group had to be asked. An answer that did not come stays *unknown*: it is never folded into
//! "not written".

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use super::dead_letters::{Letters, select};
use super::errors::{check_rekey, check_sizes, failed, refused, took_effect};
use super::{
    Authority, Claim, CommitError, Consistency, DeadLetterQuery, Feature, FencedLock, Op,
    RekeyError, Store, StoreError, Taken, files,
};
use crate::clock::BootInstant;
use crate::coordinator::error::LostReason;
use crate::coordinator::{CoordinatorOptions, GroupCoordinator};
use crate::group::{
    BlobId, FromQueryResult, Group, Query, QueryResult, fetch, look, read_or_query, wait_for_change,
};
use crate::machine::command::Table;
use crate::machine::paged::Fetch;
use crate::machine::records::{DeadLetter, JournalRecord, OutboxEntry, Row, TaskView as Task};
use crate::machine::waiting::amended;
use crate::machine::{
    Authority as Holding, Command, LEVEL_11, LEVEL_12, LEVEL_DOUBTS, LEVEL_DURABLE_STEPS, Machine,
    Op as Step, QueueKey, QueueKind, Reply, RowKey as Key, UnsentReplies,
};
use crate::types::{ChatKey, Incarnation, Prefix, Revision, RowKey, TicketId};

/// How long one operation may take.
const PATIENCE: Duration = Duration::from_secs(5);

/// Programs of this level know messages that begin a flow.
const LEVEL_ENTERING: u32 = 6;

/// A [`Store`] backed by a cluster and scoped to one namespace. Cheap to clone.
#[derive(Clone)]
pub struct GroupStore {
    group: Arc<dyn Group>,
    prefix: Prefix,
    pub(super) shared: bool,
    /// The highest protocol version that the namespace is known to have. It never falls.
    namespace_level: Arc<AtomicU32>,
}

/// The store of an embedded Raft node. Create it with `RaftStore::new(node.as_group(), prefix)`.
pub type RaftStore = GroupStore;

/// The store of a bot that connects to a remote cluster. Create it with
/// `RemoteStore::new(remote.as_group(), prefix)`. See [`crate::remote`].
pub type RemoteStore = GroupStore;

impl fmt::Debug for GroupStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let node = self.group.node_id();
        f.debug_struct("GroupStore").field("prefix", &self.prefix).field("node", &node).finish()
    }
}

impl GroupStore {
    /// Creates a store for the namespace `prefix` in the given cluster.
    pub fn new(group: Arc<dyn Group>, prefix: Prefix) -> Self {
        Self { group, prefix, shared: true, namespace_level: Arc::default() }
    }

    /// Creates a coordinator for the same cluster and namespace.
    pub fn coordinator(&self, options: CoordinatorOptions) -> GroupCoordinator {
        GroupCoordinator::new(self.group.clone(), self.prefix.clone(), options)
    }

    /// Returns the cluster that backs this store.
    pub fn group(&self) -> &Arc<dyn Group> {
        &self.group
    }

    fn has_namespace_level(&self, level: u32) -> bool {
        if self.namespace_level.load(Ordering::Relaxed) >= level {
            return true;
        }
        let current = self.group.namespace_level(&self.prefix);
        self.namespace_level.fetch_max(current, Ordering::Relaxed).max(current) >= level
    }

    /// Returns a chat's queue, unless an older node would end the connection over a query for it.
    fn readable_queue(&self, chat: &ChatKey) -> Result<QueueKey, StoreError> {
        if !self.has_namespace_level(LEVEL_11) {
            return Err(StoreError::Unsupported { what: super::QUEUES });
        }
        Ok(QueueKey { kind: QueueKind::Turn, prefix: self.prefix.clone(), name: chat.canonical() })
    }

    pub(super) fn key(&self, row: RowKey) -> Key {
        Key { table: row.table, prefix: self.prefix.clone(), key: row.key }
    }

    /// Reads the machine of this process, or asks a node.
    async fn look_up<T: FromQueryResult>(
        &self,
        local: impl FnOnce(&Machine) -> T,
        query: impl FnOnce() -> Query,
    ) -> Result<T, StoreError> {
        let found = read_or_query(&*self.group, local, query, self.deadline()).await;
        found.map_err(|why| StoreError::Unavailable { why: why.to_string() })
    }

    /// The same for what a node may have on disk.
    async fn fetch<T: FromQueryResult + Send + 'static>(
        &self,
        local: impl FnOnce(&Machine) -> Fetch<T>,
        query: impl FnOnce() -> Query,
    ) -> Result<T, StoreError> {
        match self.group.remote_machine() {
            None => Ok(fetch(&*self.group, local).await),
            Some(_) => self.look_up(|machine| local(machine).wait(), query).await,
        }
    }

    /// The error of a caller that has lost this queue. Names the new holder if the group answers.
    async fn fenced(&self, queue: &QueueKey) -> CommitError {
        let query = || Query::Holder(queue.clone());
        let found = self.look_up(|machine| machine.holder(queue), query).await;
        let holder = found.unwrap_or_default();
        CommitError::Fenced { holder: holder.map(|holder| (holder.session, holder.fence)) }
    }

    /// Waits until this node has applied all that was acknowledged.
    async fn barrier(&self) -> Result<(), StoreError> {
        self.group
            .barrier(self.deadline())
            .await
            .map_err(|why| StoreError::Unavailable { why: why.to_string() })
    }

    async fn execute(&self, command: Command, deadline: BootInstant) -> Result<Reply, CommitError> {
        self.group.execute(command, deadline).await.map_err(failed)
    }

    async fn holding(&self, by: &Authority<'_>) -> Result<(Holding, BootInstant), CommitError> {
        let deadline = self.deadline();
        match by {
            Authority::Nobody => Ok((Holding::Nobody, deadline)),
            Authority::Turn(turn) => {
                if turn.check().is_err() {
                    return Err(self.fenced(turn.queue()).await);
                }
                let holding = Holding::Holder {
                    queue: turn.queue().clone(),
                    fence: turn.fence(),
                    session: Some(turn.incarnation()),
                };
                // No act may outlast the right to it (lease rule 7).
                Ok((holding, deadline.min(turn.valid_until())))
            }
            Authority::Lead(lead) => {
                if lead.check().is_err() {
                    return Err(self.fenced(lead.queue()).await);
                }
                let holding = Holding::Holder {
                    queue: lead.queue().clone(),
                    fence: lead.fence(),
                    session: Some(lead.incarnation()),
                };
                Ok((holding, deadline.min(lead.valid_until())))
            }
            Authority::Fence { chat, fence } => {
                let queue = QueueKey {
                    kind: QueueKind::Turn,
                    prefix: self.prefix.clone(),
                    name: (*chat).to_owned(),
                };
                Ok((Holding::Holder { queue, fence: *fence, session: None }, deadline))
            }
        }
    }

    pub(super) fn step(&self, op: Op) -> Step {
        let prefix = self.prefix.clone();
        match op {
            Op::Put { row, value, expect, ttl_ms } => match amended(&row) {
                Some(ticket) => Step::Amend { prefix, ticket, body: Some(value) },
                None => Step::Put { row: self.key(row), value, expect, ttl_ms },
            },
            Op::Delete { row, expect } => match amended(&row) {
                Some(ticket) => Step::Amend { prefix, ticket, body: None },
                None => Step::Delete { row: self.key(row), expect },
            },
            Op::Acknowledge(ticket) => Step::Acknowledge { prefix, ticket },
            Op::Send { chat, send } => Step::Send { prefix, chat, send },
            Op::Release(ticket) => Step::Release { prefix, ticket },
            Op::Keep { ticket, said } => {
                let keep = Step::Keep { prefix: prefix.clone(), ticket, said };
                // In a group with older programs the turn ends all the same, and so does its fence.
                if keep.level() <= self.group.command_level() {
                    keep
                } else {
                    Step::Release { prefix, ticket }
                }
            }
            Op::Home { channel, lead } => {
                // As chats' canonical strings begin.
                let chat = ChatKey::new(channel, "_").to_string();
                let channel = chat.split(':').next().unwrap_or_default().to_owned();
                Step::Home { prefix, channel, lead }
            }
            Op::Post(message) => Step::Post { prefix, message, session: None },
        }
    }

    /// A yes or no of the machine.
    async fn execute_if_valid(&self, command: Command) -> Result<bool, CommitError> {
        took_effect(self.execute(command, self.deadline()).await?)
    }
}

/// The key of a user's row: `channel:participant`, or `channel:chat` in a chat between two.
pub(crate) fn user_key(chat: &ChatKey) -> String {
    let who = chat.participant.as_ref().unwrap_or(&chat.chat);
    ChatKey::new(&chat.channel, who).to_string()
}

#[async_trait]
impl Store for GroupStore {
    fn prefix(&self) -> &Prefix {
        &self.prefix
    }

    fn outage(&self) -> Option<String> {
        self.group.outage().map(|why| why.to_string())
    }

    fn group_store(&self) -> Option<&GroupStore> {
        Some(self)
    }

    fn is_shared(&self) -> bool {
        self.shared
    }

    fn supports(&self, feature: Feature) -> bool {
        match feature {
            Feature::Entering => self.group.command_level() >= LEVEL_ENTERING,
            Feature::Version9 => self.group.command_level() >= 9,
            Feature::DurableSteps => self.has_namespace_level(LEVEL_DURABLE_STEPS),
            Feature::Version11 => self.has_namespace_level(LEVEL_11),
            Feature::Version12 => self.has_namespace_level(LEVEL_12),
            _ => true,
        }
    }

    async fn read(&self, key: &RowKey, how: Consistency<'_>) -> Result<Option<Row>, StoreError> {
        match how {
            Consistency::Linearizable => self.barrier().await?,
            Consistency::Local => {}
            Consistency::Under(turn) => turn.check().map_err(|reason| StoreError::Unavailable {
                why: format!(
                    "the turn for {} was lost ({reason:?}); stop handling this message",
                    turn.key()
                ),
            })?,
        }
        let key = self.key(key.clone());
        self.fetch(|machine| machine.fetch_row(&key), || Query::Row(key.clone())).await
    }

    async fn scan(
        &self,
        table: Table,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<(RowKey, Row)>, StoreError> {
        self.barrier().await?;
        let from =
            Key { table, prefix: self.prefix.clone(), key: after.unwrap_or_default().to_owned() };
        let after = after.is_some();
        let query = || Query::Rows { from: from.clone(), after, limit };
        let rows = self.fetch(|machine| machine.fetch_rows(&from, after, limit), query).await?;
        Ok(rows.into_iter().map(|(key, row)| (RowKey::new(table, key.key), row)).collect())
    }

    async fn commit(&self, by: Authority<'_>, ops: Vec<Op>) -> Result<Vec<Revision>, CommitError> {
        check_sizes(&ops)?;
        let (holding, deadline) = self.holding(&by).await?;
        let turn = match by {
            Authority::Turn(turn) => Some(turn),
            Authority::Nobody | Authority::Lead(_) | Authority::Fence { .. } => None,
        };
        let releases = turn.filter(|turn| {
            ops.iter().any(|op| match op {
                Op::Release(ticket) | Op::Keep { ticket, .. } => *ticket == turn.ticket(),
                _ => false,
            })
        });
        if let Some(turn) = releases {
            turn.propose_release();
        }
        let ops = ops.into_iter().map(|op| self.step(op)).collect();
        let answer = self.execute(Command::Commit { by: holding, ops }, deadline).await;
        let outcome = match answer {
            Ok(Reply::Committed(revisions)) => Ok(revisions),
            Ok(other) => Err(refused(other)),
            Err(fault) => Err(fault),
        };
        if let (Err(CommitError::OutcomeUnknown { .. }), Some(turn)) = (&outcome, turn) {
            turn.mark_uncertain();
        }
        match (&outcome, releases) {
            (Ok(_), Some(turn)) => {
                turn.revoke(LostReason::SteppedDown);
                turn.mark_released();
            }
            // Its release was proposed, so it is dead here, whatever becomes of it; the guard's
            // own release, under the same fence, makes sure of it (turn rule 10).
            (Err(CommitError::OutcomeUnknown { .. }), Some(turn)) => {
                turn.revoke(LostReason::SteppedDown);
            }
            _ => {}
        }
        outcome
    }

    async fn acquire_lock_fenced(
        &self,
        key: &str,
        ttl_ms: u64,
    ) -> Result<Option<FencedLock>, CommitError> {
        let command = Command::AcquireLock {
            prefix: self.prefix.clone(),
            key: key.to_owned(),
            ttl_ms,
            node: self.group.node_id(),
        };
        match self.execute(command, self.deadline()).await? {
            Reply::Lock { token, fence, .. } => Ok(Some(FencedLock { token, fence })),
            Reply::Held(_) => Ok(None),
            other => Err(refused(other)),
        }
    }

    async fn renew_lock(
        &self,
        key: &str,
        token: Incarnation,
        ttl_ms: u64,
    ) -> Result<bool, CommitError> {
        let (prefix, key) = (self.prefix.clone(), key.to_owned());
        self.execute_if_valid(Command::RenewLock { prefix, key, token, ttl_ms }).await
    }

    async fn release_lock(&self, key: &str, token: Incarnation) -> Result<bool, CommitError> {
        let (prefix, key) = (self.prefix.clone(), key.to_owned());
        self.execute_if_valid(Command::ReleaseLock { prefix, key, token }).await
    }

    async fn journal(&self, ticket: TicketId) -> Result<Option<JournalRecord>, StoreError> {
        let query = || Query::Journal(self.prefix.clone(), ticket);
        self.look_up(|machine| machine.journal(&self.prefix, ticket), query).await
    }

    async fn waiting_messages(
        &self,
        chat: &ChatKey,
        after: TicketId,
        limit: usize,
    ) -> Result<Vec<(TicketId, JournalRecord)>, StoreError> {
        let queue = self.readable_queue(chat)?;
        let query = || Query::Waiting { queue: queue.clone(), after, limit };
        self.look_up(|machine| machine.waiting(&queue, after, limit), query).await
    }

    async fn wait_for_message(&self, chat: &ChatKey, after: TicketId) -> Result<(), StoreError> {
        let query = Query::Waiting { queue: self.readable_queue(chat)?, after, limit: 1 };
        wait_for_change(&*self.group, query, QueryResult::Waiting(Vec::new())).await;
        Ok(())
    }

    async fn outbox(
        &self,
        chat: &str,
        after: u64,
        limit: usize,
    ) -> Result<Vec<OutboxEntry>, StoreError> {
        let query =
            || Query::Outbox { prefix: self.prefix.clone(), chat: chat.to_owned(), after, limit };
        self.fetch(|machine| machine.fetch_outbox(&self.prefix, chat, after, limit), query).await
    }

    async fn outbox_page(&self, chat: &str, after: u64) -> Result<Vec<OutboxEntry>, StoreError> {
        let (prefix, limit, bytes) = (&self.prefix, super::OUTBOX_PAGE, super::OUTBOX_PAGE_BYTES);
        let query = || Query::Outbox { prefix: prefix.clone(), chat: chat.into(), after, limit };
        self.fetch(|m| m.fetch_outbox_within(prefix, chat, after, usize::MAX, bytes), query).await
    }

    async fn outbox_owner(&self, chat: &str) -> Result<Option<Incarnation>, StoreError> {
        let query = || Query::OutboxOwner(self.prefix.clone(), chat.to_owned());
        self.look_up(|machine| machine.outbox_owner(&self.prefix, chat), query).await
    }

    async fn unsent_replies(
        &self,
        chat: &str,
        sender: Incarnation,
        after: u64,
        limit: usize,
    ) -> Result<Option<UnsentReplies>, StoreError> {
        // An older node would end the connection over a query that it does not know.
        if self.group.remote_machine().is_some() && self.group.command_level() < LEVEL_DOUBTS {
            return Ok(None);
        }
        let prefix = &self.prefix;
        let query = || Query::Unsent {
            prefix: prefix.clone(),
            chat: chat.to_owned(),
            sender,
            after,
            limit,
        };
        self.fetch(|machine| machine.fetch_unsent(prefix, chat, sender, after, limit), query).await
    }

    async fn outbox_beyond(&self, chat: &str, after: u64) -> Result<(), StoreError> {
        let (prefix, chat) = (self.prefix.clone(), chat.to_owned());
        let outbox = Query::Outbox { prefix, chat, after, limit: 1 };
        wait_for_change(&*self.group, outbox, QueryResult::Outbox(Vec::new())).await;
        Ok(())
    }

    async fn mark_sent(
        &self,
        chat: &str,
        up_to: u64,
        sender: Incarnation,
        within: Duration,
    ) -> Result<bool, CommitError> {
        let (prefix, chat) = (self.prefix.clone(), chat.to_owned());
        let mark = Command::MarkSent { prefix, chat, up_to, session: sender };
        if within.is_zero() {
            return self.execute_if_valid(mark).await;
        }
        let latest = self.group.clock().now() + within;
        let asked = self.group.execute_by(mark, latest, latest + PATIENCE).await;
        took_effect(asked.map_err(failed)?)
    }

    async fn rekey(&self, from: &ChatKey, to: &ChatKey, taken: Taken) -> Result<(), RekeyError> {
        check_rekey(from, to)?;
        let users = [(user_key(from), user_key(to))];
        let command = Command::Rekey {
            prefix: self.prefix.clone(),
            from: from.to_string(),
            to: to.to_string(),
            users: users.into_iter().filter(|(old, new)| old != new).collect(),
            keep_new: taken == Taken::KeepNew,
        };
        match self.execute(command, self.deadline()).await? {
            Reply::Done => Ok(()),
            Reply::Taken { row } => Err(RekeyError::Taken { table: row.table, key: row.key }),
            other => Err(refused(other).into()),
        }
    }

    async fn dead_letters(&self) -> Result<Vec<DeadLetter>, StoreError> {
        Letters::new(None, true).all(self).await
    }

    async fn dead_letter_summaries(&self) -> Result<Vec<DeadLetter>, StoreError> {
        Letters::new(None, false).all(self).await
    }

    async fn dead_letter_page(
        &self,
        page: &DeadLetterQuery,
    ) -> Result<Vec<DeadLetter>, StoreError> {
        self.barrier().await?;
        let query = || match self.group.command_level() >= LEVEL_12 {
            true => Query::DeadLetterPage(self.prefix.clone(), page.clone()),
            false => Query::DeadLetters(self.prefix.clone()),
        };
        let found = self.fetch(|machine| machine.fetch_dead_letters(&self.prefix, page), query);
        Ok(select(found.await?, page))
    }

    fn attempts_max(&self) -> Option<u32> {
        Some(look(&*self.group, |machine| machine.limits().attempts_max))
    }

    async fn settle_dead_letter(&self, ticket: TicketId, retry: bool) -> Result<bool, CommitError> {
        self.execute_if_valid(Command::DeadLetter { prefix: self.prefix.clone(), ticket, retry })
            .await
    }

    fn now_ms(&self) -> u64 {
        look(&*self.group, Machine::now_ms).max(self.group.time_ms())
    }

    async fn ensure_task(&self, id: &str, due_ms: u64, body: Vec<u8>) -> Result<bool, CommitError> {
        let (prefix, id) = (self.prefix.clone(), id.to_owned());
        self.execute_if_valid(Command::EnsureTask { prefix, id, due_ms, body }).await
    }

    async fn task(&self, id: &str) -> Result<Option<Task>, StoreError> {
        let query = || Query::Task(self.prefix.clone(), id.to_owned());
        self.look_up(|machine| machine.task(&self.prefix, id), query).await
    }

    async fn task_changed(&self, id: &str, seen: Option<&Task>) -> Result<(), StoreError> {
        let task = Query::Task(self.prefix.clone(), id.to_owned());
        wait_for_change(&*self.group, task, QueryResult::Task(seen.cloned())).await;
        Ok(())
    }

    async fn claim_task(
        &self,
        id: &str,
        due_ms: u64,
        session: Incarnation,
    ) -> Result<Option<Claim>, CommitError> {
        let (prefix, id) = (self.prefix.clone(), id.to_owned());
        let claim = Command::ClaimTask { prefix, id, due_ms, session };
        match self.execute(claim, self.deadline()).await? {
            Reply::Claimed { fence, attempt } => Ok(Some(Claim { fence, attempt })),
            Reply::Stale | Reply::SessionExpired => Ok(None),
            other => Err(refused(other)),
        }
    }

    async fn finish_task(
        &self,
        id: &str,
        due_ms: u64,
        session: Incarnation,
        next_ms: Option<u64>,
    ) -> Result<bool, CommitError> {
        let (prefix, id) = (self.prefix.clone(), id.to_owned());
        self.execute_if_valid(Command::FinishTask { prefix, id, due_ms, session, next_ms }).await
    }

    async fn return_task(
        &self,
        id: &str,
        due_ms: u64,
        session: Incarnation,
    ) -> Result<bool, CommitError> {
        let (prefix, id) = (self.prefix.clone(), id.to_owned());
        self.execute_if_valid(Command::ReturnTask { prefix, id, due_ms, session }).await
    }

    fn deadline(&self) -> BootInstant {
        self.group.clock().now() + PATIENCE
    }

    async fn keep_file(&self, bytes: Bytes) -> Result<BlobId, CommitError> {
        files::keep(self, bytes).await
    }

    async fn file(&self, id: BlobId) -> Result<Option<Bytes>, StoreError> {
        files::load(self, id).await
    }

    async fn tend_files(&self) -> Result<(), StoreError> {
        files::tend(self).await
    }
}
