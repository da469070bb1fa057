//! The boots of other nodes, by which a restored data directory shows itself.
//!
//! Every message looks here, so what is known is behind a lock that is held for a map access only. A
//! new boot is written first and known afterwards: whoever is answered is on disk. One writer at a
//! time; whoever runs on a runtime calls [`PeerBoots::meet`] off it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use uuid::Uuid;

use super::files::{OpenError, load, store};
use crate::codec::Kind;
use crate::types::NodeId;

/// An error returned when another node's boot record contradicts an earlier one. The node's data
/// directory was copied or restored from a backup, so it may have forgotten its vote.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "node {node_id} reported boot {found} after boot {known}, so its data directory was restored \
     or copied; while the other members are available, delete the directory and join as a new node"
)]
pub struct RestoredDirectory {
    /// The id of the affected node.
    pub node_id: NodeId,
    /// The boot counter that this node had recorded.
    pub known: u64,
    /// The boot counter that the other node reported.
    pub found: u64,
}

/// What the file `peer-boots` holds.
#[derive(Debug)]
pub(crate) struct PeerBoots {
    path: PathBuf,
    /// (boot, nonce) by node.
    known: Mutex<BTreeMap<NodeId, (u64, Uuid)>>,
    /// Held while the file is written.
    writer: Mutex<()>,
}

impl PeerBoots {
    pub(crate) fn open(root: &Path) -> Result<Self, OpenError> {
        let path = root.join("peer-boots");
        let known = load(&path, Kind::PeerBoots)?.unwrap_or_default();
        Ok(Self { path, known: Mutex::new(known), writer: Mutex::new(()) })
    }

    /// What is known of this boot; `None` where it is newer than all that was seen of the node.
    pub(crate) fn seen(
        &self,
        node_id: NodeId,
        boot: u64,
        nonce: Uuid,
    ) -> Option<Result<(), RestoredDirectory>> {
        let (known, known_nonce) = self.known.lock().get(&node_id).copied()?;
        match () {
            () if (boot, nonce) == (known, known_nonce) => Some(Ok(())),
            () if boot <= known => Some(Err(RestoredDirectory { node_id, known, found: boot })),
            () => None,
        }
    }

    /// As [`PeerBoots::seen`], and records a newer boot durably.
    pub(crate) fn meet(
        &self,
        node_id: NodeId,
        boot: u64,
        nonce: Uuid,
    ) -> Result<Result<(), RestoredDirectory>, OpenError> {
        if let Some(seen) = self.seen(node_id, boot, nonce) {
            return Ok(seen);
        }
        let _one_writer = self.writer.lock();
        // Another may have recorded it meanwhile, or a still newer one.
        if let Some(seen) = self.seen(node_id, boot, nonce) {
            return Ok(seen);
        }
        let mut boots = self.known.lock().clone();
        boots.insert(node_id, (boot, nonce));
        store(&self.path, Kind::PeerBoots, &boots)?;
        *self.known.lock() = boots;
        Ok(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn k3_known_boots_are_answered_while_the_disk_hangs_over_a_new_one() {
        let dir = tempfile::tempdir().unwrap();
        let (boots, nonce) = (PeerBoots::open(dir.path()).unwrap(), Uuid::from_u128(1));
        boots.meet(2, 5, nonce).unwrap().unwrap();
        // Whoever opens a pipe to write waits for a reader.
        let draft = dir.path().join("peer-boots.tmp");
        rustix::fs::mkfifoat(rustix::fs::CWD, &draft, rustix::fs::Mode::RWXU).unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| drop(boots.meet(3, 1, nonce)));
            while !boots.writer.is_locked() {
                std::thread::yield_now();
            }
            let known = boots.meet(2, 5, nonce);
            std::fs::read(&draft).unwrap();
            assert_eq!(known.unwrap(), Ok(()));
        });
    }

    #[test]
    fn k3_a_boot_that_could_not_be_written_is_not_known() {
        let dir = tempfile::tempdir().unwrap();
        let boots = PeerBoots::open(dir.path()).unwrap();
        let nonce = Uuid::from_u128(1);
        // Where the draft of the file belongs is a directory, so writing it fails.
        let draft = dir.path().join("peer-boots.tmp");
        std::fs::create_dir(&draft).unwrap();
        for _ in 0..2 {
            boots.meet(2, 5, nonce).unwrap_err();
            assert_eq!(boots.seen(2, 5, nonce), None);
        }
        std::fs::remove_dir(&draft).unwrap();
        boots.meet(2, 5, nonce).unwrap().unwrap();
        assert_eq!(boots.seen(2, 5, nonce), Some(Ok(())));
        let boots = PeerBoots::open(dir.path()).unwrap();
        assert_eq!(boots.seen(2, 5, nonce), Some(Ok(())), "it is on disk");
    }
}
