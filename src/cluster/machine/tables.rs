//! What the state holds: every replicated table, and the counters.
//!
//! Everything here is written to disk and to snapshots, and is equal on all nodes at one log
//! index. What only speeds up finding things stands in [`super::index`] and is rebuilt on load.
//! Tags name tables on disk: they are never reused and never change.

use std::io;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::command::{IdempotencyKey, Program, QueueKey, SessionKind};
use super::dead_records::{Envelope, Evictions};
use super::digest::Digest;
use super::encoding::decode;
use super::facts::{ChatName, EntryFacts, Outbox, PrefixId, RowFacts, SeenMessage};
use super::line::Line;
use super::paged::{PagedChanges, PagedTable, Tree};
use super::records::{JournalRecord, Limits, LoadError};
use super::reply::{EndReason, Grant, Reply};
use super::segment::{self, Segment};
use super::shard::Sorted;
use super::table::{FrozenTable, SavePointTable, Table};
use crate::types::{Fence, Incarnation, NodeId, Prefix, ProcessToken, TicketId};

/// The counters and settings: one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Meta {
    pub(crate) limits: Limits,
    /// Machine time: the greatest stamp so far.
    pub(crate) now_ms: u64,
    /// Raised at every grant and claim.
    pub(crate) fence: u64,
    /// Raised at every opening of a session.
    pub(crate) incarnation: u64,
    /// Raised at every write of a row.
    pub(crate) revision: u64,
    /// Raised whenever a queue becomes idle: the order of their eviction.
    pub(crate) idle: u64,
    /// Raised at every message id remembered: the order in which they are forgotten.
    pub(crate) seen: u64,
    /// Machine time of the last [`super::reply::Effect::Mark`].
    pub(crate) mark_ms: u64,
}

/// What is kept of a prefix, for ever: its tickets are never numbered twice.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PrefixRecord {
    pub(crate) id: PrefixId,
    /// The last ticket given out.
    pub(crate) tickets: u64,
}

/// The last batch of one lane of one client.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Lane {
    /// The serial it waits for.
    pub(crate) next: u64,
    /// The answers to the batch before that.
    pub(crate) replies: Arc<Vec<Reply>>,
}

/// A live session. One that ended is absent, and its incarnation is never used again.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Session {
    pub(crate) prefix: Prefix,
    pub(crate) prefix_id: PrefixId,
    pub(crate) kind: SessionKind,
    pub(crate) replica: String,
    pub(crate) node: NodeId,
    pub(crate) lease_ms: u64,
    /// The last renewal.
    pub(crate) seq: u64,
    /// The lock it stands for; set exactly where the kind is `Lock`.
    pub(crate) lock: Option<Arc<QueueKey>>,
}

/// Names a ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct TicketKey {
    pub(crate) prefix: PrefixId,
    pub(crate) ticket: TicketId,
}

/// A live ticket. It is durable exactly as long as the journal has a record under its key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Ticket {
    pub(crate) queue: Arc<QueueKey>,
    /// `None` only for a durable ticket while no replica lives; one that has ended only while its
    /// end goes on.
    pub(crate) owner: Option<Incarnation>,
    /// Set exactly while it is granted.
    pub(crate) grant: Option<Grant>,
}

/// A queue with tickets, or one without whose last holder is remembered.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Queue {
    /// Who was granted last.
    pub(crate) last: Option<Incarnation>,
    /// When it became idle, counted in [`Meta::idle`]; 0 while it has tickets.
    pub(crate) idle: u64,
    /// Its tickets in order, which is the order of their ids: found again from the tickets on load.
    #[serde(skip)]
    pub(crate) line: Line,
}

/// A fence that goes on with the next ticket of the session that was granted last (guarantee B10).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeptFence {
    pub(crate) fence: Fence,
    /// How much was said under it in the turns that ended.
    pub(crate) said: u64,
}

/// Bytes that are somebody else's; shared, so that copying a shard does not copy them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Payload(pub(crate) Arc<[u8]>);

impl Serialize for Payload {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Payload {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes: Vec<u8> = serde_bytes::deserialize(deserializer)?;
        Ok(Self(bytes.into()))
    }
}

