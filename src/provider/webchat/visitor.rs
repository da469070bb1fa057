//! The visitor's side of a chat: the messages that the page lists, and the files that they refer to.
//!
//! The messages are stored in an outbox of their own, which is listed and never sent. An outbox numbers its entries,
//! ignores a repeated id, drops its oldest entries and wakes its readers on every node.

use bytes::Bytes;
use serde::Serialize;

use super::LISTED;
use crate::content::{File, Received};
use crate::provider::FileError;
use crate::provider::reply::FILES;
use crate::store::row_kinds::VISITOR_MESSAGES;
use crate::store::{BlobId, Op, Outgoing, Store};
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

/// Loads an uploaded file.
pub(crate) async fn load(store: &dyn Store, id: BlobId, max: u64) -> Result<Bytes, FileError> {
    let found = store.file(id).await;
    match found.map_err(|error| FileError::Unavailable { why: error.to_string() })? {
        Some(bytes) if bytes.len() as u64 > max => Err(FileError::TooLarge { max }),
        Some(bytes) => Ok(bytes),
        None => Err(FileError::Gone { why: "the upload has expired".to_owned() }),
    }
}
