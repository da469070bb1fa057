//! The group of nodes, in one process: real Raft, real disk, real HTTP on loopback.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

mod raft {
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
}
