//! Messages between nodes: connections, envelopes, routes.

pub(crate) mod append_routes;
pub(crate) mod append_stream;
pub(crate) mod commit_notice;
pub(crate) mod frames;
pub(crate) mod peers;
pub(crate) mod previews;
pub(crate) mod raft_network;
pub(crate) mod replication;
pub(crate) mod request_error;
pub(crate) mod revocation;
pub(crate) mod routes;
pub(crate) mod rpc;
pub(crate) mod secret;
pub(crate) mod send_snapshot;
pub(crate) mod wire;
