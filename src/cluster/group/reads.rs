//! How coordinator and store read the machine, which may be in another process.
//!
//! Problem: beside a node they read its machine at once, without asking anybody. A bot that embeds no node has
//! no machine. Idea: two kinds of reads. What a session needs before it can go on is small and concerns that
//! session only: [`SessionReads`]. A remote group sends it ahead, in the order of the applies. Everything else is
//! a [`Query`], which can be sent to a node.
//!
//! Invariant: both kinds are answered by the same functions of the machine, on whichever side it is.

use std::time::Duration;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};

use super::{Group, Topic, Unavailable, look};
use crate::clock::BootInstant;
use crate::machine::dead_letters::DeadLetterQuery;
use crate::machine::paged::Fetch;
use crate::machine::{
    DeadLetter, Grant, Holder, Interruptions, JournalRecord, Machine, OutboxEntry, QueueKey, Row,
    RowKey, SessionKind, TaskView, TicketState, UnsentReplies,
};
use crate::types::{Fence, Incarnation, Prefix, TicketId};

/// How often a result is computed again when no topic is raised for its changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// What a granted ticket is for that no caller of this process took.
#[derive(Clone, Debug, PartialEq)]
pub enum UnclaimedGrant {
    /// For a journaled message, with the number of replies sent under the fence before.
    Message(JournalRecord, u64),
    /// For nothing: its caller is gone, or never got the answer.
    Orphan,
    /// The grant has ended since.
    Ended,
}

/// What a session reads without waiting.
pub trait SessionReads {
    /// The number of the session's last renewal; `None` if it is not alive.
    fn last_renewal(&self, session: Incarnation) -> Option<u64>;
    /// Other live sessions with the same replica id, each with its last renewal.
    fn namesakes(&self, session: Incarnation) -> Vec<(Incarnation, u64)>;
    /// The other live replicas of the session's prefix, in the order in which they were opened.
    fn other_replicas(&self, session: Incarnation) -> Vec<Incarnation>;
    /// Chats whose outbox the session has to send.
    fn outboxes(&self, session: Incarnation) -> Vec<String>;
    /// The session's tickets.
    fn tickets(&self, session: Incarnation) -> Vec<(TicketId, QueueKey, Option<Grant>)>;
    /// What a grant of the session's ticket is for.
    fn unclaimed_grant(
        &self,
        session: Incarnation,
        queue: &QueueKey,
        ticket: TicketId,
        fence: Fence,
    ) -> UnclaimedGrant;
    /// Whether the ticket holds the turn under this fence and no other ticket waits.
    fn is_alone(&self, queue: &QueueKey, ticket: TicketId, fence: Fence) -> bool;
    /// How often the ticket's message was interrupted, if it was.
    fn interruptions(&self, prefix: &Prefix, ticket: TicketId) -> Option<Interruptions>;
    /// The queue in which the ticket still waits.
    fn waits_in(&self, prefix: &Prefix, ticket: TicketId) -> Option<QueueKey>;
    /// Who holds a queue or is first to wait for it, as far as this process knows.
    fn holder(&self, queue: &QueueKey) -> Option<Holder>;
    /// The replica that holds a lead, as far as this process knows.
    fn leader(&self, lead: &QueueKey) -> Option<String>;
}

impl SessionReads for Machine {
    fn last_renewal(&self, session: Incarnation) -> Option<u64> {
        self.session(session).map(|view| view.seq)
    }

    fn namesakes(&self, session: Incarnation) -> Vec<(Incarnation, u64)> {
        Self::namesakes(self, session)
    }

    fn other_replicas(&self, session: Incarnation) -> Vec<Incarnation> {
        let Some(own) = self.session(session) else { return Vec::new() };
        let others = self.sessions().into_iter().filter(|other| {
            other.kind == SessionKind::Replica
                && other.prefix == own.prefix
                && other.session != session
        });
        others.map(|other| other.session).collect()
    }

