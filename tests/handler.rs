//! Bots whose handlers run in another program: the protocol, the command line and the SDKs.

#![allow(clippy::unwrap_used, reason = "a test that cannot continue fails")]

#[path = "handler/calls.rs"]
mod calls;
#[path = "handler/cli.rs"]
mod cli;
#[path = "handler/conversations.rs"]
mod conversations;
#[path = "handler/failures.rs"]
mod failures;
#[path = "handler/install.rs"]
mod install;
#[path = "handler/manifest.rs"]
mod manifest;
#[path = "handler/operations.rs"]
mod operations;
#[path = "handler/python.rs"]
mod python;
#[path = "handler/rig.rs"]
mod rig;
#[path = "handler/turns.rs"]
mod turns;
#[path = "handler/typescript.rs"]
mod typescript;
