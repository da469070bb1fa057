//! What a node keeps on disk.
//!
//! | file | job |
//! |---|---|
//! | `log` | Raft's log and vote: synced before anything is acknowledged |
//! | `state` | the applied state, written at intervals; a cache of the log |
//! | `snapshot` | the whole state at one index, for nodes that lag behind |
//! | `marker` | how far the log must reach; shorter means lost data |
//! | `data_dir` | whose directory it is: identity, boot counter, lock |
//! | `lock_record` | which process has it open |
//! | `disk_space` | free space, and the ballast that is given up when there is none |
//! | `files` | small files that survive a power cut |
//! | `sled_db` | opens sled, and tells damage from a full disk |

pub(crate) mod boots;
pub(crate) mod data_dir;
pub(crate) mod disk_space;
#[doc(hidden)]
pub mod files;
#[doc(hidden)]
pub mod large_file;
pub(crate) mod lock_record;
pub(crate) mod log;
pub(crate) mod marker;
pub(crate) mod origin;
pub(crate) mod replacement;
pub(crate) mod retention;
pub(crate) mod sled_db;
#[cfg(test)]
pub(crate) mod small_disk;
#[doc(hidden)]
pub mod snapshot;
#[doc(hidden)]
pub mod state;
