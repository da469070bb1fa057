//! Changes messages that were sent.

use serde_json::{Value, json};

use super::account::Telegram;
use super::api::{BotApiError, PATIENCE, send_error};
use super::send::{call, place};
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
        let message = sent.0.parse::<i64>().ok();
        let Some(((chat, _), message)) = place(&delivery.chat.chat).zip(message) else {
            return Ok(None);
        };
        let whose = json!({ "chat_id": chat, "message_id": message });
        let Some(content) = content else {
            return Ok(self.take_away(&whose).await?.then(|| sent.clone()));
        };
        let (method, mut body) = call(content);
        if method == "sendMessage" && content.native.is_none() {
            for (name, value) in
                [("chat_id", &whose["chat_id"]), ("message_id", &whose["message_id"])]
            {
                body[name] = value.clone();
            }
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

    /// Whether the message is gone. Telegram keeps what is older than two days.
    async fn take_away(&self, whose: &Value) -> Result<bool, SendError> {
        match self.call("deleteMessage", whose, PATIENCE).await {
            Ok(_) => Ok(true),
            Err(BotApiError::Said { code: 400, .. }) => Ok(false),
            Err(fault) => Err(send_error(fault)),
        }
    }
}
