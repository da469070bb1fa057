//! The cluster: replication, membership, storage and failover, on real nodes, in a simulation and in models.

#![allow(clippy::unwrap_used, unreachable_pub, reason = "test code")]

mod bad_input;
mod conformance;
mod encryption;
mod faults;
mod files;
mod handover;
mod limits;
mod linearizable;
mod members;
mod models;
mod museum;
mod nemesis;
mod power;
mod raft;
mod remote;
mod sim;
mod spine;
mod takeover;
mod users;
