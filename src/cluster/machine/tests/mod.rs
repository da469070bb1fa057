//! Tests of the machine as a whole.

mod against_model;
mod archive;
mod channel_owners;
mod dedupe;
mod durable_steps;
mod golden;
mod held_message;
mod interruptions;
mod kit;
mod model;
mod model_deadlines;
mod model_takeovers;
mod model_writes;
mod processes;
mod rekey;
mod session_reaper;
mod session_slices;
mod stored;
mod takeovers;
mod transcript;
mod turns;
mod unsent;
mod writes;