    fn outboxes(&self, session: Incarnation) -> Vec<String> {
        self.outboxes_of(session).into_iter().map(|(_, chat)| chat).collect()
    }

    fn tickets(&self, session: Incarnation) -> Vec<(TicketId, QueueKey, Option<Grant>)> {
        self.tickets_of(session)
    }

    fn unclaimed_grant(
        &self,
        session: Incarnation,
        queue: &QueueKey,
        ticket: TicketId,
        fence: Fence,
    ) -> UnclaimedGrant {
        match self.ticket(&queue.prefix, ticket) {
            TicketState::Granted { session: owner, grant, .. }
                if owner == session && grant.fence == fence => {}
            _ => return UnclaimedGrant::Ended,
        }
        match self.journal(&queue.prefix, ticket) {
            Some(record) => UnclaimedGrant::Message(record, self.said_under(queue, fence)),
            None => UnclaimedGrant::Orphan,
        }
    }

    fn is_alone(&self, queue: &QueueKey, ticket: TicketId, fence: Fence) -> bool {
        Self::is_alone(self, queue, ticket, fence)
    }

    fn interruptions(&self, prefix: &Prefix, ticket: TicketId) -> Option<Interruptions> {
        Self::interruptions(self, prefix, ticket)
    }

    fn waits_in(&self, prefix: &Prefix, ticket: TicketId) -> Option<QueueKey> {
        match self.ticket(prefix, ticket) {
            TicketState::Waiting { queue, .. } => Some(queue),
            _ => None,
        }
    }

    fn holder(&self, queue: &QueueKey) -> Option<Holder> {
        Self::holder(self, queue)
    }

    fn leader(&self, lead: &QueueKey) -> Option<String> {
        let holder = Self::holder(self, lead).filter(|holder| holder.fence.is_some())?;
        self.session(holder.session).map(|session| session.replica)
    }
}

/// What can be asked of a machine in another process. It grows at the end only, and so does [`QueryResult`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Query {
    /// One row.
    Row(RowKey),
    /// Rows of one table and prefix in the order of their keys.
    Rows {
        /// Where to begin.
        from: RowKey,
        /// Whether the first is left out.
        after: bool,
        /// How many at most.
        limit: usize,
    },
    /// Who holds a queue.
    Holder(QueueKey),
    /// A journaled message.
    Journal(Prefix, TicketId),
    /// Entries of a chat's outbox.
    Outbox {
        /// The bot.
        prefix: Prefix,
        /// The chat.
        chat: String,
        /// Number of the last entry that the caller knows.
        after: u64,
        /// How many at most.
        limit: usize,
    },
    /// Which session sends a chat's outbox.
    OutboxOwner(Prefix, String),
    /// The newest dead letters, up to the number that a cluster retained before protocol version 12.
    DeadLetters(Prefix),
    /// A scheduled task.
    Task(Prefix, String),
    /// The queue in which a ticket waits, whoever has the ticket.
    WaitsIn(Prefix, TicketId),
    /// What a session has to send next in a chat. Only nodes of command level 8 and above know this query.
    Unsent {
        /// The bot.
        prefix: Prefix,
        /// The chat.
        chat: String,
        /// The session.
        sender: Incarnation,
        /// Number of the last entry that it has sent.
        after: u64,
        /// How many at most.
        limit: usize,
    },
    /// The journaled messages that follow a ticket in a queue. Requires protocol version 11.
    Waiting {
        /// The queue.
        queue: QueueKey,
        /// The last ticket that the caller knows.
        after: TicketId,
        /// How many at most.
        limit: usize,
    },
    /// The conditions of a session's peers. Requires protocol version 12.
    Conditions(Incarnation),
    /// A page of dead letters. Requires protocol version 12.
    DeadLetterPage(Prefix, DeadLetterQuery),
}

/// A type that is the result of some kind of [`Query`].
pub trait FromQueryResult: Sized {
    /// `None` if the result belongs to another kind of query.
    fn from_result(result: QueryResult) -> Option<Self>;
}

