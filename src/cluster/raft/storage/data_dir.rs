//! The data directory: whose it is, who has it open, and whether it may be used.
//!
//! Problem: Raft is safe only while a node remembers its vote and what it acknowledged. Two
//! processes on one directory, a directory restored from a backup, a wiped disk under an old id
//! and a damaged log all break that silently. Idea: the directory itself says no.
//!
//! ```text
//!   lock         flock of the process that has it open; its pid is the content
//!   process      tokens of that process and of dead ones before it (see `lock_record`)
//!   identity     cluster, node id, name, peers: written once the group has admitted the node
//!   boot         how often it has been opened, and a nonce of this opening
//!   quarantine   why it must not be used; there until the state was set aside
//!   peer-boots   the boots of other nodes, recorded before they are answered (see `boots`)
//!   origin       where the directory was when the group last knew where its node is (see `origin`)
//!   copied       why it is a copy that must never be used; it does not open then
//!   log.marker   how far sled has the log (see `marker`)
//!   log.tail     what was acknowledged last (see `log::tail`)
//!   log/ state/  sled: the log, and the last cut of the machine
//!   state-damaged-N/  the cut that was found damaged last, at boot N
//!   state.anew/ state.old/  while that cut is written anew (see `state::anew`)
//!   snapshots/   the current snapshot
//!   aside-N/     state that was set aside at boot N
//! ```
//!
//! Invariants: the boot counter is raised, and durable, before anything can be sent; `identity`
//! exists only if `log.marker` does, so a log that vanished is noticed.

use std::fs;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::boots::{PeerBoots, RestoredDirectory};
use super::files::{OpenError, load, store};
use super::lock_record::Occupancy;
use super::marker::Marker;
use super::origin::Origin;
use super::{files, origin, replacement};
use crate::codec::Kind;
use crate::env;
use crate::permissions;
use crate::types::{NodeId, ProcessToken};

/// How long an opening waits for an earlier node of the same process to let go: its last task may
/// outlive its shutdown by a moment.
const SAME_PROCESS_WAIT: Duration = Duration::from_secs(3);

/// Another member, as recorded in the identity file. A quarantined node contacts these members to
/// rejoin the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownPeer {
    /// The node's id.
    pub node_id: NodeId,
    /// The node's name.
    pub name: String,
    /// The `host:port` of the node's cluster listener.
    pub address: String,
}

/// The identity of the node that owns a data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The cluster id, generated once at bootstrap.
    pub cluster_id: Uuid,
    /// The node id, allocated by the cluster and never reused.
    pub node_id: NodeId,
    /// The node name chosen by the operator.
    pub name: String,
    /// The other members, as last known.
    pub peers: Vec<KnownPeer>,
}

/// A record that is written each time a node opens its data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Boot {
    /// How many times the directory has been opened, including this time.
    pub counter: u64,
    /// A random value generated on each open, which distinguishes copies of a directory.
    pub nonce: Uuid,
    /// A random value retained until the node has joined, which makes join requests idempotent.
    pub join_nonce: Uuid,
}

/// An open, locked data directory. The lock is released when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct DataDir {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    root: PathBuf,
    /// What `boot` holds. Setting state aside changes the join nonce of a running process.
    boot: Mutex<Boot>,
    /// What `identity` holds. Held for a look or an exchange only: a disk may hang.
    identity: Mutex<Option<Identity>>,
    /// Held while `identity` is written.
    identity_writer: Mutex<()>,
    peer_boots: PeerBoots,
    origin: Origin,
    /// Who has it open; there once a node runs on it.
    occupancy: Mutex<Option<Occupancy>>,
    /// Holds the flock for as long as anything of this directory is open.
    lock: Option<File>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        let ended = self.occupancy.get_mut().take().map_or(Ok(()), |occupancy| occupancy.end());
        if let Err(error) = ended {
            // The next process would take this one for dead while it lives. It must not get in.
            error!(
                %error,
                dir = %self.root.display(),
                "failed to unlock the data directory; it stays locked until this process exits"
            );
            std::mem::forget(self.lock.take());
        }
    }
}

