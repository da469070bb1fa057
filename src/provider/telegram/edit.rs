//! Changes messages that were sent.

use serde_json::json;

use super::account::Telegram;
use super::api::{BotApiError, PATIENCE, send_error};
use super::send::{call, message_ids, place};
use crate::content::Content;
use crate::provider::{Delivery, SendError, SentId};

/// What Telegram says to an edit that changes nothing: it was made before.
const SAME: &str = "message is not modified";

impl Telegram {
    /// Edits the text of a message, or deletes the message. Returns `None` for other content and for a message
    /// that cannot be edited. The bot then sends a new message before it deletes the old one.
    pub(crate) async fn edit_message(
        &self,
        delivery: &Delivery,
        sent: &SentId,
        content: Option<&Content>,
    ) -> Result<Option<SentId>, SendError> {
        let Some((chat, _)) = place(&delivery.chat.chat) else { return Ok(None) };
        let messages = message_ids(sent);
        let Some(content) = content else {
            return Ok(self.delete_messages(chat, &messages).await?.then(|| sent.clone()));
        };
        let [message] = messages[..] else { return Ok(None) };
        let (method, mut body) = call(content);
        if method == "sendMessage" && content.native.is_none() {
            (body["chat_id"], body["message_id"]) = (chat.into(), message.into());
            match self.call("editMessageText", &body, PATIENCE).await {
                Ok(_) => return Ok(Some(sent.clone())),
                Err(BotApiError::Said { said, .. }) if said.contains(SAME) => {
                    return Ok(Some(sent.clone()));
                }
                Err(BotApiError::Said { code: 400, .. }) => {}
                Err(fault) => return Err(send_error(fault)),
            }
        }
        Ok(None)
    }

    /// Returns whether the messages were deleted. Telegram does not delete messages older than two days.
    async fn delete_messages(&self, chat: i64, messages: &[i64]) -> Result<bool, SendError> {
        let (method, body) = match messages {
            [] => return Ok(false),
            [message] => ("deleteMessage", json!({ "chat_id": chat, "message_id": message })),
            _ => ("deleteMessages", json!({ "chat_id": chat, "message_ids": messages })),
        };
        match self.call(method, &body, PATIENCE).await {
            Ok(_) => Ok(true),
            Err(BotApiError::Said { code: 400, .. }) => Ok(false),
            Err(fault) => Err(send_error(fault)),
        }
    }
}
