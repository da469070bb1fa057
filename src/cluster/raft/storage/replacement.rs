//! Replaces the contents of a data directory, for `restore` and `recover` (guarantee S6).
//!
//! The directory itself is never renamed or replaced, because it may be a mount point or a symbolic link, and its
//! owner and mode are the operator's. The new contents are built in a draft inside it and then moved up one by one.
//! That is not atomic, so the name of the draft tells the next process how far the work got:
//!
//! | name | meaning | a starting node |
//! |---|---|---|
//! | `restore.draft` | a restore is incomplete until `identity`, which moves last, is in place | rejects the directory |
//! | `recover.draft` | nothing has changed yet | removes the draft |
//! | `recover.ready` | the draft is complete, and the old contents are moving to `recover.old` | finishes the work |
//! | `recover.installing` | the draft's contents are moving up | finishes the work |
//!
//! The caller holds the directory's lock.

use std::ffi::OsString;
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

use super::files::{self, OpenError};
use crate::permissions;

pub(crate) const RESTORE_DRAFT: &str = "restore.draft";
pub(crate) const RECOVER_DRAFT: &str = "recover.draft";
const READY: &str = "recover.ready";
const INSTALLING: &str = "recover.installing";
const OLD: &str = "recover.old";
const BEFORE: &str = "before-recover";
const IDENTITY: &str = "identity";
const BLOBS: &str = "blobs";

/// The entries that belong to one member of one cluster.
const MEMBER_ENTRIES: &[&str] = &[
    IDENTITY,
    "boot",
    "former",
    "incoming",
    "log",
    "log.marker",
    "log.tail",
    "origin",
    "peer-boots",
    "process",
    "quarantine",
    "snapshots",
    "state",
    "state.anew",
    "state.old",
];
/// The entries that a directory prepared for a restore may contain.
const PREPARED_ENTRIES: &[&str] = &["lost+found", "secret", "lock"];

fn ignore_absent(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

pub(crate) fn remove(path: &Path) -> io::Result<()> {
    ignore_absent(if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) })
}

fn names_in(dir: &Path) -> io::Result<Vec<OsString>> {
    fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name())).collect()
}

fn is_restore_incomplete(root: &Path) -> bool {
    root.join(RESTORE_DRAFT).exists() && !root.join(IDENTITY).exists()
}

/// Whether an interrupted recovery has to be finished.
pub(crate) fn is_recovery_pending(root: &Path) -> bool {
    [READY, INSTALLING].iter().any(|name| root.join(name).exists())
}

/// Returns an entry that a restore must not overwrite or ignore.
pub(crate) fn obstacle_to_restore(root: &Path) -> io::Result<Option<OsString>> {
    let leftovers = [MEMBER_ENTRIES, &[BLOBS, RESTORE_DRAFT]].concat();
    let leftovers = if is_restore_incomplete(root) { &leftovers[..] } else { &[] };
    let is_harmless =
        |name: &OsString| PREPARED_ENTRIES.iter().chain(leftovers).any(|ok| name == ok);
    Ok(names_in(root)?.into_iter().filter(|name| !is_harmless(name)).min())
}

/// Removes everything that an incomplete restore has written.
pub(crate) fn discard_restore(root: &Path) -> io::Result<()> {
    if is_restore_incomplete(root) {
        MEMBER_ENTRIES.iter().chain([&BLOBS]).try_for_each(|name| remove(&root.join(name)))?;
        files::sync_dir(root)?;
    }
    remove(&root.join(RESTORE_DRAFT))
}

/// Moves the contents of a synced draft into the directory.
pub(crate) fn install(root: &Path, draft: &Path) -> io::Result<()> {
    let move_up = |name: &Path| ignore_absent(fs::rename(draft.join(name), root.join(name)));
    let others = names_in(draft)?.into_iter().filter(|name| name != IDENTITY && name != "lock");
    for name in others {
        move_up(name.as_ref())?;
    }
    files::sync_dir(root)?;
    move_up(IDENTITY.as_ref())?;
    files::sync_dir(root)?;
    remove(draft)?;
    files::sync_dir(root)
}

