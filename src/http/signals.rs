//! `POST /signals/{name}` on the public listener, for payment webhooks and approvals (guarantee DS5).
//!
//! The route exists only if the bot has a signal token. A request is authenticated before its body is read, and gets
//! its 202 only after the signal is committed.

use std::sync::Arc;

use axum::Router;
use axum::extract::{RawPathParams, Request, State};
use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderMap, HeaderName};
use axum::response::Response;
use axum::routing::post;
use serde::Deserialize;
use serde_json::{Value, json};

use super::error::ApiError;
use super::gate::Gate;
use super::provider_routes::respond;
use super::{body, outage};
use crate::bot::{Bot, BotHandle, SignalError};
use crate::provider::json::mended;
use crate::provider::{Secret, WebhookResponse};
use crate::types::ChatKey;

/// The largest request body. The signal's value has a lower limit.
const BODY_BYTES_MAX: usize = 64 * 1024;
/// The most authenticated requests that are handled at once.
const IN_FLIGHT_MAX: usize = 512;
const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

struct Endpoint {
    handle: BotHandle,
    token: Secret,
    in_flight: Gate,
}

/// A misspelled `conversation` must not send the signal to any conversation, so unknown fields are rejected.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Body {
    chat: String,
    #[serde(default)]
    value: Value,
    #[serde(default)]
    conversation: Option<String>,
}

/// Returns the route, or no route if the bot has no signal token.
pub(crate) fn router<S: Clone + Send + Sync + 'static>(bot: &Bot) -> Router<S> {
    let handle = bot.handle();
    let Some(token) = handle.services.signals.token.clone() else { return Router::new() };
    let endpoint = Endpoint { handle, token, in_flight: Gate::new(IN_FLIGHT_MAX) };
    Router::new().route("/signals/{name}", post(receive)).with_state(Arc::new(endpoint))
}

fn is_authorized(token: &Secret, headers: &HeaderMap) -> bool {
    let header = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
    let credentials = header.and_then(|header| header.split_once(' '));
    credentials
        .is_some_and(|(scheme, given)| scheme.eq_ignore_ascii_case("bearer") && token.is(given))
}

async fn receive(
    State(endpoint): State<Arc<Endpoint>>,
    params: RawPathParams,
    request: Request,
) -> Result<Response, ApiError> {
    let (parts, raw) = request.into_parts();
    if !is_authorized(&endpoint.token, &parts.headers) {
        let message = "send the signal token as `Authorization: Bearer TOKEN`";
        let mut response = json(401, &json!({ "error": "unauthorized", "message": message }));
        response.headers.push(("www-authenticate".to_owned(), "Bearer".to_owned()));
        return respond(response);
    }
    let _place = endpoint.in_flight.place()?;
    let bytes = body::read(raw, BODY_BYTES_MAX).await?;
    // Windows tools add a byte order mark or write UTF-16, which webhooks accept too.
    let Body { chat, value, conversation } =
        body::json(mended(&bytes).as_deref().unwrap_or(&bytes))?;
    let name = params.iter().find(|(param, _)| *param == "name").map_or("", |(_, name)| name);
    let mut signal = endpoint.handle.signal(&chat.parse::<ChatKey>()?, name, value);
    if let Some(key) = parts.headers.get(IDEMPOTENCY_KEY) {
        let invalid = |_| ApiError::Header { name: "Idempotency-Key", why: "use ASCII characters" };
        signal = signal.key(key.to_str().map_err(invalid)?);
    }
    if let Some(id) = conversation {
        signal = signal.conversation(id);
    }
    let sent = async {
        match signal.send().await {
            Ok(is_new) => json(202, &json!({ "duplicate": !is_new })),
            Err(error) => rejection(&error),
        }
    };
    respond(outage::fail_fast(&*endpoint.handle.services.store, sent).await)
}

fn rejection(error: &SignalError) -> WebhookResponse {
    let (status, name) = match error {
        SignalError::Invalid { .. } => (400, "bad_signal"),
        SignalError::NoConversation { .. } => (404, "no_conversation"),
        SignalError::TooLarge { .. } => (413, "too_large"),
        SignalError::WrongType { .. } => (422, "wrong_type"),
        SignalError::TooMany { .. } => (429, "signals_full"),
        SignalError::Unsupported { .. } => (503, "upgrade_needed"),
        SignalError::Store { .. } => (503, "unavailable"),
    };
    let mut response = json(status, &json!({ "error": name, "message": error.to_string() }));
    if error.is_retryable() {
        response.headers.push(("retry-after".to_owned(), "1".to_owned()));
    }
    response
}

fn json(status: u16, body: &Value) -> WebhookResponse {
    let headers = vec![("content-type".to_owned(), "application/json".to_owned())];
    WebhookResponse { status, headers, body: body.to_string().into() }
}
