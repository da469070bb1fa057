//! Durable steps: a failover inside a step repeats nothing and forgets nothing.

mod calls;
mod chat_state;
mod crash_test;
mod dead_letters;
mod deadlines;
mod long_steps;
mod overrides;
mod services;
mod sigterm;
mod upgrade;
mod waits;
