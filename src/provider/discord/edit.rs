//! Changes messages that were sent.

use hyper::Method;
use serde_json::json;

use super::account::Discord;
use super::rest::{NO_ACCESS, PATIENCE, RestError, Route, is_id, send_error};
use super::send::{body, payload};
use crate::content::{Content, Media};
use crate::provider::{Delivery, SendError, SentId};

impl Discord {
    /// Puts this in a message's place, or takes the message away. One that is gone is not changed.
    pub(crate) async fn edit_message(
        &self,
        delivery: &Delivery,
        sent: &SentId,
        content: Option<&Content>,
    ) -> Result<Option<SentId>, SendError> {
        let (channel, message) = (delivery.chat.chat.as_str(), sent.0.as_str());
        if !is_id(channel) || !is_id(message) {
            return Ok(None);
        }
        let path = format!("/channels/{channel}/messages/{message}");
        let route = Route { by: channel, shared: true };
        let edited = match content {
            None => self.call(Method::DELETE, &path, route, None, PATIENCE).await,
            Some(content) => {
                let mut body = body(content);
                // What is not named stays as it was.
                for part in ["embeds", "components"] {
                    if body.get(part).is_none() {
                        body[part] = json!([]);
                    }
                }
                let file =
                    content.media.as_ref().and_then(Media::bytes).map(|_| json!({ "id": 0 }));
                body["attachments"] = file.into_iter().collect();
                self.call(Method::PATCH, &path, route, payload(&body, content), PATIENCE).await
            }
        };
        match edited {
            Ok(_) => Ok(Some(sent.clone())),
            Err(RestError::Said { status: 404, .. }) => Ok(None),
            // A message in a channel that the bot does not see: it was the answer to a command.
            Err(RestError::Said { status: 403, code, .. }) if NO_ACCESS.contains(&code) => Ok(None),
            Err(fault) => Err(send_error(fault)),
        }
    }
}
