//! Reports what a public listener that is not on loopback offers to anyone without credentials.
//!
//! A node logs these warnings at startup and serves them at `GET /bot/exposure`, because only the node knows its
//! flags and the providers that its program adds. `doctor` and `up` request them there.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use serde_json::json;

use super::client::Client;
use super::demo;
use super::frame::Frame;
use crate::config::Settings;
use crate::provider::webchat::Webchat;
use crate::provider::webhook::WebhookProvider;
use crate::provider::{Provider, Webhook};

const PATH: &str = "/bot/exposure";

/// Webhooks by the id of their provider.
type Hooks = HashMap<String, Arc<dyn Webhook>>;

/// Applies the `webhook_replies` setting to a bot's webhooks.
pub(crate) fn restrict(settings: &Settings, hooks: Vec<(String, Arc<dyn Webhook>)>) -> Hooks {
    let restrict =
        |hook: Arc<dyn Webhook>| hook.with_reply_list(settings.webhook_replies).unwrap_or(hook);
    hooks.into_iter().map(|(id, hook)| (id, restrict(hook))).collect()
}

/// The warnings of a running node. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Exposure(Arc<OnceLock<Vec<String>>>);

impl Exposure {
    /// Logs the warnings about `hooks`, and serves them from now on.
    pub(crate) fn report(&self, settings: &Settings, frame: Frame, hooks: &Hooks) {
        self.0.get_or_init(|| warnings(settings, frame, hooks)).iter().for_each(|warning| {
            tracing::warn!("{warning}");
        });
    }

    pub(crate) fn router(&self) -> Router {
        let known = self.0.clone();
        let respond = move || async move {
            let warnings = known.get().ok_or(StatusCode::SERVICE_UNAVAILABLE)?;
            Ok::<_, StatusCode>(Json(json!({ "warnings": warnings })))
        };
        Router::new().route(PATH, get(respond))
    }
}

/// Requests a node's warnings. Returns `None` if the node is down, starting, or of an older version.
pub(crate) async fn of_node(client: &Client) -> Option<Vec<String>> {
    serde_json::from_value(client.get(PATH).await.ok()?.get_mut("warnings")?.take()).ok()
}

/// The warnings that a node with these settings and providers would log.
pub(crate) fn predict(
    settings: &Settings,
    frame: Frame,
    mut providers: Vec<Arc<dyn Provider>>,
) -> Vec<String> {
    if settings.witness {
        return Vec::new();
    }
    providers.push(Arc::new(Webchat::with_access(settings.webchat)));
    if frame == Frame::Demo && settings.demo_webhook {
        providers.push(Arc::new(WebhookProvider::new(demo::WEBHOOK)));
    }
    let hooks = providers.iter().filter_map(|one| Some((one.id().to_owned(), one.webhook()?)));
    warnings(settings, frame, &restrict(settings, hooks.collect()))
}

fn warnings(settings: &Settings, frame: Frame, hooks: &Hooks) -> Vec<String> {
    let listener = &settings.public;
    let ip = listener.host.trim_matches(['[', ']']).parse::<IpAddr>();
    if listener.host == "localhost" || ip.is_ok_and(|ip| ip.to_canonical().is_loopback()) {
        return Vec::new();
    }
    let warning = |(id, hook): (&String, &Arc<dyn Webhook>)| {
        let mut what = hook.exposure()?;
        if frame == Frame::Demo && settings.demo_webhook && id == demo::WEBHOOK {
            what = "/webhooks/demo is open: anyone can post to it as any chat and read any chat's \
                    replies; set demo_webhook = false"
                .to_owned();
        }
        Some(format!("the public listener {listener} is not on loopback, and {what}"))
    };
    let mut warnings: Vec<String> = hooks.iter().filter_map(warning).collect();
    warnings.sort();
    warnings
}
