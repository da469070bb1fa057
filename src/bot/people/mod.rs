//! Whom a bot talks to: who may, how much, who talks to a person instead, and what is kept of them.
//!
//! Each is switched on by a line of the [builder](super::builder::BotBuilder), and costs a read a message then.
//!
//! | file | job |
//! |---|---|
//! | `access` | who may talk to the bot, and how much |
//! | `history` | the last messages of a chat |
//! | `chat_status` | how a chat stands, for operators |
//! | `handoff` | starts and ends a human handoff |
//! | `chat_rows` | finds a chat's rows of each kind |
//! | `rekey`, `export`, `forget` | move, export and delete all of them |
//! | `batch` | writes many rows in limited commits |
//! | `admin` | what a [`BotHandle`](super::handle::BotHandle) does about people |

pub(crate) mod access;
pub(crate) mod admin;
pub(crate) mod batch;
pub(crate) mod chat_rows;
pub(crate) mod chat_status;
mod export;
mod forget;
mod handoff;
pub(crate) mod history;
pub(crate) mod rekey;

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
