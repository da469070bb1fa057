//! The chat page's provider with a chosen [`ChatAccess`], and the routes of its webhook.

use async_trait::async_trait;

use super::checks::check_visitor;
use super::identity::{self, Grant};
use super::{CHANNEL, MESSAGE_BYTES_MAX, Webchat};
use crate::provider::reply::FILES;
use crate::provider::webhook::files;
use crate::provider::webhook::post::{ErrorBody, deliver_post, json, parse_post};
use crate::provider::{Link, Webhook, WebhookRequest, WebhookResponse};
use crate::store::Store;
use crate::types::ChatAccess;

/// The chat page's provider, as returned by [`Webchat::with_access`].
#[derive(Debug, Clone, Copy)]
pub struct GuardedWebchat(ChatAccess);

impl Webchat {
    /// Returns the provider with the given access mode. Plain `Webchat` is [`ChatAccess::Open`].
    ///
    /// With [`ChatAccess::Signed`], the page requests an identity from `POST /webhooks/webchat/identity`, and each
    /// visitor can only read and write the chat of that identity. The signing key is in the bot's store, so an
    /// identity is valid on every replica.
    ///
    /// Programs that use [`botmesh::run`](crate::run()) choose the mode with the `webchat` setting instead.
    ///
    /// ```
    /// use botmesh::provider::ChatAccess;
    /// use botmesh::provider::webchat::Webchat;
    ///
    /// let bot = botmesh::Bot::builder().provider(Webchat::with_access(ChatAccess::Signed));
    /// ```
    pub fn with_access(access: ChatAccess) -> GuardedWebchat {
        GuardedWebchat(access)
    }
}

impl GuardedWebchat {
    /// Delivers a posted message. An error is a response too.
    async fn post(
        &self,
        request: &WebhookRequest,
        link: &Link,
        store: &dyn Store,
    ) -> Result<WebhookResponse, WebhookResponse> {
        if request.body.len() > MESSAGE_BYTES_MAX {
            let why = format!("the body exceeds {MESSAGE_BYTES_MAX} bytes; send a shorter message");
            return Err(ErrorBody::new("too_large", why).at(413));
        }
        let grant = Grant::of(request.bearer(), self.0, store).await?;
        let message = parse_post(CHANNEL, &request.body)?;
        grant.check(&message.chat.chat, message.chat.participant.as_deref())?;
        check_visitor(link, store, &message).await?;
        Ok(deliver_post(message, link).await)
    }
}

#[async_trait]
impl Webhook for GuardedWebchat {
    async fn handle(
        &self,
        request: WebhookRequest,
        link: &Link,
        store: &dyn Store,
    ) -> WebhookResponse {
        let not_found = |message| ErrorBody::new("not_found", message).at(404);
        match (request.method.as_str(), request.path.trim_matches('/')) {
            _ if self.0 == ChatAccess::Off => not_found("the chat page is turned off"),
            ("POST", "" | "messages") => {
                self.post(&request, link, store).await.unwrap_or_else(|response| response)
            }
            ("POST", "identity") if self.0 == ChatAccess::Signed => {
                let issued = identity::issue(store).await;
                issued.map_or_else(|response| response, |identity| json(200, &identity))
            }
            ("GET", path) if path.starts_with(FILES) => {
                files::file(&path[FILES.len()..], store).await
            }
            _ => not_found("route not found; POST {id, chat, text} to /webhooks/webchat"),
        }
    }

    fn serves_page(&self) -> bool {
        true
    }

    fn exposure(&self) -> Option<String> {
        let warning = "the chat page is open: anyone who knows a chat id can read and write that chat; set \
                       webchat = \"signed\" or \"off\" (in code: Webchat::with_access)";
        (self.0 == ChatAccess::Open).then(|| warning.to_owned())
    }

    fn page_access(&self) -> ChatAccess {
        self.0
    }
}
