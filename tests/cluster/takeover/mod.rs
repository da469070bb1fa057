//! A lost server costs less than a second.

mod bench;
mod custom_store;
mod outage;
mod permit_limits;
mod permits;
mod processes;
mod remote;
mod reports;
mod setting;
