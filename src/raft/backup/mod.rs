//! Copies of a whole group, and the ways back from them.
//!
//! ```text
//!   "botmesh backup 1" · files: (name length u16 · name · length u64 · bytes)* · 0 u16 · a snapshot
//! ```
//!
//! Problem: a member that is set back to a copy has forgotten what it promised since, and its group refuses it. So
//! nothing is ever put back into a group. Idea: a copy becomes the first and only member of a *new* group, with an
//! id of its own, in which others join as ever. The same is done with the directory of a member that is left over
//! where a majority is lost for good.

pub(crate) mod restore;

use std::fs::{self, File};
use std::io::{self, BufReader, Read, Write};
use std::path::Path;

use crate::group::BlobId;
use crate::machine::{Frozen, Machine};
use crate::raft::storage::state::batching::Waits;
use crate::raft::storage::state::spill::Spill;
use crate::raft::storage::{files, large_file, snapshot};
use crate::raft::types::SnapshotMeta;

pub use restore::{Restored, known_peers, recover, restore};

const MAGIC: &[u8; 16] = b"botmesh backup 1";
/// The longest name of a file: a prefix and a digest.
const NAME_BYTES_MAX: usize = 1_024;

fn invalid(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// Writes a copy, synced: this state, and the files that lie beside it.
pub(crate) fn write(to: &Path, root: &Path, meta: &SnapshotMeta, state: &Frozen) -> io::Result<()> {
    large_file::write(to, |out| stream(out, root, meta, state))
}

fn stream(
    out: &mut impl Write,
    root: &Path,
    meta: &SnapshotMeta,
    state: &Frozen,
) -> io::Result<()> {
    out.write_all(MAGIC)?;
    each_blob(&root.join("blobs"), |name, path| {
        let mut file = File::open(path)?;
        let length = u16::try_from(name.len()).map_err(io::Error::other)?;
        out.write_all(&length.to_le_bytes())?;
        out.write_all(name.as_bytes())?;
        let bytes = file.metadata()?.len();
        out.write_all(&bytes.to_le_bytes())?;
        match io::copy(&mut Read::by_ref(&mut file).take(bytes), out)? == bytes {
            true => Ok(()),
            false => Err(invalid("a file was truncated while it was being copied")),
        }
    })?;
    out.write_all(&0_u16.to_le_bytes())?;
    snapshot::stream(out, meta, state)
}

/// Calls this for each file that is whole, by its name: `p-PREFIX/DIGEST`.
fn each_blob(blobs: &Path, mut with: impl FnMut(&str, &Path) -> io::Result<()>) -> io::Result<()> {
    let Ok(prefixes) = fs::read_dir(blobs) else { return Ok(()) };
    for prefix in prefixes {
        let prefix = prefix?;
        for file in fs::read_dir(prefix.path())? {
            let file = file?;
            let name = file.file_name().to_string_lossy().into_owned();
            if name.parse::<BlobId>().is_ok() {
                let name = format!("{}/{name}", prefix.file_name().to_string_lossy());
                with(&name, &file.path())?;
            }
        }
    }
    Ok(())
}

/// Reads a copy whole and checks it; its files go into this directory, where one is named.
pub(crate) fn read(from: &Path, root: Option<&Path>) -> io::Result<(SnapshotMeta, Machine)> {
    let spill = Spill::new(root.or(from.parent()).unwrap_or(Path::new("")), &Waits::default());
    let mut from = BufReader::with_capacity(1 << 18, File::open(from)?);
    let mut magic = [0; MAGIC.len()];
    from.read_exact(&mut magic).map_err(damaged)?;
    if magic != *MAGIC {
        return Err(invalid(
            "the file is not a backup, or was written by a newer version; use the version that \
             wrote it",
        ));
    }
    read_files(&mut from, root).and_then(|()| snapshot::read(from, spill)).map_err(damaged)
}

/// Adds the way out, where the fault is the copy's.
fn damaged(error: io::Error) -> io::Error {
    use io::ErrorKind::{InvalidData, UnexpectedEof};
    if snapshot::is_newer(&error) || !matches!(error.kind(), InvalidData | UnexpectedEof) {
        return error;
    }
    invalid(&format!(
        "the backup is truncated or corrupt ({error}); copy it again or take a new backup"
    ))
}

fn read_files(from: &mut impl Read, root: Option<&Path>) -> io::Result<()> {
    loop {
        let mut length = [0; 2];
        from.read_exact(&mut length)?;
        let length = usize::from(u16::from_le_bytes(length));
        if length == 0 {
            return Ok(());
        }
        let mut name = vec![0; length.min(NAME_BYTES_MAX)];
        from.read_exact(&mut name)?;
        let mut bytes = [0; 8];
        from.read_exact(&mut bytes)?;
        let bytes = u64::from_le_bytes(bytes);
        let name = String::from_utf8(name)
            .map_err(|_| invalid("a file name in the backup is not valid UTF-8"))?;
        let (prefix, digest) = name
            .split_once('/')
            .ok_or_else(|| invalid("a file name in the backup has no namespace"))?;
        let digest: BlobId = digest
            .parse()
            .map_err(|_| invalid("a file name in the backup has an invalid digest"))?;
        // It is not to lead out of the directory.
        if !prefix.starts_with("p-") || prefix.contains('/') {
            return Err(invalid("a file name in the backup has an invalid namespace"));
        }
        let mut content = Vec::new();
        from.by_ref().take(bytes).read_to_end(&mut content)?;
        if BlobId::of(&content) != digest {
            return Err(invalid("a file in the backup does not match its digest"));
        }
        if let Some(root) = root {
            let dir = root.join("blobs").join(prefix);
            fs::create_dir_all(&dir)?;
            let path = dir.join(digest.to_string());
            fs::write(&path, &content)?;
            File::open(&path)?.sync_all()?;
            files::sync_dir(&dir)?;
        }
    }
}

/// Verifies a backup file and returns the index of the last log entry that it includes.
///
/// # Errors
///
/// Fails if the file cannot be read, is corrupt or was written by a newer version.
pub fn verify(path: &Path) -> io::Result<u64> {
    let (meta, _) = read(path, None)?;
    Ok(meta.last_log_id.map_or(0, |last| last.index))
}
