//! What was attached to a mail: kept beside the rows of the store, since a mailbox is read once.

use bytes::Bytes;

use super::account::Email;
use super::incoming::IncomingMail;
use crate::content::{File, MediaKind, Received};
use crate::provider::link::Link;
use crate::provider::{DeliverError, FileError};
use crate::types::Message;

/// The message of a mail, once its files are kept. It holds the first; all are in `extra.attachments`.
pub(crate) async fn kept(link: &Link, said: IncomingMail) -> Result<Message, DeliverError> {
    let IncomingMail { mut message, files, .. } = said;
    let mut first = None;
    for (n, bytes) in files.into_iter().enumerate() {
        let size = bytes.len() as u64;
        let Some(id) = link.keep_file(bytes).await? else { break };
        let told = &mut message.extra["attachments"][n];
        told["id"] = id.to_string().into();
        if first.is_none() && told["decoration"] != true {
            let text = |field: &str| told[field].as_str().map(str::to_owned);
            let (mime, name) = (text("type"), text("name"));
            let kind = match mime.as_deref().and_then(|mime| mime.split('/').next()) {
                Some("image") => MediaKind::Photo,
                Some("video") => MediaKind::Video,
                Some("audio") => MediaKind::Audio,
                _ => MediaKind::Document,
            };
            first = Some(File { mime, name, size: Some(size), ..File::new(kind, id.to_string()) });
        }
    }
    Ok(match first {
        Some(file) => message.with_received(&Received::File(file)),
        None => message,
    })
}

impl Email {
    pub(crate) async fn load(&self, file: &File, bytes_max: u64) -> Result<Bytes, FileError> {
        if file.size.is_some_and(|size| size > bytes_max) {
            return Err(FileError::TooLarge { max: bytes_max });
        }
        let gone = || FileError::Gone { why: "the attachment is no longer stored".to_owned() };
        let unavailable = |why: String| FileError::Unavailable { why };
        let link = self.link.lock().clone();
        let link = link.ok_or_else(|| unavailable("the bot has not started".to_owned()))?;
        let found = link.file(file.id.parse().map_err(|_| gone())?).await;
        found.map_err(|error| unavailable(error.to_string()))?.ok_or_else(gone)
    }
}
