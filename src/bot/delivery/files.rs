//! Files that a bot says: read and kept before the reply that shows them is recorded, loaded to be sent.

use std::io::{self, Read};
use std::path::PathBuf;

use crate::content::{Content, ContentError, Kind, Media, Source};
use crate::provider::SendError;
use crate::store::{BLOB_BYTES_MAX, CommitError, Store, file_room};

/// Reads a file of this machine, and notes what a file is. What has an address or an id stays as it is.
pub(crate) async fn read(mut content: Content) -> Result<Content, ContentError> {
    let Some(media) = &mut content.media else { return Ok(content) };
    let bytes = match &media.local {
        None | Some(Source::Url(_)) => return Ok(content),
        Some(Source::Bytes(bytes)) => bytes.clone(),
        Some(Source::Path(path)) => {
            let path = path.clone();
            if media.name.is_none() {
                media.name = path.file_name().map(|name| name.to_string_lossy().into_owned());
            }
            let failed = |error: io::Error| ContentError::File {
                path: path.display().to_string(),
                why: error.to_string(),
            };
            let found = tokio::fs::metadata(&path).await.map_err(failed)?;
            check(media, found.len())?;
            let room = file_room(found.len()).await;
            room.hold(read_file(path.clone(), found.len()).await.map_err(failed)?.into())
        }
    };
    check(media, bytes.len() as u64)?;
    media.describe(&bytes);
    media.local = Some(Source::Bytes(bytes));
    Ok(content)
}

/// Reads a file that says it has so many bytes. A device may say so and never end: it is read until it is too large.
async fn read_file(path: PathBuf, size: u64) -> io::Result<Vec<u8>> {
    // Allocated here: the threads that block are many, and the allocator keeps for each what it once had.
    let mut bytes = Vec::with_capacity(size as usize);
    let read = move || {
        std::fs::File::open(path)?.take(BLOB_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
        Ok(bytes)
    };
    crate::env::off_thread(read).await.map_err(io::Error::other)?
}

/// Refuses what the group does not keep, whatever the platform takes.
fn check(media: &Media, bytes: u64) -> Result<(), ContentError> {
    let (kind, max) = (Kind::of(media.kind), BLOB_BYTES_MAX as u64);
    let platform = "the cluster".to_owned();
    match bytes > max {
        true => Err(ContentError::LargeFile { platform, kind, bytes, max }),
        false => Ok(()),
    }
}

/// Has the group keep the file, so that a reply may name it.
pub(crate) async fn keep(store: &dyn Store, content: &mut Content) -> Result<(), CommitError> {
    let Some(media) = &mut content.media else { return Ok(()) };
    if let (Some(file), Some(Source::Bytes(bytes))) = (&mut media.file, &media.local) {
        file.sha256 = store.keep_file(bytes.clone()).await?.to_string();
        media.local = None;
    }
    Ok(())
}

/// The content with its file, for a provider that sends it; `None` where it has none that the group keeps.
pub(crate) async fn load(
    store: &dyn Store,
    content: &Content,
) -> Result<Option<Content>, SendError> {
    let kept = content.media.as_ref().and_then(|media| media.file.as_ref());
    let Some(file) = kept else { return Ok(None) };
    let gone = || SendError::Refused { why: "the attachment has expired".to_owned() };
    let id = file.sha256.parse().map_err(|_| gone())?;
    let found = store.file(id).await;
    let found = found.map_err(|error| SendError::Transport { why: error.to_string() })?;
    let mut content = content.clone();
    if let Some(media) = &mut content.media {
        media.local = Some(Source::Bytes(found.ok_or_else(gone)?));
    }
    Ok(Some(content))
}
