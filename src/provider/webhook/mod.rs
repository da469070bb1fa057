//! A generic JSON webhook. Messages arrive by `POST`. Replies are listed for polling and can also
//! be posted to a URL.
//!
//! | request, under `/webhooks/{id}` | response |
//! |---|---|
//! | `POST` `{id, chat, participant?, text, choice?, media?, …}` | 200 `{accepted: true, duplicate}` after the commit |
//! | `GET replies?chat=C[&participant=P]` | the chat's last 1,000 replies, in the order sent |
//! | `GET files/ID` | a reply's attachment, as referenced by its `media.url` |
//!
//! Authenticate requests with [`WebhookProvider::signed_as`] or [`WebhookProvider::token`], and
//! accept other JSON formats with a [`Mapping`]. To have replies posted to you, set
//! [`WebhookProvider::reply_url`] and optionally [`WebhookProvider::sign_replies`].
//!
//! The reply list covers the whole chat, unless `participant` restricts it to the replies to one
//! participant.

mod access;
pub(crate) mod files;
mod lenient;
mod list;
pub(crate) mod mapping;
pub(crate) mod outward;
pub(crate) mod post;
pub(crate) mod signing;
pub(crate) mod sources;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use super::batch::BadItem;
use super::link::Link;
use super::reply::FILES;
use super::signature::Secret;
use super::{
    BodyStream, Capabilities, DeliverError, Delivery, FileError, Preview, Provider, ReplyList,
    SendError, SendLease, SentId, Webhook, WebhookRequest, WebhookResponse,
};
use crate::content::{Content, File, Platform};
use crate::provider::webchat::previews;
use crate::store::Store;
use crate::types::{ChatAccess, ChatKey};

pub use mapping::{Mapping, PathError};
use outward::ReplyTo;
pub use post::{ErrorBody, Posted, take_post};
pub(crate) use post::{decode, unavailable};
pub use signing::Signing;
pub use sources::FilesFromError;
use sources::Sources;

/// The number of replies per chat that remain listed.
pub const LISTED: u32 = 1000;

/// An error returned when a reply URL is invalid or unsupported.
#[derive(Debug, Clone, thiserror::Error)]
#[error(
    "invalid reply URL {url:?}: {why}; use an http:// or https:// URL, such as \
     http://host:port/path"
)]
pub struct ReplyUrlError {
    /// The invalid URL, with its credentials and query hidden.
    pub url: String,
    /// The validation error.
    pub why: String,
}

/// A provider that exchanges JSON over HTTP. See the [module documentation](self) for its routes.
#[derive(Debug, Clone)]
pub struct WebhookProvider {
    id: String,
    reply: Option<ReplyTo>,
    reply_secret: Option<Secret>,
    #[cfg(feature = "tls")]
    roots: Vec<Vec<u8>>,
    signed: Option<(Signing, Secret)>,
    token: Option<Secret>,
    reply_list: ChatAccess,
    mapping: Option<Mapping>,
    files: Sources,
    has_page: bool,
}

impl WebhookProvider {
    /// Creates a webhook at `/webhooks/{id}` that lists its replies.
    pub fn new(id: impl Into<String>) -> Self {
        Self {
            id: id.into(),
            reply: None,
            reply_secret: None,
            #[cfg(feature = "tls")]
            roots: Vec::new(),
            signed: None,
            token: None,
            reply_list: ChatAccess::Open,
            mapping: None,
            files: Sources::default(),
            has_page: false,
        }
    }

    /// Makes this open webhook the provider of the chat page, as in the demo.
    pub(crate) fn with_page(self) -> Self {
        Self { has_page: true, ..self }
    }

    /// Requires `header` to contain the hexadecimal HMAC-SHA256 of the raw body, with or without a
    /// `sha256=` prefix. Requests with a missing or invalid signature receive 401.
    #[must_use]
    pub fn signed(self, secret: Secret, header: &str) -> Self {
        self.signed_as(Signing::Hex(header.to_owned()), secret)
    }

    /// Requires requests to be signed with the given scheme, such as Slack's, Stripe's or
    /// Shopify's. Requests receive 401 if the signature is missing or invalid, or has a timestamp
    /// more than five minutes old.
    #[must_use]
    pub fn signed_as(mut self, signing: Signing, secret: Secret) -> Self {
        let secret = signing.key(secret);
        self.signed = Some((signing, secret));
        self
    }

    /// Requires `Authorization: Bearer TOKEN` for posting messages and listing replies. Other
    /// requests receive 401. If messages are signed, only the reply list requires the token.
    #[must_use]
    pub fn token(mut self, token: Secret) -> Self {
        self.token = Some(token);
        self
    }

