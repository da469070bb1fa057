//! What a store begins from.
//!
//! The records on disk are a copy: snapshot and log have all that is in them. So whatever keeps them from
//! being opened, the node begins without, and they are written anew ([`super::rewrite`]). Only what nothing
//! makes up for stops it.

use std::fs;
use std::path::Path;

use super::batching::Waits;
use super::disk::{Disk, Opened, SavedAt};
use super::failed::Failed;
use super::replica::Replica;
use crate::machine::Machine;
use crate::raft::storage::data_dir::DataDir;
use crate::raft::storage::files::OpenError;
use crate::raft::storage::snapshot::Snapshots;
use crate::raft::storage::{files, snapshot};
use crate::raft::types::LogId;

/// The records on disk, as they were found.
#[derive(Default)]
pub(crate) struct OpenedRecords {
    /// `None` where they could not be opened.
    pub(crate) disk: Option<Disk>,
    /// The machine as of the save point.
    pub(crate) state: Option<(SavedAt, Machine)>,
    /// They are there, and there is no room to open them.
    pub(crate) passed_over: bool,
}

impl From<Opened> for OpenedRecords {
    fn from(Opened { disk, state }: Opened) -> Self {
        Self { disk: Some(disk), state, passed_over: false }
    }
}

/// Takes the records as a first opening found them. Damaged ones are set aside.
pub(crate) fn find(
    dir: &DataDir,
    first: Result<Opened, Failed>,
    cache_bytes: u64,
    waits: &Waits,
) -> Result<OpenedRecords, OpenError> {
    let root = dir.root();
    let why = match first {
        Ok(opened) => return Ok(opened.into()),
        Err(why) => why,
    };
    // On a disk that is nearly full sled has many words for it, and all of them may be wrong.
    if matches!(why, Failed::NoRoom) || waits.is_short() {
        warn!(
            %why,
            "not enough disk space to open the state; rebuilding it from the snapshot and log"
        );
        return Ok(OpenedRecords { passed_over: true, ..OpenedRecords::default() });
    }
    set_aside(dir, &why)?;
    Ok(match Disk::open(root, cache_bytes, waits)? {
        Ok(opened) => opened.into(),
        Err(why) => {
            error!(%why, "failed to store the state on disk; will retry later");
            OpenedRecords::default()
        }
    })
}

/// Keeps damaged records for whoever wants to look, and no others of before: each is as large as the state.
fn set_aside(dir: &DataDir, why: &Failed) -> Result<(), OpenError> {
    const ASIDE: &str = "state-damaged-";
    let root = dir.root();
    let state = root.join("state");
    let aside = root.join(format!("{ASIDE}{}", dir.boot().counter));
    error!(
        %why, aside = %aside.display(),
        "moved corrupt state aside; rebuilding it from the snapshot and log"
    );
    let set_aside = || {
        for found in fs::read_dir(root)? {
            let found = found?;
            if found.file_name().to_string_lossy().starts_with(ASIDE) {
                fs::remove_dir_all(found.path())?;
            }
        }
        files::rename(&state, &aside)
    };
    set_aside().map_err(OpenError::io(&state, "moving the data aside"))
}

/// The state to begin from, which the log has to reach: the newer of save point and snapshot.
pub(crate) fn begin(
    root: &Path,
    save_point: Option<(SavedAt, Machine)>,
    passed_over: bool,
    snapshots: &Snapshots,
    purged: Option<LogId>,
    waits: &Waits,
) -> Result<Replica, OpenError> {
    let replica = newest(root, save_point, snapshots, waits)?;
    let purged = purged.map(|purged| purged.index);
    let begins = replica.last_applied.map(|applied| applied.index);
    if purged <= begins {
        return Ok(replica);
    }
    if passed_over {
        return Err(OpenError::full(&root.join("state"), "opening the state"));
    }
    Err(OpenError::Quarantined {
        dir: root.to_owned(),
        why: format!(
            "the state ends at entry {}, but the log only starts after entry {}",
            begins.unwrap_or(0),
            purged.unwrap_or(0)
        ),
    })
}

fn newest(
    root: &Path,
    save_point: Option<(SavedAt, Machine)>,
    snapshots: &Snapshots,
    waits: &Waits,
) -> Result<Replica, OpenError> {
    let saved_at = save_point.as_ref().and_then(|(at, _)| at.last_applied);
    if let Some(snapshot) = snapshots.current()
        && snapshot.meta.last_log_id > saved_at
    {
        match snapshots.load(&snapshot.snapshot.path, waits) {
            Ok((meta, machine)) => {
                return Ok(Replica {
                    machine,
                    last_applied: meta.last_log_id,
                    membership: meta.last_membership,
                    bytes_since_cut: 0,
                    detached: true,
                });
            }
            Err(error) if snapshot::is_newer(&error) => {
                return Err(OpenError::Newer { dir: root.to_owned(), why: error.to_string() });
            }
            Err(error) => {
                error!(
                    %error,
                    "failed to load the snapshot; trying to rebuild the state without it"
                )
            }
        }
    }
    Ok(match save_point {
        Some((at, machine)) => Replica {
            machine,
            last_applied: at.last_applied,
            membership: at.membership,
            bytes_since_cut: 0,
            detached: false,
        },
        None => Replica::empty(),
    })
}
