//! Messages in and replies out.
//!
//! | file | job |
//! |---|---|
//! | `admission` | takes messages from providers, journals them and takes their tickets |
//! | `gathered` | a journaled message that carries gathered messages |
//! | `later` | keeps messages whose chat has no room |
//! | `record` | a message as it is journaled |
//! | `files` | pictures and documents that a bot says |
//! | `priority` | decides which messages are urgent |
//! | `outbox` | sends what turns have committed, in order, once |
//! | `tagged`, `tag_rows`, `tags` | edit and delete the messages that a tag covers |
//! | `drafts` | finds the edits that need not be sent |
//! | `preview`, `preview_edits` | show a streamed answer before its final reply exists |
//! | `unsent` | reads what is to be sent next, and what of it is in doubt |
//! | `send` | one send, for as long as its lease is renewed |
//! | `transfer` | hands unsent replies to another replica |
//! | `spans` | places a message's spans in its trace |
//! | `failures` | failures that a platform reports late |
//! | `undelivered`, `undelivered_rows` | replies that their platform did not take |

pub(crate) mod admission;
mod drafts;
pub(crate) mod failures;
pub(crate) mod files;
pub(crate) mod gathered;
pub(crate) mod later;
pub(crate) mod outbox;
pub(crate) mod preview;
pub(crate) mod preview_edits;
pub(crate) mod priority;
pub(crate) mod record;
pub(crate) mod send;
pub(crate) mod spans;
mod tag_rows;
pub(crate) mod tagged;
pub(crate) mod tags;
mod transfer;
pub(crate) mod undelivered;
pub(crate) mod undelivered_rows;
pub(crate) mod unsent;
