//! The checks of a starting node that need neither a socket nor a write, so that `config check` can run them too.

use std::io;
use std::path::Path;

use rustix::fs::{Access, access};

use super::bootstrap;
use super::options::{NodeOptions, Start};
use super::raft_settings::settings;
use crate::raft::error::NodeError;
use crate::raft::storage::files::OpenError;
use crate::raft::storage::{origin, replacement};
use crate::types::check_name;

/// Checks the options that apply to every start.
pub(super) fn check_options(options: &NodeOptions) -> Result<(), NodeError> {
    check_name("node name", &options.name)
        .map_err(|error| NodeError::Options(error.to_string()))?;
    options.machine.check().map_err(NodeError::Options)
}

/// Checks the options that apply only if the data directory does not belong to a member yet.
pub(super) fn check_first_start(options: &NodeOptions) -> Result<(), NodeError> {
    match &options.start {
        Start::Member => Err(NodeError::NotAMember { dir: options.dir.display().to_string() }),
        Start::Expect { count, peers } => {
            bootstrap::check_expected(*count, peers, &options.advertise).map_err(NodeError::Options)
        }
        Start::Bootstrap | Start::Join(_) => Ok(()),
    }
}

/// Predicts whether a node would open. Takes no lock, so a node may be running in the data directory.
#[doc(hidden)]
pub fn check(options: &NodeOptions) -> Result<(), NodeError> {
    let dir = &options.dir;
    check_options(options)?;
    settings(&options.timing, &options.limits).map_err(NodeError::Options)?;
    let lock = dir.join("lock");
    check_creatable(&lock).map_err(OpenError::io(dir, "checking the data directory"))?;
    if lock.exists() {
        access(&lock, Access::READ_OK | Access::WRITE_OK)
            .map_err(|error| OpenError::io(&lock, "opening the lock")(error.into()))?;
    }
    origin::check(dir)?;
    let has_member = ["identity", "former"].iter().any(|name| dir.join(name).exists());
    if has_member || replacement::is_recovery_pending(dir) {
        Ok(())
    } else {
        check_first_start(options)
    }
}

/// Fails unless this process may create files in the existing directory `dir`.
#[doc(hidden)]
pub fn check_writable(dir: &Path) -> io::Result<()> {
    if !dir.metadata()?.is_dir() {
        return Err(io::ErrorKind::NotADirectory.into());
    }
    Ok(access(dir, Access::WRITE_OK | Access::EXEC_OK)?)
}

/// Fails unless this process may create the file `path` and its missing parent directories.
#[doc(hidden)]
pub fn check_creatable(path: &Path) -> io::Result<()> {
    // A dangling symbolic link counts as existing, because no directory can be created in its place.
    let existing = path.ancestors().skip(1).find(|parent| parent.is_symlink() || parent.exists());
    check_writable(existing.unwrap_or(Path::new(".")))
}
