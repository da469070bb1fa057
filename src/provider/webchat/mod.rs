//! The provider behind the built-in chat page. Messages arrive by `POST`, and replies are listed in
//! the store and pushed to the page.
//!
//! The page remembers the number of the last reply that it showed. Reply numbers are the same on
//! every node, so the page can resume on any node without missing or repeating a reply.
//! [`http::webchat`](crate::http::webchat) serves the page and its stream.

pub(crate) mod checks;
mod guarded;
mod identity;
mod options;
pub(crate) mod previews;
pub(crate) mod quota;
pub(crate) mod visitor;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use super::link::Link;
use super::{
    Capabilities, Delivery, FileError, Preview, Provider, SendError, SentId, Webhook,
    WebhookRequest, WebhookResponse,
};
use crate::content::{File, Platform};
use crate::store::Store;
use crate::types::{ChatAccess, ChatKey};

pub use guarded::GuardedWebchat;
pub(crate) use identity::Grant;
pub use options::ChatPage;

/// The provider's id, which is the `channel` in its chat keys.
pub const CHANNEL: &str = "webchat";

/// The number of replies per chat that remain listed.
pub const LISTED: u32 = 1000;

/// The maximum size of a message's JSON. Up to 1,000 messages are listed for each chat.
pub(crate) const MESSAGE_BYTES_MAX: usize = 32 << 10;

/// Returns the key of a chat's outbox.
pub fn room(chat: &str) -> String {
    ChatKey::new(CHANNEL, chat).to_string()
}

/// The provider for the built-in chat page. See the [module documentation](self).
#[derive(Debug, Clone, Copy, Default)]
pub struct Webchat;

/// The two providers of the chat page differ only in their webhooks.
macro_rules! impl_provider {
    ($page:ty) => {
        #[async_trait]
        impl Provider for $page {
            fn id(&self) -> &str {
                CHANNEL
            }

            fn capabilities(&self) -> Capabilities {
                Capabilities { exclusive_session: false, listed: LISTED, sends: false }
            }

            async fn send(&self, _delivery: &Delivery) -> Result<SentId, SendError> {
                // Being listed is being delivered.
                Ok(SentId::default())
            }

            fn platform(&self) -> Platform {
                Platform::program("the chat page").echoes_button_ids()
            }

            async fn load_file(
                &self,
                _chat: &ChatKey,
                _file: &File,
                _bytes_max: u64,
            ) -> Result<Bytes, FileError> {
                // The bot loads uploads from its store, and asks the provider only for other files.
                let why = "the attachment was not uploaded on the chat page; the sender must upload \
                           it with POST /webchat/files";
                Err(FileError::Unsupported { provider: CHANNEL.to_owned(), why })
            }

            fn preview_interval(&self, _chat: &ChatKey) -> Option<Duration> {
                Some(previews::INTERVAL)
            }

            async fn preview(&self, preview: &Preview<'_>) -> Result<(), SendError> {
                previews::publish(preview);
                Ok(())
            }

            fn webhook(&self) -> Option<Arc<dyn Webhook>> {
                Some(Arc::new(*self))
            }
        }
    };
}

impl_provider!(Webchat);
impl_provider!(GuardedWebchat);

#[async_trait]
impl Webhook for Webchat {
    async fn handle(
        &self,
        request: WebhookRequest,
        link: &Link,
        store: &dyn Store,
    ) -> WebhookResponse {
        Self::with_access(ChatAccess::Open).handle(request, link, store).await
    }

    fn serves_page(&self) -> bool {
        true
    }

    fn exposure(&self) -> Option<String> {
        Self::with_access(ChatAccess::Open).exposure()
    }
}
