//! Changes messages that were sent.

use hyper::Method;
use serde_json::{Value, json};

use super::account::Discord;
use super::answerable::StoredInteraction;
use super::rest::{NO_ACCESS, PATIENCE, RestError, Route, is_id, send_error};
use super::send::{body, payload};
use crate::content::{Content, Media};
use crate::provider::{Delivery, SendError, SentId};

/// Discord's name for the response to an interaction.
pub(super) const ORIGINAL: &str = "@original";

impl Discord {
    /// Edits or deletes a message. Returns `None` if the message is gone or out of reach.
    pub(crate) async fn edit_message(
        &self,
        delivery: &Delivery,
        sent: &SentId,
        content: Option<&Content>,
    ) -> Result<Option<SentId>, SendError> {
        let (channel, message) = (delivery.chat.chat.as_str(), sent.0.as_str());
        if message == ORIGINAL {
            return self.edit_response(delivery, sent, content).await;
        }
        if !is_id(channel) || !is_id(message) {
            return Ok(None);
        }
        let path = format!("/channels/{channel}/messages/{message}");
        let by = format!("{} {channel}", if content.is_some() { "edit" } else { "delete" });
        let route = Route { by: &by, shared: true };
        match self.change(&path, route, content).await {
            Ok(_) => Ok(Some(sent.clone())),
            Err(RestError::Said { status: 404, .. }) => Ok(None),
            // A message in a channel that the bot cannot see is the response to a command.
            Err(RestError::Said { status: 403, code, .. }) if NO_ACCESS.contains(&code) => {
                self.edit_response(delivery, sent, content).await
            }
            Err(fault) => Err(send_error(fault)),
        }
    }

    /// Edits or deletes a message with the token of the interaction that caused the delivery.
    async fn edit_response(
        &self,
        delivery: &Delivery,
        sent: &SentId,
        content: Option<&Content>,
    ) -> Result<Option<SentId>, SendError> {
        let Some(asked) = self.asked(&delivery.in_reply_to).await? else { return Ok(None) };
        let path = format!("/webhooks/{}/{}/messages/{}", asked.application, asked.token, sent.0);
        let route = Route { by: &asked.token, shared: false };
        let edited = match self.change(&path, route, content).await {
            Ok(_) => Some(sent.clone()),
            Err(RestError::Said { status: 401 | 403 | 404, .. }) => None,
            Err(fault) => return Err(send_error(fault)),
        };
        if sent.0 == ORIGINAL {
            // Later replies are regular messages.
            self.write(&StoredInteraction { answers: false, ..asked }).await?;
        }
        Ok(edited)
    }

    async fn change(
        &self,
        path: &str,
        route: Route<'_>,
        content: Option<&Content>,
    ) -> Result<Value, RestError> {
        let Some(content) = content else {
            return self.call(Method::DELETE, path, route, None, PATIENCE).await;
        };
        let mut body = body(content);
        // An omitted field would keep its old value.
        for part in ["embeds", "components"] {
            if body.get(part).is_none() {
                body[part] = json!([]);
            }
        }
        if body["embeds"].get(0).is_some() && body.get("flags").is_none() {
            // The old message may have been Markdown, whose flag hides all embeds.
            body["flags"] = 0.into();
        }
        let file = content.media.as_ref().and_then(Media::bytes).map(|_| json!({ "id": 0 }));
        body["attachments"] = file.into_iter().collect();
        self.call(Method::PATCH, path, route, payload(&body, content), PATIENCE).await
    }
}
