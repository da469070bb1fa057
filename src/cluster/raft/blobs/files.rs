//! The files on this node's disk: `blobs/p-PREFIX/DIGEST` in its data directory.
//!
//! A file gets its name only once it is complete and synced. A corrupt file is removed, and then repaired like a
//! missing one. Hashing every file at every check would be too slow, so a verification remains valid until the file's
//! metadata changes. Corruption that the file system does not notice is found by reads and by a daily scrub.

use std::collections::{HashMap, HashSet};
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use uuid::Uuid;

use crate::group::file_records::{FileKey, FileRecord};
use crate::group::{BLOB_BYTES_MAX, BlobError, BlobId, UNNAMED_FOR};
use crate::raft::storage::files;
use crate::types::Prefix;
use crate::{env, permissions};

/// The time that one survey may spend on files that are not verified.
const VERIFY_FOR: Duration = Duration::from_secs(1);
/// A survey that has taken less than this also verifies files again, once they are [`SCRUB_EVERY`] old.
const SCRUB_FOR: Duration = Duration::from_millis(200);
const SCRUB_EVERY: Duration = Duration::from_secs(24 * 3_600);
/// File times are coarse, so a write this soon after the previous one may not change them.
const TIME_GRANULARITY: Duration = Duration::from_millis(50);
/// Confirming a file renews its modification time if that is older than this.
const TOUCH_AFTER: Duration = Duration::from_secs(600);

/// Runs blocking disk work off the runtime.
pub(crate) async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, BlobError> {
    let done = env::off_thread(work).await.map_err(BlobError::new)?;
    done.map_err(|error| BlobError::new(format!("disk error on this node: {error}")))
}

/// Changes whenever a file is written or replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Version {
    inode: u64,
    bytes: u64,
    changed: Duration,
}

impl Version {
    fn of(found: &Metadata) -> Self {
        let changed = Duration::new(found.ctime().unsigned_abs(), found.ctime_nsec() as u32);
        Self { inode: found.ino(), bytes: found.len(), changed }
    }
}

/// The result of comparing the disk with the records.
#[derive(Debug, Default)]
pub(crate) struct Survey {
    /// Files that are absent, corrupt or unreadable.
    pub(crate) missing: Vec<FileRecord>,
    /// Files that are present, but that there was no time to verify.
    pub(crate) unverified: u64,
}

/// See the module. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct BlobFiles {
    root: PathBuf,
    /// Held while a file is confirmed, replaced or removed, so that a confirmed file is not removed right afterwards.
    deciding: Arc<Mutex<()>>,
    verified: Arc<Mutex<HashMap<FileKey, (Version, Instant)>>>,
    damaged: Arc<AtomicU64>,
}

