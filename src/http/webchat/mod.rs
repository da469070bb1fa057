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
//! - The page is a single document. It loads nothing else except media that the bot sends. The only
//!   HTML that it inserts is Markdown rendered by [`Content::to_html`](crate::Content::to_html).
//! - Previews of streamed answers are not stored. They reach the page on any node, and the final
//!   reply replaces them.

mod document;
mod draft;
mod input;
mod listing;
mod live;
pub(crate) mod origins;

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{OriginalUri, Query, State};
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{HeaderMap, Method, Uri, header};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{Html, IntoResponse, Redirect, Response};
use axum::routing::get;
use axum::{Json, Router};
use futures_util::stream::{self, StreamExt};
use serde::Deserialize;
use serde_json::json;
use tokio_util::sync::CancellationToken;
use tower_http::cors::{AllowOrigin, CorsLayer};

use super::descriptors;
use super::error::ApiError;
use super::gate::Gate;
use super::response_budget::ResponseBudget;
use crate::bot::Bot;
use crate::provider::webchat::{CHANNEL, ChatPage};
use crate::provider::{ChatAccess, Link};
use crate::store::Store;
use crate::types::ChatKey;
use listing::SOMETHING;

pub use origins::{Origin, OriginError};

/// How often a silent stream says that it lives. The page goes elsewhere after three missed.
const PING_EVERY: Duration = Duration::from_secs(4);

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

struct Chat {
    store: Arc<dyn Store>,
    channel: Arc<str>,
    nodes: Vec<Origin>,
    end: End,
    pages: Gate,
    access: ChatAccess,
    unread: ResponseBudget,
    page: ChatPage,
    /// Whether the routes of [`input`] are served.
    has_input: bool,
    stores_conversations: bool,
}

impl Chat {
    fn new(store: Arc<dyn Store>, options: Options, pages: Gate, access: ChatAccess) -> Self {
        let Options { channel, nodes, stop } = options;
        // Only the page's own channel has identities.
        let channel = if access == ChatAccess::Signed { CHANNEL.to_owned() } else { channel };
        Self {
            store,
            channel: channel.into(),
            nodes,
            end: End::Listener(stop),
            pages,
            access,
            unread: ResponseBudget::default(),
            page: ChatPage::new(),
            has_input: false,
            stores_conversations: false,
        }
    }
}

/// Returns the router for `/`, `/chat`, `/webchat/events` and `/webchat/nodes`. Open pages may use
/// at most half of the process's current file descriptor limit.
///
/// This router serves the page with [open](ChatAccess::Open) access, and without a stop button,
/// uploads or a stored list of the visitor's messages. To have those, and the access mode of a bot's
/// provider, use [`Bot::router`] or [`public::router`](super::public::router).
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
    routes(Chat::new(store, options, pages, ChatAccess::Open), None)
}

/// Like [`router_within`], for a bot and in the given access mode.
pub(crate) fn router_with<S: Clone + Send + Sync + 'static>(
    bot: &Bot,
    options: Options,
    pages: Gate,
    access: ChatAccess,
) -> Router<S> {
    routes(Chat::new(bot.store(), options, pages, access), Some(bot))
}

/// As [`router`], for a program that mounts the page: it knows no other node, and its streams end
/// with the bot.
pub(super) fn mounted<S: Clone + Send + Sync + 'static>(
    bot: &Bot,
    access: ChatAccess,
) -> Router<S> {
    let options =
        Options { channel: CHANNEL.to_owned(), nodes: Vec::new(), stop: CancellationToken::new() };
    let chat = Chat::new(bot.store(), options, usual_pages(), access);
    routes(Chat { end: End::Bot(bot.link()), ..chat }, Some(bot))
}

fn routes<S: Clone + Send + Sync + 'static>(mut chat: Chat, bot: Option<&Bot>) -> Router<S> {
    if chat.access == ChatAccess::Off {
        return Router::new();
    }
    let input =
        bot.and_then(|bot| input::router(bot, &chat.channel, chat.access, chat.pages.clone()));
    chat.has_input = input.is_some();
    chat.page = bot.map(Bot::chat_page).cloned().unwrap_or_default();
    chat.stores_conversations = bot.is_some_and(Bot::stores_conversations);
    Router::new()
        .route("/", get(page))
        .route("/chat", get(page))
        .route("/webchat/embed.js", get(embed))
        .route("/webchat/events", get(events))
        .route("/webchat/nodes", get(nodes))
        .with_state(Arc::new(chat))
        .merge(input.unwrap_or_default())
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

