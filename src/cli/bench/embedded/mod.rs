//! Measurements in which this process is one of three nodes, as a bot is: `turns`, `steps`, `handler` and `size`.
//!
//! Load that comes through HTTP measures mostly its own client. So this process embeds a node and calls it; the
//! two others are processes of their own. All are on loopback, and every commit is synced.

mod api;
mod cluster;
mod cpu;
mod forms;
pub(crate) mod handler;
mod limits;
mod load;
mod messages;
pub(super) mod process;
mod reminders;
pub(crate) mod size;
mod spread;
pub(crate) mod steps;
mod timeline;
pub(crate) mod turns;

/// Why a measurement could not go on.
pub(crate) type Fault = Box<dyn std::error::Error + Send + Sync>;
