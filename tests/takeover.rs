//! A lost server costs less than a second.

#![allow(clippy::unwrap_used, reason = "a test that cannot continue fails")]

#[path = "takeover/bench.rs"]
mod bench;
#[path = "takeover/custom_store.rs"]
mod custom_store;
#[path = "takeover/outage.rs"]
mod outage;
#[path = "takeover/permit_limits.rs"]
mod permit_limits;
#[path = "takeover/permits.rs"]
mod permits;
#[path = "takeover/processes.rs"]
mod processes;
#[path = "takeover/remote.rs"]
mod remote;
#[path = "takeover/reports.rs"]
mod reports;
#[path = "takeover/setting.rs"]
mod setting;