/// The takeover wait that a session has recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TakeoverWait {
    pub(super) seq: u64,
    /// 0 if the session has opted out again.
    pub(super) wait_ms: u64,
}

/// A journaled message that was being handled when a process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Interrupted {
    /// How often.
    pub(crate) times: u32,
    /// A replica has said that it begins with it, and has its turn.
    pub(crate) begun: bool,
}

/// What may have gone out of an outbox's unsent replies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Doubt {
    /// Its next reply has waited since before the group recorded that.
    Unrecorded,
    /// These, by their numbers in ascending order.
    Replies(Vec<u64>),
}

/// Names a task.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct TaskKey {
    pub(crate) prefix: PrefixId,
    pub(crate) id: String,
}

/// A scheduled task.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Task {
    pub(crate) due_ms: u64,
    pub(crate) body: Payload,
    pub(crate) claimed_by: Option<Incarnation>,
    /// The fence of the last claim.
    pub(crate) fence: Fence,
    pub(crate) attempt: u32,
}

/// The answer to a caller's idempotency key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct KeyedReply {
    pub(crate) fingerprint: [u8; 16],
    pub(crate) reply: Arc<Reply>,
    pub(crate) expires_ms: u64,
}

type SortedTable<K, V> = Table<K, V, Sorted<K, V>>;

/// What a kind of table is when it is held still, and what its changes are.
pub(crate) trait Forms {
    type Frozen;
    type Changes;
}

impl<K, V, S> Forms for Table<K, V, S> {
    type Frozen = FrozenTable<K, V, S>;
    type Changes = SavePointTable<K, V, S>;
}

impl<F> Forms for PagedTable<F> {
    type Frozen = Tree;
    type Changes = PagedChanges;
}

