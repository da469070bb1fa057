//! The Slack app's tokens and settings, and the state that its clones share.

use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use hyper::Uri;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::answers::Streams;
use super::failures::Failures;
use crate::provider::api_client::ApiClient;
use crate::provider::{Link, Secret, SendError, require_secret};
use crate::types::ChatKey;

const API: &str = "https://slack.com/api";

/// A provider for one Slack app in one workspace. See the
/// [module documentation](crate::provider::slack) for details. Clones are handles to the same
/// provider, so create a separate provider for each bot.
#[derive(Clone)]
pub struct Slack {
    pub(super) id: String,
    pub(super) token: Arc<str>,
    pub(super) transport: Transport,
    pub(super) base_url: String,
    pub(super) threads: bool,
    pub(super) agent: bool,
    pub(super) per_second: u32,
    pub(super) ping_interval: Duration,
    pub(super) client: ApiClient,
    pub(super) shared: Arc<Shared>,
}

#[derive(Clone)]
pub(super) enum Transport {
    /// Holds the app-level token.
    SocketMode(Arc<str>),
    /// Holds the signing secret.
    EventsApi(Secret),
}

#[derive(Default)]
pub(super) struct Shared {
    /// The link of the last run, through which sends read the provider's rows.
    pub(super) link: Mutex<Option<Link>>,
    pub(super) identity: OnceLock<Identity>,
    pub(super) failures: Mutex<Failures>,
    /// Notified if an event suggests that the bot token was revoked.
    pub(super) revoked: Notify,
    pub(super) has_reported_signature: AtomicBool,
    pub(super) has_reported_status: AtomicBool,
    /// The time until which each method is rate limited.
    pub(super) limited: Mutex<HashMap<&'static str, Instant>>,
    pub(super) streams: Streams,
}

/// The ids of the bot user and its workspace.
pub(super) struct Identity {
    pub(super) user: String,
    pub(super) team: String,
}

/// The channel and thread of a chat.
#[derive(Clone, Copy)]
pub(super) struct Place<'a> {
    pub(super) channel: &'a str,
    pub(super) thread: Option<&'a str>,
}

impl<'a> Place<'a> {
    pub(super) fn of(chat: &'a ChatKey) -> Self {
        match chat.chat.split_once('/') {
            Some((channel, thread)) => Self { channel, thread: Some(thread) },
            None => Self { channel: &chat.chat, thread: None },
        }
    }

    /// Addresses a request to this place.
    pub(super) fn address(self, mut body: Value) -> Value {
        body["channel"] = self.channel.into();
        if let Some(thread) = self.thread {
            body["thread_ts"] = json!(thread);
        }
        body
    }
}

impl fmt::Debug for Slack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Slack").field("id", &self.id).finish_non_exhaustive()
    }
}

impl Slack {
    /// Creates a provider that receives over a WebSocket, and so needs no public URL.
    ///
    /// `token` is the bot token (`xoxb-…`). `app_token` is an app-level token (`xapp-…`) with the
    /// scope `connections:write`.
    pub fn socket_mode(
        id: impl Into<String>,
        token: impl AsRef<str>,
        app_token: impl AsRef<str>,
    ) -> Self {
        let transport = Transport::SocketMode(app_token.as_ref().trim().into());
        Self::new(id.into(), token.as_ref(), transport)
    }

    /// Creates a provider that receives events, taps and commands at `/webhooks/{id}`.
    ///
    /// `token` is the bot token (`xoxb-…`). Requests are verified with the app's `signing_secret`.
    pub fn events_api(
        id: impl Into<String>,
        token: impl AsRef<str>,
        signing_secret: Secret,
    ) -> Self {
        let secret = Secret::new(signing_secret.text().trim());
        Self::new(id.into(), token.as_ref(), Transport::EventsApi(secret))
    }

    fn new(id: String, token: &str, transport: Transport) -> Self {
        Self {
            id,
            token: token.trim().into(),
            transport,
            base_url: API.to_owned(),
            threads: false,
            agent: false,
            // Slack allows "several hundred" messages per minute in a workspace.
            per_second: 5,
            ping_interval: Duration::from_secs(5),
            client: ApiClient::new(),
            shared: Arc::default(),
        }
    }

    /// Answers each top-level message in a channel in its thread, which is a new chat. By default,
    /// the bot answers in the place in which the user wrote.
    #[must_use]
    pub fn threads(mut self) -> Self {
        self.threads = true;
        self
    }