macro_rules! results {
    ($($(#[$doc:meta])* $name:ident($type:ty),)*) => {
        /// The result of a [`Query`].
        #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
        pub enum QueryResult {
            $($(#[$doc])* $name($type),)*
        }
        $(impl FromQueryResult for $type {
            fn from_result(result: QueryResult) -> Option<Self> {
                match result {
                    QueryResult::$name(found) => Some(found),
                    _ => None,
                }
            }
        })*
    };
}

results! {
    /// Of [`Query::Row`].
    Row(Option<Row>),
    /// Of [`Query::Rows`].
    Rows(Vec<(RowKey, Row)>),
    /// Of [`Query::Holder`].
    Holder(Option<Holder>),
    /// Of [`Query::Journal`].
    Journal(Option<JournalRecord>),
    /// Of [`Query::Outbox`].
    Outbox(Vec<OutboxEntry>),
    /// Of [`Query::OutboxOwner`].
    OutboxOwner(Option<Incarnation>),
    /// Of [`Query::DeadLetters`].
    DeadLetters(Vec<DeadLetter>),
    /// Of [`Query::Task`].
    Task(Option<TaskView>),
    /// Of [`Query::WaitsIn`].
    WaitsIn(Option<QueueKey>),
    /// Of [`Query::Unsent`].
    Unsent(Option<UnsentReplies>),
    /// Of [`Query::Waiting`].
    Waiting(Vec<(TicketId, JournalRecord)>),
    /// Of [`Query::Conditions`].
    Conditions(Vec<(Incarnation, String)>),
}

impl Query {
    /// The result on this machine.
    pub fn run(&self, machine: &Machine) -> QueryResult {
        self.fetch(machine).wait()
    }

    #[doc(hidden)]
    pub fn fetch(&self, machine: &Machine) -> Fetch<QueryResult> {
        Fetch::Ready(match self {
            Self::Row(row) => return machine.fetch_row(row).map(QueryResult::Row),
            Self::Rows { from, after, limit } => {
                return machine.fetch_rows(from, *after, *limit).map(QueryResult::Rows);
            }
            Self::Holder(queue) => QueryResult::Holder(machine.holder(queue)),
            Self::Journal(prefix, ticket) => QueryResult::Journal(machine.journal(prefix, *ticket)),
            Self::Outbox { prefix, chat, after, limit } => {
                return machine.fetch_outbox(prefix, chat, *after, *limit).map(QueryResult::Outbox);
            }
            Self::OutboxOwner(prefix, chat) => {
                QueryResult::OutboxOwner(machine.outbox_owner(prefix, chat))
            }
            Self::Unsent { prefix, chat, sender, after, limit } => {
                let unsent = machine.fetch_unsent(prefix, chat, *sender, *after, *limit);
                return unsent.map(QueryResult::Unsent);
            }
            Self::Waiting { queue, after, limit } => {
                QueryResult::Waiting(machine.waiting(queue, *after, *limit))
            }
            Self::DeadLetters(prefix) => {
                let limit = machine.limits().dead_letters_max as usize;
                return machine
                    .fetch_newest_dead_letters(prefix, limit, true)
                    .map(QueryResult::DeadLetters);
            }
            Self::DeadLetterPage(prefix, query) => {
                return machine.fetch_dead_letters(prefix, query).map(QueryResult::DeadLetters);
            }
            Self::Conditions(session) => QueryResult::Conditions(machine.peer_conditions(*session)),
            Self::Task(prefix, id) => QueryResult::Task(machine.task(prefix, id)),
            Self::WaitsIn(prefix, ticket) => {
                QueryResult::WaitsIn(SessionReads::waits_in(machine, prefix, *ticket))
            }
        })
    }

    /// The topic that is raised when the result may have changed; `None` if there is none.
    fn topic(&self) -> Option<Topic> {
        match self {
            Self::Row(row) => Some(Topic::Row(row.clone())),
            Self::Journal(prefix, ticket) | Self::WaitsIn(prefix, ticket) => {
                Some(Topic::Ticket(prefix.clone(), *ticket))
            }
            Self::Outbox { prefix, chat, .. } => Some(Topic::Replies(prefix.clone(), chat.clone())),
            Self::Task(prefix, id) => Some(Topic::Task(prefix.clone(), id.clone())),
            Self::Waiting { queue, .. } => Some(Topic::Queue(queue.clone())),
            // A queue's topic is raised by grants, not when the last ticket ends.
            Self::Holder(_)
            | Self::Conditions(_)
            | Self::Rows { .. }
            | Self::OutboxOwner(..)
            | Self::DeadLetters(_)
            | Self::DeadLetterPage(..)
            | Self::Unsent { .. } => None,
        }
    }
}

/// The machine of a group whose nodes are all in other processes.
#[async_trait]
pub trait RemoteMachine: Send + Sync {
    /// Shows what this process knows of its own sessions. Calls `read` once.
    fn read_session(&self, read: &mut dyn FnMut(&dyn SessionReads));

    /// Asks the node that this process is connected to. The result is never older than what that node sent
    /// before the call. One that is read from disk may be overtaken by later answers.
    async fn query(&self, query: Query, deadline: BootInstant) -> Result<QueryResult, Unavailable>;

    /// Waits until the result differs from `seen`, however long that takes.
    async fn wait_for_change(&self, query: Query, seen: QueryResult) -> QueryResult;
}

/// Reads what a session needs without waiting.
pub fn read_session<T>(group: &dyn Group, read: impl FnOnce(&dyn SessionReads) -> T) -> T {
    let Some(remote) = group.remote_machine() else {
        return look(group, |machine| read(machine));
    };
    let mut read = Some(read);
    let mut found = None;
    remote.read_session(&mut |reads| {
        if let Some(read) = read.take() {
            found = Some(read(reads));
        }
    });
    // `RemoteMachine::read_session` calls its argument once; that is its contract.
    found.expect("RemoteMachine::read_session called its argument")
}

/// Reads this process's machine. What is on disk is read off the runtime, while applies go on.
pub async fn fetch<T: Send + 'static>(
    group: &dyn Group,
    read: impl FnOnce(&Machine) -> Fetch<T>,
) -> T {
    let from_disk = match look(group, read) {
        Fetch::Ready(found) => return found,
        Fetch::FromDisk(read) => read,
    };
    match crate::env::off_thread(from_disk).await {
        Ok(found) => found,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down, and drops this task next.
        Err(_) => std::future::pending().await,
    }
}

/// Reads this process's machine by `local`, or sends `query` to a node if there is none. Neither is made in
/// vain: a bot beside its node pays nothing for the query.
pub async fn read_or_query<T: FromQueryResult>(
    group: &dyn Group,
    local: impl FnOnce(&Machine) -> T,
    query: impl FnOnce() -> Query,
    deadline: BootInstant,
) -> Result<T, Unavailable> {
    let Some(remote) = group.remote_machine() else { return Ok(look(group, local)) };
    let result = remote.query(query(), deadline).await?;
    T::from_result(result).ok_or_else(|| Unavailable::NotServing {
        why: "the node returned the result of a different query; this is a bug in Botmesh"
            .to_owned(),
    })
}

/// Waits until the result of a query differs from `seen`.
pub async fn wait_for_change(group: &dyn Group, query: Query, seen: QueryResult) -> QueryResult {
    if let Some(remote) = group.remote_machine() {
        return remote.wait_for_change(query, seen).await;
    }
    // Registered before the look: nothing falls between the look and the wait.
    let mut raised = query.topic().map(|topic| group.wakeups().wait_for(topic));
    loop {
        let result = fetch(group, |machine| query.fetch(machine)).await;
        if result != seen {
            return result;
        }
        match &mut raised {
            Some(raised) => raised.woken().await,
            None => group.clock().sleep_until(group.clock().now() + POLL_INTERVAL).await,
        }
    }
}
