//! Bots whose handlers run in another program: the protocol, the command line and the SDKs.

#![allow(clippy::unwrap_used, reason = "a test that cannot continue fails")]

mod calls;
mod changes;
mod cli;
mod clients;
mod conversations;
mod failures;
mod install;
mod manifest;
mod nemesis;
mod operations;
mod outages;
mod poison;
mod python;
mod rig;
mod shared;
mod single_use;
mod turns;
mod typescript;