/// Replaces the member's entries with those of the recovery draft. Returns where the old ones are.
pub(crate) fn commit_recovery(root: &Path) -> io::Result<Option<PathBuf>> {
    files::rename(&root.join(RECOVER_DRAFT), &root.join(READY))?;
    finish_recovery(root)
}

/// Performs the remaining steps of a recovery, if any. Each step can be repeated.
fn finish_recovery(root: &Path) -> io::Result<Option<PathBuf>> {
    let (ready, installing, old) = (root.join(READY), root.join(INSTALLING), root.join(OLD));
    if ready.exists() {
        files::create_dir(&old)?;
        give_to_owner(root, &old)?;
        for name in MEMBER_ENTRIES {
            ignore_absent(fs::rename(root.join(name), old.join(name)))?;
        }
        files::sync_dir(&old)?;
        files::sync_dir(root)?;
        files::rename(&ready, &installing)?;
    }
    if installing.exists() {
        install(root, &installing)?;
    }
    if !old.exists() {
        return Ok(None);
    }
    // The files stay in place for the new cluster, which does not depend on these links.
    if let Err(error) = ignore_absent(link_tree(&root.join(BLOBS), &old.join(BLOBS))) {
        warn!(%error, "failed to link the stored files into the copy of the old data directory; the new \
             cluster is not affected");
    }
    give_to_owner(root, &old)?;
    let mut before = root.join(BEFORE);
    for number in 2.. {
        if !before.exists() {
            break;
        }
        before = root.join(format!("{BEFORE}-{number}"));
    }
    files::rename(&old, &before)?;
    Ok(Some(before))
}

fn link_tree(from: &Path, to: &Path) -> io::Result<()> {
    if !from.is_dir() {
        return if to.exists() { Ok(()) } else { fs::hard_link(from, to) };
    }
    permissions::create_dir_all(to)?;
    names_in(from)?.iter().try_for_each(|name| link_tree(&from.join(name), &to.join(name)))?;
    files::sync_dir(to)
}

/// Deals with an interrupted restore or recovery before a directory is opened.
pub(super) fn settle(root: &Path) -> Result<(), OpenError> {
    if is_restore_incomplete(root) {
        let why = "a restore was interrupted; run the restore command again";
        return Err(OpenError::io(root, "opening the data directory")(io::Error::other(why)));
    }
    let settled = remove(&root.join(RESTORE_DRAFT))
        .and_then(|()| remove(&root.join(RECOVER_DRAFT)))
        .and_then(|()| finish_recovery(root));
    if let Some(before) = settled.map_err(OpenError::io(root, "finishing a recovery"))? {
        warn!("finished an interrupted recovery; the old data is in {}", before.display());
    }
    Ok(())
}

/// Gives what this process created at `path` to the owner of the data directory. This matters if root works on the
/// directory of a service's user.
pub(crate) fn give_to_owner(root: &Path, path: &Path) -> io::Result<()> {
    fn give(path: &Path, owner: &Metadata) -> io::Result<()> {
        let found = fs::symlink_metadata(path)?;
        if found.is_dir() {
            names_in(path)?.iter().try_for_each(|name| give(&path.join(name), owner))?;
        }
        if found.uid() == 0 { lchown(path, Some(owner.uid()), Some(owner.gid())) } else { Ok(()) }
    }
    let owner = fs::metadata(root)?;
    if owner.uid() == 0 || !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    ignore_absent(give(path, &owner))
}

/// Calls [`give_to_owner`] for every entry that opening a member's directory may write.
pub(crate) fn give_member_entries_to_owner(root: &Path) -> io::Result<()> {
    let names = MEMBER_ENTRIES.iter().chain([&"lock"]);
    names.into_iter().try_for_each(|name| give_to_owner(root, &root.join(name)))
}
