//! The group of nodes, in one process: real Raft, real disk, real HTTP on loopback.

mod append_stream;
mod backup;
mod basics;
mod behind;
mod bounds;
mod cluster;
mod election;
mod endings;
mod eviction;
mod faults;
mod files;
mod members;
mod sticky;
mod versions;
