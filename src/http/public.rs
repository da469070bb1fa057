//! The public listener's routes: provider webhooks and the chat page.
//!
//! A provider's webhook is independent of any HTTP framework. This module reads the request body up
//! to a size limit and passes it to the webhook, which returns a status, headers and a body. The
//! webhook responds with 200 only after its messages are committed.

use std::collections::HashMap;
use std::sync::Arc;

use axum::Router;
use axum::extract::{RawPathParams, Request, State};
use axum::response::Response;
use axum::routing::any;
use futures_util::{StreamExt, stream};

use super::body::BodyBudget;
use super::error::ApiError;
use super::gate::Gate;
use super::listen::Peer;
pub use super::provider_routes::WEBHOOKS_IN_FLIGHT_MAX;
use super::provider_routes::respond;
use super::response_budget::ResponseBudget;
use super::slow_bodies::SlowBodies;
use super::{body, descriptors, outage, signals, webchat as chat_page};
use crate::bot::Bot;
use crate::provider::{ChatAccess, Link, Webhook, WebhookRequest, webchat};
use crate::store::Store;
use crate::trace;

impl Bot {
    /// Returns a router to mount in your own axum application. It serves the providers' webhooks at
    /// `/webhooks/{id}` and, if the bot has a web chat provider, the chat page at `/` and `/chat`.
    /// It does not bind a port.
    ///
    /// An open chat page holds its connection until the bot stops, and a graceful shutdown waits
    /// for open connections. Stop the bot as part of the server's shutdown, not after it:
    ///
    /// ```
    /// # use botmesh::bot::Bot;
    /// # async fn serve(bot: Bot, listener: tokio::net::TcpListener) -> std::io::Result<()> {
    /// # let signal = async {}; // for example, Ctrl-C
    /// let app: axum::Router = axum::Router::new().nest("/bot", bot.router());
    /// let shutdown = async move {
    ///     signal.await;
    ///     if let Err(error) = bot.stop().await {
    ///         eprintln!("the bot did not stop cleanly: {error}");
    ///     }
    /// };
    /// axum::serve(listener, app).with_graceful_shutdown(shutdown).await
    /// # }
    /// ```
    pub fn router<S: Clone + Send + Sync + 'static>(&self) -> Router<S> {
        for exposure in self.webhooks().iter().filter_map(|(_, hook)| hook.exposure()) {
            tracing::warn!(
                "unless your application restricts access to the bot's routes, {exposure}"
            );
        }
        let hooks = webhooks(Webhooks {
            hooks: self.webhooks().into_iter().collect(),
            link: self.link(),
            store: self.store(),
        })
        .merge(signals::router(self));
        if !self.has_provider(webchat::CHANNEL) {
            return hooks;
        }
        hooks.merge(chat_page::mounted(self, page_access(self)))
    }
}

/// The access mode of a bot's chat page provider.
fn page_access(bot: &Bot) -> ChatAccess {
    let hook = bot.webhooks().into_iter().find(|(id, _)| id == webchat::CHANNEL);
    hook.map_or(ChatAccess::Open, |(_, hook)| hook.page_access())
}

/// Builds the public listener's router: the bot's webhooks and the chat page. The page can fail
/// over to the nodes listed in `page`, and pages served by those nodes can fail over to this node.
pub fn router(bot: &Bot, page: chat_page::Options) -> Router {
    let hooks = webhooks(Webhooks {
        hooks: bot.webhooks().into_iter().collect(),
        link: bot.link(),
        store: bot.store(),
    });
    let cors = chat_page::cors(page.nodes.clone());
    hooks
        .merge(signals::router(bot))
        .merge(chat_page::router_with(bot, page, chat_page::usual_pages(), page_access(bot)))
        .fallback(async || ApiError::NoRoute)
        .method_not_allowed_fallback(async || ApiError::Method)
        .layer(cors)
}

/// The maximum size of a webhook request body, in bytes.
pub const WEBHOOK_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The memory for webhook bodies under way that are larger than most. Media come as links, so a
/// provider needs little of it.
const LARGE_BODIES_BYTES_MAX: usize = 64 * 1024 * 1024;

/// A bot's webhooks and their dependencies.
pub struct Webhooks {
    /// The webhooks, keyed by provider id.
    pub hooks: HashMap<String, Arc<dyn Webhook>>,
    /// The link that delivers incoming messages to the bot.
    pub link: Link,
    /// The bot's store.
    pub store: Arc<dyn Store>,
}

/// Returns a router that serves `/webhooks/{id}` and its subpaths for each provider.
pub fn webhooks<S: Clone + Send + Sync + 'static>(webhooks: Webhooks) -> Router<S> {
    // Chat pages may take three quarters of the connections. Slow bodies get half of the rest.
    let slow_max = (descriptors::Budget::of(descriptors::limit()).public / 8).max(1);
    let shared = Shared {
        webhooks,
        budget: BodyBudget::new(LARGE_BODIES_BYTES_MAX),
        slow: SlowBodies::new(slow_max, LARGE_BODIES_BYTES_MAX / 2),
        in_flight: Gate::new(WEBHOOKS_IN_FLIGHT_MAX),
        unread: ResponseBudget::default(),
    };
    Router::new()
        .route("/webhooks/{provider}", any(handle))
        .route("/webhooks/{provider}/", any(handle))
        .route("/webhooks/{provider}/{*path}", any(handle))
        .with_state(Arc::new(shared))
}

