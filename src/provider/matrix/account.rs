//! The bot's Matrix account and its settings.

use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use hyper::Uri;
use parking_lot::Mutex;

use crate::provider::api_client::ApiClient;
use crate::provider::require_secret;
use crate::types::ChatKey;

const ENCRYPTION_NOTICE: &str = "I cannot read messages in this room because it is encrypted. \
    Please create a room with encryption turned off, and invite me to it.";

/// A Matrix provider. See the [module documentation](crate::provider::matrix) for details. Cheap to
/// clone.
#[derive(Clone)]
pub struct Matrix {
    pub(super) id: String,
    pub(super) homeserver: String,
    /// The value of the `Authorization` header.
    pub(super) bearer: Arc<str>,
    /// The users and servers whose invitations are accepted, or `None` for all.
    inviters: Option<Arc<[String]>>,
    pub(super) command_prefix: Option<String>,
    pub(super) encryption_notice: Arc<str>,
    pub(super) notices: bool,
    pub(super) per_second: u32,
    pub(super) client: ApiClient,
    pub(super) shared: Arc<Shared>,
}

/// The state that all clones of a provider share.
#[derive(Default)]
pub(super) struct Shared {
    pub(super) user: OnceLock<String>,
    /// Whether the current problem with the settings has been reported.
    pub(super) has_reported: AtomicBool,
    /// The rooms that show a typing indicator, and when it expires.
    pub(super) typing: Mutex<HashMap<String, Instant>>,
}

impl fmt::Debug for Matrix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Matrix").field("id", &self.id).finish_non_exhaustive()
    }
}

/// Splits a chat's id into the room's id and the id of the thread's root event.
pub(super) fn room_and_thread(chat: &str) -> (&str, Option<&str>) {
    match chat.find("/$") {
        Some(at) => (&chat[..at], Some(&chat[at + 1..])),
        None => (chat, None),
    }
}

impl Matrix {
    /// Creates a provider with the given id for the account that `token` belongs to.
    ///
    /// `homeserver` is the base URL of the client-server API, such as `https://matrix.example.org`.
    /// Give every replica the same access token.
    pub fn new(id: impl Into<String>, homeserver: impl AsRef<str>, token: impl AsRef<str>) -> Self {
        let url = homeserver.as_ref().trim();
        let url = url.split_once("/_matrix").map_or(url, |(base, _)| base).trim_end_matches('/');
        let scheme = if url.contains("://") { "" } else { "https://" };
        let token = token.as_ref().trim();
        Self {
            id: id.into(),
            homeserver: format!("{scheme}{url}"),
            bearer: format!("Bearer {}", token.strip_prefix("Bearer ").unwrap_or(token)).into(),
            inviters: None,
            command_prefix: None,
            encryption_notice: ENCRYPTION_NOTICE.into(),
            notices: false,
            per_second: 0,
            client: ApiClient::new(),
            shared: Arc::default(),
        }
    }

    /// Accepts invitations only from these users (`@ann:example.org`) and from all users of these
    /// servers (`example.org`). Other invitations stay pending. By default, the bot accepts all
    /// invitations.
    #[must_use]
    pub fn invitations_from<S: AsRef<str>>(mut self, who: impl IntoIterator<Item = S>) -> Self {
        self.inviters = Some(who.into_iter().map(|one| one.as_ref().trim().to_owned()).collect());
        self
    }

    /// Also accepts commands that start with `prefix`, such as `!`, because Matrix clients reserve
    /// `/` for their own commands. Handlers receive `!help` as `/help`.
    #[must_use]
    pub fn command_prefix(mut self, prefix: impl Into<String>) -> Self {
        self.command_prefix = Some(prefix.into());
        self
    }

    /// Sets the text that the bot sends once to an encrypted room. The default is in English.
    #[must_use]
    pub fn encryption_notice(mut self, text: impl Into<Arc<str>>) -> Self {
        self.encryption_notice = text.into();
        self
    }

    /// Sends text as `m.notice` instead of `m.text`. Other bots do not answer notices, but clients
    /// do not notify users of them by default.
    #[must_use]
    pub fn notices(mut self) -> Self {
        self.notices = true;
        self
    }

    /// Sets the maximum number of messages sent per second. By default, and with zero, the bot
    /// waits only when the homeserver asks it to.
    #[doc(alias("rate limit"))]
    #[must_use]
    pub fn per_second(mut self, messages: u32) -> Self {
        self.per_second = messages;
        self
    }

    /// Returns the key of a room as a whole. Add [`ChatKey::participant`] with a user's id for that
    /// user's chat in the room.
    pub fn chat(&self, room: &str) -> ChatKey {
        ChatKey::new(&self.id, room)
    }

    pub(super) fn accepts_invitation_from(&self, user: &str) -> bool {
        let server = user.split_once(':').map_or("", |(_, server)| server);
        let is_match = |one: &String| one == user || one.eq_ignore_ascii_case(server);
        self.inviters.as_ref().is_none_or(|inviters| inviters.iter().any(is_match))
    }

    pub(super) fn check_settings(&self) -> Result<(), String> {
        let token = &self.bearer["Bearer ".len()..];
        require_secret("token", token)?;
        if !token.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err("`token` contains a space or a character that is not ASCII; \
                        set it to the access token alone"
                .to_owned());
        }
        let is_base = |url: Uri| {
            matches!(url.scheme_str(), Some("http" | "https"))
                && url.host().is_some_and(|host| !host.is_empty())
        };
        // The value is not quoted, because it could be a token or contain a password.
        if self.homeserver.contains(['@', '?', '#']) || !self.homeserver.parse().is_ok_and(is_base)
        {
            return Err("`homeserver` is not a base URL; \
                        use a value such as https://matrix.example.org"
                .to_owned());
        }
        let is_invalid = |one: &&String| match one.strip_prefix('@') {
            Some(user) => !user.contains(':'),
            None => {
                // Anything but a port after the colon suggests a user id without its `@`.
                let port = one.rsplit_once(':').filter(|_| !one.ends_with(']'));
                one.is_empty()
                    || one.contains(['@', '/', '*', '!', '#', ' '])
                    || port.is_some_and(|(_, port)| port.parse::<u16>().is_err())
            }
        };
        if let Some(one) = self.inviters.iter().flat_map(|all| all.iter()).find(is_invalid) {
            return Err(format!(
                "`invitations_from` contains {one:?}; use user ids such as @ann:example.org, or \
                 server names such as example.org"
            ));
        }
        if self.command_prefix.as_ref().is_some_and(|prefix| prefix.trim().is_empty()) {
            return Err("`command_prefix` is empty; use a value such as \"!\"".to_owned());
        }
        if self.encryption_notice.trim().is_empty() {
            return Err("`encryption_notice` is empty; set a text, or use the default".to_owned());
        }
        Ok(())
    }
}
