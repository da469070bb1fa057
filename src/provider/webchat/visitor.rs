//! The visitor's side of a chat: the messages that the page lists, and the files that they refer to.
//!
//! The messages are stored in an outbox of their own, which is listed and never sent. An outbox numbers its entries,
//! ignores a repeated id, drops its oldest entries and wakes its readers on every node.

use bytes::Bytes;
use serde::Serialize;

use super::LISTED;
use super::options::UPLOAD_BYTES_MAX;
use crate::content::{File, Received};
use crate::provider::FileError;
use crate::provider::reply::FILES;
use crate::store::row_kinds::VISITOR_MESSAGES;
use crate::store::{BlobId, CommitError, Feature, Op, Outgoing, Store, file_room};
use crate::types::Message;

/// The start of the id of an uploaded file. The rest is its [`BlobId`].
const UPLOAD: &str = "botmesh.upload:";

/// The body of an outbox entry, and the data of a `message` event.
#[derive(Serialize)]
struct Listed<'a> {
    id: &'a str,
    text: &'a str,
    /// The number of the reply that the message follows on the page.
    after: u64,
    /// The id of the tapped button.
    #[serde(skip_serializing_if = "Option::is_none")]
    choice: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    media: Option<serde_json::Value>,
}

/// Returns the write that lists a visitor's message.
pub(crate) fn list(message: &Message, after: u64) -> Op {
    let media = match message.received() {
        Received::File(file) => {
            let url = uploaded(&file).map(|id| format!("{FILES}{id}"));
            Some(serde_json::json!({ "kind": file.kind, "name": file.name, "url": url }))
        }
        _ => None,
    };
    let choice = message.choice().map(|choice| choice.id);
    let listed = Listed { id: &message.id, text: &message.text, after, choice, media };
    let send = Outgoing {
        id: message.id.clone(),
        in_reply_to: String::new(),
        // Strings and numbers always serialize.
        body: serde_json::to_vec(&listed).unwrap_or_default(),
        turn_seq: 0,
        deliver: false,
        keep: LISTED,
    };
    Op::Send { chat: VISITOR_MESSAGES.list_of(&message.chat).room(), send }
}

/// Returns the [`File::id`] of a stored upload.
pub(crate) fn upload_id(id: BlobId) -> String {
    format!("{UPLOAD}{id}")
}

/// Returns the stored file if `file` was uploaded on the chat page.
pub(crate) fn uploaded(file: &File) -> Option<BlobId> {
    file.id.strip_prefix(UPLOAD)?.parse().ok()
}

/// Stores an upload without a file record. The nodes delete it within an hour unless a message refers to it.
pub(crate) async fn keep(store: &dyn Store, id: BlobId, bytes: Bytes) -> Result<(), CommitError> {
    // An older replica finds only files that have a record.
    let group_store = store.group_store().filter(|_| store.supports(Feature::Version12));
    let Some(blobs) = group_store.and_then(|store| store.group().blobs()) else {
        return store.keep_file(bytes).await.map(drop);
    };
    let kept = blobs.keep(store.prefix(), id, bytes).await;
    kept.map_err(|error| CommitError::Unavailable { why: error.why })
}

/// Loads an upload, and gives it a file record if it has none. Returns `None` if it has expired.
pub(crate) async fn attach(store: &dyn Store, id: BlobId) -> Result<Option<Bytes>, String> {
    let recorded = store.file(id).await.map_err(|error| error.to_string())?;
    let blobs = store.group_store().and_then(|store| store.group().blobs());
    let Some(blobs) = blobs.filter(|_| recorded.is_none()) else { return Ok(recorded) };
    let _memory = file_room(UPLOAD_BYTES_MAX).await;
    let found = blobs.load(store.prefix(), id).await.map_err(|error| error.why)?;
    if let Some(bytes) = &found {
        store.keep_file(bytes.clone()).await.map_err(|error| error.to_string())?;
    }
    Ok(found)
}

/// Loads an uploaded file.
pub(crate) async fn load(store: &dyn Store, id: BlobId, max: u64) -> Result<Bytes, FileError> {
    match attach(store, id).await.map_err(|why| FileError::Unavailable { why })? {
        Some(bytes) if bytes.len() as u64 > max => Err(FileError::TooLarge { max }),
        Some(bytes) => Ok(bytes),
        None => Err(FileError::Gone { why: "the upload has expired".to_owned() }),
    }
}
