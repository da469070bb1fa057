//! The routes of a node's public listener: webhooks, the chat page, and the author's own routes.

use std::panic::{self, AssertUnwindSafe};
use std::sync::Arc;

use axum::Router;
use axum::routing::get;
use tokio_util::sync::CancellationToken;

use super::demo;
use super::exposure::{self, Exposure};
use super::failure::Failure;
use super::frame::{Frame, Routes};
use crate::bot::Bot;
use crate::config::{self, Layers, Settings};
use crate::http;
use crate::http::webchat::Origin;
use crate::provider::webchat;

/// Returns the origins that the chat page may use: `public_peers` and this node's address, `own`.
pub(crate) fn origins(layers: &Layers, own: &str) -> Result<Vec<Origin>, Failure> {
    let peers = layers.read("public_peers", config::origins)?.unwrap_or_default();
    // Behind a TLS proxy, a browser cannot use the listener's own plaintext address.
    let proxied = peers.iter().any(|(scheme, _)| *scheme == "https");
    let own = (!proxied).then(|| format!("http://{own}"));
    let peers = peers.iter().map(|(scheme, address)| format!("{scheme}://{address}"));
    let mut origins = Vec::new();
    for origin in own.into_iter().chain(peers) {
        let origin = origin.parse::<Origin>();
        let origin = origin.map_err(|error| Failure::Usage(format!("`public_peers`: {error}")))?;
        if !origins.contains(&origin) {
            origins.push(origin);
        }
    }
    Ok(origins)
}

/// Returns the routes that Botmesh serves.
pub(crate) fn built_in(
    settings: &Settings,
    bot: &Bot,
    frame: Frame,
    nodes: Vec<Origin>,
    pages: http::gate::Gate,
    stop: CancellationToken,
    exposure: &Exposure,
) -> Router {
    let webhooks = http::public::Webhooks {
        hooks: exposure::restrict(settings, bot.webhooks()),
        link: bot.link(),
        store: bot.store(),
    };
    exposure.report(settings, frame, &webhooks.hooks);
    let page = http::webchat::Options {
        channel: match frame {
            Frame::Demo => demo::WEBHOOK.to_owned(),
            Frame::Own => webchat::CHANNEL.to_owned(),
        },
        nodes: nodes.clone(),
        stop,
    };
    http::public::webhooks(webhooks)
        .merge(http::signals::router(bot))
        .merge(http::webchat::router_with(bot, page, pages, settings.webchat))
        .layer(http::webchat::cors(nodes))
}

/// Adds the author's routes to `app`, and fails if one of them conflicts with another route.
pub(crate) fn add_custom(
    mut app: Router,
    bot: &Bot,
    routes: Vec<Routes>,
) -> Result<Router, Failure> {
    // Webhooks are served by a pattern, which a more specific route would shadow without a conflict.
    let ids = bot.webhooks().into_iter().map(|(id, _)| id).chain(["{provider}".to_owned()]);
    let webhooks = ids.fold(Router::new(), |router, id| {
        router.route(&format!("/webhooks/{id}"), get(async || ()).post(async || ()))
    });
    for routes in routes {
        let custom = routes(bot);
        let merged =
            try_merge(webhooks.clone(), custom.clone()).and_then(|_| try_merge(app, custom));
        app = merged.map_err(|why| {
            Failure::Usage(format!(
                "a route in `App::routes` conflicts with another route ({why}); use a different \
                 path. Botmesh serves /webhooks/PROVIDER and, unless `webchat` is off, the \
                 chat page at /, /chat and /webchat/..."
            ))
        })?;
    }
    Ok(app)
}

/// Merges two routers. axum reports a conflict only by panicking, so this catches the panic and keeps
/// it out of the log.
fn try_merge(first: Router, second: Router) -> Result<Router, String> {
    let (previous, this_thread) = (Arc::new(panic::take_hook()), std::thread::current().id());
    let others = previous.clone();
    panic::set_hook(Box::new(move |panic| {
        if cfg!(panic = "abort") || std::thread::current().id() != this_thread {
            others(panic);
        }
    }));
    let merged = panic::catch_unwind(AssertUnwindSafe(|| first.merge(second)));
    panic::set_hook(Box::new(move |panic| previous(panic)));
    merged.map_err(|payload| {
        let text = payload.downcast_ref::<String>().map(String::as_str);
        text.or(payload.downcast_ref::<&str>().copied()).unwrap_or("no details").to_owned()
    })
}
