//! What the state holds: every replicated table, and the counters.
//!
//! Everything here is written to disk and to snapshots, and is equal on all nodes at one log
//! index. What only speeds up finding things stands in [`super::index`] and is rebuilt on load.
//! Tags name tables on disk: they are never reused and never change.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::command::{IdempotencyKey, QueueKey, RowKey, SessionKind};
use super::digest::Digest;
use super::encoding::decode;
use super::packed_entry::PackedEntry;
use super::records::{JournalRecord, Limits, LoadError};
use super::reply::{EndReason, Grant, Reply};
use super::table::{FrozenTable, Hashed, SavePointTable, Table};
use crate::types::{Fence, Incarnation, NodeId, Prefix, ProcessToken, Revision, TicketId};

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

/// Stands for a prefix inside the state, so that a ticket's key is two integers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct PrefixId(pub(crate) u32);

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
    pub(crate) line: std::collections::VecDeque<TicketId>,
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

/// A row.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StoredRow {
    pub(crate) value: Payload,
    pub(crate) revision: Revision,
    pub(crate) expires_ms: Option<u64>,
}

/// A message id seen.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct SeenMessage {
    /// Hash of the body it came with.
    pub(crate) body: u64,
    pub(crate) seen_ms: u64,
    /// Its number among all ids seen.
    pub(crate) order: u64,
}

/// A journaled message that was being handled when a process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Interrupted {
    /// How often.
    pub(crate) times: u32,
    /// A replica has said that it begins with it, and has its turn.
    pub(crate) begun: bool,
}

/// Names a chat's outbox.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct ChatName {
    pub(crate) prefix: PrefixId,
    pub(crate) chat: String,
}

/// Names one entry of it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct EntryKey {
    pub(crate) chat: Arc<ChatName>,
    pub(crate) number: u64,
}

/// A chat's outbox: entries `first..=last` are listed, those above `sent` have to be sent yet.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Outbox {
    /// Number of the newest entry; 0 before the first.
    pub(crate) last: u64,
    /// Everything up to here was sent or needed no sending.
    pub(crate) sent: u64,
    /// The oldest entry listed.
    pub(crate) first: u64,
    /// The oldest number whose id is still known.
    pub(crate) known: u64,
    /// How many sent entries stay listed: the newest entry's wish.
    pub(crate) keep: u32,
    /// Who sends; set only while something is unsent.
    pub(crate) owner: Option<Incarnation>,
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

/// Defines the tables once, and from that all that must not forget one of them.
macro_rules! tables {
    ($($(#[$doc:meta])* $tag:literal $name:ident: $key:ty => $value:ty, $shelf:ident, $shards:expr $(, $share:ident)?;)*) => {
        /// Every replicated table.
        #[derive(Debug, Clone)]
        pub(crate) struct Tables {
            pub(crate) meta: Meta,
            /// The counters as the last save point wrote them.
            meta_cut: Option<Meta>,
            $($(#[$doc])* pub(crate) $name: Table<$key, $value, $shelf<$key, $value>>,)*
        }

        /// Every table held still.
        #[derive(Debug, Clone)]
        pub(crate) struct FrozenTables {
            meta: Meta,
            $($name: FrozenTable<$key, $value, $shelf<$key, $value>>,)*
        }

        /// The changes of every table held still.
        #[derive(Debug)]
        pub(crate) struct SavePointTables {
            meta: Option<Meta>,
            $($name: SavePointTable<$key, $value, $shelf<$key, $value>>,)*
        }

        impl Tables {
            /// The tags of all of them: where one is added, [`super::levels::LEVEL`] rises.
            #[cfg(test)]
            pub(crate) const TAGS: &'static [u8] = &[META_TAG, $($tag),*];

            pub(crate) fn new(meta: Meta) -> Self {
                Self { meta, meta_cut: None, $($name: Table::new($shards),)* }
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
                        let key = decode(key)?;
                        $(let key = self.$share(key);)?
                        if !self.$name.load(key, decode(value)?) {
                            return Err(LoadError::Corrupt("a record comes twice".into()));
                        }
                    })*
                    [tag, ..] => {
                        let why = format!("it has records of a table {tag}");
                        return Err(LoadError::Newer(why));
                    }
                    [] => return Err(LoadError::Corrupt("a record without a key".into())),
                }
                Ok(None)
            }
        }

        impl FrozenTables {
            /// How many records [`FrozenTables::records`] gives.
            pub(crate) fn len(&self) -> u64 {
                1 $(+ self.$name.len())*
            }

            /// All records, by table and key.
            pub(crate) fn records(&self) -> Box<dyn Iterator<Item = (Vec<u8>, Vec<u8>)> + '_> {
                let all = std::iter::once((vec![META_TAG], super::encoding::encode(&self.meta)));
                $(let all = all.chain(Late::new(move || self.$name.records($tag)));)*
                Box::new(all)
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
            ) -> Box<dyn Iterator<Item = (Vec<u8>, Option<Vec<u8>>)> + '_> {
                let meta = self.meta.iter();
                let all = meta.map(|meta| (vec![META_TAG], Some(super::encoding::encode(meta))));
                $(let all = all.chain(Late::new(move || self.$name.records($tag)));)*
                Box::new(all)
            }

            pub(crate) fn is_empty(&self) -> bool {
                self.meta.is_none() $(&& self.$name.is_empty())*
            }
        }
    };
}

