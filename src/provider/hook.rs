//! The interface between a provider's webhook and the HTTP server that mounts it.

use std::sync::Arc;

use async_trait::async_trait;

use super::exchange::{BodyStream, WebhookRequest, WebhookResponse};
use super::link::Link;
use crate::types::ChatAccess;

/// The handler for a provider's webhook. It does not depend on an HTTP framework, so it can be
/// mounted in any server.
#[async_trait]
pub trait Webhook: Send + Sync + 'static {
    /// Handles one request. Use `link` to deliver messages to the bot, and `store` to read its
    /// data.
    async fn handle(
        &self,
        request: WebhookRequest,
        link: &Link,
        store: &dyn crate::store::Store,
    ) -> WebhookResponse;

    /// Handles one request like [`Webhook::handle`], but may return the rest of a long body as a
    /// stream. Botmesh's routers call this method, and a wrapper should forward it. The default
    /// calls `handle`.
    async fn handle_streaming(
        &self,
        request: WebhookRequest,
        link: &Link,
        store: &Arc<dyn crate::store::Store>,
    ) -> (WebhookResponse, Option<BodyStream>) {
        (self.handle(request, link, &**store).await, None)
    }

    /// Describes what unauthenticated clients can do through this provider, and how to prevent it.
    /// The text is logged at startup if the listener may be reachable from other machines. Defaults
    /// to `None`.
    fn exposure(&self) -> Option<String> {
        None
    }

    /// Returns the mode in which the chat page is served, if this is the chat page's webhook.
    #[doc(hidden)]
    fn page_access(&self) -> ChatAccess {
        ChatAccess::Open
    }

    /// Returns `true` if the chat page may deliver messages for this provider without calling the webhook.
    #[doc(hidden)]
    fn serves_page(&self) -> bool {
        false
    }

    /// Returns this webhook with the `webhook_replies` setting applied, if the setting applies to it.
    #[doc(hidden)]
    fn with_reply_list(&self, _access: ChatAccess) -> Option<Arc<dyn Webhook>> {
        None
    }
}
