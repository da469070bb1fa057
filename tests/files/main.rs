//! Stored files, backups, restores and the failure tolerance, on real processes and disks.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

mod backup;
mod full_disk;
mod kit;
mod repair;
mod restore;
mod retention;
