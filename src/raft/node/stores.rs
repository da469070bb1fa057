//! What a member keeps on its disk, opened together: the room there is, the log, the state.

use std::sync::Arc;

use super::options::NodeOptions;
use crate::env;
use crate::raft::error::NodeError;
use crate::raft::proposals::applied::Hook;
use crate::raft::storage::data_dir::DataDir;
use crate::raft::storage::disk_space;
use crate::raft::storage::disk_space::DiskSpace;
use crate::raft::storage::files::OpenError;
use crate::raft::storage::log::{LogOptions, LogStore};
use crate::raft::storage::state::{StateOptions, StateStore};

/// They are open.
pub(crate) struct Stores {
    pub(crate) disk: Arc<DiskSpace>,
    pub(crate) log: LogStore,
    pub(crate) state: StateStore,
    /// The log has never held anything, nor has a vote been given.
    pub(crate) is_pristine: bool,
}

/// Opens them, once there is room to do so.
pub(crate) async fn open(
    dir: &DataDir,
    options: &NodeOptions,
    hook: Arc<Hook>,
) -> Result<Stores, NodeError> {
    let (root, low_water) = (dir.root().to_owned(), options.limits.disk_low_water);
    let disk = env::off_thread(move || Arc::new(DiskSpace::new(&root, low_water)));
    let disk = disk.await.map_err(|error| NodeError::Raft(error.to_string()))?;
    let state_options = StateOptions {
        level: options.command_level,
        saves: !options.is_simulated(),
        ..StateOptions::default()
    };
    #[cfg(feature = "test-util")]
    let simulated = options.simulated.clone();
    let opening = dir.clone();
    let open = move || -> Result<Stores, OpenError> {
        disk.to_open()?;
        #[cfg(feature = "test-util")]
        let log = match &simulated {
            Some(place) => LogStore::simulated(&opening, place.disk()),
            None => LogStore::open(&opening, LogOptions::default())?,
        };
        #[cfg(not(feature = "test-util"))]
        let log = LogStore::open(&opening, LogOptions::default())?;
        let is_pristine = log.is_pristine();
        let (disk, hook) = (disk.clone(), hook.clone());
        let state = StateStore::open(&opening, &log, state_options, hook, Some(disk.clone()))?;
        Ok(Stores { disk, log, state, is_pristine })
    };
    disk_space::opened(dir.root(), open).await
}
