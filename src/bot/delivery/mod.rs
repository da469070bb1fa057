//! Messages in and replies out.
//!
//! | file | job |
//! |---|---|
//! | `admission` | takes messages from providers, journals them and takes their tickets |
//! | `intake` | what waits for its admission |
//! | `later` | keeps messages whose chat has no room |
//! | `record` | a message as it is journaled |
//! | `files` | pictures and documents that a bot says |
//! | `gate` | applies the platform's rate limits, and lets urgent messages go first |
//! | `priority` | decides which messages are urgent |
//! | `outbox` | sends what turns have committed, in order, once |
//! | `tagged`, `tag_rows`, `tags` | edit and delete the messages that a tag covers |
//! | `drafts` | finds the edits that need not be sent |
//! | `backlog` | counts unsent replies, and warns about failing ones |
//! | `unsent` | reads what is to be sent next, and what of it is in doubt |
//! | `send` | one send, for as long as its lease is renewed |
//! | `seen` | message ids that a bot without durability remembers |
//! | `send_state` | which chats are being sent to, and how far |
//! | `failures`, `recent` | failures that a platform reports late, and the sends that they refer to |
//! | `undelivered`, `undelivered_rows` | replies that their platform did not take |

pub(crate) mod admission;
pub(crate) mod backlog;
mod drafts;
pub(crate) mod failures;
pub(crate) mod files;
pub(crate) mod gate;
pub(crate) mod intake;
pub(crate) mod later;
pub(crate) mod outbox;
pub(crate) mod priority;
pub(crate) mod recent;
pub(crate) mod record;
pub(crate) mod seen;
pub(crate) mod send;
pub(crate) mod send_state;
mod tag_rows;
mod tagged;
pub(crate) mod tags;
pub(crate) mod undelivered;
pub(crate) mod undelivered_rows;
pub(crate) mod unsent;
