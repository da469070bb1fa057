//! The JSON of the handler protocol. Nothing here performs I/O.

pub(super) mod content;
pub(super) mod field;
pub(super) mod manifest;
pub(super) mod op;
pub(super) mod outcome;
pub(super) mod request;
mod size;

/// The version of the protocol.
pub(super) const VERSION: u32 = 1;
/// The number of compatible extensions of that version. A node that sends none has 0.
pub(super) const MINOR: u32 = 1;
/// The size of a response, of an operation and of a downloaded file.
pub(super) const BODY_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The number of replies in one request.
pub(super) const REPLIES_MAX: usize = 1_000;
/// The size of a recorded result, a shared value and a conversation's input.
pub(crate) const VALUE_BYTES_MAX: usize = 64 * 1024;
pub(crate) const STATE_BYTES_MAX: usize = 256 * 1024;