impl DataDir {
    /// Opens a data directory, creating it if necessary, and increments its boot counter. `holder`
    /// describes this process in the error that other processes get when they try to open it.
    ///
    /// A quarantined directory can be opened, but its log cannot. See [`DataDir::quarantined`].
    pub fn open(root: &Path, holder: &str) -> Result<Self, OpenError> {
        permissions::create_dir_all(root)
            .map_err(OpenError::io(root, "creating the data directory"))?;
        files::create_dir(root).map_err(OpenError::io(root, "creating the data directory"))?;
        let lock = take_lock(root, holder)?;
        origin::check(root)?;
        replacement::settle(root)?;
        permissions::restrict_data_dir(root);

        let boot_path = root.join("boot");
        let before: Option<Boot> = load(&boot_path, Kind::Boot)?;
        let identity: Option<Identity> = load(&root.join("identity"), Kind::Identity)?;
        if before.is_none() && identity.is_some() {
            return Err(OpenError::Damaged {
                path: boot_path,
                why: "the file is missing, so peers cannot distinguish this directory from an \
                     older copy"
                    .to_owned(),
            });
        }
        // While a state is being set aside the quarantine stamp is the last to go.
        if identity.is_none() && root.join("log").exists() && !root.join("quarantine").exists() {
            return Err(OpenError::Damaged {
                path: root.join("identity"),
                why:
                    "the file is missing, but the directory contains a member's log, so it cannot \
                     bootstrap or join a cluster as a new node"
                        .to_owned(),
            });
        }
        let boot = Boot {
            counter: before.map_or(1, |boot| boot.counter + 1),
            nonce: env::uuid(),
            join_nonce: before.map_or_else(env::uuid, |boot| boot.join_nonce),
        };
        store(&boot_path, Kind::Boot, &boot)?;

        let inner = Inner {
            root: root.to_owned(),
            boot: Mutex::new(boot),
            identity: Mutex::new(identity),
            identity_writer: Mutex::new(()),
            peer_boots: PeerBoots::open(root)?,
            origin: Origin::open(root, &lock),
            occupancy: Mutex::new(None),
            lock: Some(lock),
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Returns the path of the directory.
    pub fn root(&self) -> &Path {
        &self.inner.root
    }

    /// Returns the boot record created when the directory was opened.
    pub fn boot(&self) -> Boot {
        *self.inner.boot.lock()
    }

    /// Opens it for a node that runs in this process.
    pub(crate) fn occupied(
        root: &Path,
        holder: &str,
        process: ProcessToken,
    ) -> Result<Self, OpenError> {
        let dir = Self::open(root, holder)?;
        dir.occupy(process)?;
        Ok(dir)
    }

    /// Records the process that has it open, which its successor will know to be dead.
    pub(crate) fn occupy(&self, process: ProcessToken) -> Result<(), OpenError> {
        let mut occupancy = self.inner.occupancy.lock();
        if let Some(lock) = &self.inner.lock {
            *occupancy = Some(Occupancy::begin(&self.inner.root, lock, process)?);
        }
        Ok(())
    }

    /// Processes that had it open, are certainly dead, and may not be known to be.
    pub(crate) fn predecessors(&self) -> Vec<ProcessToken> {
        let occupancy = self.inner.occupancy.lock();
        occupancy.as_ref().map_or_else(Vec::new, |occupancy| occupancy.predecessors.clone())
    }

    /// The group knows of their death.
    pub(crate) fn predecessors_declared(&self) -> Result<(), OpenError> {
        self.inner.occupancy.lock().as_mut().map_or(Ok(()), Occupancy::declared)
    }

    /// Returns the identity that the directory had before [`DataDir::set_aside`], until the node
    /// has rejoined. Such a directory is empty but not new: it must not bootstrap a cluster, and
    /// the cluster must remove its former id.
    pub fn former(&self) -> Result<Option<Identity>, OpenError> {
        load(&self.inner.root.join("former"), Kind::Identity)
    }

    /// Returns the node's identity, or `None` before it has joined a cluster.
    pub fn identity(&self) -> Option<Identity> {
        self.inner.identity.lock().clone()
    }

    /// Returns the reason that the directory is quarantined, or `None` if it is usable.
    pub fn quarantined(&self) -> Result<Option<String>, OpenError> {
        load(&self.inner.root.join("quarantine"), Kind::Quarantine)
    }

    /// Records the identity of a node that has joined or bootstrapped a cluster. The log marker is
    /// written first, so that a directory with an identity but no log is always detected as data
    /// loss.
    pub fn stamp(&self, identity: Identity) -> Result<(), OpenError> {
        let _one_writer = self.inner.identity_writer.lock();
        if let Some(known) = self.identity()
            && (known.cluster_id, known.node_id) != (identity.cluster_id, identity.node_id)
        {
            return Err(OpenError::Foreign {
                dir: self.inner.root.clone(),
                found: format!("node {} of cluster {}", known.node_id, known.cluster_id),
                expected: format!("node {} of cluster {}", identity.node_id, identity.cluster_id),
            });
        }
        Marker::create(&self.inner.root)?;
        let root = &self.inner.root;
        store(&root.join("identity"), Kind::Identity, &identity)?;
        *self.inner.identity.lock() = Some(identity);
        // Afterwards only: in between it is a member already, and a member is not asked who it was.
        let former = root.join("former");
        match fs::remove_file(&former) {
            Ok(()) => files::sync_dir(root).map_err(OpenError::io(root, "syncing the directory")),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(OpenError::io(&former, "removing the file")(error)),
        }
    }

    /// Records the other members, so that this node can contact them if it has to rejoin.
    pub fn remember_peers(&self, peers: Vec<KnownPeer>) -> Result<(), OpenError> {
        let _one_writer = self.inner.identity_writer.lock();
        let Some(known) = self.identity().filter(|known| known.peers != peers) else {
            return Ok(());
        };
        let identity = Identity { peers, ..known };
        store(&self.inner.root.join("identity"), Kind::Identity, &identity)?;
        // Afterwards only: what could not be written is tried again.
        *self.inner.identity.lock() = Some(identity);
        Ok(())
    }

    /// Checks another node's boot record against earlier ones and stores it durably. This must
    /// succeed before responding to that node.
    pub fn meet(
        &self,
        node_id: NodeId,
        boot: u64,
        nonce: Uuid,
    ) -> Result<Result<(), RestoredDirectory>, OpenError> {
        self.inner.peer_boots.meet(node_id, boot, nonce)
    }

    /// What [`DataDir::meet`] would say without writing anything; `None` where it would write.
    pub(crate) fn seen(
        &self,
        node_id: NodeId,
        boot: u64,
        nonce: Uuid,
    ) -> Option<Result<(), RestoredDirectory>> {
        self.inner.peer_boots.seen(node_id, boot, nonce)
    }

    /// Whether it is the one it was.
    pub(crate) fn origin(&self) -> &Origin {
        &self.inner.origin
    }

    /// Marks it as a copy of one that is in use: it will not open again.
    pub(crate) fn mark_copied(&self, why: &str) -> Result<(), OpenError> {
        origin::mark_copied(&self.inner.root, why)
    }

    /// Marks the directory as unusable until [`DataDir::set_aside`] is called.
    pub fn quarantine(&self, why: &str) -> Result<(), OpenError> {
        error!(
            dir = %self.inner.root.display(), why,
            "data directory quarantined; its data is kept for inspection but will not be used"
        );
        store(&self.inner.root.join("quarantine"), Kind::Quarantine, why)
    }

    /// Moves the log, state, snapshots and identity aside so that a new node can use the directory,
    /// and returns the former identity. Nothing is deleted, so an operator can inspect the old
    /// data. The log and state must be closed.
    pub fn set_aside(&self) -> Result<Option<Identity>, OpenError> {
        let root = &self.inner.root;
        let _one_writer = self.inner.identity_writer.lock();
        let mut boot = self.inner.boot.lock();
        let aside = root.join(format!("aside-{}", boot.counter));
        files::create_dir(&aside).map_err(OpenError::io(&aside, "creating the directory"))?;
        let was = self.inner.identity.lock().take();
        // Who it was is written down first, the quarantine stamp goes last and the identity before
        // the log: wherever this is cut off, the next opening is still quarantined, or sees no
        // identity and no log, and knows in either case that it is not a new node's.
        if let Some(was) = &was {
            store(&root.join("former"), Kind::Identity, was)?;
        }
        // The old nonce is the old member's: asking under it again would be answered with its id.
        boot.join_nonce = env::uuid();
        store(&root.join("boot"), Kind::Boot, &*boot)?;
        for name in [
            "identity",
            "log",
            "state",
            "state.anew",
            "state.old",
            "snapshots",
            "log.marker",
            "log.tail",
            "quarantine",
        ] {
            let from = root.join(name);
            match fs::rename(&from, aside.join(name)) {
                Ok(()) => {}
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                Err(error) => return Err(OpenError::io(&from, "moving the data aside")(error)),
            }
            files::sync_dir(root).map_err(OpenError::io(root, "syncing the directory"))?;
        }
        Ok(was)
    }
}

/// Takes the flock, or says who has it.
pub(crate) fn take_lock(root: &Path, holder: &str) -> Result<File, OpenError> {
    let path = root.join("lock");
    let mut file = permissions::open(File::options().create(true).read(true).write(true), &path)
        .map_err(OpenError::io(&path, "opening the lock"))?;
    let began = Instant::now();
    while let Err(error) = flock(&file, FlockOperation::NonBlockingLockExclusive) {
        if error != rustix::io::Errno::WOULDBLOCK {
            return Err(OpenError::io(&path, "locking")(error.into()));
        }
        let text = fs::read_to_string(&path).unwrap_or_default();
        let (pid, who) = text.trim().split_once(' ').unwrap_or(("0", "unknown"));
        let pid = pid.parse().unwrap_or(0);
        if pid != std::process::id() || began.elapsed() > SAME_PROCESS_WAIT {
            return Err(OpenError::InUse { dir: root.to_owned(), pid, holder: who.to_owned() });
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    let mut write = || {
        file.set_len(0)?;
        file.write_all(format!("{} {holder}\n", std::process::id()).as_bytes())
    };
    write().map_err(OpenError::io(&path, "writing the lock"))?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::codec;

    fn identity(node_id: NodeId) -> Identity {
        Identity { cluster_id: Uuid::from_u128(7), node_id, name: "n1".into(), peers: Vec::new() }
    }

    /// Format 1 for ever: a change here makes data directories unreadable.
    #[test]
    fn golden_bytes_of_the_small_files() {
        let hex = |bytes: Vec<u8>| bytes.iter().map(|b| format!("{b:02x}")).collect::<String>();
        let peer = KnownPeer { node_id: 9, name: "n9".into(), address: "h:1".into() };
        let known = Identity { peers: vec![peer], ..identity(4) };
        let boot = Boot { counter: 3, nonce: Uuid::from_u128(1), join_nonce: Uuid::from_u128(2) };
        let boots = BTreeMap::from([(2u64, (5u64, Uuid::from_u128(1)))]);
        let found = [
            hex(codec::seal(Kind::Identity, &known)),
            hex(codec::seal(Kind::Boot, &boot)),
            hex(codec::seal(Kind::PeerBoots, &boots)),
            hex(codec::seal(Kind::Quarantine, "why")),
        ];
        assert_eq!(
            found,
            [
                "626d01072c63e84e1000000000000000000000000000000007\
                 04026e310109026e3903683a31",
                "626d0108236347920310000000000000000000000000000000\
                 011000000000000000000000000000000002",
                "626d010e548264440102051000000000000000000000000000000001",
                "626d0109c6f19f1103776879",
            ]
        );
    }

    #[test]
    fn case_r14_a_second_opening_is_refused_and_names_the_holder() {
        let dir = tempfile::tempdir().unwrap();
        let first = DataDir::open(dir.path(), "n1").unwrap();
        // From another process it is refused at once; from this one, after a moment's patience.
        let error = DataDir::open(dir.path(), "n1").unwrap_err();
        let text = error.to_string();
        assert!(
            matches!(error, OpenError::InUse { pid, .. } if pid == std::process::id()),
            "{text}"
        );
        assert!(text.contains(&format!("process {} (n1)", std::process::id())), "{text}");
        drop(first);
        DataDir::open(dir.path(), "n1").unwrap();
    }

    #[test]
    fn k3_every_opening_raises_the_boot_counter_and_changes_the_nonce() {
        let dir = tempfile::tempdir().unwrap();
        let mut before = DataDir::open(dir.path(), "n1").unwrap().boot();
        assert_eq!(before.counter, 1);
        for _ in 0..3 {
            let boot = DataDir::open(dir.path(), "n1").unwrap().boot();
            assert_eq!(boot.counter, before.counter + 1);
            assert_ne!(boot.nonce, before.nonce);
            assert_eq!(boot.join_nonce, before.join_nonce);
            before = boot;
        }
    }

    #[test]
    fn k3_an_identity_is_kept_and_not_overwritten_by_another() {
        let dir = tempfile::tempdir().unwrap();
        let data = DataDir::open(dir.path(), "n1").unwrap();
        assert_eq!(data.identity(), None);
        data.stamp(identity(4)).unwrap();
        let peer = KnownPeer { node_id: 9, name: "n9".into(), address: "h:1".into() };
        data.remember_peers(vec![peer.clone()]).unwrap();
        drop(data);

        let data = DataDir::open(dir.path(), "n1").unwrap();
        let known = data.identity().unwrap();
        assert_eq!((known.node_id, known.peers), (4, vec![peer]));
        assert!(matches!(data.stamp(identity(5)), Err(OpenError::Foreign { .. })));
    }

    #[test]
    fn k3_a_restored_or_copied_directory_shows_itself() {
        let dir = tempfile::tempdir().unwrap();
        let (one, two) = (Uuid::from_u128(1), Uuid::from_u128(2));
        let data = DataDir::open(dir.path(), "n1").unwrap();
        data.meet(2, 5, one).unwrap().unwrap();
        data.meet(2, 5, one).unwrap().unwrap();
        data.meet(2, 5, two).unwrap().unwrap_err();
        data.meet(2, 4, one).unwrap().unwrap_err();
        data.meet(2, 6, two).unwrap().unwrap();
        drop(data);
        // It is remembered across a restart.
        let data = DataDir::open(dir.path(), "n1").unwrap();
        let refused = data.meet(2, 5, one).unwrap().unwrap_err();
        assert_eq!(refused, RestoredDirectory { node_id: 2, known: 6, found: 5 });
    }

    #[test]
    fn m4_a_quarantine_stays_until_the_state_was_set_aside() {
        let dir = tempfile::tempdir().unwrap();
        let data = DataDir::open(dir.path(), "n1").unwrap();
        data.stamp(identity(4)).unwrap();
        let join_nonce = data.boot().join_nonce;
        data.quarantine("short log").unwrap();
        drop(data);

        let data = DataDir::open(dir.path(), "n1").unwrap();
        assert_eq!(data.quarantined().unwrap().as_deref(), Some("short log"));
        assert_eq!(data.set_aside().unwrap().unwrap().node_id, 4);
        let rejoining = data.boot().join_nonce;
        assert_ne!(rejoining, join_nonce, "at once, not only after the next opening");
        drop(data);

        // Until a group has taken it in, it knows who it was, and asks under the same nonce.
        let data = DataDir::open(dir.path(), "n1").unwrap();
        assert_eq!((data.quarantined().unwrap(), data.identity()), (None, None));
        assert_eq!(data.former().unwrap(), Some(identity(4)));
        assert_eq!(data.boot().join_nonce, rejoining);
        data.stamp(identity(11)).unwrap();
        assert_eq!(data.former().unwrap(), None);
    }

    #[test]
    fn a_damaged_identity_is_an_error_that_names_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let data = DataDir::open(dir.path(), "n1").unwrap();
        data.stamp(identity(4)).unwrap();
        drop(data);
        let path = dir.path().join("identity");
        let mut bytes = fs::read(&path).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        fs::write(&path, bytes).unwrap();
        let error = DataDir::open(dir.path(), "n1").unwrap_err();
        assert!(matches!(&error, OpenError::Damaged { path: named, .. } if *named == path));
    }
}
