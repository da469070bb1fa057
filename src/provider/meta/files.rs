//! Files: what the bot says is given to Meta first, and said by the id it gets; what users sent is asked for
//! by its id.

use bytes::Bytes;
use hyper::Method;
use serde_json::{Value, json};

use super::graph::{PATIENCE, fault};
use super::rules::upload_type;
use super::send::attachment;
use super::{Meta, Surface, Token};
use crate::content::{Content, File};
use crate::provider::api_client::Form;
use crate::provider::{FileError, SendError};
use crate::types::ChatKey;

impl Meta {
    /// The content with what Meta calls its file; `None` where it has none of the author's own.
    pub(crate) async fn upload(
        &self,
        (account, token): (&str, &Token),
        content: &Content,
    ) -> Result<Option<Content>, SendError> {
        let Some((media, bytes)) = content.media.as_ref().and_then(|one| Some((one, one.bytes()?)))
        else {
            return Ok(None);
        };
        let (path, form, id) = match self.surface {
            Surface::WhatsApp => {
                let mime = upload_type(media);
                let form = Form::new().text("messaging_product", "whatsapp").text("type", &mime);
                ("media", form.file_as("file", media, &mime, bytes), "id")
            }
            Surface::Messenger | Surface::Instagram => {
                let kind = attachment(media.kind);
                let said =
                    json!({ "attachment": { "type": kind, "payload": { "is_reusable": true } } });
                let form = Form::new().text("message", &said.to_string());
                ("message_attachments", form.file("filedata", media, bytes), "attachment_id")
            }
        };
        let url = format!("{}/{account}/{path}", self.base_url);
        let bearer = token.bearer();
        let headers = [("authorization", bearer.as_str())];
        let answer = self.client.call(Method::POST, &url, &headers, form, PATIENCE).await;
        // Nothing is said by it: whatever came of it, it may be done again.
        let again = |error: SendError| match error {
            SendError::OutcomeUnknown { why } => SendError::Transport { why },
            error => error,
        };
        let answer = answer.map_err(|error| again(error.into()))?;
        let said = answer.json();
        match said.get(id).and_then(Value::as_str) {
            Some(id) if (200..300).contains(&answer.status) => {
                let mut uploaded = content.clone();
                uploaded.media = Some(media.with_id(id));
                Ok(Some(uploaded))
            }
            _ => Err(again(fault(&answer, &said))),
        }
    }

    /// WhatsApp names files by ids, and says where one is when it is asked; the others say it at once.
    pub(crate) async fn load(
        &self,
        chat: &ChatKey,
        file: &File,
        bytes_max: u64,
    ) -> Result<Bytes, FileError> {
        if self.surface != Surface::WhatsApp {
            return self.client.load(&file.id, &[], bytes_max).await;
        }
        let account = chat.chat.split('/').next().unwrap_or_default();
        let unknown = || FileError::Gone { why: format!("no token for account {account}") };
        let bearer = self.accounts.get(account).ok_or_else(unknown)?.bearer();
        let headers = [("authorization", bearer.as_str())];
        let url = format!("{}/{}", self.base_url, file.id);
        let unavailable = |why: String| FileError::Unavailable { why };
        let answer = self.client.call(Method::GET, &url, &headers, None, PATIENCE).await;
        let answer = answer.map_err(|error| unavailable(error.to_string()))?;
        let said = answer.json();
        let Some(url) = said.get("url").and_then(Value::as_str) else {
            let why = fault(&answer, &said).to_string();
            return Err(match answer.status {
                400 | 404 => FileError::Gone { why },
                _ => unavailable(why),
            });
        };
        if said.get("file_size").and_then(Value::as_u64).is_some_and(|size| size > bytes_max) {
            return Err(FileError::TooLarge { max: bytes_max });
        }
        self.client.load(url, &headers, bytes_max).await
    }
}
