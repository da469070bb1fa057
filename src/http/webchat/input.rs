//! The routes through which the page sends messages, files and stops.
//!
//! They exist only if the page's provider is a built-in one, because they bypass the checks of any other webhook.

use std::sync::Arc;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, Request, State};
use axum::http::{HeaderMap, HeaderValue, Version, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use axum::routing::post;
use futures_util::future::join;
use reqwest::Url;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::bot::Bot;
use crate::content::{MediaKind, Received, mime_of};
use crate::http::body::{self, BodyBudget};
use crate::http::error::ApiError;
use crate::http::gate::Gate;
use crate::http::provider_routes::{WEBHOOKS_IN_FLIGHT_MAX, respond};
use crate::http::slow_bodies::SlowBodies;
use crate::http::{descriptors, outage};
use crate::provider::webchat::checks::{check_block, check_visitor};
use crate::provider::webchat::quota::Quota;
use crate::provider::webchat::{CHANNEL, Grant, MESSAGE_BYTES_MAX, visitor};
use crate::provider::webhook::post::{ErrorBody, deliver_post, json, parse_post, unavailable};
use crate::provider::{ChatAccess, Link, WebhookResponse, bearer};
use crate::store::{BlobId, CommitError, Feature, Store};
use crate::types::{ChatKey, Message, check_key};

/// The memory for uploads in flight.
const UPLOADS_BYTES_MAX: usize = 64 << 20;
/// With this many open pages, a node closes the connection of each request.
const CROWD_PAGES: usize = 100;

struct Input {
    store: Arc<dyn Store>,
    link: Link,
    channel: Arc<str>,
    access: ChatAccess,
    upload_bytes: usize,
    uploads: BodyBudget,
    quota: Quota,
    slow: SlowBodies,
    in_flight: Gate,
}

/// Returns the routes, or `None` if the page has to post to the webhook.
pub(super) fn router<S: Clone + Send + Sync + 'static>(
    bot: &Bot,
    channel: &Arc<str>,
    access: ChatAccess,
    pages: Gate,
) -> Option<Router<S>> {
    bot.webhooks().iter().find(|(id, hook)| **id == **channel && hook.serves_page())?;
    let slow_max = (descriptors::Budget::of(descriptors::limit()).public / 16).max(1);
    let input = Input {
        store: bot.store(),
        link: bot.link(),
        channel: channel.clone(),
        access,
        upload_bytes: usize::try_from(bot.chat_page().upload_bytes).unwrap_or(usize::MAX),
        uploads: BodyBudget::new(UPLOADS_BYTES_MAX),
        quota: Quota::new(bot.chat_page(), access),
        slow: SlowBodies::new(slow_max, UPLOADS_BYTES_MAX * 3 / 4),
        in_flight: Gate::new(WEBHOOKS_IN_FLIGHT_MAX),
    };
    let router = Router::new()
        .route("/webchat/messages", post(message))
        .route("/webchat/stop", post(stop))
        .route("/webchat/files", post(upload))
        .route_layer(from_fn_with_state(pages, close_if_crowded));
    Some(router.with_state(Arc::new(input)))
}

