//! A server of Meta's Graph API, as far as sending goes: over real sockets, errors included.

use std::collections::VecDeque;
use std::sync::Arc;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::forms::Posted;
use super::{content_rules, forms};

/// What was asked, and by whose token.
#[derive(Clone, Debug, PartialEq)]
pub struct Call {
    pub account: String,
    pub token: String,
    pub body: Value,
}

type Faults = VecDeque<(u16, Value, Option<u64>)>;

/// Files: what bots gave, and what users sent, by their ids.
type Files = Arc<Mutex<Vec<(String, Posted)>>>;

/// See the module. Cheap to clone.
#[derive(Clone)]
pub struct GraphApi {
    pub url: String,
    calls: Arc<Mutex<Vec<Call>>>,
    faults: Arc<Mutex<Faults>>,
    files: Files,
    usage: Arc<Mutex<Option<String>>>,
    _server: Arc<Server>,
}

struct Server(tokio::task::JoinHandle<()>);

impl Drop for Server {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl GraphApi {
    pub async fn start() -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/v23.0", listener.local_addr().unwrap());
        let (calls, faults, files) = (Arc::default(), Arc::default(), Files::default());
        let at = format!("http://{}", listener.local_addr().unwrap());
        let media = axum::Router::new()
            .route("/v23.0/{account}/media", axum::routing::post(upload))
            .route("/v23.0/{account}/message_attachments", axum::routing::post(upload))
            .route("/v23.0/me", axum::routing::get(profile))
            .route("/v23.0/{id}", axum::routing::get(find))
            .route("/files/{id}", axum::routing::get(download))
            .layer(axum::extract::DefaultBodyLimit::max(64 << 20))
            .with_state((files.clone(), at));
        let app = axum::Router::new()
            .route("/v23.0/{account}/messages", axum::routing::post(take))
            .layer(axum::Extension(files.clone()))
            .with_state((Arc::clone(&calls), Arc::clone(&faults)))
            .merge(media);
        let usage = Arc::default();
        let app =
            app.layer(axum::middleware::map_response_with_state(Arc::clone(&usage), with_usage));
        let server = tokio::spawn(async move { drop(axum::serve(listener, app).await) });
        Self { url, calls, faults, files, usage, _server: Arc::new(Server(server)) }
    }

    /// The next call is refused like this.
    pub fn fail_next(&self, status: u16, error: Value, retry_after_s: Option<u64>) {
        self.faults.lock().push_back((status, json!({ "error": error }), retry_after_s));
    }

    /// Sets the `X-Business-Use-Case-Usage` header of the next response.
    pub fn report_usage(&self, header: String) {
        *self.usage.lock() = Some(header);
    }

    /// What bots gave it to show.
    pub fn files(&self) -> Vec<(String, Posted)> {
        self.files.lock().clone()
    }

    /// A user's file, to be asked for by this id.
    pub fn keep(&self, id: &str, bytes: impl Into<Bytes>) {
        let (field, name, mime) = Default::default();
        self.files.lock().push((id.to_owned(), Posted { field, name, mime, bytes: bytes.into() }));
    }

    /// The calls that succeeded.
    pub fn calls(&self) -> Vec<Call> {
        self.calls.lock().clone()
    }

    pub fn texts(&self) -> Vec<String> {
        let text = |call: Call| {
            let text = call.body.pointer("/text/body").or(call.body.pointer("/message/text"));
            text.and_then(Value::as_str).unwrap().to_owned()
        };
        self.calls().into_iter().map(text).collect()
    }
}

/// What is wrong with a message, by the limits that are documented.
fn fault(body: &Value) -> Option<&'static str> {
    let length =
        |at: &str| body.pointer(at).and_then(Value::as_str).map_or(0, |text| text.chars().count());
    let action = &body["interactive"]["action"];
    let long = |all: &Value, at: &str, max: usize| {
        let title = |one: &Value| one.pointer(at).and_then(Value::as_str).unwrap_or("").to_owned();
        let all = all.as_array().into_iter().flatten();
        all.map(title).any(|title| title.is_empty() || title.chars().count() > max)
    };
    let sections = action["sections"].as_array().into_iter().flatten();
    let rows: Vec<Value> =
        sections.flat_map(|part| part["rows"].as_array().unwrap()).cloned().collect();
    let interactive = body["type"] == "interactive";
    match () {
        () if length("/text/body") > 4_096 => Some("text.body must be at most 4096 characters"),
        () if length("/message/text") > 2_000 => Some("message[text] is too long"),
        () if interactive && !(1..=1_024).contains(&length("/interactive/body/text")) => {
            Some("interactive.body.text has 1 to 1024 characters")
        }
        () if action["buttons"].as_array().is_some_and(|all| all.len() > 3) => Some("3 buttons"),
        () if long(&action["buttons"], "/reply/title", 20) => Some("a button's title"),
        () if rows.len() > 10 || long(&Value::from(rows), "/title", 24) => Some("rows"),
        () if long(&body["message"]["quick_replies"], "/title", 20) => {
            Some("a quick reply's title")
        }
        () => None,
    }
}

