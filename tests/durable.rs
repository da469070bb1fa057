//! Durable steps: a failover inside a step repeats nothing and forgets nothing.

#![allow(clippy::unwrap_used, reason = "a test that cannot continue fails")]

#[path = "durable/calls.rs"]
mod calls;
#[path = "durable/chat_state.rs"]
mod chat_state;
#[path = "durable/crash_test.rs"]
mod crash_test;
#[path = "durable/deadlines.rs"]
mod deadlines;
#[path = "durable/long_steps.rs"]
mod long_steps;
#[path = "durable/overrides.rs"]
mod overrides;
#[path = "durable/services.rs"]
mod services;
#[path = "durable/sigterm.rs"]
mod sigterm;
#[path = "durable/upgrade.rs"]
mod upgrade;
#[path = "durable/waits.rs"]
mod waits;
