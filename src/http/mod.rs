//! Everything that speaks HTTP to the outside: the *cluster* listener (Raft, administration,
//! coordination API, metrics) and the *public* one (webhooks, web chat).
//!
//! | module | holds |
//! |---|---|
//! | [`console`] | a page that shows a group as it is |
//! | [`coordination`] | the coordination API for programs in any language (guarantee K6) |
//! | [`cluster`] | the cluster listener's routes behind the secret, and the three open ones (K5, K7) |
//! | [`drain`] | prepares the stop of a node |
//! | `remote` | the connections of bots that embed no node (L8) |
//! | [`operate`] | what operators ask of the bot |
//! | [`public`] | webhooks of the providers, `bot.router()` (L9) |
//! | [`webchat`] | the chat page and its stream of replies |
//! | [`listen`] | a listener with bounds and an orderly stop |
//! | [`encrypted`] | who is served where TLS is required (K5) |
//! | [`places`] | who has a connection, and who makes room |
//! | [`descriptors`] | how many connections the process can have, and who gets them |
//! | [`metrics`] | Prometheus' text format |
//! | [`gate`] | shedding at the door (M3) |

pub mod cluster;
pub mod connection_slots;
pub mod console;
pub mod coordination;
pub mod descriptors;
pub mod drain;
pub mod encrypted;
pub mod gate;
pub mod listen;
pub mod metrics;
pub mod operate;
pub mod public;
pub mod webchat;

mod body;
mod error;
mod remote;
mod seldom;

#[cfg(test)]
mod tests;

pub use error::ApiError;
