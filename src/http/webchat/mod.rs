//! The chat page and its stream of replies.
//!
//! If the node that a page is connected to fails, the page continues on another node without
//! missing or repeating a reply. Each chat's replies are numbered in the replicated outbox, so a
//! number identifies the same reply on every node. The stream sends that number as the event id.
//! After reconnecting, the page requests the replies after the last one it showed.
//!
//! - Replies are pushed: the stream waits in [`Store::outbox_beyond`] until this node applies more
//!   replies.
//! - The number of open streams is limited, and a rejected page tries the next node. A stream
//!   buffers one reply at a time, however slowly the client reads.
//! - The page discovers other nodes with `GET webchat/nodes`. CORS allows only their origins to use
//!   this node's stream and webhook.
//! - The page is a single file. It loads nothing else except media that the bot sends, and never
//!   interprets message text as HTML.

pub(crate) mod origins;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{OriginalUri, Query, State};
use axum::http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, X_CONTENT_TYPE_OPTIONS};
use axum::http::{HeaderMap, Method, Uri, header};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{Html, IntoResponse, Redirect, Response};
use axum::routing::get;
use axum::{Json, Router};
use futures_util::stream;
use futures_util::stream::{Stream, StreamExt};
use serde::Deserialize;
use serde_json::json;
use tokio_util::sync::CancellationToken;
use tower_http::cors::{AllowOrigin, CorsLayer};

use super::descriptors;
use super::error::ApiError;
use super::gate::Gate;
use super::response_budget::ResponseBudget;
use crate::provider::webchat::{CHANNEL, Grant};
use crate::provider::{ChatAccess, ContentBody, Link, addressed, bearer, read_page};
use crate::store::{OutboxEntry, Store};
use crate::types::ChatKey;

pub use origins::{Origin, OriginError};

/// The page.
const PAGE: &str = include_str!("page.html");

/// How often a silent stream says that it lives. The page goes elsewhere after three missed.
const PING_EVERY: Duration = Duration::from_secs(4);

/// Browsers do not hand on an event without data.
const SOMETHING: &str = "-";

/// Options for serving the chat page.
#[derive(Clone)]
pub struct Options {
    /// The id of the provider whose chats the page shows. The page posts to `/webhooks/{channel}`.
    pub channel: String,
    /// The public addresses of all nodes, including this one, for failover.
    pub nodes: Vec<Origin>,
    /// Cancel this token at shutdown to close open streams, so that pages switch nodes immediately.
    pub stop: CancellationToken,
}

/// What ends open streams.
#[derive(Clone)]
enum End {
    /// The stop of the listener that serves them.
    Listener(CancellationToken),
    /// The stop of the bot, where a program serves them that has no token for it.
    Bot(Link),
}

impl End {
    async fn comes(self) {
        match self {
            Self::Listener(stop) => stop.cancelled().await,
            Self::Bot(link) => link.closing().await,
        }
    }
}

#[derive(Clone)]
struct Chat {
    store: Arc<dyn Store>,
    channel: Arc<str>,
    nodes: Arc<[Origin]>,
    end: End,
    pages: Gate,
    access: ChatAccess,
    unread: ResponseBudget,
}

/// Returns the router for `/`, `/chat`, `/webchat/events` and `/webchat/nodes`. Open pages may use
/// at most half of the process's current file descriptor limit.
///
/// This router serves the page with [open](ChatAccess::Open) access. To apply the access mode of a
/// bot's provider, use [`Bot::router`](crate::Bot::router) or
/// [`public::router`](super::public::router).
pub fn router<S: Clone + Send + Sync + 'static>(
    store: Arc<dyn Store>,
    options: Options,
) -> Router<S> {
    router_within(store, options, usual_pages())
}

pub(super) fn usual_pages() -> Gate {
    Gate::new((descriptors::limit() / 2).max(1))
}

/// Returns the same router as [`router`], with the number of open pages limited by `pages`.
pub fn router_within<S: Clone + Send + Sync + 'static>(
    store: Arc<dyn Store>,
    options: Options,
    pages: Gate,
) -> Router<S> {
    router_with(store, options, pages, ChatAccess::Open)
}

