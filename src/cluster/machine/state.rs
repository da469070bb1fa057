//! The machine, its bounds, and the shapes in which its state is read.

use serde::{Deserialize, Serialize};

use super::index::{Index, Progress};
use super::records::Limits;
use super::reply::Reply;
use super::tables::{Meta, Tables};

/// The number of crashes that have interrupted a message, and its remaining attempts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interruptions {
    /// The number of processes that exited while handling the message.
    pub times: u32,
    /// The number of attempts remaining. At zero, return the message instead of handling it.
    pub left: u32,
}

/// The state machine. What it holds is in `tables`, what only helps to find it in `index`, and what it
/// counts meanwhile in `progress`.
#[derive(Debug, Clone)]
pub struct Machine {
    pub(crate) tables: Tables,
    pub(crate) index: Index,
    pub(crate) progress: Progress,
}

impl Meta {
    pub(crate) fn new(limits: Limits) -> Self {
        Self {
            limits,
            now_ms: 0,
            fence: 0,
            incarnation: 0,
            revision: 0,
            idle: 0,
            seen: 0,
            mark_ms: 0,
        }
    }
}

impl Machine {
    /// An empty machine.
    pub fn new(limits: Limits) -> Self {
        Self {
            tables: Tables::new(Meta::new(limits)),
            index: Index::default(),
            progress: Progress::default(),
        }
    }

    /// Machine time, ms since the Unix epoch.
    pub fn now_ms(&self) -> u64 {
        self.tables.meta.now_ms
    }

    /// The bounds it keeps.
    pub fn limits(&self) -> &Limits {
        &self.tables.meta.limits
    }

    pub(crate) fn set_limits(&mut self, limits: Limits) -> Reply {
        self.tables.meta.limits = limits;
        // Message ids go a few at each entry: there may be millions too many.
        self.evict_idle();
        Reply::Done
    }
}

impl Default for Machine {
    fn default() -> Self {
        Self::new(Limits::default())
    }
}
