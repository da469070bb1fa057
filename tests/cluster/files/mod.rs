//! Stored files, backups, restores and the failure tolerance, on real processes and disks.

mod backup;
mod full_disk;
mod kit;
mod repair;
mod restore;
mod retention;
