//! The files of this node: `blobs/p-PREFIX/DIGEST` in its data directory.
//!
//! A file has its name only once it is whole and synced; pieces gather under a name of their own. What was
//! damaged since is found by its digest, removed, and fetched anew.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::Mutex;
use uuid::Uuid;

use crate::env;
use crate::group::{BlobError, BlobId, UNNAMED_FOR};
use crate::permissions;
use crate::raft::storage::files;
use crate::types::Prefix;

/// Does what blocks on the disk off the runtime.
pub(crate) async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, BlobError> {
    let done = env::off_thread(work).await.map_err(BlobError::new)?;
    done.map_err(|error| BlobError::new(format!("disk error on this node: {error}")))
}

/// See the module. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct BlobFiles {
    root: PathBuf,
    // Held while it is decided whether a file is there or may go: one that was said to be there must not go
    // right after.
    deciding: Arc<Mutex<()>>,
}

fn or_none<T>(found: io::Result<T>) -> io::Result<Option<T>> {
    match found {
        Ok(found) => Ok(Some(found)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

impl BlobFiles {
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self { root: data_dir.join("blobs"), deciding: Arc::default() }
    }

    fn dir(&self, prefix: &Prefix) -> PathBuf {
        // A prefix may be `..`.
        self.root.join(format!("p-{prefix}"))
    }

    fn path(&self, prefix: &Prefix, id: BlobId) -> PathBuf {
        self.dir(prefix).join(id.to_string())
    }

    fn gathering(&self, prefix: &Prefix, upload: Uuid) -> PathBuf {
        self.dir(prefix).join(format!("{}.part", upload.simple()))
    }

    /// Whether the file is there. If so it counts as new: it stays until somebody can have named it.
    pub(crate) fn has(&self, prefix: &Prefix, id: BlobId) -> io::Result<bool> {
        let _deciding = self.deciding.lock();
        let Some(file) = or_none(File::options().append(true).open(self.path(prefix, id)))? else {
            return Ok(false);
        };
        file.set_modified(SystemTime::now())?;
        Ok(true)
    }

    /// Keeps a whole file.
    pub(crate) fn keep(&self, prefix: &Prefix, id: BlobId, bytes: &[u8]) -> io::Result<()> {
        if self.has(prefix, id)? {
            return Ok(());
        }
        let upload = crate::env::uuid();
        self.gather(prefix, upload, 0, bytes)?;
        self.finish(prefix, upload, id)
    }

    /// Adds a piece of a file that comes in pieces.
    pub(crate) fn gather(
        &self,
        prefix: &Prefix,
        upload: Uuid,
        offset: u64,
        piece: &[u8],
    ) -> io::Result<()> {
        if offset == 0 {
            files::create_dir(&self.root)?;
            files::create_dir(&self.dir(prefix))?;
        }
        let path = self.gathering(prefix, upload);
        let mut options = File::options();
        let mut file = permissions::open(options.create(offset == 0).write(true), &path)?;
        file.seek(SeekFrom::Start(offset))?;
        file.write_all(piece)
    }

    /// All pieces are there: gives the file its name, if it is the one that has it.
    pub(crate) fn finish(&self, prefix: &Prefix, upload: Uuid, id: BlobId) -> io::Result<()> {
        let path = self.gathering(prefix, upload);
        if BlobId::of_reader(File::open(&path)?)? != id {
            fs::remove_file(&path)?;
            return Err(io::Error::new(ErrorKind::InvalidData, "the received file is corrupt"));
        }
        File::open(&path)?.sync_all()?;
        files::rename(&path, &self.path(prefix, id))
    }

    /// A whole file.
    pub(crate) async fn load(
        &self,
        prefix: &Prefix,
        id: BlobId,
    ) -> Result<Option<Vec<u8>>, BlobError> {
        let path = self.path(prefix, id);
        let Some(found) = on_disk(move || or_none(fs::metadata(path))).await? else {
            return Ok(None);
        };
        // Allocated here: the threads that block are many, and the allocator keeps for each what it once had.
        let buffer =
            Vec::with_capacity(found.len().min(crate::group::BLOB_BYTES_MAX as u64) as usize);
        let (files, prefix) = (self.clone(), prefix.clone());
        on_disk(move || files.read(&prefix, id, buffer)).await
    }

    fn read(&self, prefix: &Prefix, id: BlobId, mut bytes: Vec<u8>) -> io::Result<Option<Vec<u8>>> {
        let path = self.path(prefix, id);
        let Some(mut file) = or_none(File::open(&path))? else { return Ok(None) };
        file.read_to_end(&mut bytes)?;
        if BlobId::of(&bytes) == id {
            return Ok(Some(bytes));
        }
        tracing::error!(
            path = %path.display(),
            "a stored file is corrupt; it will be read from another node"
        );
        fs::remove_file(&path)?;
        Ok(None)
    }

    /// A piece of a file, and how many bytes it has in all.
    pub(crate) fn piece(
        &self,
        prefix: &Prefix,
        id: BlobId,
        offset: u64,
        most: u64,
    ) -> io::Result<Option<(u64, Vec<u8>)>> {
        let Some(mut file) = or_none(File::open(self.path(prefix, id)))? else { return Ok(None) };
        let mut piece = Vec::new();
        file.seek(SeekFrom::Start(offset))?;
        Read::by_ref(&mut file).take(most).read_to_end(&mut piece)?;
        Ok(Some((file.metadata()?.len(), piece)))
    }

    /// Removes what is old and has no name among these; those of them that are not here.
    pub(crate) fn retain(
        &self,
        prefix: &Prefix,
        named: &BTreeSet<BlobId>,
    ) -> io::Result<Vec<BlobId>> {
        let mut missing = named.clone();
        for entry in or_none(fs::read_dir(self.dir(prefix)))?.into_iter().flatten() {
            let entry = entry?;
            let id = entry.file_name().to_str().and_then(|name| name.parse().ok());
            if id.is_some_and(|id| missing.remove(&id)) {
                continue;
            }
            let _deciding = self.deciding.lock();
            let modified = or_none(entry.metadata().and_then(|found| found.modified()))?;
            let age = modified.and_then(|at| at.elapsed().ok()).unwrap_or_default();
            if age > UNNAMED_FOR {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(missing.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn o1_a_file_is_whole_or_not_there_and_goes_when_nothing_names_it() {
        let dir = tempfile::tempdir().unwrap();
        let (files, prefix) = (BlobFiles::new(dir.path()), Prefix::new("..").unwrap());
        let (id, upload) = (BlobId::of(b"picture"), Uuid::from_u128(7));
        assert!(
            !files.has(&prefix, id).unwrap() && files.read(&prefix, id, vec![]).unwrap().is_none()
        );
        files.gather(&prefix, upload, 0, b"pic").unwrap();
        assert!(files.read(&prefix, id, vec![]).unwrap().is_none());
        files.gather(&prefix, upload, 3, b"ture").unwrap();
        files.finish(&prefix, upload, id).unwrap();
        assert_eq!(files.read(&prefix, id, vec![]).unwrap().unwrap(), b"picture");
        assert_eq!(files.piece(&prefix, id, 3, 2).unwrap(), Some((7, b"tu".to_vec())));

        // Other bytes under that name are no file.
        files.gather(&prefix, upload, 0, b"other").unwrap();
        assert_eq!(files.finish(&prefix, upload, id).unwrap_err().kind(), ErrorKind::InvalidData);
        let path = files.path(&prefix, id);
        let lacks = BTreeSet::from([id, BlobId::of(b"lacks")]);
        assert_eq!(files.retain(&prefix, &lacks).unwrap(), [BlobId::of(b"lacks")]);

        // Unnamed: not at once, since whoever keeps it names it afterwards.
        assert!(files.retain(&prefix, &BTreeSet::new()).unwrap().is_empty() && path.exists());
        let old = SystemTime::now() - UNNAMED_FOR - Duration::from_secs(9);
        File::options().append(true).open(&path).unwrap().set_modified(old).unwrap();
        assert!(files.has(&prefix, id).unwrap(), "said to be there, and so it stays");
        files.retain(&prefix, &BTreeSet::new()).unwrap();
        assert!(path.exists());
        File::options().append(true).open(&path).unwrap().set_modified(old).unwrap();
        files.retain(&prefix, &BTreeSet::new()).unwrap();
        assert!(!path.exists());

        files.keep(&prefix, id, b"picture").unwrap();
        fs::write(&path, b"damaged").unwrap();
        assert!(files.read(&prefix, id, vec![]).unwrap().is_none() && !path.exists());
    }
}