struct Shared {
    webhooks: Webhooks,
    budget: BodyBudget,
    slow: SlowBodies,
    in_flight: Gate,
    unread: ResponseBudget,
}

async fn handle(
    State(shared): State<Arc<Shared>>,
    params: RawPathParams,
    request: Request,
) -> Result<Response, ApiError> {
    let Shared { webhooks, budget, slow, in_flight, unread } = &*shared;
    let part = |name| params.iter().find(|(found, _)| *found == name).map(|(_, text)| text);
    let hook = part("provider").and_then(|id| webhooks.hooks.get(id)).ok_or(ApiError::NoRoute)?;
    let path = part("path").unwrap_or_default().to_owned();
    let (parts, raw) = request.into_parts();
    let read = |raw| body::read_within(raw, WEBHOOK_BYTES_MAX, Some(budget));
    let (body, _taken) = slow.guard(raw, read).await?;
    // Taken only now, so that a request that stalls in mid-body holds none.
    let _place = in_flight.place()?;
    let headers = parts.headers.iter().filter_map(|(name, value)| {
        // A header that is not text is none a signature or an event type comes in.
        Some((name.as_str().to_owned(), value.to_str().ok()?.to_owned()))
    });
    let asked = WebhookRequest {
        method: parts.method.as_str().to_owned(),
        path,
        query: parts.uri.query().unwrap_or_default().to_owned(),
        headers: headers.collect(),
        body,
    };
    let (link, store) = (&webhooks.link, &webhooks.store);
    let (is_post, mut rest) = (asked.method == "POST", None);
    if is_post
        && (part("provider"), asked.path.trim_matches('/')) == (Some(webchat::CHANNEL), "identity")
        && let Some(Peer(peer)) = parts.extensions.get()
        && let Err(response) = webchat::checks::check_identity(link, *peer, &asked)
    {
        return respond(response);
    }
    let handled = async {
        let answer;
        (answer, rest) = hook.handle_streaming(asked, link, store).await;
        answer
    };
    let mut answer = match is_post {
        true => {
            let span = trace::Webhook::new(part("provider").unwrap_or_default(), &parts.headers);
            let answer = outage::fail_fast(&**store, span.scope(handled)).await;
            span.end(answer.status);
            answer
        }
        false => outage::fail_if_stuck(&**store, handled).await,
    };
    let Some(rest) = rest else { return respond(answer) };
    // Charged now, while the request can still be rejected with a status.
    let first = stream::iter([Ok(unread.charge(std::mem::take(&mut answer.body))?)]);
    let body = axum::body::Body::from_stream(first.chain(unread.clone().stream(rest)));
    Ok(respond(answer)?.map(|_| body))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use axum::body::Body;
    use axum::http::header::LOCATION;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};
    use tower::ServiceExt;

    use super::*;

    async fn bot() -> Bot {
        Bot::builder().provider(webchat::Webchat).build().await.unwrap()
    }

    #[tokio::test]
    async fn l9_a_mounted_page_is_served_where_its_stream_is_beside_it() {
        let bot = bot().await;
        let app: Router = Router::new()
            .nest("/bot", bot.router())
            .nest("/a/chat", bot.router())
            .merge(bot.router());
        for (path, leads_to) in [
            ("/bot", Some("./bot/chat")),
            ("/bot?chat=ann&x=%2F", Some("./bot/chat?chat=ann&x=%2F")),
            ("/a/chat", Some("./chat/chat")),
            ("/bot/chat?chat=ann", None),
            ("/a/chat/chat", None),
            ("/chat", None),
            ("/", None),
        ] {
            let request = axum::http::Request::get(path).body(Body::empty()).unwrap();
            let response = app.clone().oneshot(request).await.unwrap();
            let status = if leads_to.is_some() { 307 } else { 200 };
            assert_eq!(response.status().as_u16(), status, "{path}");
            let location = response.headers().get(LOCATION).map(|value| value.to_str().unwrap());
            assert_eq!(location, leads_to, "{path}");
        }
    }

    #[tokio::test]
    async fn l9_an_open_page_does_not_keep_the_program_from_stopping() {
        let bot = bot().await;
        bot.start().await.unwrap();
        let app: Router = Router::new().nest("/bot", bot.router());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        let shutdown = async move {
            let _ = stopped.await;
            bot.stop().await.unwrap();
        };
        let server = tokio::spawn(async move {
            axum::serve(listener, app).with_graceful_shutdown(shutdown).await
        });
        let mut page = TcpStream::connect(address).await.unwrap();
        let request = b"GET /bot/webchat/events?chat=ann HTTP/1.1\r\nhost: x\r\n\r\n";
        page.write_all(request).await.unwrap();
        let mut head = [0; 12];
        page.read_exact(&mut head).await.unwrap();
        assert_eq!(&head, b"HTTP/1.1 200");
        stop.send(()).unwrap();
        let ended = tokio::time::timeout(Duration::from_secs(20), server).await;
        ended.expect("the server ends under an open page").unwrap().unwrap();
    }
}
