//! Whom a bot talks to: who may, how much, who talks to a person instead, and what is kept of them.
//!
//! Each is switched on by a line of the [builder](super::builder::BotBuilder), and costs a read a message then.
//!
//! | file | job |
//! |---|---|
//! | `access` | who may talk to the bot, and how much |
//! | `history` | the last messages of a chat |
//! | `history_entry` | the entries that an author adds to them |
//! | `chat_rows` | finds a chat's rows of each kind |
//! | `rekey`, `export`, `forget` | move, export and delete all of them |
//! | `batch` | writes many rows in limited commits |
//! | `reminder_rows` | stores a reminder under its key and chat |
//! | `recipients` | renames or removes a chat in running broadcasts |
//! | `bell` | wakes all replicas |

pub(crate) mod access;
pub(crate) mod batch;
pub(crate) mod bell;
pub(crate) mod chat_rows;
mod export;
mod forget;
pub(crate) mod history;
pub(crate) mod history_entry;
pub(crate) mod recipients;
pub(crate) mod rekey;
pub(crate) mod reminder_rows;

/// What of this a bot has switched on.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Switches {
    /// It asks who may talk to it.
    pub(crate) access: bool,
    /// It has a route for chats that a person has taken over.
    pub(crate) person: bool,
    /// How many messages of a chat it remembers.
    pub(crate) history: usize,
}
