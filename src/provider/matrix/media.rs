//! Uploads and downloads files.

use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};

use super::account::Matrix;
use super::api::{ApiError, TIMEOUT, required};
use super::text::without_room_mention;
use crate::content::{File, Media, MediaKind};
use crate::provider::api_client::{Method, Payload, encode};
use crate::provider::{FileError, SendError};

/// Marks an audio file as a voice message (MSC3245).
pub(super) const VOICE: &str = "org.matrix.msc3245.voice";
/// Together with the request that sends the event, this fits into the provider's send timeout.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(85);

/// Returns `server/id` for a valid `mxc://` URI. Any other value could change a request's path.
pub(super) fn path_of(uri: &str) -> Option<&str> {
    let path = uri.strip_prefix("mxc://")?;
    let (server, id) = path.split_once('/')?;
    let consists_of = |part: &str, others: &str| {
        part.contains(|c: char| c.is_ascii_alphanumeric())
            && part.chars().all(|c| c.is_ascii_alphanumeric() || others.contains(c))
    };
    (consists_of(server, ".-:[]") && consists_of(id, "_-")).then_some(path)
}

/// Converts the error of a request that precedes a send. The reply has certainly not arrived.
pub(super) fn before_sending(error: ApiError) -> SendError {
    match error.into() {
        SendError::OutcomeUnknown { why } => SendError::Transport { why },
        error => error,
    }
}

impl Matrix {
    /// Uploads the file if necessary, and adds it to an event that has its caption. Returns the
    /// event's type.
    pub(super) async fn attach(
        &self,
        media: &Media,
        event: &mut Value,
    ) -> Result<&'static str, SendError> {
        let name = media.file_name();
        event["info"] = json!({});
        if let Some(bytes) = media.bytes() {
            let path = format!("/_matrix/media/v3/upload?filename={}", encode(&name));
            let body = Payload::Raw { content_type: media.mime(), bytes: bytes.clone() };
            let uploaded = self.call(Method::POST, &path, body, UPLOAD_TIMEOUT).await;
            let uri = uploaded.and_then(|response| required(&response, "content_uri"));
            event["url"] = uri.map_err(before_sending)?.into();
            event["info"]["size"] = bytes.len().into();
        } else {
            event["url"] = media.id.clone().into();
        }
        if let Some(mime) = media.known_type() {
            event["info"]["mimetype"] = mime.into();
        }
        if let Some((width, height)) = media.details().pixels {
            (event["info"]["w"], event["info"]["h"]) = (width.into(), height.into());
        }
        let name = without_room_mention(&name);
        if event["body"] == "" {
            event["body"] = name.clone().into();
        }
        event["filename"] = name.into();
        event["msgtype"] = match media.kind {
            MediaKind::Photo => "m.image",
            MediaKind::Video => "m.video",
            MediaKind::Audio => "m.audio",
            MediaKind::Voice => {
                event[VOICE] = json!({});
                "m.audio"
            }
            MediaKind::Document => "m.file",
            MediaKind::Sticker => {
                event.as_object_mut().and_then(|fields| fields.remove("msgtype"));
                return Ok("m.sticker");
            }
        }
        .into();
        Ok("m.room.message")
    }

    pub(super) async fn download(&self, file: &File, bytes_max: u64) -> Result<Bytes, FileError> {
        let Some(path) = path_of(&file.id) else {
            return Err(FileError::Gone { why: "its id is not a valid mxc:// URI".to_owned() });
        };
        if file.size.is_some_and(|size| size > bytes_max) {
            return Err(FileError::TooLarge { max: bytes_max });
        }
        let url = format!("{}/_matrix/client/v1/media/download/{path}", self.homeserver);
        let headers = [("authorization", &*self.bearer)];
        let error = match self.client.load(&url, &headers, bytes_max).await {
            Err(error @ (FileError::Gone { .. } | FileError::Unavailable { .. })) => error,
            loaded => return loaded,
        };
        // The error does not include the response, which may point to another location.
        let response =
            self.client.call(Method::GET, &url, &headers, Payload::Nothing, TIMEOUT).await;
        let Ok(response) = response else { return Err(error) };
        match (response.status, response.header("location"), response.json()["errcode"].as_str()) {
            // The target is a CDN, which must not receive the token.
            (300..400, Some(target), _) => self.client.load(target, &[], bytes_max).await,
            // The homeserver predates authenticated media (Matrix 1.11).
            (_, _, Some("M_UNRECOGNIZED")) => {
                let url = format!("{}/_matrix/media/v3/download/{path}", self.homeserver);
                self.client.load(&url, &headers, bytes_max).await
            }
            (_, _, Some("M_TOO_LARGE")) => {
                Err(FileError::Gone { why: "it exceeds the homeserver's size limit".to_owned() })
            }
            _ => Err(error),
        }
    }
}
