//! Shows streamed answers as message drafts, and receives their stop button.

use std::time::Duration;

use serde_json::Value;
use sha2::{Digest, Sha256};

use super::account::Telegram;
use super::api::{BotApiError, PATIENCE, send_error};
use super::send::{call, place, platform};
use super::topic::Topic;
use crate::content::fit;
use crate::provider::{Preview, SendError};
use crate::types::{ChatKey, Message};

/// The update that a draft's stop button causes.
pub(super) const STOPPED: &str = "stopped_message_generation";
/// Drafts count toward a private chat's rate limit of one message per second.
const INTERVAL: Duration = Duration::from_secs(1);

/// Returns a positive number that is the same on every replica, so that a retry continues the same draft.
fn draft_id(stream: &str) -> u32 {
    let digest = Sha256::digest(stream);
    (u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]]) >> 1).max(1)
}

impl Telegram {
    /// Returns the time between two drafts, if the chat can show them. Only private chats have a positive id.
    pub(super) fn draft_interval(&self, chat: &ChatKey) -> Option<Duration> {
        (self.drafts && place(&chat.chat)?.0 > 0).then_some(INTERVAL)
    }

    pub(super) async fn send_draft(&self, preview: &Preview<'_>) -> Result<(), SendError> {
        // A draft cannot be deleted. It disappears with the final message, or after 30 seconds.
        let is_over = preview.is_finished || preview.is_withdrawn;
        let Some((chat, topic)) = place(&preview.chat.chat).filter(|_| !is_over) else {
            return Ok(());
        };
        // A long answer shows its last message. Telegram shows an empty text as "Thinking…".
        let last = fit(&preview.content(), &platform()).ok().and_then(|mut parts| parts.pop());
        let (_, message) = call(&last.unwrap_or_default());
        let mut body = serde_json::json!({
            "chat_id": chat, "draft_id": draft_id(preview.id), "text": message["text"], "can_stop": true,
        });
        if let Some(entities) = message.get("entities") {
            body["entities"] = entities.clone();
        }
        if let Some(topic) = topic {
            topic.address(&mut body);
        }
        match self.call("sendMessageDraft", &body, PATIENCE).await {
            Ok(_) => Ok(()),
            Err(BotApiError::Said { code: 404, said, .. }) => Err(SendError::Refused {
                why: format!(
                    "{said}: the Bot API server lacks drafts; upgrade it, or turn `drafts` off"
                ),
            }),
            Err(fault) => Err(send_error(fault)),
        }
    }

    /// Returns the stop that a [`STOPPED`] update reports.
    pub(super) fn stop(&self, id: String, stopped: &Value) -> Result<Message, &'static str> {
        let chat = stopped.pointer("/chat/id").and_then(Value::as_i64).ok_or("missing chat id")?;
        let mut chat = self.chat(chat);
        if let Some(thread) = stopped.get("message_thread_id").and_then(Value::as_i64) {
            chat.chat = format!("{}/{}", chat.chat, Topic::Thread(thread));
        }
        Ok(Message::stop(id, chat))
    }
}