/// Like [`router_within`], in the given access mode.
pub(crate) fn router_with<S: Clone + Send + Sync + 'static>(
    store: Arc<dyn Store>,
    options: Options,
    pages: Gate,
    access: ChatAccess,
) -> Router<S> {
    let Options { channel, nodes, stop } = options;
    // Only the page's own channel has identities.
    let channel = if access == ChatAccess::Signed { CHANNEL.to_owned() } else { channel };
    let end = End::Listener(stop);
    routes(Chat {
        store,
        channel: channel.into(),
        nodes: nodes.into(),
        end,
        pages,
        access,
        unread: ResponseBudget::default(),
    })
}

/// As [`router`], for a program that mounts the page: it knows no other node, and its streams end
/// with the bot.
pub(super) fn mounted<S: Clone + Send + Sync + 'static>(
    store: Arc<dyn Store>,
    access: ChatAccess,
    bot: Link,
) -> Router<S> {
    let (nodes, end, pages) = (Arc::default(), End::Bot(bot), usual_pages());
    routes(Chat {
        store,
        channel: CHANNEL.into(),
        nodes,
        end,
        pages,
        access,
        unread: ResponseBudget::default(),
    })
}

fn routes<S: Clone + Send + Sync + 'static>(chat: Chat) -> Router<S> {
    if chat.access == ChatAccess::Off {
        return Router::new();
    }
    Router::new()
        .route("/", get(page))
        .route("/chat", get(page))
        .route("/webchat/events", get(events))
        .route("/webchat/nodes", get(nodes))
        .with_state(chat)
}

/// Returns a CORS layer that lets chat pages served by `nodes` use this node.
pub fn cors(nodes: Vec<Origin>) -> CorsLayer {
    let allowed = AllowOrigin::predicate(move |origin, _| {
        let origin = origin.to_str().ok().and_then(|text| text.parse::<Origin>().ok());
        origin.is_some_and(|origin| nodes.iter().any(|node| node.is_same_node(&origin)))
    });
    CorsLayer::new()
        .allow_origin(allowed)
        .allow_methods([Method::GET, Method::POST])
        .allow_headers([header::CONTENT_TYPE, header::AUTHORIZATION])
        .max_age(Duration::from_secs(600))
}

async fn page(State(chat): State<Chat>, inner: Uri, OriginalUri(asked): OriginalUri) -> Response {
    // The page looks for its stream beside itself. Mounted at `/bot` it is served there too, and
    // beside that is the program that mounts it.
    if inner.path() == "/" && !asked.path().ends_with('/') {
        return Redirect::temporary(&below(&asked)).into_response();
    }
    let others: String =
        chat.nodes.iter().flat_map(Origin::spellings).map(|url| format!(" {url}")).collect();
    let policy = format!(
        "default-src 'none'; script-src 'unsafe-inline'; style-src 'unsafe-inline'; \
         img-src 'self' data: https: http:; media-src 'self' https: http:; connect-src 'self'{others}; base-uri 'none'; form-action 'none'"
    );
    let headers = [
        (CONTENT_SECURITY_POLICY, policy),
        (X_CONTENT_TYPE_OPTIONS, "nosniff".to_owned()),
        (CACHE_CONTROL, "no-cache".to_owned()),
    ];
    let page = PAGE.replacen("{access}", &chat.access.to_string(), 1);
    (headers, Html(page)).into_response()
}

/// `chat` below this address, told from there: a proxy in front may have taken off the beginning of
/// the path.
fn below(asked: &Uri) -> String {
    let name = asked.path().rsplit('/').next().unwrap_or_default();
    let query = asked.query().map(|query| format!("?{query}")).unwrap_or_default();
    format!("./{name}/chat{query}")
}

async fn nodes(State(chat): State<Chat>) -> impl IntoResponse {
    let nodes: Vec<String> = chat.nodes.iter().map(Origin::to_string).collect();
    Json(json!({ "channel": &*chat.channel, "nodes": nodes, "access": chat.access.to_string() }))
}