fn or_none<T>(found: io::Result<T>) -> io::Result<Option<T>> {
    match found {
        Ok(found) => Ok(Some(found)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn age(found: &Metadata) -> Duration {
    found.modified().ok().and_then(|at| at.elapsed().ok()).unwrap_or_default()
}

impl BlobFiles {
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self {
            root: data_dir.join("blobs"),
            deciding: Arc::default(),
            verified: Arc::default(),
            damaged: Arc::default(),
        }
    }

    /// The number of corrupt files that this process has found.
    pub(crate) fn damaged(&self) -> u64 {
        self.damaged.load(Ordering::Relaxed)
    }

    fn dir(&self, prefix: &Prefix) -> PathBuf {
        // A prefix may be `..`.
        self.root.join(format!("p-{prefix}"))
    }

    pub(crate) fn path(&self, key: &FileKey) -> PathBuf {
        self.dir(&key.prefix).join(key.id.to_string())
    }

    fn gathering(&self, prefix: &Prefix, upload: Uuid) -> PathBuf {
        self.dir(prefix).join(format!("{}.part", upload.simple()))
    }

    /// Returns how long ago this version of a file was verified.
    fn verified_ago(&self, key: &FileKey, found: &Metadata) -> Option<Duration> {
        let (version, at) = *self.verified.lock().get(key)?;
        (version == Version::of(found)).then(|| at.elapsed())
    }

    /// Hashes a file with `hash`, and removes it if it is corrupt. Returns whether it exists and is intact.
    fn verify_with(
        &self,
        key: &FileKey,
        hash: impl FnOnce(io::Take<File>) -> io::Result<BlobId>,
    ) -> io::Result<bool> {
        let path = self.path(key);
        let Some(file) = or_none(File::open(&path))? else { return Ok(false) };
        let version = Version::of(&file.metadata()?);
        let began = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        self.verified.lock().remove(key);
        if hash(file.take(BLOB_BYTES_MAX as u64 + 1))? == key.id {
            if began.abs_diff(version.changed) > TIME_GRANULARITY {
                self.verified.lock().insert(key.clone(), (version, Instant::now()));
            }
            return Ok(true);
        }
        let _deciding = self.deciding.lock();
        // A repair may have replaced it meanwhile.
        if or_none(fs::metadata(&path))?.is_some_and(|now| Version::of(&now) == version) {
            error!(
                path = %path.display(),
                "a stored file is corrupt; removing it and fetching it from another node"
            );
            self.damaged.fetch_add(1, Ordering::Relaxed);
            fs::remove_file(&path)?;
        }
        Ok(false)
    }

    /// Reads a whole file, and removes it if it is corrupt. Returns whether it exists and is intact.
    pub(crate) fn verify(&self, key: &FileKey) -> io::Result<bool> {
        self.verify_with(key, BlobId::of_reader)
    }

    /// Returns whether an intact copy exists. If so, it stays for long enough that the caller can commit its record.
    pub(crate) fn has(&self, key: &FileKey) -> bool {
        let confirm = || -> io::Result<bool> {
            let found = {
                let _deciding = self.deciding.lock();
                let file = File::open(self.path(key))?;
                if age(&file.metadata()?) > TOUCH_AFTER {
                    file.set_modified(SystemTime::now())?;
                }
                file.metadata()?
            };
            Ok(self.verified_ago(key, &found).is_some() || self.verify(key)?)
        };
        // An unreadable file is replaced like a missing one. If the disk is at fault, that write reports it.
        confirm().unwrap_or(false)
    }

    /// Stores a whole file, unless an intact copy exists.
    pub(crate) fn keep(&self, key: &FileKey, bytes: &[u8]) -> io::Result<()> {
        if self.has(key) {
            return Ok(());
        }
        let upload = env::uuid();
        self.gather(&key.prefix, upload, 0, bytes)?;
        self.finish(key, upload)
    }

    /// Writes one piece of an upload.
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
        // The error matters more than a failure to free the space.
        file.write_all(piece).inspect_err(|_| drop(fs::remove_file(&path)))
    }

    /// Verifies a complete upload, syncs it and gives it its name.
    pub(crate) fn finish(&self, key: &FileKey, upload: Uuid) -> io::Result<()> {
        let path = self.gathering(&key.prefix, upload);
        if BlobId::of_reader(File::open(&path)?)? != key.id {
            fs::remove_file(&path)?;
            return Err(io::Error::new(ErrorKind::InvalidData, "the received file is corrupt"));
        }
        File::open(&path)?.sync_all()?;
        {
            let _deciding = self.deciding.lock();
            fs::rename(&path, self.path(key))?;
        }
        files::sync_dir(&self.dir(&key.prefix))
    }

    /// Reads and verifies a whole file.
    pub(crate) async fn load(&self, key: &FileKey) -> Result<Option<Vec<u8>>, BlobError> {
        let path = self.path(key);
        let Some(found) = on_disk(move || or_none(fs::metadata(path))).await? else {
            return Ok(None);
        };
        // Allocated here: there are many blocking threads, and the allocator retains each one's peak.
        let mut bytes = Vec::with_capacity(found.len().min(BLOB_BYTES_MAX as u64) as usize);
        let (files, key) = (self.clone(), key.clone());
        on_disk(move || {
            let read = |mut file: io::Take<File>| {
                file.read_to_end(&mut bytes)?;
                Ok(BlobId::of(&bytes))
            };
            Ok(files.verify_with(&key, read)?.then_some(bytes))
        })
        .await
    }

    /// Returns a file's size and up to `most` of its bytes.
    pub(crate) fn piece(
        &self,
        key: &FileKey,
        offset: u64,
        most: u64,
    ) -> io::Result<Option<(u64, Vec<u8>)>> {
        let Some(mut file) = or_none(File::open(self.path(key)))? else { return Ok(None) };
        let mut piece = Vec::new();
        file.seek(SeekFrom::Start(offset))?;
        Read::by_ref(&mut file).take(most).read_to_end(&mut piece)?;
        Ok(Some((file.metadata()?.len(), piece)))
    }

    /// Finds the recorded files that this node lacks, and verifies others for a limited time.
    pub(crate) fn survey(&self, records: &[FileRecord]) -> Survey {
        let (mut survey, mut spent) = (Survey::default(), Duration::ZERO);
        for record in records {
            let key = &record.key;
            let is_held = fs::metadata(self.path(key)).is_ok_and(|found| {
                match self.verified_ago(key, &found) {
                    Some(ago) if ago < SCRUB_EVERY || spent > SCRUB_FOR => return true,
                    None if spent > VERIFY_FOR => {
                        survey.unverified += 1;
                        return true;
                    }
                    _ => {}
                }
                let began = Instant::now();
                let is_intact = self.verify(key).unwrap_or(false);
                spent += began.elapsed();
                is_intact
            });
            if !is_held {
                survey.missing.push(record.clone());
            }
        }
        survey
    }

    /// Returns the old files that have no record, with their sizes. Removes abandoned uploads.
    pub(crate) fn orphans(&self, records: &[FileRecord]) -> io::Result<Vec<(FileKey, u64)>> {
        let recorded: HashSet<&FileKey> = records.iter().map(|record| &record.key).collect();
        self.verified.lock().retain(|key, _| recorded.contains(key));
        let mut orphans = Vec::new();
        for dir in or_none(fs::read_dir(&self.root))?.into_iter().flatten() {
            let dir = dir?;
            let name = dir.file_name();
            let prefix = name.to_str().and_then(|name| Prefix::new(name.strip_prefix("p-")?).ok());
            let Some(prefix) = prefix.filter(|_| dir.path().is_dir()) else { continue };
            for entry in fs::read_dir(dir.path())? {
                let entry = entry?;
                let id = entry.file_name().to_str().and_then(|name| name.parse().ok());
                let key = id.map(|id| FileKey::new(&prefix, id));
                if key.as_ref().is_some_and(|key| recorded.contains(key)) {
                    continue;
                }
                let found = or_none(entry.metadata())?;
                let old = found.filter(|found| found.is_file() && age(found) > UNNAMED_FOR);
                match (old, key) {
                    (Some(found), Some(key)) => orphans.push((key, found.len())),
                    (Some(_), None) => _ = or_none(fs::remove_file(entry.path()))?,
                    (None, _) => {}
                }
            }
        }
        orphans.sort();
        Ok(orphans)
    }

    /// Removes an orphan, unless it has been stored again since it was listed.
    pub(crate) fn remove_orphan(&self, key: &FileKey) -> io::Result<()> {
        let (path, _deciding) = (self.path(key), self.deciding.lock());
        if or_none(fs::metadata(&path))?.is_some_and(|found| age(&found) > UNNAMED_FOR) {
            fs::remove_file(&path)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn o1_a_file_is_complete_or_absent_and_an_old_orphan_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let (files, prefix) = (BlobFiles::new(dir.path()), Prefix::new("..").unwrap());
        let (key, upload) = (FileKey::new(&prefix, BlobId::of(b"picture")), Uuid::from_u128(7));
        files.gather(&prefix, upload, 0, b"pic").unwrap();
        assert!(!files.has(&key) && files.load(&key).await.unwrap().is_none());
        files.gather(&prefix, upload, 3, b"ture").unwrap();
        files.finish(&key, upload).unwrap();
        assert_eq!(files.load(&key).await.unwrap().unwrap(), b"picture");
        assert_eq!(files.piece(&key, 3, 2).unwrap(), Some((7, b"tu".to_vec())));

        files.gather(&prefix, upload, 0, b"other").unwrap();
        assert_eq!(files.finish(&key, upload).unwrap_err().kind(), ErrorKind::InvalidData);

        // A new file is no orphan, because its record is committed after it is stored.
        assert!(files.orphans(&[]).unwrap().is_empty());
        let path = files.path(&key);
        let old = SystemTime::now() - UNNAMED_FOR - Duration::from_secs(9);
        File::open(&path).unwrap().set_modified(old).unwrap();
        assert_eq!(files.orphans(&[]).unwrap(), [(key.clone(), 7)]);
        assert!(files.has(&key));
        files.remove_orphan(&key).unwrap();
        assert!(path.exists(), "it was confirmed after it was listed");
        File::open(&path).unwrap().set_modified(old).unwrap();
        files.remove_orphan(&key).unwrap();
        assert!(!path.exists());

        files.keep(&key, b"picture").unwrap();
        fs::write(&path, b"damaged").unwrap();
        assert!(files.load(&key).await.unwrap().is_none() && !path.exists());
    }
}