    /// Trusts an additional CA certificate (DER) when posting replies, such as a company's private
    /// CA. Call this method after [`WebhookProvider::reply_url`].
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn root_certificate(mut self, der: Vec<u8>) -> Self {
        self.roots.push(der);
        if let Some(reply) = &mut self.reply {
            reply.trust(&self.roots);
        }
        self
    }

    /// Signs posted replies according to [Standard Webhooks](https://www.standardwebhooks.com), so
    /// that the receiver can verify their origin.
    #[must_use]
    pub fn sign_replies(mut self, secret: Secret) -> Self {
        self.reply_secret = Some(signing::standard_key(secret));
        self
    }

    /// Accepts JSON in a custom format. The response then contains counts: `{accepted: true, taken,
    /// duplicates}`.
    #[must_use]
    pub fn mapping(mut self, mapping: Mapping) -> Self {
        self.mapping = Some(mapping);
        self
    }

    /// Allows attachments (`media.url`) to be downloaded from locations under this URL, such as
    /// `https://files.example.org/`. Requires the `tls` feature.
    ///
    /// By default nothing is downloaded, because the sender of a message chooses the URL. The host
    /// must resolve to a public address, and redirects are not followed.
    ///
    /// # Errors
    ///
    /// Fails if `url` is not an HTTP or HTTPS URL that consists of only a host and a path.
    pub fn files_from(mut self, url: &str) -> Result<Self, FilesFromError> {
        self.files.allow(url, false)?;
        Ok(self)
    }

    /// Like [`files_from`](Self::files_from), but also allows `url` to resolve to a loopback or
    /// private network address.
    pub fn files_from_private(mut self, url: &str) -> Result<Self, FilesFromError> {
        self.files.allow(url, true)?;
        Ok(self)
    }

    #[doc(hidden)]
    pub fn files_from_inside(self, url: &str) -> Result<Self, FilesFromError> {
        self.files_from_private(url)
    }

    /// Posts replies to this URL in addition to listing them. An `https://` URL requires the `tls`
    /// feature.
    ///
    /// Replies are posted in order for each chat and retried until the response is 2xx. Each
    /// request may take up to a minute. Only 307 and 308 redirects from an `http://` URL are
    /// followed, because they preserve the method and body. Any other redirect is reported as an
    /// error, and the reply stays queued.
    ///
    /// # Errors
    ///
    /// Fails if the URL is invalid or its scheme is not supported.
    pub fn reply_url(mut self, url: &str) -> Result<Self, ReplyUrlError> {
        let made = ReplyTo::new(url);
        self.reply =
            Some(made.map_err(|why| ReplyUrlError { url: crate::redact::redact(url), why })?);
        Ok(self)
    }
}

#[async_trait]
impl Provider for WebhookProvider {
    fn id(&self) -> &str {
        &self.id
    }

    fn capabilities(&self) -> Capabilities {
        let sends = self.reply.is_some();
        Capabilities { exclusive_session: false, listed: LISTED, sends }
    }

    fn validate(&self) -> Result<(), String> {
        self.validate_access()
    }

    async fn send(&self, delivery: &Delivery) -> Result<SentId, SendError> {
        self.post(delivery, Content::text(delivery.text.clone())).await
    }

    async fn probe(&self) -> Option<Result<(), SendError>> {
        Some(self.reply.as_ref()?.probe().await)
    }

    fn platform(&self) -> Platform {
        Platform::program(self.id.clone())
    }

    async fn send_content(
        &self,
        delivery: &Delivery,
        content: &Content,
        _lease: &SendLease,
    ) -> Result<SentId, SendError> {
        self.post(delivery, content.clone()).await
    }

    async fn load_file(
        &self,
        _chat: &ChatKey,
        file: &File,
        bytes_max: u64,
    ) -> Result<Bytes, FileError> {
        self.files.load(&self.id, &file.id, bytes_max).await
    }

    fn preview_interval(&self, _chat: &ChatKey) -> Option<Duration> {
        self.has_page.then_some(previews::INTERVAL)
    }

    async fn preview(&self, preview: &Preview<'_>) -> Result<(), SendError> {
        previews::publish(preview);
        Ok(())
    }

    fn webhook(&self) -> Option<Arc<dyn Webhook>> {
        Some(Arc::new(self.clone()))
    }
}

#[async_trait]
impl Webhook for WebhookProvider {
    fn serves_page(&self) -> bool {
        self.has_page
    }

    fn exposure(&self) -> Option<String> {
        self.open_access()
    }

    fn with_reply_list(&self, access: ChatAccess) -> Option<Arc<dyn Webhook>> {
        let applies = self.signed.is_some() && self.reply_list == ChatAccess::Open;
        applies.then(|| Arc::new(self.clone().reply_list(access)) as Arc<dyn Webhook>)
    }