/// Defines the tables once, and from that all that must not forget one of them.
macro_rules! tables {
    ($($(#[$doc:meta])* $tag:literal $name:ident: $table:ty $(, $shards:expr)?;)*) => {
        /// Every replicated table.
        #[derive(Debug, Clone)]
        pub(crate) struct Tables {
            pub(crate) meta: Meta,
            /// The counters as the last save point wrote them.
            meta_cut: Option<Meta>,
            $($(#[$doc])* pub(crate) $name: $table,)*
        }

        /// Every table held still.
        #[derive(Debug, Clone)]
        pub(crate) struct FrozenTables {
            meta: Meta,
            $($name: <$table as Forms>::Frozen,)*
        }

        /// The changes of every table held still.
        #[derive(Debug)]
        pub(crate) struct SavePointTables {
            meta: Option<Meta>,
            $($name: <$table as Forms>::Changes,)*
        }

        impl Tables {
            /// The tags of all of them: where one is added, [`super::levels::LEVEL`] rises.
            pub(crate) const TAGS: &'static [u8] = &[META_TAG, $($tag),*];

            pub(crate) fn new(meta: Meta) -> Self {
                Self { meta, meta_cut: None, $($name: <$table>::new($($shards)?),)* }
            }

            pub(crate) fn freeze(&self) -> FrozenTables {
                FrozenTables { meta: self.meta, $($name: self.$name.freeze(),)* }
            }

            pub(crate) fn save_point(&mut self) -> SavePointTables {
                let meta = (self.meta_cut != Some(self.meta)).then_some(self.meta);
                self.meta_cut = Some(self.meta);
                SavePointTables { meta, $($name: self.$name.save_point(),)* }
            }

            /// Forgets what changed: this very state is on disk.
            pub(crate) fn mark_clean(&mut self) {
                self.meta_cut = Some(self.meta);
                $(self.$name.mark_clean();)*
            }

            /// Takes one record of a stored state. The counters come back apart.
            pub(crate) fn load(
                &mut self,
                key: &[u8],
                value: &[u8],
            ) -> Result<Option<Meta>, LoadError> {
                match key {
                    [META_TAG] => return decode(value).map(Some),
                    $([$tag, key @ ..] => {
                        if !self.$name.load(key, value)? {
                            return Err(LoadError::Corrupt("duplicate record".into()));
                        }
                    })*
                    [tag, ..] => {
                        let why = format!("it contains records of unknown table {tag}");
                        return Err(LoadError::Newer(why));
                    }
                    [] => return Err(LoadError::Corrupt("a record has no key".into())),
                }
                Ok(None)
            }
        }

        impl FrozenTables {
            /// How many records [`FrozenTables::records`] gives.
            pub(crate) fn len(&self) -> u64 {
                1 $(+ self.$name.len())*
            }

            /// All records but those of some tables, by table and key.
            pub(crate) fn records(
                &self,
                but: &[u8],
            ) -> Box<dyn Iterator<Item = (Vec<u8>, Vec<u8>)> + '_> {
                // A table is sorted only when its turn comes.
                let tags: Vec<u8> = Tables::TAGS.iter().copied().filter(|tag| !but.contains(tag)).collect();
                Box::new(tags.into_iter().flat_map(|tag| self.records_of(tag)))
            }

            fn records_of(&self, tag: u8) -> Box<dyn Iterator<Item = (Vec<u8>, Vec<u8>)> + '_> {
                match tag {
                    META_TAG => Box::new(std::iter::once((vec![tag], super::encoding::encode(&self.meta)))),
                    $($tag => Box::new(self.$name.records(tag)),)*
                    _ => Box::new(std::iter::empty()),
                }
            }

            /// The hash of all records.
            pub(crate) fn hash(&self) -> u64 {
                let meta = super::encoding::encode(&self.meta);
                super::digest::of_record(&[META_TAG], &meta) $(.wrapping_add(self.$name.hash($tag)))*
            }
        }

        impl SavePointTables {
            pub(crate) fn records(
                &self,
                but: &[u8],
            ) -> Box<dyn Iterator<Item = (Vec<u8>, Option<Vec<u8>>)> + '_> {
                let meta = self.meta.iter();
                let all = meta.map(|meta| (vec![META_TAG], Some(super::encoding::encode(meta))));
                // A table is sorted only when its turn comes.
                let tags: Vec<u8> = [$($tag),*].into_iter().filter(|tag| !but.contains(tag)).collect();
                Box::new(all.chain(tags.into_iter().flat_map(|tag| -> Box<dyn Iterator<Item = _>> {
                    match tag {
                        $($tag => Box::new(self.$name.records(tag)),)*
                        _ => Box::new(std::iter::empty()),
                    }
                })))
            }

            pub(crate) fn is_empty(&self) -> bool {
                self.meta.is_none() $(&& self.$name.is_empty())*
            }
        }
    };
}

/// Shards of a table that grows with the active chats; few in the machine's own tests, which walk all of
/// them after every command.
const MANY: usize = if cfg!(test) { 4 } else { 32_768 };

/// Shards of a table that stays smaller.
const FEW: usize = if cfg!(test) { 2 } else { 64 };

/// The tag of the one record that holds [`Meta`].
const META_TAG: u8 = 1;

tables! {
    /// How often each node's data directory was opened, as far as its batches told.
    2 clients: Table<NodeId, u64>, 1;
    /// The last answers of every lane.
    3 lanes: SortedTable<(NodeId, u16), Lane>, 1;
    /// Every prefix ever used.
    4 prefixes: Table<Prefix, PrefixRecord>, 1;
    /// Live sessions.
    5 sessions: Table<Incarnation, Session>, FEW;
    /// Queues that have tickets or a remembered last holder.
    6 queues: Table<Arc<QueueKey>, Queue>, MANY;
    /// Live tickets.
    7 tickets: Table<TicketKey, Ticket>, MANY;
    /// Rows, ended ones included until they are swept.
    8 rows: PagedTable<RowFacts>;
    /// Messages that are not acknowledged.
    9 journal: Table<TicketKey, Arc<JournalRecord>>, MANY;
    /// Message ids seen, by digest.
    10 seen: PagedTable<SeenMessage>;
    /// Outboxes.
    11 outboxes: PagedTable<Outbox>;
    /// Listed entries of outboxes.
    12 entries: PagedTable<EntryFacts>;
    /// Ids of entries that are no longer listed, by digest.
    13 sent_ids: PagedTable<Digest>;
    /// Messages given up.
    14 dead: SortedTable<TicketKey, Arc<JournalRecord>>, 1;
    /// Scheduled tasks.
    15 tasks: Table<TaskKey, Task>, FEW;
    /// Answers to callers' idempotency keys.
    16 keyed: Table<Arc<IdempotencyKey>, KeyedReply>, FEW;
    /// The process of each session that named one.
    17 processes: Table<Incarnation, ProcessToken>, FEW;
    /// Processes that are certainly dead, by the order in which that became known.
    18 dead_processes: Table<u64, ProcessToken>, 1;
    /// Fences that are kept, by the queue of the turn.
    19 kept: Table<Arc<QueueKey>, KeptFence>, MANY;
    /// The leads that channels belong to.
    21 channel_owners: Table<(PrefixId, String), Arc<QueueKey>>, 1;
    /// The agreed level; one record, once it is above the lowest.
    22 levels: SortedTable<(), u32>, 1;
    /// Sessions that have ended and still leave something.
    23 ending_sessions: SortedTable<Incarnation, EndReason>, 1;
    /// Messages that were interrupted by the end of a process.
    24 interrupted: Table<TicketKey, Interrupted>, FEW;
    /// Outboxes with unsent replies that may have gone out.
    25 doubts: Table<Arc<ChatName>, Doubt>, FEW;
    /// Ids of older replies.
    26 archived_ids: PagedTable<Segment<{ segment::IDS }>>;
    /// Older replies that are listed.
    27 archived_replies: PagedTable<Segment<{ segment::REPLIES }>>;
    /// The number above which all counters continue; one record, once the state has been restored.
    28 floors: SortedTable<(), u64>, 1;
    /// The program of each live replica that has declared one.
    29 programs: Table<Incarnation, Program>, 1;
    /// The protocol version of each namespace, once it is above the lowest.
    30 namespace_levels: Table<PrefixId, u32>, 1;
    /// The takeover wait of each live replica that has recorded one.
    31 takeovers: SortedTable<Incarnation, TakeoverWait>, 1;
    /// The condition of each live replica that has published one, with its number.
    32 conditions: Table<Incarnation, (u64, String)>, 1;
    /// Dead letters, from protocol version 12.
    33 dead_on_disk: PagedTable<Envelope>;
    /// The evicted dead letters of each namespace that has any.
    34 evictions: Table<PrefixId, Evictions>, 1;
}

impl Tables {
    /// The agreed level.
    pub(crate) fn level(&self) -> u32 {
        self.levels.get(&()).copied().unwrap_or(super::levels::LEVEL_LOWEST)
    }
}

/// Names the paged tables, which a node saves page by page instead of record by record.
macro_rules! paged {
    ($($tag:literal $name:ident),*) => {
        pub(crate) const PAGED: &[u8] = &[$($tag),*];

        impl Tables {
            pub(crate) fn tree_mut(&mut self, tag: u8) -> Option<&mut Tree> {
                match tag {
                    $($tag => Some(&mut self.$name.tree),)*
                    _ => None,
                }
            }

            pub(crate) fn forget_bases(&mut self) {
                $(self.$name.forget_base();)*
            }
        }

        impl FrozenTables {
            pub(crate) fn trees(&self) -> impl Iterator<Item = (u8, &Tree)> {
                [$(($tag, &self.$name)),*].into_iter()
            }
        }
    };
}

paged!(8 rows, 10 seen, 11 outboxes, 12 entries, 13 sent_ids, 26 archived_ids, 27 archived_replies, 33 dead_on_disk);

/// Paged tables from this tag on are unknown to some older programs.
pub(crate) const FIRST_LATER_PAGED: u8 = 26;

/// Takes the key and the value of a record.
pub(crate) type Visitor<'a> = dyn FnMut(&[u8], &[u8]) -> io::Result<()> + 'a;

impl FrozenTables {
    /// As [`FrozenTables::records`], without a copy of each record of the paged tables.
    pub(crate) fn visit(&self, take: &mut Visitor<'_>) -> io::Result<()> {
        Tables::TAGS.iter().try_for_each(|&tag| {
            match self.trees().find(|(paged, _)| *paged == tag) {
                Some((_, tree)) => tree.visit(tag, |record| take(&record.key, &record.value)),
                None => self.records_of(tag).try_for_each(|(key, value)| take(&key, &value)),
            }
        })
    }
}