/// Closes the request's connection after the response if many pages are open (guarantee AS14).
///
/// A browser would keep the connection open beside its event stream. That doubles the memory and the file descriptors
/// of each visitor, and saves only one handshake for each message that the visitor types.
async fn close_if_crowded(State(pages): State<Gate>, request: Request, next: Next) -> Response {
    let closes = request.version() == Version::HTTP_11 && pages.in_flight() >= CROWD_PAGES;
    let mut response = next.run(request).await;
    if closes {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// Checks that a request may use `chat`. The token is that of the `Authorization` header, or else `token`.
pub(super) async fn authorize(
    store: &dyn Store,
    access: ChatAccess,
    (headers, token): (&HeaderMap, Option<&str>),
    chat: &ChatKey,
) -> Result<(), WebhookResponse> {
    // Only the page's own channel has identities.
    if chat.channel != CHANNEL {
        return Ok(());
    }
    let header = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
    let grant = Grant::of(header.and_then(bearer).or(token), access, store).await?;
    grant.check(&chat.chat, chat.participant.as_deref())
}

pub(super) fn query<T: DeserializeOwned>(
    query: Result<Query<T>, QueryRejection>,
) -> Result<T, ApiError> {
    query.map(|query| query.0).map_err(|error| ApiError::Query { why: error.body_text() })
}

fn retry_later(why: impl ToString) -> WebhookResponse {
    unavailable(why.to_string(), std::time::Duration::from_secs(1))
}

impl Input {
    async fn read(&self, body: Body) -> Result<Bytes, ApiError> {
        self.slow.guard(body, |body| body::read(body, MESSAGE_BYTES_MAX)).await
    }

    /// Does the work of a request whose body has arrived. An error is a response too.
    async fn run(
        &self,
        work: impl Future<Output = Result<WebhookResponse, WebhookResponse>>,
    ) -> Result<Response, ApiError> {
        let _place = self.in_flight.place()?;
        let work = async { work.await.unwrap_or_else(|response| response) };
        respond(outage::fail_fast(&*self.store, work).await)
    }

    async fn authorize(&self, headers: &HeaderMap, chat: &ChatKey) -> Result<(), WebhookResponse> {
        authorize(&*self.store, self.access, (headers, None), chat).await
    }

    /// Adds the type and size of an uploaded file, which the sender is not trusted with.
    async fn describe_upload(&self, message: Message) -> Result<Message, WebhookResponse> {
        let Received::File(mut file) = message.received() else { return Ok(message) };
        let gone = || {
            let why = "`media.id` does not name an uploaded file; upload the file with \
                       POST /webchat/files, and use the `id` in the response";
            ErrorBody::new("no_file", why).at(400)
        };
        let Some(id) = visitor::uploaded(&file) else {
            // The provider decides whether it downloads from a URL.
            return if Url::parse(&file.id).is_ok_and(|url| url.has_host()) {
                Ok(message)
            } else {
                Err(gone())
            };
        };
        let bytes =
            visitor::attach(&*self.store, id).await.map_err(retry_later)?.ok_or_else(gone)?;
        let mime = mime_of(&bytes);
        file.kind = match mime.split_once('/') {
            Some(("image", "png" | "jpeg" | "gif" | "webp")) => MediaKind::Photo,
            Some(("video", _)) => MediaKind::Video,
            Some(("audio", _)) => MediaKind::Audio,
            _ => MediaKind::Document,
        };
        (file.mime, file.size) = (Some(mime), Some(bytes.len() as u64));
        Ok(message.with_received(&Received::File(file)))
    }

    /// Applies the limits to an upload, and returns its id.
    async fn admit_upload(&self, chat: &ChatKey, bytes: Bytes) -> Result<BlobId, WebhookResponse> {
        check_block(&*self.store, chat).await?;
        let has_space = self.link.limits().map(|limits| limits.has_space.clone());
        let size = bytes.len() as u64;
        let hash = move || has_space.is_none_or(|check| check()).then(|| BlobId::of(&bytes));
        let id = tokio::task::spawn_blocking(hash).await.map_err(retry_later)?;
        let id = id.ok_or_else(|| self.quota.full("the disk is nearly full; free up space"))?;
        self.quota.charge(&*self.store, chat, (id, size)).await.map(|()| id)
    }

    async fn list(&self, message: &Message, after: u64) -> Result<(), CommitError> {
        // An older replica would not delete the list with the chat. The page shows no group chats.
        if !self.store.supports(Feature::Version11) || message.chat.participant.is_some() {
            return Ok(());
        }
        let op = visitor::list(message, after);
        match self.store.group_store() {
            Some(store) => store.commit_with_message(op).await,
            None => self.store.commit(crate::store::Authority::Nobody, vec![op]).await.map(drop),
        }
    }
}

#[derive(Deserialize)]
struct Position {
    #[serde(default)]
    after: u64,
}

/// `POST /webchat/messages?after=N`: delivers a message as the webhook does, and lists it after reply `N`.
async fn message(
    State(input): State<Arc<Input>>,
    position: Result<Query<Position>, QueryRejection>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let (body, after) = (input.read(body).await?, query(position)?.after);
    let message = match parse_post(&input.channel, &body) {
        Ok(message) => message,
        Err(response) => return respond(response),
    };
    // An invalid message must not be listed.
    message.chat.check()?;
    check_key("message id", &message.id)?;
    let work = async {
        input.authorize(&headers, &message.chat).await?;
        check_visitor(&input.link, &*input.store, &message).await?;
        let message = input.describe_upload(message).await?;
        // Both are idempotent, so the page repeats the request if either fails.
        let delivered = deliver_post(message.clone(), &input.link);
        let (listed, delivered) = join(input.list(&message, after), delivered).await;
        listed.map(|()| delivered).map_err(retry_later)
    };
    input.run(work).await
}

#[derive(Deserialize)]
struct Stop {
    id: String,
    chat: String,
}

/// `POST /webchat/stop`: stops the chat's running answer.
async fn stop(
    State(input): State<Arc<Input>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let Stop { id, chat } = body::json(&input.read(body).await?)?;
    let chat = ChatKey::new(&*input.channel, chat);
    let work = async {
        input.authorize(&headers, &chat).await?;
        let stop = Message::stop(id, chat);
        check_visitor(&input.link, &*input.store, &stop).await?;
        Ok(deliver_post(stop, &input.link).await)
    };
    input.run(work).await
}

#[derive(Deserialize)]
struct Uploader {
    chat: String,
}

/// `POST /webchat/files?chat=C`: stores the body, and returns the id under which a message can attach it.
async fn upload(
    State(input): State<Arc<Input>>,
    uploader: Result<Query<Uploader>, QueryRejection>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, ApiError> {
    let refuse = |status, error, why: &str| ErrorBody::new(error, why).at(status);
    if input.upload_bytes == 0 {
        let why = "this chat does not accept files; set `webchat_uploads` or `ChatPage::uploads`";
        return respond(refuse(403, "uploads_off", why));
    }
    let chat = ChatKey::new(&*input.channel, query(uploader)?.chat);
    if let Err(response) = input.authorize(&headers, &chat).await {
        return respond(response);
    }
    let read = |body| body::read_upload(body, input.upload_bytes, &input.uploads);
    let (bytes, _memory) = input.slow.guard(body, read).await?;
    if bytes.is_empty() {
        return respond(refuse(400, "empty_file", "the file is empty"));
    }
    let work = async {
        let id = input.admit_upload(&chat, bytes.clone()).await?;
        visitor::keep(&*input.store, id, bytes).await.map_err(|error| match error {
            CommitError::Unsupported { .. } => refuse(403, "uploads_off", &error.to_string()),
            _ => retry_later(error),
        })?;
        Ok(json(200, &serde_json::json!({ "id": visitor::upload_id(id) })))
    };
    input.run(work).await
}
