//! Uploads and downloads files (guarantee SL6).

use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::account::{Place, Slack};
use super::api::{ApiError, TIMEOUT, required};
use super::blocks::blocks;
use super::event::text;
use super::send::Sent;
use crate::content::{Content, File, Media};
use crate::provider::api_client::{Method, Payload};
use crate::provider::{FileError, SendError, SentId};

/// The longest wait for an uploaded file to appear in the chat.
const SHARE_TIMEOUT: Duration = Duration::from_secs(15);
const SHARE_CHECK_MIN: Duration = Duration::from_millis(250);
const SHARE_CHECK_MAX: Duration = Duration::from_secs(2);

impl Slack {
    pub(super) async fn upload(
        &self,
        place: Place<'_>,
        content: &Content,
        media: &Media,
        bytes: &Bytes,
    ) -> Result<SentId, SendError> {
        let name = media.file_name();
        let file = self.transfer(&name, bytes).await.map_err(|error| match error {
            // A file is invisible until it is shared, so a retry cannot cause a duplicate.
            SendError::OutcomeUnknown { why } => SendError::Transport { why },
            error => error,
        })?;
        let files = json!([{ "id": file, "title": name }]).to_string();
        let caption = Some(blocks(content)).filter(|blocks| !blocks.is_empty());
        let caption = caption.map(|blocks| Value::from(blocks).to_string());
        // Only `channels` accepts a user's id.
        let field = if place.channel.starts_with(['U', 'W']) { "channels" } else { "channel_id" };
        let mut form = vec![("files", files.as_str()), (field, place.channel)];
        form.extend(place.thread.map(|thread| ("thread_ts", thread)));
        form.extend(caption.as_deref().map(|blocks| ("blocks", blocks)));
        self.call("files.completeUploadExternal", Payload::UrlEncoded(&form)).await?;
        // The file has been sent, so an error would cause a duplicate.
        let shared = match timeout(SHARE_TIMEOUT, self.until_shared(&file)).await {
            Ok(shared) => shared.map_err(|error| error.to_string()),
            Err(elapsed) => Err(elapsed.to_string()),
        };
        let (channel, ts) = shared.unwrap_or_else(|error| {
            tracing::warn!(provider = %self.id, %error, "failed to confirm that Slack shows a file; the next reply may appear before it");
            Default::default()
        });
        Ok(Sent { channel: &channel, ts: &ts, file: &file }.id())
    }

    /// Uploads a file's contents, and returns its id.
    async fn transfer(&self, name: &str, bytes: &Bytes) -> Result<String, SendError> {
        let length = bytes.len().to_string();
        let form = [("filename", name), ("length", &length)];
        let slot = self.call("files.getUploadURLExternal", Payload::UrlEncoded(&form)).await?;
        let url = required(&slot, "upload_url")?;
        // The URL authorizes the upload, so the token is not sent.
        let body = Payload::Raw { content_type: "application/octet-stream", bytes: bytes.clone() };
        let response = self.client.call(Method::POST, &url, &[], body, TIMEOUT).await?;
        if response.status != 200 {
            let why = format!("the upload failed with status {}", response.status);
            return Err(SendError::Transport { why });
        }
        Ok(required(&slot, "file_id")?)
    }

    /// Returns the channel and timestamp of a file's message, which Slack posts after it has scanned the file.
    async fn until_shared(&self, file: &str) -> Result<(String, String), ApiError> {
        let mut wait = SHARE_CHECK_MIN;
        loop {
            let info = self.file_info(file).await?;
            let share = |scope: &str| info["shares"][scope].as_object()?.iter().next();
            if let Some((channel, messages)) = share("public").or_else(|| share("private")) {
                return Ok((channel.clone(), required(&messages[0], "ts")?));
            }
            sleep(wait).await;
            wait = SHARE_CHECK_MAX.min(wait * 2);
        }
    }

    async fn file_info(&self, file: &str) -> Result<Value, ApiError> {
        Ok(self.call("files.info", Payload::UrlEncoded(&[("file", file)])).await?["file"].take())
    }

    /// Requests the URL first, because an event from a shared channel contains only the file's id.
    pub(super) async fn download(&self, file: &File, bytes_max: u64) -> Result<Bytes, FileError> {
        if file.size.is_some_and(|size| size > bytes_max) {
            return Err(FileError::TooLarge { max: bytes_max });
        }
        let info = self.file_info(&file.id).await.map_err(|error| {
            let why = error.to_string();
            if error.is(&["file_not_found", "file_deleted", "not_visible"]) {
                FileError::Gone { why }
            } else if error.is(&["missing_scope", "access_denied"]) {
                FileError::NotAllowed { address: "Slack".to_owned(), why }
            } else {
                FileError::Unavailable { why }
            }
        })?;
        let url = text(&info, "url_private_download").or_else(|| text(&info, "url_private"));
        let url = url.ok_or_else(|| FileError::Gone { why: "Slack returned no URL".to_owned() })?;
        if !self.is_slack_url(url, "files") {
            let host = url.parse::<hyper::Uri>().ok().and_then(|uri| Some(uri.host()?.to_owned()));
            let why = "the file is stored outside Slack; ask the user to upload it".to_owned();
            return Err(FileError::NotAllowed { address: host.unwrap_or_default(), why });
        }
        let bearer = format!("Bearer {}", self.token);
        let bytes = self.client.load(url, &[("authorization", &bearer)], bytes_max).await?;
        // Slack responds with its login page if it does not accept the token.
        let is_page = bytes.get(..15).is_some_and(|b| b.eq_ignore_ascii_case(b"<!DOCTYPE html>"));
        if is_page && info["size"].as_u64().is_some_and(|size| size != bytes.len() as u64) {
            let why = "Slack returned a web page instead of the file; check that the app has the \
                       scope files:read, and is a member of the channel";
            return Err(FileError::NotAllowed { address: "Slack".into(), why: why.into() });
        }
        Ok(bytes)
    }
}
