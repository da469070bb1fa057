//! Backups of a whole cluster, and the two ways to start a new cluster from old data.
//!
//! ```text
//!   "botmesh backup 1" · files: (name length u16 · "p-PREFIX/DIGEST" · length u64 · bytes)* · 0 u16 · a snapshot
//! ```
//!
//! A file's digest covers its bytes, and the snapshot has a checksum. The snapshot also holds the record of every file
//! that the cluster needs, so it serves as the manifest: it reveals a missing file and a corrupt name (guarantee S4).
//!
//! A member that is set back to a backup has forgotten its later promises, so data never goes back into a cluster.
//! It becomes the only member of a new cluster, which other nodes then join.

pub(crate) mod capture;
#[doc(hidden)]
pub mod restore;
#[doc(hidden)]
pub mod schedule;
mod seed;
mod series;
mod store;
#[doc(hidden)]
pub mod verification;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufReader, Read, Write};
use std::path::Path;

use bytes::Bytes;

use crate::group::file_records::{self, FileKey, FileRecord};
use crate::group::{BLOB_BYTES_MAX, BlobId};
use crate::machine::{Frozen, Machine};
use crate::permissions;
use crate::raft::blobs::files::BlobFiles;
use crate::raft::storage::state::batching::Waits;
use crate::raft::storage::state::spill::Spill;
use crate::raft::storage::{files, large_file, snapshot};
use crate::raft::types::SnapshotMeta;
use crate::types::Prefix;

const MAGIC: &[u8; 16] = b"botmesh backup 1";
/// The part of the magic that all formats share.
const MAGIC_STEM: &[u8] = b"botmesh backup ";
/// The number of bytes that [`write`] writes between two checks.
const CHECK_BYTES: usize = 1 << 20;
/// The header of `GET /cluster/backup` that counts the files which the backup lacks.
pub(crate) const MISSING_HEADER: &str = "botmesh-missing-files";

fn invalid(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

fn name_of(key: &FileKey) -> String {
    format!("p-{key}")
}

/// Writes and syncs a backup of a state and the files of its `records`. Returns the files that `load` did not find.
///
/// Calls `check` after each mebibyte, and stops if it fails.
fn write(
    to: &Path,
    (meta, state): (&SnapshotMeta, &Frozen),
    records: Vec<FileRecord>,
    mut load: impl FnMut(&FileKey) -> Option<Bytes>,
    check: &dyn Fn() -> io::Result<()>,
) -> io::Result<Vec<FileKey>> {
    let mut missing = Vec::new();
    large_file::write(to, |out| {
        let out = &mut Checked { inner: out, check, unchecked: 0 };
        out.write_all(MAGIC)?;
        for FileRecord { key, .. } in records {
            let Some(content) = load(&key) else {
                missing.push(key);
                continue;
            };
            let name = name_of(&key);
            out.write_all(&u16::try_from(name.len()).map_err(io::Error::other)?.to_le_bytes())?;
            out.write_all(name.as_bytes())?;
            out.write_all(&(content.len() as u64).to_le_bytes())?;
            out.write_all(&content)?;
        }
        out.write_all(&0_u16.to_le_bytes())?;
        snapshot::stream(out, meta, state)
    })?;
    Ok(missing)
}

/// A writer that calls `check` after every [`CHECK_BYTES`].
struct Checked<'a, W> {
    inner: W,
    check: &'a dyn Fn() -> io::Result<()>,
    unchecked: usize,
}

impl<W: Write> Write for Checked<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unchecked >= CHECK_BYTES {
            (self.check)()?;
            self.unchecked = 0;
        }
        let written = self.inner.write(&bytes[..bytes.len().min(CHECK_BYTES)])?;
        self.unchecked += written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

/// A backup that has passed verification.
#[doc(hidden)]
pub struct Contents {
    pub(crate) meta: SnapshotMeta,
    pub machine: Machine,
    /// The files that the state refers to and the backup lacks.
    pub missing: Vec<FileKey>,
}

impl Contents {
    /// Returns the index of the last log entry in the backup.
    pub fn last(&self) -> u64 {
        self.meta.last_log_id.map_or(0, |last| last.index)
    }
}

/// Reads and verifies a whole backup. If `root` is given, the files are written to that data directory.
#[doc(hidden)]
pub fn read(from: &Path, root: Option<&Path>) -> io::Result<Contents> {
    let spill = Spill::new(root.or(from.parent()).unwrap_or(Path::new("")), &Waits::default());
    decode(open(from)?, root, spill)
}

