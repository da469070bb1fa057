//! Sends typing indicators and read receipts.
//!
//! A chat's key holds a phone number if one is known, but WhatsApp matches a receipt by the address that the message
//! came from, which may be an anonymous id (LID). Gestures therefore use that address.

use whatsapp_rust::Client;
use whatsapp_rust::wacore_binary::{Jid, JidExt};

use super::inbound::Origin;
use crate::provider::{Gesture, SendError};
use crate::types::Message;

/// Sends a gesture for `message`. Reactions are not supported.
pub(super) async fn send(
    client: &Client,
    message: &Message,
    gesture: &Gesture,
) -> Result<(), SendError> {
    let sent = match (gesture, Origin::of(message)) {
        (Gesture::Typing, origin) => {
            let chat = origin.map(|one| if one.chat.is_group() { one.chat } else { one.sender });
            let Some(chat) = chat.or_else(|| message.chat.chat.parse::<Jid>().ok()) else {
                return Ok(());
            };
            client.chatstate().send_composing(&chat).await.map_err(|error| error.to_string())
        }
        (Gesture::Read, Some(Origin { chat, sender, id })) => {
            // In a group or a broadcast list, WhatsApp ignores a receipt that does not name the sender.
            let participant = (sender != chat).then_some(&sender);
            client.mark_as_read(&chat, participant, &[id]).await.map_err(|error| error.to_string())
        }
        _ => Ok(()),
    };
    sent.map_err(|why| SendError::Transport { why })
}
