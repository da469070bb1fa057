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
use crate::raft::storage::state::{StateOptions, StateStore, StoredState};

/// Well above what opening the log and the state writes.
const OPENING_BYTES: u64 = 1 << 30;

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
        let open_log = || {
            #[cfg(feature = "test-util")]
            if let Some(place) = &simulated {
                return Ok(LogStore::simulated(&opening, place.disk()));
            }
            LogStore::open(&opening, LogOptions::default())
        };
        let read_state = || StoredState::read(&opening, state_options, Some(disk.clone()));
        // Each takes seconds at millions of chats. If room is scarce, the log has it first.
        let (log, stored) = match env::has_threads() && disk.is_there_for(OPENING_BYTES) {
            true => side_by_side(open_log, read_state)?,
            false => (open_log()?, read_state()?),
        };
        let is_pristine = log.is_pristine();
        let state = StateStore::start(&opening, &log, hook.clone(), stored)?;
        Ok(Stores { disk: disk.clone(), log, state, is_pristine })
    };
    disk_space::opened(dir.root(), open).await
}

/// Both have ended when this returns. If both fail, the error is that of the first.
fn side_by_side<A, B: Send>(
    first: impl FnOnce() -> Result<A, OpenError>,
    second: impl Fn() -> Result<B, OpenError> + Sync,
) -> Result<(A, B), OpenError> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, &second);
        let first = first();
        let second = match thread {
            Ok(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            Err(_) => second(),
        };
        Ok((first?, second?))
    })
}
