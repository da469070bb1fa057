//! The bot's account at Discord and its settings.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::answerable::Interactions;
use super::limits::Limits;
use crate::provider::api_client::ApiClient;
use crate::provider::link::Link;
use crate::types::ChatKey;

/// Where the API is, unless said otherwise.
const API: &str = "https://discord.com/api/v10";
/// Between two identifies, at least: what Discord asks for.
const IDENTIFY_EVERY: Duration = Duration::from_secs(5);

/// Gateway intents, which select the events that a bot receives. See [`Discord::intents`].
pub mod intents {
    /// Guilds, their channels and threads.
    pub const GUILDS: u64 = 1;
    /// Messages in guild channels.
    pub const GUILD_MESSAGES: u64 = 1 << 9;
    /// Direct messages.
    pub const DIRECT_MESSAGES: u64 = 1 << 12;
    /// The content of messages. Enable this intent in Discord's developer portal. Without it, a bot
    /// in a guild receives the content only of messages that mention it.
    pub const MESSAGE_CONTENT: u64 = 1 << 15;
}

/// A Discord provider. See the [module documentation](crate::provider::discord) for details. Clones
/// are handles to the same provider.
#[derive(Clone)]
pub struct Discord {
    pub(crate) id: String,
    pub(crate) token: Arc<str>,
    pub(crate) base_url: String,
    pub(crate) intents: u64,
    pub(crate) identify_every: Duration,
    pub(crate) per_second: u32,
    pub(crate) client: ApiClient,
    pub(crate) limits: Arc<Limits>,
    pub(crate) interactions: Arc<Interactions>,
    /// For each role that has been mentioned, whether it is the bot's. A role never changes its bot.
    pub(crate) roles: Arc<Mutex<HashMap<String, bool>>>,
    /// The link of the last run, for what is sent.
    pub(crate) link: Arc<Mutex<Option<Link>>>,
    /// The intents that Discord rejected with a close code that forbids reconnecting, and the reason.
    pub(crate) rejected: Arc<Mutex<Option<(u64, &'static str)>>>,
}

impl fmt::Debug for Discord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The token is a secret, and whoever has it is the bot.
        f.debug_struct("Discord").field("id", &self.id).finish_non_exhaustive()
    }
}

impl Discord {
    /// Creates a provider with the given id and bot token.
    pub fn new(id: impl Into<String>, token: impl Into<Arc<str>>) -> Self {
        Self {
            id: id.into(),
            token: token.into(),
            base_url: API.to_owned(),
            intents: intents::GUILD_MESSAGES | intents::DIRECT_MESSAGES | intents::MESSAGE_CONTENT,
            identify_every: IDENTIFY_EVERY,
            // Discord allows 50 requests per second, and not all of them are messages.
            per_second: 45,
            client: ApiClient::new(),
            limits: Arc::default(),
            interactions: Arc::default(),
            roles: Arc::default(),
            link: Arc::default(),
            rejected: Arc::default(),
        }
    }

    /// Sets the gateway [`intents`], combined with `|`. Defaults to guild messages, direct messages
    /// and message content. Changing the intents starts a new gateway session.
    #[must_use]
    pub fn intents(mut self, intents: u64) -> Self {
        self.intents = intents;
        self
    }

    /// Sets the base URL of the API, including its version. Defaults to
    /// `https://discord.com/api/v10`.
    ///
    /// The API supplies the gateway URL. A plaintext gateway is accepted only if this URL is also
    /// plaintext.
    #[must_use]
    pub fn base_url(mut self, url: impl Into<String>) -> Self {
        self.base_url = url.into().trim_end_matches('/').to_owned();
        self
    }

    /// Sets the minimum interval between IDENTIFY requests. Defaults to 5 seconds, as Discord
    /// requires. Use a shorter interval only with a mock or another compatible server.
    #[must_use]
    pub fn identify_every(mut self, pause: Duration) -> Self {
        self.identify_every = pause;
        self
    }

    /// Sets the maximum number of messages sent per second. Defaults to 45. Raise it only if
    /// Discord has raised your bot's global rate limit. Zero disables this limit.
    #[doc(alias("rate limit"))]
    #[must_use]
    pub fn per_second(mut self, messages: u32) -> Self {
        self.per_second = messages;
        self
    }

    /// Returns the key of a direct message channel, or of a guild channel as a whole.
    pub fn chat(&self, channel: &str) -> ChatKey {
        ChatKey::new(&self.id, channel)
    }
}
