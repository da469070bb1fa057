//! HTTP servers and routes.
//!
//! A node has two listeners. The *cluster* listener serves Raft, administration, the coordination
//! API, remote bots and metrics. The *public* listener serves webhooks and the web chat. To add the
//! public routes to your own axum application, use [`Bot::router`](crate::bot::Bot::router).
//!
//! | module | purpose |
//! |---|---|
//! | [`console`] | a web page that shows the cluster's state |
//! | [`coordination`] | the coordination API, for programs in any language |
//! | [`cluster`] | the cluster listener's routes, health checks and authentication |
//! | [`drain`] | draining a node before it stops |
//! | [`operate`] | dead letters and chat inspection for operators |
//! | [`public`] | the providers' webhooks |
//! | [`webchat`] | the chat page and its reply stream |
//! | [`listen`] | an HTTP server with limits and graceful shutdown |
//! | [`encrypted`] | access rules when TLS is required |
//! | [`connection_slots`] | connection limits and eviction of idle connections |
//! | [`descriptors`] | dividing the file descriptor limit |
//! | [`metrics`] | the Prometheus text format |
//! | [`gate`] | load shedding |

pub(crate) mod block;
pub mod cluster;
pub mod connection_slots;
pub mod console;
pub(crate) mod conversations;
pub mod coordination;
pub mod descriptors;
pub mod drain;
pub mod encrypted;
pub mod gate;
pub(crate) mod health;
pub mod listen;
pub mod metrics;
pub mod operate;
pub mod public;
pub(crate) mod signals;
pub mod webchat;

mod body;
mod bulk_retry;
mod error;
mod outage;
mod provider_routes;
mod remote;
mod response_budget;
mod seldom;
mod slow_bodies;
mod status_counts;

#[cfg(test)]
mod tests;

pub use error::ApiError;