async fn page(
    State(chat): State<Arc<Chat>>,
    inner: Uri,
    OriginalUri(asked): OriginalUri,
) -> Response {
    // The page looks for its stream beside itself. Mounted at `/bot` it is served there too, and
    // beside that is the program that mounts it.
    if inner.path() == "/" && !asked.path().ends_with('/') {
        return Redirect::temporary(&below(&asked)).into_response();
    }
    let headers = [
        (CONTENT_SECURITY_POLICY, document::policy(&chat.page, &chat.nodes)),
        (X_CONTENT_TYPE_OPTIONS, "nosniff".to_owned()),
        (CACHE_CONTROL, "no-cache".to_owned()),
        // The address can contain the chat's id.
        (REFERRER_POLICY, "strict-origin".to_owned()),
    ];
    (headers, Html(document::html(&chat.page, chat.access))).into_response()
}

async fn embed() -> impl IntoResponse {
    let headers = [
        (CONTENT_TYPE, "text/javascript; charset=utf-8"),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (CACHE_CONTROL, "max-age=300"),
    ];
    (headers, document::EMBED)
}

/// `chat` below this address, told from there: a proxy in front may have taken off the beginning of
/// the path.
fn below(asked: &Uri) -> String {
    let name = asked.path().rsplit('/').next().unwrap_or_default();
    let query = asked.query().map(|query| format!("?{query}")).unwrap_or_default();
    format!("./{name}/chat{query}")
}

async fn nodes(State(chat): State<Arc<Chat>>) -> impl IntoResponse {
    let nodes: Vec<String> = chat.nodes.iter().map(Origin::to_string).collect();
    let access = chat.access.to_string();
    let upload_bytes = if chat.has_input { chat.page.upload_bytes } else { 0 };
    Json(json!({
        "channel": &*chat.channel, "nodes": nodes, "access": access,
        "available": chat.store.outage().is_none(),
        "input": chat.has_input, "upload_bytes": upload_bytes,
    }))
}

#[derive(Debug, Deserialize)]
struct Subscribe {
    chat: String,
    #[serde(default)]
    after: u64,
    /// For clients that cannot set headers, such as `EventSource`.
    token: Option<String>,
    /// Any value but 0 requests the events of [`live`].
    #[serde(default)]
    live: u8,
    #[serde(default)]
    after_message: u64,
}

/// `GET /webchat/events?chat=C&after=N`: the replies of the chat with a number above `after`, those
/// there are and those to come. A browser that reconnects by itself says the last one it had in
/// `Last-Event-ID`, which then counts.
async fn events(
    State(chat): State<Arc<Chat>>,
    query: Result<Query<Subscribe>, axum::extract::rejection::QueryRejection>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let Subscribe { chat: name, after, token, live, after_message } = input::query(query)?;
    let key = ChatKey::new(&*chat.channel, name);
    key.check()?;
    let credentials = (&headers, token.as_deref());
    if let Err(response) = input::authorize(&*chat.store, chat.access, credentials, &key).await {
        return super::provider_routes::respond(response);
    }
    let resumed = headers.get("last-event-id").and_then(|id| id.to_str().ok()?.parse().ok());
    let after = resumed.map_or(after, |resumed: u64| resumed.max(after));
    let crowded = ApiError::Crowded { what: "open chat pages", max: chat.pages.max() };
    let place = chat.pages.enter().ok_or(crowded)?;
    let (store, unread) = (chat.store.clone(), chat.unread.clone());
    let events = if live == 0 {
        let replies = listing::entries(store, key.to_string(), after, unread.clone());
        replies.filter_map(|entry| ready(entry.as_ref().map(listing::reply))).boxed()
    } else {
        let (after, stores_conversations) = ((after, after_message), chat.stores_conversations);
        live::events(store, live::Start { chat: key, after, stores_conversations }, &unread).boxed()
    };
    let hello = Event::default().event("hello").retry(Duration::from_millis(500)).data(SOMETHING);
    let events = stream::iter([hello]).chain(events).map(Ok::<_, Infallible>);
    // Taken until the stream is dropped with its connection.
    let events = events.inspect(move |_| _ = &place);
    let alive =
        KeepAlive::new().interval(PING_EVERY).event(Event::default().event("ping").data(SOMETHING));
    let sse = Sse::new(events.take_until(chat.end.clone().comes())).keep_alive(alive);
    // Proxies that gather output would hold replies back.
    let response = ([("x-accel-buffering", "no")], sse).into_response();
    Ok(response.map(|body| axum::body::Body::from_stream(unread.stream(body.into_data_stream()))))
}