/// Opens a backup and reads past its magic.
fn open(path: &Path) -> io::Result<BufReader<File>> {
    let mut from = BufReader::with_capacity(1 << 18, File::open(path)?);
    let mut magic = Vec::new();
    from.by_ref().take(MAGIC.len() as u64).read_to_end(&mut magic)?;
    match magic.strip_prefix(MAGIC_STEM) {
        _ if magic == MAGIC => Ok(from),
        _ if magic.is_empty() => {
            Err(invalid("the file is empty; copy it again or take a new backup"))
        }
        _ if MAGIC.starts_with(&magic) => Err(damaged(io::ErrorKind::UnexpectedEof.into())),
        Some([b'2'..=b'9']) => Err(io::Error::new(
            io::ErrorKind::Unsupported,
            "the backup has the format of a newer version; use the version that wrote it",
        )),
        _ => Err(invalid(
            "the file is not a backup, or its header is corrupt; if it is compressed or encrypted, \
             unpack it first",
        )),
    }
}

/// Reads and verifies everything after the magic.
fn decode(mut from: BufReader<File>, root: Option<&Path>, spill: Spill) -> io::Result<Contents> {
    let store = root.map(BlobFiles::new);
    let included = read_files(&mut from, store.as_ref()).map_err(damaged)?;
    let (meta, machine) = snapshot::read(from, spill).map_err(damaged)?;
    let missing = find_missing(&machine, &included, store.as_ref()).map_err(damaged)?;
    if let Some(blobs) = root.map(|root| root.join("blobs")).filter(|blobs| blobs.exists()) {
        fs::read_dir(&blobs)?.try_for_each(|dir| files::sync_dir(&dir?.path()))?;
        files::sync_dir(&blobs)?;
    }
    Ok(Contents { meta, machine, missing })
}

/// Adds advice to an error that the backup itself caused.
fn damaged(error: io::Error) -> io::Error {
    use io::ErrorKind::{InvalidData, UnexpectedEof};
    if snapshot::is_newer(&error) || !matches!(error.kind(), InvalidData | UnexpectedEof) {
        return error;
    }
    invalid(&format!(
        "the backup is truncated or corrupt ({error}); copy it again or take a new backup"
    ))
}

fn parse_name(name: &[u8]) -> Option<FileKey> {
    let text = std::str::from_utf8(name).ok()?;
    let (prefix, digest) = text.strip_prefix("p-")?.split_once('/')?;
    let key = FileKey { prefix: Prefix::new(prefix).ok()?, id: digest.parse().ok()? };
    // A flipped bit can turn a digit of the digest into upper case, which parses as well.
    (name_of(&key) == text).then_some(key)
}

fn read_files(from: &mut impl Read, store: Option<&BlobFiles>) -> io::Result<BTreeSet<FileKey>> {
    let mut included = BTreeSet::new();
    loop {
        let mut length = [0; 2];
        from.read_exact(&mut length)?;
        let mut name = vec![0; usize::from(u16::from_le_bytes(length))];
        if name.is_empty() {
            return Ok(included);
        }
        from.read_exact(&mut name)?;
        let key = parse_name(&name).ok_or_else(|| invalid("a stored file has an invalid name"))?;
        let mut bytes = [0; 8];
        from.read_exact(&mut bytes)?;
        let bytes = u64::from_le_bytes(bytes).min(BLOB_BYTES_MAX as u64 + 1);
        let mut content = vec![0; bytes as usize];
        from.read_exact(&mut content)?;
        if BlobId::of(&content) != key.id {
            return Err(invalid(&format!("the stored file {key} does not match its digest")));
        }
        if let Some(store) = store {
            write_file(store, &key, &content)?;
        }
        included.insert(key);
    }
}

fn write_file(store: &BlobFiles, key: &FileKey, content: &[u8]) -> io::Result<()> {
    let path = store.path(key);
    path.parent().map_or(Ok(()), permissions::create_dir_all)?;
    let mut file = permissions::create(&path)?;
    file.write_all(content)?;
    file.sync_all()
}

/// Compares the included files with the state's records.
fn find_missing(
    machine: &Machine,
    included: &BTreeSet<FileKey>,
    store: Option<&BlobFiles>,
) -> io::Result<Vec<FileKey>> {
    let prefixes: BTreeSet<&Prefix> = included.iter().map(|key| &key.prefix).collect();
    let mut missing = Vec::new();
    for FileRecord { key, .. } in file_records::list(&machine.file_rows()) {
        if included.contains(&key) {
            continue;
        }
        let mut copies = prefixes.iter().map(|prefix| FileKey::new(prefix, key.id));
        match (copies.find(|copy| included.contains(copy)), store) {
            (None, _) => missing.push(key),
            (Some(copy), _) if machine.prefix_id(&copy.prefix).is_none() => {
                return Err(invalid(&format!("the stored file {key} is in the wrong namespace")));
            }
            // Another namespace has the same file.
            (Some(copy), Some(store)) => write_file(store, &key, &fs::read(store.path(&copy))?)?,
            (Some(_), None) => {}
        }
    }
    Ok(missing)
}

/// Verifies a backup file and returns the index of the last log entry that it includes.
///
/// # Errors
///
/// Fails if the file cannot be read, is corrupt or was written by a newer version.
pub fn verify(path: &Path) -> io::Result<u64> {
    Ok(verification::verify_all(path)?.last())
}
