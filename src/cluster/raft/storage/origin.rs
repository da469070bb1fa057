//! Whether a data directory is the one it was, or may be a copy.
//!
//! A copy has everything that says who a node is. What cannot be copied is the place: its lock file
//! is another file. So a directory remembers which file its lock is, and at which address the group
//! knows the node, from the moment the group does. Found again in that place, with the lock held, it
//! is the original for certain: no other process has it. Anywhere else it may have moved to another
//! machine or be a copy, and others have to be asked (see [`crate::raft::membership::claim`]).
//!
//! A copy that was found out has missed what the original did since, so it is marked and never opens
//! again, also when the original is down by then.

use std::fs::File;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::files::{OpenError, load, store};
use super::lock_record::{LockIdentity, place};
use crate::codec::Kind;

/// Holds why a copy must not be used.
const COPIED: &str = "copied";

/// What the file `origin` holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Recorded {
    place: LockIdentity,
    address: String,
}

/// Where a data directory is, and where it was.
#[derive(Debug)]
pub(crate) struct Origin {
    path: PathBuf,
    /// `None` where the system does not say.
    place: Option<LockIdentity>,
    recorded: Mutex<Option<Recorded>>,
}

impl Origin {
    /// `lock` is held by this process.
    pub(crate) fn open(root: &Path, lock: &File) -> Self {
        let path = root.join("origin");
        // Damaged, it proves nothing; then others are asked.
        let recorded = load(&path, Kind::Origin).unwrap_or_else(|error| {
            warn!(
                %error,
                "failed to read the address at which this data directory was last used; querying \
                 the other nodes to check whether the directory is a copy"
            );
            None
        });
        let place = place(lock).ok().filter(LockIdentity::is_certain);
        Self { path, place, recorded: Mutex::new(recorded) }
    }

    /// Whether it is certainly no copy.
    pub(crate) fn is_original(&self) -> bool {
        let recorded = self.recorded.lock();
        self.place.is_some()
            && recorded.as_ref().map(|recorded| &recorded.place) == self.place.as_ref()
    }

    /// Where the group knew its node last.
    pub(crate) fn address(&self) -> Option<String> {
        self.recorded.lock().as_ref().map(|recorded| recorded.address.clone())
    }

    /// The group knows its node at this address.
    pub(crate) fn record(&self, address: &str) -> Result<(), OpenError> {
        let Some(place) = self.place.clone() else { return Ok(()) };
        let now = Recorded { place, address: address.to_owned() };
        if self.recorded.lock().as_ref() == Some(&now) {
            return Ok(());
        }
        store(&self.path, Kind::Origin, &now)?;
        *self.recorded.lock() = Some(now);
        Ok(())
    }
}

/// Refuses a directory that is marked as a copy.
#[doc(hidden)]
pub fn check(root: &Path) -> Result<(), OpenError> {
    match load(&root.join(COPIED), Kind::Quarantine)? {
        Some(why) => Err(OpenError::Copied { dir: root.to_owned(), why }),
        None => Ok(()),
    }
}

/// Marks a directory as a copy.
pub(crate) fn mark_copied(root: &Path, why: &str) -> Result<(), OpenError> {
    store(&root.join(COPIED), Kind::Quarantine, why)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;
    use crate::raft::storage::data_dir::DataDir;

    #[test]
    fn report_p24_a_directory_knows_whether_it_may_be_a_copy() {
        let root = tempfile::tempdir().unwrap();
        let (at, copy) = (root.path().join("n1"), root.path().join("copy"));
        let dir = DataDir::open(&at, "n1").unwrap();
        assert!(!dir.origin().is_original(), "nobody has said where it is");
        dir.origin().record("h:1").unwrap();
        drop(dir);

        let dir = DataDir::open(&at, "n1").unwrap();
        assert!(dir.origin().is_original());
        std::fs::create_dir(&copy).unwrap();
        for name in ["lock", "boot", "origin"] {
            std::fs::copy(at.join(name), copy.join(name)).unwrap();
        }
        let copied = DataDir::open(&copy, "n1").unwrap();
        assert!(!copied.origin().is_original());
        assert_eq!(copied.origin().address().as_deref(), Some("h:1"));

        // Found out, it does not open again; the original does.
        copied.mark_copied("because").unwrap();
        drop((dir, copied));
        let refused = DataDir::open(&copy, "n1").unwrap_err();
        assert!(matches!(&refused, OpenError::Copied { why, .. } if why == "because"), "{refused}");
        assert!(DataDir::open(&at, "n1").unwrap().origin().is_original());
    }

    /// Format 1 for ever: a change here makes data directories unreadable.
    #[test]
    fn golden_bytes_of_the_origin_file() {
        let place = LockIdentity::new("b", 1, 2);
        let bytes = codec::seal(Kind::Origin, &Recorded { place, address: "h:1".into() });
        let hex: String = bytes[codec::HEADER_BYTES..].iter().map(|b| format!("{b:02x}")).collect();
        assert_eq!((bytes[3], hex.as_str()), (20, "0162010203683a31"));
    }
}
