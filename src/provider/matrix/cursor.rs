//! The provider's stored position.
//!
//! `/sync` reports an invitation or a gap only once, and the requests that they cause can fail. The
//! cursor therefore lists the unfinished work of each room. One room's failures then do not delay
//! the other rooms, and another replica continues the work after a failover.

use std::collections::BTreeMap;
use std::time::Instant;

use serde::{Deserialize, Serialize};

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Cursor {
    /// The account that the position belongs to.
    pub(super) user: String,
    /// The `next_batch` token of the last `/sync` response, or `None` before the first.
    pub(super) since: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) rooms: BTreeMap<String, Pending>,
}

/// The unfinished work of one room, in the order in which it is done.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Pending {
    /// If the bot is to join the room, the name of a server that is in it.
    pub(super) join_via: Option<String>,
    /// While the room has a gap, its events are read from its history and not from `/sync`.
    pub(super) gap: Option<Gap>,
    /// Whether to announce that the bot cannot read this encrypted room.
    pub(super) encrypted: bool,
    #[serde(skip)]
    pub(super) failures: u32,
    #[serde(skip)]
    pub(super) retry_at: Option<Instant>,
}

/// The events between two pagination tokens, which have not been delivered yet.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Gap {
    pub(super) from: String,
    pub(super) to: String,
    /// Whether `from` is known not to precede the bot's join.
    pub(super) is_joined: bool,
}

impl Cursor {
    pub(super) fn room(&mut self, room: &str) -> &mut Pending {
        self.rooms.entry(room.to_owned()).or_default()
    }
}

impl Pending {
    pub(super) fn is_done(&self) -> bool {
        self.join_via.is_none() && self.gap.is_none() && !self.encrypted
    }
}

impl Gap {
    pub(super) fn new(from: &str, to: &str) -> Self {
        Self { from: from.to_owned(), to: to.to_owned(), is_joined: false }
    }
}