/// Shards of a table that grows with the chats; few in the machine's own tests, which walk all of
/// them after every command.
const MANY: usize = if cfg!(test) { 4 } else { 16_384 };

/// Shards of one that grows with them too, and is looked through in order: in every shard.
const SORTED: usize = if cfg!(test) { 4 } else { 1024 };

/// Shards of a table that stays smaller.
const FEW: usize = if cfg!(test) { 2 } else { 64 };

/// The tag of the one record that holds [`Meta`].
const META_TAG: u8 = 1;

tables! {
    /// How often each node's data directory was opened, as far as its batches told.
    2 clients: NodeId => u64, Hashed, 1;
    /// The last answers of every lane.
    3 lanes: (NodeId, u16) => Lane, BTreeMap, 1;
    /// Every prefix ever used.
    4 prefixes: Prefix => PrefixRecord, Hashed, 1;
    /// Live sessions.
    5 sessions: Incarnation => Session, Hashed, FEW;
    /// Queues that have tickets or a remembered last holder.
    6 queues: Arc<QueueKey> => Queue, Hashed, MANY;
    /// Live tickets.
    7 tickets: TicketKey => Ticket, Hashed, MANY;
    /// Rows, ended ones included until they are swept.
    8 rows: Arc<RowKey> => StoredRow, BTreeMap, SORTED;
    /// Messages that are not acknowledged.
    9 journal: TicketKey => Arc<JournalRecord>, Hashed, MANY;
    /// Message ids seen, by digest.
    10 seen: Digest => SeenMessage, Hashed, MANY;
    /// Outboxes.
    11 outboxes: Arc<ChatName> => Outbox, Hashed, MANY;
    /// Listed entries of outboxes.
    12 entries: EntryKey => PackedEntry, Hashed, MANY, share_chat;
    /// Ids of entries that are no longer listed, by digest.
    13 sent_ids: EntryKey => Digest, Hashed, MANY, share_chat;
    /// Messages given up.
    14 dead: TicketKey => Arc<JournalRecord>, BTreeMap, 1;
    /// Scheduled tasks.
    15 tasks: TaskKey => Task, Hashed, FEW;
    /// Answers to callers' idempotency keys.
    16 keyed: Arc<IdempotencyKey> => KeyedReply, Hashed, FEW;
    /// The process of each session that named one.
    17 processes: Incarnation => ProcessToken, Hashed, FEW;
    /// Processes that are certainly dead, by the order in which that became known.
    18 dead_processes: u64 => ProcessToken, Hashed, 1;
    /// Fences that go on, by the queue of the turn.
    19 kept: Arc<QueueKey> => KeptFence, Hashed, MANY;
    /// The leads that channels belong to.
    21 channel_owners: (PrefixId, String) => Arc<QueueKey>, Hashed, 1;
    /// The agreed level; one record, once it is above the lowest.
    22 levels: () => u32, BTreeMap, 1;
    /// Sessions that have ended and still leave something.
    23 ending_sessions: Incarnation => EndReason, BTreeMap, 1;
    /// Messages that were interrupted by the end of a process.
    24 interrupted: TicketKey => Interrupted, Hashed, FEW;
}

impl Tables {
    /// The agreed level.
    pub(crate) fn level(&self) -> u32 {
        self.levels.get(&()).copied().unwrap_or(super::levels::LEVEL_LOWEST)
    }

    /// A key that was just read, with its outbox's own name instead of a copy. Outboxes are read before their
    /// entries.
    fn share_chat(&self, key: EntryKey) -> EntryKey {
        let chat = self.outboxes.get_key(&key.chat).cloned().unwrap_or(key.chat);
        EntryKey { chat, number: key.number }
    }
}

/// An iterator made when it is first asked: a table is sorted only when its turn comes.
struct Late<F, I> {
    make: Option<F>,
    made: Option<I>,
}

impl<F, I> Late<F, I> {
    fn new(make: F) -> Self {
        Self { make: Some(make), made: None }
    }
}

impl<F: FnOnce() -> I, I: Iterator> Iterator for Late<F, I> {
    type Item = I::Item;

    fn next(&mut self) -> Option<I::Item> {
        if let Some(make) = self.make.take() {
            self.made = Some(make());
        }
        let next = self.made.as_mut()?.next();
        if next.is_none() {
            self.made = None;
        }
        next
    }
}