    async fn handle(
        &self,
        request: WebhookRequest,
        link: &Link,
        store: &dyn Store,
    ) -> WebhookResponse {
        let mut rest = None;
        let response = self.respond(request, link, store, &mut rest).await;
        match rest {
            Some(rest) => list::buffer(response, rest, store).await,
            None => response,
        }
    }

    async fn handle_streaming(
        &self,
        request: WebhookRequest,
        link: &Link,
        store: &Arc<dyn Store>,
    ) -> (WebhookResponse, Option<BodyStream>) {
        let mut rest = None;
        let response = self.respond(request, link, &**store, &mut rest).await;
        (response, rest.map(|rest| rest.into_stream(store.clone())))
    }
}

impl WebhookProvider {
    /// Responds to a request. If the response is the first part of a reply list, `rest` receives the remainder.
    async fn respond(
        &self,
        request: WebhookRequest,
        link: &Link,
        store: &dyn Store,
        rest: &mut Option<ReplyList>,
    ) -> WebhookResponse {
        if let Err(response) = self.authorize(&request) {
            return response;
        }
        if let Some(answer) = self.challenged(&request) {
            return answer;
        }
        match (request.method.as_str(), request.path.trim_matches('/')) {
            ("POST", "") => {
                let answer = match &self.mapping {
                    None => post::take_post(&self.id, &request.body, link).await,
                    Some(mapping) => self.take_mapped(mapping, &request, link, store).await,
                };
                match answer.status {
                    400 => post::other_kind(&request).unwrap_or(answer),
                    _ => answer,
                }
            }
            ("GET", "replies") => list::begin(&self.id, &request.query, store, rest).await,
            ("GET", path) if path.starts_with(FILES) => {
                files::file(&path[FILES.len()..], store).await
            }
            (_, "" | "replies") => {
                let allow = if request.path.trim_matches('/').is_empty() { "POST" } else { "GET" };
                let mut response = ErrorBody::new(
                    "method_not_allowed",
                    "method not allowed; the Allow header lists the supported methods",
                )
                .at(405);
                response.headers.push(("allow".to_owned(), allow.to_owned()));
                response
            }
            _ => ErrorBody::new(
                "not_found",
                "route not found; POST messages to the webhook's root, or GET replies?chat=C",
            )
            .at(404),
        }
    }

    async fn post(&self, delivery: &Delivery, content: Content) -> Result<SentId, SendError> {
        let Some(to) = &self.reply else { return Ok(SentId::default()) };
        to.post(delivery, content, self.reply_secret.as_ref()).await
    }

    /// The answer to Slack's question whether the address is ours.
    fn challenged(&self, request: &WebhookRequest) -> Option<WebhookResponse> {
        let asks = matches!(self.signed, Some((Signing::Slack, _))) && request.method == "POST";
        let body: serde_json::Value = decode(&request.body).ok().filter(|_| asks)?;
        (body.get("type")? == "url_verification").then_some(())?;
        let challenge = body.get("challenge")?;
        Some(post::json(200, &serde_json::json!({ "challenge": challenge })))
    }

    async fn take_mapped(
        &self,
        mapping: &Mapping,
        request: &WebhookRequest,
        link: &Link,
        store: &dyn Store,
    ) -> WebhookResponse {
        let body: serde_json::Value = match decode(&request.body) {
            Ok(body) => body,
            Err(response) => return response,
        };
        let batch = match mapping.unpack(&self.id, &request.headers, &body) {
            Ok(batch) => batch,
            Err(BadItem { at, why }) => {
                return ErrorBody::new("undecodable", format!("at {at}: {why}")).at(400);
            }
        };
        if let Err(response) = batch.messages.iter().try_for_each(|one| post::check_rate(link, one))
        {
            return response;
        }
        match batch.take(&self.id, link, store).await {
            Ok(delivered) => {
                let duplicates = delivered.iter().filter(|one| one.duplicate).count();
                let counted =
                    post::Taken { accepted: true, taken: delivered.len() - duplicates, duplicates };
                post::json(200, &counted)
            }
            Err(DeliverError::Unavailable { why, retry_after }) => unavailable(why, retry_after),
            Err(error) => unavailable(error.to_string(), Duration::from_secs(1)),
        }
    }
}

/// The pairs of a query string.
pub(crate) fn form_pairs(query: &str) -> Vec<(String, String)> {
    let decode = |text: &str| {
        let text = text.replace('+', " ");
        percent_encoding::percent_decode_str(&text).decode_utf8_lossy().into_owned()
    };
    query
        .split('&')
        .filter(|pair| !pair.is_empty())
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
        .map(|(name, value)| (decode(name), decode(value)))
        .collect()
}
