//! A provider for Meta's messaging APIs: WhatsApp Cloud API, Messenger and Instagram.
//!
//! All three deliver batches of events to a signed webhook and send through the Graph API. They
//! differ only in payload format, so one provider handles them, with a [`Surface`] to select the
//! API.
//!
//! ```no_run
//! use botmesh::provider::Secret;
//! use botmesh::provider::meta::Meta;
//! let whatsapp = Meta::whatsapp("whatsapp", Secret::new("app secret"), Secret::new("verify token"))
//!     .account("1055512345", "access token");
//! ```
//!
//! | request to `/webhooks/{id}` | response |
//! |---|---|
//! | `GET ?hub.mode=subscribe&hub.verify_token=…&hub.challenge=…` | the challenge, or 403 |
//! | `POST`, signed with `X-Hub-Signature-256` over the raw body | 200 after all events are committed; otherwise 400, 401 or 503 |
//!
//! A chat id has the form `account/user`: the phone number or page that received the message, and
//! the sender. The sender is identified by phone number if available, and otherwise by Meta's user
//! id. A user who has both ids still has only one chat. Several accounts can share one webhook.
//! Events for accounts that were not added with [`Meta::account`] are counted and skipped.
//!
//! Texts, button presses, files and forms from users start a turn. Edits, deletions, reactions and
//! the business's own messages do not, because a conversation would mistake them for answers.

mod failure;
pub(crate) mod files;
pub(crate) mod graph;
pub(crate) mod identity;
mod limits;
pub(crate) mod messenger;
mod probe;
mod rules;
pub(crate) mod send;
mod unexplained;
pub(crate) mod unpack;
pub(crate) mod whatsapp;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use super::account_pauses::AccountPauses;
use super::api_client::ApiClient;
use super::link::Link;
use super::signature::Secret;
use super::webhook::form_pairs;
use super::webhook::post::{ErrorBody, decode, unavailable};
use super::{
    Delivery, FileError, Gesture, Pace, Provider, SendError, SendLease, SentId, Webhook,
    WebhookRequest, WebhookResponse,
};
use crate::content::{Content, File, Platform};
use crate::store::Store;
use crate::types::{ChatKey, Message};

/// Where the Graph API is, unless said otherwise.
const GRAPH: &str = "https://graph.facebook.com/v23.0";
/// Where Instagram's is, for accounts that logged in there.
const GRAPH_INSTAGRAM: &str = "https://graph.instagram.com/v23.0";

/// The Meta messaging API that a provider uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Surface {
    /// WhatsApp Cloud API.
    WhatsApp,
    /// Messenger.
    Messenger,
    /// Instagram messages.
    Instagram,
}

/// A provider for one of Meta's messaging APIs. See the [module documentation](self) for details.
/// Cheap to clone.
#[derive(Clone, Debug)]
pub struct Meta {
    id: String,
    surface: Surface,
    app_secret: Secret,
    verify_token: Secret,
    base_url: String,
    // Access tokens by account: a phone number's id, a page's, an Instagram account's.
    accounts: BTreeMap<String, Token>,
    client: ApiClient,
    known: identity::ChatNames,
    per_second: u32,
    pauses: AccountPauses,
    unexplained: unexplained::Unexplained,
}

/// An access token. Never shown.
#[derive(Clone)]
pub(crate) struct Token(String);

impl Token {
    /// As it stands in the header of a call.
    fn bearer(&self) -> String {
        format!("Bearer {}", self.0)
    }
}

impl std::fmt::Debug for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Token(..)")
    }
}

impl Meta {
    /// Creates a WhatsApp Cloud API provider with the given id. `app_secret` verifies the
    /// signatures of incoming requests. `verify_token` is the token that you entered with the
    /// webhook URL in Meta's dashboard.
    pub fn whatsapp(id: impl Into<String>, app_secret: Secret, verify_token: Secret) -> Self {
        Self::new(id.into(), Surface::WhatsApp, app_secret, verify_token)
    }

    /// Creates a Messenger provider. The arguments are the same as for [`Meta::whatsapp`].
    pub fn messenger(id: impl Into<String>, app_secret: Secret, verify_token: Secret) -> Self {
        Self::new(id.into(), Surface::Messenger, app_secret, verify_token)
    }

    /// Creates an Instagram provider. The arguments are the same as for [`Meta::whatsapp`].
    pub fn instagram(id: impl Into<String>, app_secret: Secret, verify_token: Secret) -> Self {
        Self::new(id.into(), Surface::Instagram, app_secret, verify_token)
    }

    fn new(id: String, surface: Surface, app_secret: Secret, verify_token: Secret) -> Self {
        let base_url = match surface {
            Surface::WhatsApp | Surface::Messenger => GRAPH,
            Surface::Instagram => GRAPH_INSTAGRAM,
        };
        let (base_url, accounts) = (base_url.to_owned(), BTreeMap::new());
        let client = ApiClient::new();
        let known = identity::ChatNames::default();
        let (per_second, pauses) = (surface.per_second(), AccountPauses::default());
        Self {
            id,
            surface,
            per_second,
            pauses,
            app_secret,
            verify_token,
            base_url,
            accounts,
            client,
            known,
            unexplained: unexplained::Unexplained::default(),
        }
    }

