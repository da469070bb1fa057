//! The pure state machine: everything that decides who may act.
//!
//! `(state, log index, batch) → (reply, effects)`: no clock, no I/O, no randomness, so that every
//! node that applies the same log is in the same state, and the in-memory group of the test kit
//! runs this very code.
//!
//! One primitive carries turns, leads and fenced locks: a *session*, and first-in-first-out
//! *queues* of *tickets* that belong to sessions. The head of a queue holds it, under a fence that
//! grows with every grant anywhere. The lease rules and the turn rules are kept here.
//!
//! | file | holds |
//! |---|---|
//! | `command`, `reply` | what can be asked, what is answered, what follows |
//! | `state`, `records`, `limits` | the machine, what it stores and shows, its bounds |
//! | `apply` | one batch: lanes, machine time, one command after the other |
//! | `sessions`, `processes`, `queues`, `line`, `idle`, `locks` | who lives, who waits, who holds |
//! | `channel_owners` | channels that belong to whoever leads them |
//! | `rows`, `commit`, `journal`, `outbox`, `tasks`, `keyed` | what is written, and under whose authority |
//! | `deadline_rows`, `chat_deadlines` | deadlines of chats, which become messages |
//! | `dead_letters` | messages that failed their last attempt |
//! | `calls` | what dead letters, expired checkpoints and restores do to recorded calls |
//! | `dedupe`, `arrivals` | message ids seen, and in which order |
//! | `takeovers` | sessions that end when their permit has ended |
//! | `session_reaper` | the end of a session that holds much, in slices |
//! | `interruptions` | messages that were being handled when a process ended |
//! | `waiting` | the messages behind a turn, which its holder can read and amend |
//! | `unsent` | replies that wait, and which of them may have gone out |
//! | `archive`, `segment` | sent replies and their ids, packed on disk |
//! | `rekey` | a chat's key that changes |
//! | `restored` | how counters continue after a restore |
//! | `files` | the rows of stored files |
//! | `views`, `backlog`, `inspect` | the reading side |
//! | `table`, `shard`, `tables`, `index`, `digest_set` | how the state is kept |
//! | `prefetch` | what a batch is going to look up, brought into the cache before |
//! | `paged`, `facts` | tables whose bodies leave memory, and what stays of their records |
//! | `stored`, `encoding`, `digest` | how it is written down |
//! | `level`, `levels` | which programs understand what |
//! | `conditions` | the health that bots publish, and transfers of outboxes |
//! | `programs` | the protocol version of each namespace's replicas |
//! | `invariants` | what must hold after every apply |

pub(crate) mod apply;
pub(crate) mod archive;
pub(crate) mod arrivals;
pub mod backlog;
pub mod calls;
pub(crate) mod channel_owners;
pub mod chat_deadlines;
pub mod command;
pub(crate) mod commit;
pub(crate) mod conditions;
pub mod dead_letters;
pub(crate) mod dead_records;
pub mod deadline_rows;
pub(crate) mod dedupe;
pub(crate) mod digest;
pub(crate) mod digest_set;
pub(crate) mod encoding;
pub(crate) mod facts;
pub mod files;
pub(crate) mod idle;
pub(crate) mod index;
pub(crate) mod inspect;
pub(crate) mod interruptions;
pub(crate) mod invariants;
pub(crate) mod journal;
pub(crate) mod keyed;
pub(crate) mod level;
pub mod levels;
pub(crate) mod limits;
pub(crate) mod line;
pub(crate) mod locks;
pub(crate) mod outbox;
pub mod paged;
pub(crate) mod payloads;
pub(crate) mod prefetch;
pub(crate) mod processes;
pub(crate) mod programs;
pub(crate) mod queues;
pub mod records;
pub(crate) mod rekey;
pub mod reply;
pub(crate) mod restored;
pub(crate) mod rows;
pub(crate) mod segment;
pub(crate) mod session_reaper;
pub(crate) mod sessions;
pub(crate) mod shard;
pub mod state;
pub(crate) mod stored;
pub(crate) mod table;
pub(crate) mod tables;
pub(crate) mod takeovers;
pub(crate) mod tasks;
#[cfg(test)]
mod tests;
pub(crate) mod unsent;
pub(crate) mod views;
pub mod waiting;

pub use command::{
    Admit, Authority, Batch, ClientId, Command, Expect, Heir, IdempotencyKey, Op, Outgoing,
    Program, QueueKey, QueueKind, RowKey, SessionKind, Table,
};
pub use levels::{LEVEL, LEVEL_LOWEST};
pub use levels::{LEVEL_11, LEVEL_12, LEVEL_DOUBTS, LEVEL_DURABLE_STEPS, LEVEL_REASSIGN};
pub use records::{
    DeadLetter, JournalRecord, Limits, LoadError, OutboxEntry, Row, SessionView, TaskView,
    TicketState, UnsentReplies,
};
pub use reply::{Admission, BatchReply, Effect, EndReason, Grant, Holder, Limit, Refusal, Reply};
pub use state::{Interruptions, Machine};
/// The name it was released with.
#[doc(hidden)]
pub use stored::SavePoint as Cut;
pub use stored::{Change, Frozen, SavePoint, hash_of};