#[derive(Debug, Deserialize)]
struct Subscribe {
    chat: String,
    #[serde(default)]
    after: u64,
    /// For clients that cannot set headers, such as `EventSource`.
    token: Option<String>,
}

/// `GET /webchat/events?chat=C&after=N`: the replies of the chat with a number above `after`, those
/// there are and those to come. A browser that reconnects by itself says the last one it had in
/// `Last-Event-ID`, which then counts.
async fn events(
    State(chat): State<Chat>,
    query: Result<Query<Subscribe>, axum::extract::rejection::QueryRejection>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let Query(Subscribe { chat: name, after, token }) =
        query.map_err(|error| ApiError::Query { why: error.body_text() })?;
    let key = ChatKey::new(&*chat.channel, name);
    key.check()?;
    if &*chat.channel == CHANNEL {
        let header = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        let token = header.and_then(bearer).or(token.as_deref());
        let grant = Grant::of(token, chat.access, &*chat.store).await;
        if let Err(response) = grant.and_then(|grant| grant.check(&key.chat, None)) {
            return super::public::respond(response);
        }
    }
    let resumed = headers.get("last-event-id").and_then(|id| id.to_str().ok()?.parse().ok());
    let after = resumed.map_or(after, |resumed: u64| resumed.max(after));
    let crowded = ApiError::Crowded { what: "open chat pages", max: chat.pages.max() };
    let place = chat.pages.enter().ok_or(crowded)?;
    let replies = replies(chat.store, key.to_string(), after, chat.unread.clone());
    let hello = Event::default().event("hello").retry(Duration::from_millis(500)).data(SOMETHING);
    let events = stream::once(async { Ok::<_, Infallible>(hello) }).chain(replies);
    // Taken until the stream is dropped with its connection.
    let events = events.inspect(move |_| _ = &place);
    let alive =
        KeepAlive::new().interval(PING_EVERY).event(Event::default().event("ping").data(SOMETHING));
    let sse = Sse::new(events.take_until(chat.end.comes())).keep_alive(alive);
    // Proxies that gather output would hold replies back.
    let response = ([("x-accel-buffering", "no")], sse).into_response();
    Ok(response
        .map(|body| axum::body::Body::from_stream(chat.unread.stream(body.into_data_stream()))))
}

/// The replies after a number, for ever. Ends where the store cannot be read: the page asks again,
/// here or elsewhere.
fn replies(
    store: Arc<dyn Store>,
    chat: String,
    after: u64,
    unread: ResponseBudget,
) -> impl Stream<Item = Result<Event, Infallible>> {
    let pages = stream::unfold((store, chat, unread, after), |state| async move {
        let (store, chat, unread, after) = state;
        loop {
            let page = read_page(&*store, &chat, after).await.ok()?;
            let Some(last) = page.last().map(|entry| entry.number) else {
                store.outbox_beyond(&chat, after).await.ok()?;
                continue;
            };
            // A client that reads slowly holds the page, so the page counts against the budget.
            let share = unread.reserve(page.iter().map(|entry| entry.body.len()).sum()).ok()?;
            let events = page.into_iter().map(move |entry| {
                let _held = &share;
                Ok(event(&entry))
            });
            return Some((stream::iter(events), (store, chat, unread, last)));
        }
    });
    pages.flatten()
}

fn event(entry: &OutboxEntry) -> Event {
    let (_, _, content) = ContentBody::decode(&entry.body).into_parts();
    let content = addressed(content);
    // Strings, numbers and the JSON of a native form always serialise.
    let mut data = serde_json::to_value(&content).unwrap_or_default();
    data["number"] = entry.number.into();
    data["id"] = entry.id.clone().into();
    data["in_reply_to"] = entry.in_reply_to.clone().into();
    data["fence"] = entry.fence.into();
    data["turn_seq"] = entry.turn_seq.into();
    Event::default().id(entry.number.to_string()).event("reply").data(data.to_string())
}
