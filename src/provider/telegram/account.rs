//! The bot's account at Telegram and its settings.

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::Value;

use super::api;
use super::api::BotApiError;
use crate::provider::api_client::ApiClient;
use crate::provider::batch::BadItem;
use crate::provider::link::{Link, Notice};
use crate::provider::signature::Secret;
use crate::provider::{Closed, ProviderError};
use crate::types::ChatKey;

/// Where the Bot API is, unless said otherwise.
pub(super) const API: &str = "https://api.telegram.org";
/// How often it is tried to set the webhook, each time after the wait that is asked for.
const SET_TRIES_MAX: u32 = 10;
/// The age in seconds up to which a webhook error can explain pending updates.
const RECENT_ERROR_S: u64 = 600;

fn now_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// Returns the bot that a command names, as in `/order@shop_bot`.
pub(super) fn addressee(message: &Value) -> Option<&str> {
    let text = message.get("text").or_else(|| message.get("caption"))?.as_str()?;
    Some(text.strip_prefix('/')?.split_whitespace().next()?.split_once('@')?.1)
}

/// A Telegram provider. See the [module documentation](crate::provider::telegram) for details.
/// Cheap to clone.
#[derive(Clone)]
pub struct Telegram {
    pub(crate) id: String,
    pub(crate) token: Arc<str>,
    pub(crate) base_url: String,
    /// Its address and secret token, where updates come by webhook.
    pub(crate) webhook: Option<(String, Secret)>,
    /// How long a question for updates may stay open, in seconds.
    pub(crate) poll_s: u64,
    /// Whether what is posted in channels makes turns.
    pub(crate) channel_posts: bool,
    /// Whether streamed answers in private chats are shown as drafts.
    pub(crate) drafts: bool,
    /// Messages it may send a second.
    pub(crate) per_second: u32,
    pub(crate) client: ApiClient,
    /// Its user name, once Telegram has told it: commands may say for whom they are.
    pub(crate) name: Arc<OnceLock<String>>,
    /// Whether it hears all that is said in groups, once Telegram has told it.
    pub(crate) hears_all: Arc<OnceLock<bool>>,
}

impl fmt::Debug for Telegram {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The token is a secret, and whoever has it is the bot.
        f.debug_struct("Telegram").field("id", &self.id).finish_non_exhaustive()
    }
}

impl Telegram {
    /// Creates a provider with the given id and bot token. It uses long polling by default.
    pub fn new(id: impl Into<String>, token: impl Into<Arc<str>>) -> Self {
        Self {
            id: id.into(),
            token: token.into(),
            base_url: API.to_owned(),
            webhook: None,
            poll_s: 50,
            channel_posts: false,
            drafts: false,
            per_second: 30,
            client: ApiClient::new(),
            name: Arc::default(),
            hears_all: Arc::default(),
        }
    }

    /// Receives updates by webhook instead of long polling.
    ///
    /// The provider registers `url` with Telegram; it must point to this bot's `/webhooks/{id}`.
    /// Telegram sends `secret_token` with every request. The token must have 1 to 256 characters
    /// from `A–Z a–z 0–9 _ -`.
    #[must_use]
    pub fn webhook(mut self, url: impl Into<String>, secret_token: Secret) -> Self {
        self.webhook = Some((url.into(), secret_token));
        self
    }

    /// Sets the base URL of the Bot API, for a local Bot API server or a mock.
    ///
    /// A server that runs with `--local` stores incoming files on its disk. To download them, mount
    /// its working directory at the same path on every replica.
    #[must_use]
    pub fn base_url(mut self, url: impl Into<String>) -> Self {
        self.base_url = url.into().trim_end_matches('/').to_owned();
        self
    }

    /// Sets the long-polling timeout. Defaults to 50 seconds. This also limits how long a frozen
    /// replica's last poll can interfere with the replica that takes over.
    #[must_use]
    pub fn poll_seconds(mut self, seconds: u64) -> Self {
        self.poll_s = seconds;
        self
    }

    /// Also handles posts in channels that the bot administers, as messages of kind `channel_post`.
    /// Replies appear below the post and are visible to all subscribers.
    #[must_use]
    pub fn channel_posts(mut self) -> Self {
        self.channel_posts = true;
        self
    }

    /// Shows [streamed answers](crate::Ctx::stream) in private chats as Telegram's message drafts,
    /// which have a stop button. By default, the bot sends a message and edits it.
    #[must_use]
    pub fn drafts(mut self) -> Self {
        self.drafts = true;
        self
    }

    /// Sets the maximum number of messages sent per second. Defaults to 30, Telegram's limit
    /// without paid broadcasts.
    ///
    /// Each private chat is also limited to an average of one message per second, and each group to
    /// 20 per minute. In webhook mode, the limit is divided among the replicas. Zero disables rate
    /// limiting, which is intended for servers other than Telegram's.
    #[doc(alias("rate limit"))]
    #[must_use]
    pub fn per_second(mut self, messages: u32) -> Self {
        self.per_second = messages;
        self
    }

    /// Returns the key of a private chat, or of a group as a whole.
    pub fn chat(&self, chat: i64) -> ChatKey {
        ChatKey::new(&self.id, chat.to_string())
    }

