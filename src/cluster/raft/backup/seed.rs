//! Writes the data directory of a new cluster's only member.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use openraft::Membership;
use openraft::storage::RaftLogStorage;
use uuid::Uuid;

use crate::env;
use crate::group::file_records;
use crate::machine::Machine;
use crate::raft::error::NodeError;
use crate::raft::node::shared::blocking;
use crate::raft::storage::data_dir::{DataDir, Identity};
use crate::raft::storage::files::OpenError;
use crate::raft::storage::log::{LogOptions, LogStore};
use crate::raft::storage::snapshot::Snapshots;
use crate::raft::types::{LogId, Peer, SnapshotMeta, StoredMembership, Vote};
use crate::types::NodeId;

/// Counters start at this many times the milliseconds since 1970. No cluster counts that fast, and the result stays
/// below 2^53, which JSON clients can represent, until the year 2248.
const COUNTS_PER_MS: u64 = 1_024;

/// Returns a number above everything that the old cluster, or an earlier restore of it, can have counted to.
fn counter_floor(machine: &Machine) -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now_ms = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
    if now_ms < machine.now_ms() {
        warn!(
            "this machine's clock is {} ms behind the time in the restored data; if this data \
             has been restored before, fencing tokens may be issued twice",
            machine.now_ms() - now_ms
        );
    }
    now_ms.max(machine.now_ms()).saturating_mul(COUNTS_PER_MS)
}

/// Writes a directory whose state is `machine` as of entry `last`. Returns the new cluster's id.
pub(super) async fn seed(
    root: &Path,
    last: LogId,
    mut machine: Machine,
    (name, address): (&str, &str),
) -> Result<Uuid, NodeError> {
    // Node ids are log indexes, so this one is new.
    let node_id: NodeId = last.index + 1;
    let (path, name, address) = (root.to_owned(), name.to_owned(), address.to_owned());
    let opened = blocking(move || -> Result<_, OpenError> {
        let before = machine.level();
        machine.continue_above(counter_floor(&machine));
        let after = machine.level();
        if after > before {
            warn!(
                "the new cluster uses protocol version {after} instead of {before}, so version \
                 0.1.0 cannot open it; to be able to roll back, use that version's binary on the \
                 backup or on the old data instead"
            );
        }
        file_records::extend_expiring(&mut machine);
        let dir = DataDir::open(&path, "restore")?;
        let nonce = dir.boot().join_nonce.as_u128();
        let peer = Peer { name: name.clone(), address, nonce, replaces: None };
        let nodes = BTreeMap::from([(node_id, peer)]);
        let members = Membership::new(vec![BTreeSet::from([node_id])], nodes).map_err(|error| {
            OpenError::io(&path, "creating the membership")(io::Error::other(error))
        })?;
        let meta = SnapshotMeta {
            last_log_id: Some(last),
            last_membership: StoredMembership::new(Some(last), members),
        };
        let written = Snapshots::open(&path, None)?.build(&meta, &machine.freeze());
        written.map_err(OpenError::io(&path, "writing the state"))?;
        let identity = Identity { cluster_id: env::uuid(), node_id, name, peers: Vec::new() };
        let cluster_id = identity.cluster_id;
        dir.stamp(identity)?;
        Ok((LogStore::open(&dir, LogOptions::default())?, cluster_id))
    });
    let (mut log, cluster_id) = opened.await?;
    let written = async {
        // The log looks like that of a node which received a snapshot.
        log.purge(last).await?;
        log.save_vote(&Vote::new(last.leader_id.term, node_id)).await
    };
    let written = written.await;
    log.close().await;
    written.map_err(OpenError::io(root, "initializing the log"))?;
    Ok(cluster_id)
}
