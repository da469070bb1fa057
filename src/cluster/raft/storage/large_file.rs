//! Files as large as the state: snapshots and backups.
//!
//! A sync of the log waits for whatever else the disk was given before. So these files are synced as they grow, and
//! never hand it a gigabyte at once.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;

use tokio::io::AsyncWriteExt;

use crate::{env, permissions};

/// Bytes between two syncs.
const SYNC_BYTES: usize = 4 << 20;

/// A file that is being written, by a thread or by a task.
#[doc(hidden)]
pub struct LargeFile<F> {
    file: F,
    unsynced: usize,
}

impl<F> LargeFile<F> {
    fn is_due_after(&mut self, bytes: usize) -> bool {
        let unsynced = self.unsynced + bytes;
        self.unsynced = unsynced % SYNC_BYTES;
        unsynced >= SYNC_BYTES
    }
}

/// Creates a file, has `fill` write it, and syncs it. Blocking.
pub(crate) fn write(
    path: &Path,
    fill: impl FnOnce(&mut BufWriter<LargeFile<File>>) -> io::Result<()>,
) -> io::Result<()> {
    let file = LargeFile { file: permissions::create(path)?, unsynced: 0 };
    let mut out = BufWriter::with_capacity(1 << 18, file);
    fill(&mut out)?;
    out.into_inner().map_err(io::IntoInnerError::into_error)?.file.sync_all()
}

impl Write for LargeFile<File> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write(bytes)?;
        if self.is_due_after(written) {
            self.file.sync_data()?;
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl LargeFile<tokio::fs::File> {
    pub async fn create(path: &Path) -> io::Result<Self> {
        let path = path.to_owned();
        let file = env::off_thread(move || permissions::create(&path)).await;
        Ok(Self { file: file.map_err(io::Error::other)??.into(), unsynced: 0 })
    }

    pub async fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes).await?;
        if self.is_due_after(bytes.len()) {
            self.sync().await?;
        }
        Ok(())
    }

    pub async fn sync(&mut self) -> io::Result<()> {
        // tokio writes in the background, and its sync does not report that the last write failed.
        self.file.flush().await?;
        self.file.sync_all().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn m4_a_last_write_that_finds_no_room_is_reported() {
        let mut file = LargeFile::create(Path::new("/dev/full")).await.unwrap();
        let written = file.append(b"the end of a snapshot").await.and(file.sync().await);
        assert_eq!(written.unwrap_err().kind(), io::ErrorKind::StorageFull);
    }
}