async fn with_usage(
    State(usage): State<Arc<Mutex<Option<String>>>>,
    mut response: Response,
) -> Response {
    if let Some(usage) = usage.lock().take() {
        response.headers_mut().insert("x-business-use-case-usage", usage.parse().unwrap());
    }
    response
}

/// Accepts every token except `expired`, and `send-only`, which lacks the permission.
async fn profile(headers: HeaderMap) -> (StatusCode, Json<Value>) {
    let code = match headers["authorization"].as_bytes() {
        b"Bearer expired" => 190,
        b"Bearer send-only" => 100,
        _ => return (StatusCode::OK, Json(json!({ "id": "1" }))),
    };
    (StatusCode::BAD_REQUEST, Json(json!({ "error": { "code": code, "message": "no" } })))
}

fn admitted(headers: &HeaderMap) -> bool {
    headers.get("authorization").is_some_and(|value| value.as_bytes().starts_with(b"Bearer "))
}

/// WhatsApp and Messenger call the same by other names.
async fn upload(
    State((files, _)): State<(Files, String)>,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let (fields, mut posted) = forms::read(&headers, body).await.unwrap();
    let whatsapp = uri.path().ends_with("/media");
    let whole = match whatsapp {
        true => {
            fields["messaging_product"] == "whatsapp"
                && fields["type"].as_str().is_some_and(content_rules::whatsapp_uploads)
        }
        false => fields["message"]["attachment"]["type"].is_string(),
    };
    if !admitted(&headers) || !whole || posted.len() != 1 {
        let error = json!({ "error": { "code": 100, "message": "Invalid parameter" } });
        return (StatusCode::BAD_REQUEST, Json(error)).into_response();
    }
    let mut files = files.lock();
    let id = format!("media{}", files.len());
    files.push((id.clone(), posted.remove(0)));
    Json(if whatsapp { json!({ "id": id }) } else { json!({ "attachment_id": id }) })
        .into_response()
}

async fn find(
    State((files, at)): State<(Files, String)>,
    Path(id): Path<String>,
    headers: HeaderMap,
) -> Response {
    match files.lock().iter().find(|(known, _)| *known == id) {
        Some((_, file)) if admitted(&headers) => {
            Json(json!({ "url": format!("{at}/files/{id}"), "file_size": file.bytes.len() }))
                .into_response()
        }
        _ => {
            let error = json!({ "error": { "code": 100, "error_subcode": 33, "message": "none" } });
            (StatusCode::BAD_REQUEST, Json(error)).into_response()
        }
    }
}

async fn download(
    State((files, _)): State<(Files, String)>,
    Path(id): Path<String>,
    headers: HeaderMap,
) -> Response {
    match files.lock().iter().find(|(known, _)| *known == id) {
        Some((_, file)) if admitted(&headers) => file.bytes.clone().into_response(),
        _ => StatusCode::NOT_FOUND.into_response(),
    }
}

type Both = (Arc<Mutex<Vec<Call>>>, Arc<Mutex<Faults>>);

async fn take(
    State((calls, faults)): State<Both>,
    axum::Extension(files): axum::Extension<Files>,
    Path(account): Path<String>,
    headers: HeaderMap,
    Json(body): Json<Value>,
) -> Response {
    if let Some((status, error, wait)) = faults.lock().pop_front() {
        let mut response = (StatusCode::from_u16(status).unwrap(), Json(error)).into_response();
        if let Some(wait) = wait {
            response.headers_mut().insert("retry-after", wait.into());
        }
        return response;
    }
    let bearer = headers.get("authorization").and_then(|value| value.to_str().ok());
    let Some(token) = bearer.and_then(|value| value.strip_prefix("Bearer ")) else {
        let error = json!({ "error": { "code": 190, "message": "no access token" } });
        return (StatusCode::UNAUTHORIZED, Json(error)).into_response();
    };
    if let Some(fault) = fault(&body).or_else(|| content_rules::graph(&body, &files.lock())) {
        let error = json!({ "error": { "code": 100, "message": fault } });
        return (StatusCode::BAD_REQUEST, Json(error)).into_response();
    }
    let mut calls = calls.lock();
    calls.push(Call { account, token: token.to_owned(), body: body.clone() });
    let id = format!("wamid.out{}", calls.len());
    match body["messaging_product"].as_str() {
        Some("whatsapp") if body["status"] == "read" => Json(json!({ "success": true })),
        None if body["sender_action"].is_string() => {
            Json(json!({ "recipient_id": body["recipient"]["id"] }))
        }
        Some("whatsapp") => Json(json!({
            "messaging_product": "whatsapp",
            "contacts": [{ "input": body["to"], "wa_id": body["to"] }],
            "messages": [{ "id": id }],
        })),
        _ => Json(json!({ "recipient_id": body["recipient"]["id"], "message_id": id })),
    }
    .into_response()
}
