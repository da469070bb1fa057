//! Reads the cause and the affected reply from a WhatsApp status of type `failed`.

use serde_json::Value;

use super::graph::WINDOW_CLOSED;
use super::unpack::{list, text};
use crate::provider::{DeliveryFailure, Receipt, SendError};
use crate::types::ChatKey;

/// Returns the failure that `status` reports, if any. `receipt` was made from the same status.
pub(super) fn from_status(
    status: &Value,
    account: &str,
    receipt: &Receipt,
) -> Option<DeliveryFailure> {
    let mut failure = DeliveryFailure::from_receipt(receipt)?;
    if let Some((error, why)) = list(status, "errors").first().zip(receipt.why.as_ref()) {
        let why = match text(&error["error_data"], "details") {
            Some(details) => format!("{why} ({details})"),
            None => why.clone(),
        };
        let is_closed =
            error["code"].as_u64().is_some_and(|code| WINDOW_CLOSED.contains(&(code, 0)));
        failure.error =
            if is_closed { SendError::WindowClosed { why } } else { SendError::Refused { why } };
    }
    if let Some(reply) = text(status, "biz_opaque_callback_data") {
        // A status can name the user differently than the send did, and never names a participant.
        let is_ours = |chat: &ChatKey| {
            chat.channel == receipt.chat.channel
                && chat.chat.split_once('/').is_some_and(|(owner, _)| owner == account)
        };
        // A reply's id starts with its chat's key, which can itself contain a slash.
        let mut keys =
            reply.match_indices('/').take(2).filter_map(|(at, _)| reply[..at].parse().ok());
        if let Some(chat) = keys.find(is_ours) {
            failure.chat = chat;
            failure.tracking_id = Some(reply.to_owned());
        }
    }
    Some(failure)
}
