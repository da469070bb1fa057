//! Why the state's database could not be read or written.

use std::fs::File;

use crate::raft::storage::files::{OpenError, is_full};
use crate::raft::storage::sled_db::{Trouble, tried};

/// A record's key and value; `None` removes it.
pub(crate) type Change = (Vec<u8>, Option<Vec<u8>>);

/// Why nothing, or not all of it, was written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failed {
    /// sled's words, or the system's.
    #[error("{0}")]
    Broken(String),
    #[error("not enough disk space")]
    NoRoom,
    /// What is half written is finished or forgotten at the next opening.
    #[error("the store is being closed")]
    Closing,
}

impl Failed {
    pub(crate) fn broken(why: impl std::fmt::Display) -> Self {
        Self::Broken(why.to_string())
    }
}

impl From<OpenError> for Failed {
    fn from(why: OpenError) -> Self {
        if why.is_full() { Self::NoRoom } else { Self::broken(why) }
    }
}

impl From<std::io::Error> for Failed {
    fn from(error: std::io::Error) -> Self {
        if is_full(&error) { Self::NoRoom } else { Self::broken(error) }
    }
}

/// Does something in sled.
pub(crate) fn sled<T>(work: impl FnOnce() -> sled::Result<T>) -> Result<T, Failed> {
    tried(work).map_err(|trouble| match trouble {
        Trouble::Full(_) => Failed::NoRoom,
        Trouble::System(error) => Failed::broken(error),
        Trouble::Other(why) => Failed::Broken(why),
    })
}

pub(crate) fn sync(db: &sled::Db, file: &File) -> Result<(), Failed> {
    sled(|| db.flush())?;
    Ok(file.sync_data()?)
}
