//! The servers around a traced node: a collector, an HTTP handler and a platform that receives replies.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse;
use axum::routing::{get, post};
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::{KeyValue, any_value};
use parking_lot::Mutex;
use prost::Message;
use serde_json::{Value, json};

use crate::logs::eventually;

/// An exported span, with the attributes of its resource.
#[derive(Clone, Debug)]
pub(super) struct Span {
    pub(super) name: String,
    pub(super) trace: String,
    pub(super) id: String,
    pub(super) parent: String,
    pub(super) has_failed: bool,
    pub(super) attributes: BTreeMap<String, String>,
}

impl Span {
    pub(super) fn get(&self, attribute: &str) -> &str {
        self.attributes.get(attribute).map_or("", String::as_str)
    }
}

#[derive(Default)]
pub(super) struct Seen {
    pub(super) spans: Vec<Span>,
    /// The bodies of all exports.
    pub(super) exported: Vec<u8>,
    pub(super) export_headers: HeaderMap,
    /// The id and the `traceparent` header of each message that the handler has received.
    pub(super) turns: Vec<(String, String)>,
    pub(super) replies: usize,
    /// While set, the collector never responds.
    pub(super) collector_hangs: bool,
    /// While set, the handler never responds.
    pub(super) handler_hangs: bool,
    /// While set, the platform responds with 429.
    pub(super) platform_limits: bool,
}

#[derive(Clone)]
pub(super) struct Outside {
    pub(super) url: String,
    pub(super) seen: Arc<Mutex<Seen>>,
}

impl Outside {
    pub(super) async fn start() -> Self {
        let listener = tokio::net::TcpListener::bind(support::ports::free_address()).await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let outside = Self { url, seen: Arc::default() };
        let app = Router::new()
            .route("/v1/traces", post(collect))
            .route("/handler", get(async || r#"{"botmesh":1}"#).post(handle))
            .route("/replies", post(receive))
            .with_state(outside.clone());
        tokio::spawn(async move { axum::serve(listener, app).await });
        outside
    }

    /// Waits for a span with this name for which `is_wanted` holds.
    pub(super) async fn span(&self, name: &str, is_wanted: impl Fn(&Span) -> bool) -> Span {
        let find = || {
            let spans = &self.seen.lock().spans;
            let found = spans.iter().find(|span| span.name == name && is_wanted(span));
            found.cloned().ok_or_else(|| format!("no such {name} span in {spans:#?}"))
        };
        eventually(find).await
    }

    pub(super) async fn child(&self, parent: &Span, name: &str) -> Span {
        self.span(name, |span| span.trace == parent.trace && span.parent == parent.id).await
    }

    /// Waits for the span that admitted a message.
    pub(super) async fn enqueue(&self, id: &str) -> Span {
        let is_first = |span: &Span| span.get("botmesh.duplicate") == "false";
        self.span("enqueue", |span| span.get("messaging.message.id") == id && is_first(span)).await
    }

    /// Waits until the handler has received a message, and returns the latest `traceparent` for it.
    pub(super) async fn traceparent(&self, id: &str) -> String {
        eventually(|| {
            let turns = &self.seen.lock().turns;
            let turn = turns.iter().rfind(|(message, _)| message == id);
            turn.map(|(_, header)| header.clone()).ok_or_else(|| format!("{id} was not handled"))
        })
        .await
    }

    pub(super) async fn replies(&self, count: usize) {
        eventually(|| match self.seen.lock().replies {
            replies if replies >= count => Ok(()),
            replies => Err(format!("{replies} of {count} replies")),
        })
        .await;
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn attribute(pair: &KeyValue) -> (String, String) {
    let value = match pair.value.clone().unwrap().value.unwrap() {
        any_value::Value::StringValue(text) => text,
        any_value::Value::IntValue(number) => number.to_string(),
        any_value::Value::BoolValue(is_true) => is_true.to_string(),
        other => format!("{other:?}"),
    };
    (pair.key.clone(), value)
}

async fn collect(State(outside): State<Outside>, headers: HeaderMap, body: Bytes) {
    if outside.seen.lock().collector_hangs {
        return std::future::pending().await;
    }
    let mut seen = outside.seen.lock();
    seen.exported.extend(&body);
    seen.export_headers = headers;
    for group in ExportTraceServiceRequest::decode(body).unwrap().resource_spans {
        let resource = group.resource.unwrap().attributes;
        for span in group.scope_spans.into_iter().flat_map(|scope| scope.spans) {
            seen.spans.push(Span {
                trace: hex(&span.trace_id),
                id: hex(&span.span_id),
                parent: hex(&span.parent_span_id),
                has_failed: span.status.is_some_and(|status| status.code == 2),
                attributes: resource.iter().chain(&span.attributes).map(attribute).collect(),
                name: span.name,
            });
        }
    }
}

/// Makes a recorded call and echoes the message. Fails for a message whose id is `fails`.
async fn handle(
    State(outside): State<Outside>,
    headers: HeaderMap,
    body: Bytes,
) -> (StatusCode, String) {
    let turn: Value = serde_json::from_slice(&body).unwrap();
    let message = &turn["messages"][0];
    let traceparent = headers.get("traceparent").map_or("", |value| value.to_str().unwrap());
    let hangs = {
        let mut seen = outside.seen.lock();
        seen.turns.push((message["id"].as_str().unwrap().to_owned(), traceparent.to_owned()));
        seen.handler_hangs
    };
    if hangs {
        return std::future::pending().await;
    }
    if message["id"] == "fails" {
        let error = json!({"error": {"message": "no stock", "retry": false}});
        return (StatusCode::INTERNAL_SERVER_ERROR, error.to_string());
    }
    let client = reqwest::Client::builder().no_proxy().timeout(Duration::from_secs(60));
    let client = client.build().unwrap();
    let begin = json!({"op": "once_begin", "name": "charge", "about": message["text"]});
    for operation in [begin, json!({"op": "once_end", "value": message["text"]})] {
        let request = client.post(turn["turn"]["url"].as_str().unwrap()).json(&operation);
        let response = request.bearer_auth(turn["turn"]["token"].as_str().unwrap()).send().await;
        let Ok(response) = response else { break };
        if response.json::<Value>().await.unwrap_or_default()["result"]["status"] != "run" {
            break;
        }
    }
    (StatusCode::OK, json!({"say": message["text"]}).to_string())
}

async fn receive(State(outside): State<Outside>) -> impl IntoResponse {
    let mut seen = outside.seen.lock();
    if seen.platform_limits {
        return (StatusCode::TOO_MANY_REQUESTS, [("retry-after", "1")]).into_response();
    }
    seen.replies += 1;
    StatusCode::OK.into_response()
}
