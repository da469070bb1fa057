//! What an operator sees and does: the command line, access control, monitoring, backups and upgrades.

#![allow(clippy::unwrap_used, reason = "a test that cannot continue fails")]

mod access;
mod alerts;
mod backups;
mod cli;
mod config_check;
mod console;
mod containers;
mod finalize;
mod logs;
mod metrics;
mod probes;
mod released;
mod traces;
