//! Whom a bot talks to: who may, how much, who talks to a person instead, and what is kept of them.
//!
//! Each is switched on by a line of the [builder](super::builder::BotBuilder), and costs a read a message then.
//!
//! | file | job |
//! |---|---|
//! | `access` | who may talk to the bot, and how much |
//! | `history` | the last messages of a chat |
//! | `chat_status` | how a chat stands, for operators |
//! | `rows` | the rows that are somebody's |
//! | `personal_data` | all that is kept of somebody, to show or to delete |
//! | `admin` | what a [`BotHandle`](super::handle::BotHandle) does about people |

pub(crate) mod access;
pub(crate) mod admin;
pub(crate) mod chat_status;
pub(crate) mod history;
pub(crate) mod personal_data;
pub(crate) mod rows;

use crate::store::{RowKey, Table};
use crate::types::ChatKey;

use super::delivery::tags::name_of;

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

/// The row that is there while a person talks in a chat.
pub(crate) fn taken_over(chat: &ChatKey) -> RowKey {
    RowKey::new(Table::Kv, format!("botmesh.person/{}", name_of(chat)))
}

/// The row that notes the first message of a chat.
pub(crate) fn first_contact(chat: &ChatKey) -> RowKey {
    RowKey::new(Table::Kv, format!("botmesh.contact/{}", name_of(chat)))
}

/// The row with a chat's latest albums, long answer and tap on an inactive button.
pub(crate) fn recent_input(chat: &ChatKey) -> RowKey {
    RowKey::new(Table::Kv, format!("botmesh.input/{}", name_of(chat)))
}

/// The row with the titles of a chat's latest buttons.
pub(crate) fn button_titles(chat: &ChatKey) -> RowKey {
    RowKey::new(Table::Kv, format!("botmesh.titles/{}", name_of(chat)))
}