    /// Adds an account, given the id of a phone number, page or Instagram account and an access
    /// token that can send for it.
    #[must_use]
    pub fn account(mut self, account: impl Into<String>, access_token: impl Into<String>) -> Self {
        self.accounts.insert(account.into(), Token(access_token.into()));
        self
    }

    /// Sets the base URL of the Graph API, including its version, such as
    /// `https://graph.facebook.com/v23.0`.
    #[must_use]
    pub fn base_url(mut self, url: impl Into<String>) -> Self {
        self.base_url = url.into().trim_end_matches('/').to_owned();
        self
    }

    /// Returns the key of the chat between an account and a user.
    pub fn chat(&self, account: &str, user: &str) -> ChatKey {
        ChatKey::new(&self.id, format!("{account}/{user}"))
    }

    /// Answers Meta's question whether this address is ours.
    fn verify(&self, query: &str) -> WebhookResponse {
        let pairs = form_pairs(query);
        let value = |name: &str| pairs.iter().find(|pair| pair.0 == name).map(|pair| &*pair.1);
        let asked = value("hub.mode") == Some("subscribe");
        let token = value("hub.verify_token").is_some_and(|token| self.verify_token.is(token));
        match value("hub.challenge") {
            Some(challenge) if asked && token => {
                let headers = vec![("content-type".to_owned(), "text/plain".to_owned())];
                WebhookResponse { status: 200, headers, body: challenge.to_owned().into() }
            }
            _ => ErrorBody::new("not_verified", "invalid verify token").at(403),
        }
    }

    async fn take(
        &self,
        request: WebhookRequest,
        link: &Link,
        store: &dyn Store,
    ) -> WebhookResponse {
        let header = request.header("x-hub-signature-256");
        if !header.is_some_and(|value| self.app_secret.signed(&request.body, value)) {
            return ErrorBody::new(
                "bad_signature",
                "missing or invalid X-Hub-Signature-256; check the app secret",
            )
            .at(401);
        }
        match decode::<unpack::Envelope>(&request.body) {
            Ok(envelope) => {
                let unpack::Unpacking { mut batch, seen, failures, .. } = self.unpack(envelope);
                if let Err(error) = self.identify(&mut batch, seen, link).await {
                    self.known.forget();
                    return unavailable(error.to_string(), Duration::from_secs(1));
                }
                batch.answer_with(&self.id, link, store, failures).await
            }
            Err(response) => response,
        }
    }
}

#[async_trait]
impl Provider for Meta {
    fn id(&self) -> &str {
        &self.id
    }

    fn validate(&self) -> Result<(), String> {
        super::require_secret("app_secret", &self.app_secret.text())?;
        super::require_secret("verify_token", &self.verify_token.text())?;
        self.accounts.values().try_for_each(|token| super::require_secret("access_token", &token.0))
    }

    async fn send(&self, delivery: &Delivery) -> Result<SentId, SendError> {
        self.send_part(delivery, &Content::text(delivery.text.clone())).await
    }

    async fn probe(&self) -> Option<Result<(), SendError>> {
        Some(super::probe::outcome(self.probe_tokens().await))
    }

    fn platform(&self) -> Platform {
        self.surface.platform()
    }

    async fn send_content(
        &self,
        delivery: &Delivery,
        content: &Content,
        _lease: &SendLease,
    ) -> Result<SentId, SendError> {
        self.send_part(delivery, content).await
    }

    fn tracking_id(&self, reply_id: &str) -> Option<String> {
        // WhatsApp's statuses repeat `biz_opaque_callback_data`. The other APIs report no failures.
        (self.surface == Surface::WhatsApp).then(|| reply_id.to_owned())
    }

    async fn gesture(&self, message: &Message, gesture: &Gesture) -> Result<(), SendError> {
        self.make_gesture(message, gesture).await
    }

    async fn load_file(
        &self,
        chat: &ChatKey,
        file: &File,
        bytes_max: u64,
    ) -> Result<Bytes, FileError> {
        self.load(chat, file, bytes_max).await
    }

    fn pace(&self, chat: &ChatKey) -> Pace {
        self.limits(chat)
    }

    fn stored_rows(&self) -> &'static [super::StoredRows] {
        identity::ROWS
    }

    fn webhook(&self) -> Option<Arc<dyn Webhook>> {
        Some(Arc::new(self.clone()))
    }
}

#[async_trait]
impl Webhook for Meta {
    async fn handle(
        &self,
        request: WebhookRequest,
        link: &Link,
        store: &dyn Store,
    ) -> WebhookResponse {
        match (request.method.as_str(), request.path.trim_matches('/')) {
            ("GET", "") => self.verify(&request.query),
            ("POST", "") => self.take(request, link, store).await,
            (_, "") => {
                let mut response =
                    ErrorBody::new("method_not_allowed", "method not allowed; use GET or POST")
                        .at(405);
                response.headers.push(("allow".to_owned(), "GET, POST".to_owned()));
                response
            }
            _ => ErrorBody::new(
                "not_found",
                "route not found; Meta sends requests to the webhook's root",
            )
            .at(404),
        }
    }
}