    /// Uses Slack's interface for agents: native streaming, a loading indicator and a stop button.
    /// The app must be declared as an agent in its settings.
    ///
    /// These features exist only in threads, so this option implies [`Slack::threads`], and extends
    /// it to direct messages.
    #[must_use]
    pub fn agent(mut self) -> Self {
        self.agent = true;
        self.threads()
    }

    /// Sets the base URL of the Web API. Defaults to `https://slack.com/api`.
    ///
    /// A plaintext WebSocket is accepted only if this URL is also plaintext.
    #[must_use]
    pub fn base_url(mut self, url: impl Into<String>) -> Self {
        self.base_url = url.into().trim_end_matches('/').to_owned();
        self
    }

    /// Sets the maximum number of messages per second in the workspace. Defaults to 5. Zero disables
    /// this limit, and the limit of one message per second in each channel.
    #[doc(alias("rate limit"))]
    #[must_use]
    pub fn per_second(mut self, messages: u32) -> Self {
        self.per_second = messages;
        self
    }

    /// Sets the time between two pings in Socket Mode. Defaults to 5 seconds, and is clamped to
    /// between 10 milliseconds and 1 hour. The connection is replaced after two pings without a
    /// response.
    #[must_use]
    pub fn ping_interval(mut self, interval: Duration) -> Self {
        self.ping_interval = interval.clamp(Duration::from_millis(10), Duration::from_secs(3_600));
        self
    }

    /// Returns the key of a channel as a whole, or of a direct message channel.
    pub fn chat(&self, channel: &str) -> ChatKey {
        ChatKey::new(&self.id, channel)
    }

    /// Returns the key of the thread under the message with the timestamp `ts`.
    pub fn thread(&self, channel: &str, ts: &str) -> ChatKey {
        self.chat(&format!("{channel}/{ts}"))
    }

    pub(super) fn validate_secrets(&self) -> Result<(), String> {
        let bot = "the Bot User OAuth Token (xoxb-…) from the app's OAuth & Permissions page";
        validate_token("token", &self.token, &["xapp-", "xoxp-"], bot)?;
        match &self.transport {
            Transport::SocketMode(token) => {
                let app = "an app-level token (xapp-…) from the app's Basic Information page";
                validate_token("app_token", token, &["xox"], app)
            }
            Transport::EventsApi(secret) => {
                let signing = "the Signing Secret from the app's Basic Information page";
                validate_token("signing_secret", &secret.text(), &["xox", "xapp-"], signing)
            }
        }
    }

    /// Returns `true` if `url` is on one of Slack's hosts with this subdomain, or on the API's server.
    pub(super) fn is_slack_url(&self, url: &str, subdomain: &str) -> bool {
        let origin = |url: &str| {
            let uri = url.parse::<Uri>().ok()?;
            Some(format!("{}://{}", uri.scheme_str()?, uri.authority()?))
        };
        origin(url).is_some_and(|found| {
            let is_on = |domain| found == format!("https://{subdomain}.{domain}");
            is_on("slack.com")
                || is_on("slack-gov.com")
                || (self.base_url != API && origin(&self.base_url).as_ref() == Some(&found))
        })
    }

    pub(super) fn link(&self) -> Result<Link, SendError> {
        let why = || "the provider has not started yet".to_owned();
        self.shared.link.lock().clone().ok_or_else(|| SendError::Transport { why: why() })
    }

    /// Reads one of the provider's rows as text.
    pub(super) async fn read_row(&self, name: &str) -> Result<Option<String>, SendError> {
        let row = self.link()?.kept(&self.id, name).await;
        let row = row.map_err(|error| SendError::Transport { why: error.to_string() })?;
        Ok(row.and_then(|bytes| String::from_utf8(bytes).ok()))
    }
}

/// Rejects a value that is empty, that cannot be sent in a header, or that is another of the app's tokens.
fn validate_token(name: &str, value: &str, others: &[&str], wanted: &str) -> Result<(), String> {
    require_secret(name, value)?;
    if others.iter().any(|prefix| value.starts_with(prefix)) {
        return Err(format!("`{name}` is a token of another kind; use {wanted}"));
    }
    if !value.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(format!("`{name}` contains whitespace or a non-ASCII character; use {wanted}"));
    }
    Ok(())
}
