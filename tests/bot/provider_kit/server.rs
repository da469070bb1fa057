//! A fake of Acme's HTTP API, with one chat.

use std::collections::BTreeMap;
use std::future::IntoFuture;

use axum::Json;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

pub(crate) const TOKEN: &str = "acme-test-token";

#[derive(Default)]
pub(crate) struct Chat {
    pub(crate) updates: Vec<Value>,
    /// The idempotency key of each message, by id.
    keys: Vec<String>,
    messages: BTreeMap<usize, Value>,
    files: Vec<Bytes>,
}

impl Chat {
    /// Returns each message's JSON, followed by the contents of its file.
    pub(crate) fn shown(&self) -> Vec<String> {
        let show = |message: &Value| {
            let id = message["file"]["id"].as_str().map(|id| id.parse::<usize>().unwrap());
            let file = id.map(|id| String::from_utf8_lossy(&self.files[id]));
            format!("{message} {}", file.unwrap_or_default())
        };
        self.messages.values().map(show).collect()
    }

    fn change(&mut self, method: &str, path: &[&str], body: Bytes) -> (StatusCode, Json<Value>) {
        let message: Value = serde_json::from_slice(&body).unwrap_or_default();
        let length = message["text"].as_str().map_or(0, |text| text.chars().count());
        if length > 1_000 || message["buttons"].as_array().is_some_and(|all| all.len() > 5) {
            return error(StatusCode::BAD_REQUEST, "too large");
        }
        let existing = |id: &str| id.parse().ok().filter(|id| self.messages.contains_key(id));
        let id = match (method, path) {
            ("POST", ["files"]) => {
                self.files.push(body);
                Some(self.files.len() - 1)
            }
            ("PUT", ["chats", "lobby", key]) => {
                self.keys.iter().position(|known| known == key).or_else(|| {
                    self.messages.insert(self.keys.len(), message);
                    self.keys.push((*key).to_owned());
                    Some(self.keys.len() - 1)
                })
            }
            ("PUT", ["messages", id]) => {
                existing(id).inspect(|id| drop(self.messages.insert(*id, message)))
            }
            ("DELETE", ["messages", id]) => {
                existing(id).inspect(|id| drop(self.messages.remove(id)))
            }
            _ => None,
        };
        match id {
            Some(id) => (StatusCode::OK, Json(json!({ "id": id.to_string() }))),
            None => error(StatusCode::NOT_FOUND, "not found"),
        }
    }
}

pub(crate) struct Server {
    pub(crate) url: String,
    pub(crate) chat: watch::Sender<Chat>,
    _task: AbortOnDropHandle<std::io::Result<()>>,
}

impl Server {
    pub(crate) async fn start() -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let chat = watch::Sender::new(Chat::default());
        let app = axum::Router::new().fallback(handle).with_state(chat.clone());
        let task = tokio::spawn(axum::serve(listener, app).into_future());
        Self { url, chat, _task: AbortOnDropHandle::new(task) }
    }
}

fn error(status: StatusCode, why: &str) -> (StatusCode, Json<Value>) {
    (status, Json(json!({ "error": why })))
}

async fn handle(
    State(chat): State<watch::Sender<Chat>>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> (StatusCode, Json<Value>) {
    if headers.get("authorization").is_none_or(|value| *value != format!("Bearer {TOKEN}")) {
        return error(StatusCode::UNAUTHORIZED, "invalid token");
    }
    if let Some(cursor) = uri.query().and_then(|query| query.strip_prefix("after=")) {
        // A poll without a cursor returns at once.
        let after = cursor.parse::<usize>().ok();
        let mut changes = chat.subscribe();
        let has_more = |chat: &Chat| after.is_none_or(|after| chat.updates.len() > after);
        let chat = changes.wait_for(has_more).await.unwrap();
        let (updates, next) = (&chat.updates[after.unwrap_or(0)..], chat.updates.len());
        return (StatusCode::OK, Json(json!({ "updates": updates, "next": next.to_string() })));
    }
    let path: Vec<&str> = uri.path().split('/').skip(1).collect();
    let mut response = None;
    chat.send_modify(|chat| response = Some(chat.change(method.as_str(), &path, body)));
    response.unwrap()
}