    /// Requests the bot's username in the background.
    pub(crate) fn learn_name(&self) {
        let telegram = self.clone();
        tokio::spawn(async move {
            if let Err(fault) = telegram.fetch_name().await {
                tracing::debug!(provider = %telegram.id, %fault, "failed to get the bot's username");
            }
        });
    }

    async fn fetch_name(&self) -> Result<(), BotApiError> {
        if self.name.get().is_none() {
            let me = self.call("getMe", None, api::PATIENCE).await?;
            let all = me.get("can_read_all_group_messages").and_then(Value::as_bool);
            self.hears_all.get_or_init(|| all == Some(true));
            if let Some(name) = me.get("username").and_then(Value::as_str) {
                self.name.get_or_init(|| name.to_owned());
            }
        }
        Ok(())
    }

    /// Waits for the bot's username if one of `updates` has a command or mention that may name it. After an
    /// error, the updates must be redelivered.
    pub(crate) async fn require_name(&self, updates: &[Value]) -> Result<(), String> {
        let names_bot = |update: &Value| {
            let message = update.get("message").or_else(|| update.get("channel_post"));
            message.is_some_and(super::entities::needs_name)
        };
        if self.name.get().is_some() || !updates.iter().any(names_bot) {
            return Ok(());
        }
        match self.fetch_name().await {
            // A mock server may not implement the method, and a retry would not change that.
            Ok(()) | Err(BotApiError::Said { code: 400 | 404, .. }) => Ok(()),
            Err(fault) => {
                let why = format!("failed to get the bot's username: {fault}");
                tracing::warn!(provider = %self.id, %why, "cannot handle commands and mentions until the bot's username is known; retrying");
                Err(why)
            }
        }
    }

    /// Returns the time of the last webhook error, which Telegram retains after later successes. If
    /// the request fails, returns the current time.
    pub(crate) async fn last_webhook_error(&self) -> u64 {
        match self.call("getWebhookInfo", None, api::PATIENCE).await {
            Ok(info) => info.get("last_error_date").and_then(Value::as_u64).unwrap_or_default(),
            Err(_) => now_s(),
        }
    }

    /// Looks now and then whether Telegram still reaches the webhook, until it is told otherwise.
    pub(crate) async fn watch_webhook(
        &self,
        url: &str,
        secret: &Secret,
        link: &Link,
        old_error: u64,
    ) -> Closed {
        let mut failed_at = 0;
        loop {
            tokio::time::sleep(Duration::from_secs(self.poll_s)).await;
            let info = match self.call("getWebhookInfo", None, api::PATIENCE).await {
                Ok(info) => info,
                Err(BotApiError::Said { code: 401 | 404, .. }) => return Closed::Unlinked,
                Err(fault) => {
                    tracing::debug!(
                        provider = %self.id,
                        %fault,
                        "failed to check the webhook's status"
                    );
                    continue;
                }
            };
            let bad = |why: String| {
                link.connected(&self.id, false);
                let at = "getWebhookInfo".to_owned();
                link.notice(&self.id, Notice::Bad(BadItem { at, why }));
            };
            let set = info.get("url").and_then(Value::as_str).unwrap_or_default();
            if set != url {
                bad("another program changed or removed this bot's webhook; registering it again"
                    .to_owned());
                if let Err(error) = self.set_webhook(url, secret).await {
                    tracing::warn!(
                        provider = %self.id, %error,
                        "failed to register the webhook with Telegram; retrying at the next check"
                    );
                    continue;
                }
            }
            let last = info.get("last_error_date").and_then(Value::as_u64).unwrap_or_default();
            let waiting =
                info.get("pending_update_count").and_then(Value::as_u64).unwrap_or_default();
            // An error from before the start counts only if it still holds up updates.
            let persists = waiting > 0 && now_s().saturating_sub(last) < RECENT_ERROR_S;
            if last > failed_at && (last > old_error || persists) {
                failed_at = last;
                let said = info.get("last_error_message").and_then(Value::as_str);
                bad(format!(
                    "Telegram cannot deliver to the webhook: {}; {waiting} updates are pending",
                    said.unwrap_or("no reason given"),
                ));
                continue;
            }
            link.connected(&self.id, true);
        }
    }

    /// Tells Telegram where the webhook is.
    pub(crate) async fn set_webhook(
        &self,
        url: &str,
        secret: &Secret,
    ) -> Result<(), ProviderError> {
        let asked = serde_json::json!({
            "url": url,
            "secret_token": secret.text(),
            "allowed_updates": self.allowed(),
        });
        for _ in 0..SET_TRIES_MAX {
            match self.call("setWebhook", Some(&asked), api::PATIENCE).await {
                Ok(_) => return Ok(()),
                // It is taken once a second, and other replicas set it, too.
                Err(BotApiError::Said { retry_after: Some(wait), .. }) => {
                    tokio::time::sleep(wait).await
                }
                Err(fault) => {
                    return Err(ProviderError {
                        provider: self.id.clone(),
                        why: fault.to_string(),
                    });
                }
            }
        }
        let why = format!(
            "failed to register the webhook in {SET_TRIES_MAX} attempts because of rate \
                 limiting"
        );
        Err(ProviderError { provider: self.id.clone(), why })
    }
}
