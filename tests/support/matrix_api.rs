//! A small Matrix homeserver, written from the client-server specification, that can inject faults.
//!
//! All rooms share one list of events, and a token is a position in it. Only the bot makes requests.
//! The tests in `tests/bot/matrix/synapse.rs` check the provider against a real homeserver.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, Path, Query, State};
use axum::http::{HeaderMap, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::task::JoinSet;

pub const TOKEN: &str = "syt_test_token";
pub const BOT: &str = "@bot:hs.example";
pub const ANN: &str = "@ann:hs.example";
const EVENT_BYTES_MAX: usize = 65_536;
/// The size of the fields that a homeserver adds to an event's content.
const ENVELOPE_BYTES: usize = 2_000;

/// A request that the server received.
#[derive(Clone, Debug)]
pub struct Request {
    /// The method and the decoded path after `/_matrix/`, followed by the decoded query.
    pub line: String,
    pub body: Value,
    pub has_token: bool,
}

/// A response that replaces the usual one.
#[derive(Clone, Debug, Default)]
pub struct Fault {
    pub status: u16,
    pub body: String,
    pub header: Option<(&'static str, String)>,
    /// Whether the request takes effect anyway.
    pub is_applied: bool,
}

impl Fault {
    /// Returns a standard error response.
    pub fn error(status: u16, code: &str) -> Self {
        let body = json!({ "errcode": code, "error": "injected" }).to_string();
        Self { status, body, ..Self::default() }
    }
}

#[derive(Default)]
struct Inner {
    events: Vec<Value>,
    transactions: HashMap<String, String>,
    files: HashMap<String, Bytes>,
    requests: Vec<Request>,
    /// The text that a request's line must contain, how often the fault applies, and the fault.
    faults: Vec<(String, usize, Fault)>,
}

#[derive(Clone)]
struct Shared {
    inner: Arc<Mutex<Inner>>,
    changed: watch::Sender<()>,
}

/// A running server. It stops when its last clone is dropped.
#[derive(Clone)]
pub struct MatrixApi {
    pub url: String,
    shared: Shared,
    _server: Arc<JoinSet<()>>,
}

/// Returns the content of a text message from a current client.
pub fn text(body: &str) -> Value {
    json!({ "msgtype": "m.text", "body": body, "m.mentions": {} })
}

impl MatrixApi {
    pub async fn start() -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let shared = Shared { inner: Arc::default(), changed: watch::Sender::new(()) };
        let app = axum::Router::new()
            .route("/_matrix/{*path}", axum::routing::any(handle))
            .layer(DefaultBodyLimit::max(64 << 20))
            .with_state(shared.clone());
        let mut server = JoinSet::new();
        server.spawn(async move { drop(axum::serve(listener, app).await) });
        Self { url, shared, _server: Arc::new(server) }
    }

    fn change<T>(&self, change: impl FnOnce(&mut Inner) -> T) -> T {
        let result = change(&mut self.shared.inner.lock());
        self.shared.changed.send_replace(());
        result
    }

    /// Creates a room whose members are Ann and the bot, and returns its id.
    pub fn room(&self, name: &str) -> String {
        let room = format!("!{name}:hs.example");
        self.member(&room, ANN, ANN, "join");
        self.member(&room, BOT, BOT, "join");
        room
    }

    /// Changes a user's membership. The display name is the capitalized local part of the id.
    pub fn member(&self, room: &str, sender: &str, user: &str, membership: &str) {
        self.change(|inner| inner.member(room, sender, user, membership));
    }

    /// Adds an event, and returns its id.
    pub fn event(&self, room: &str, sender: &str, kind: &str, content: Value) -> String {
        self.change(|inner| inner.push(room, sender, kind, content))
    }

    /// Adds a text message from Ann, and returns its id.
    pub fn says(&self, room: &str, body: &str) -> String {
        self.event(room, ANN, "m.room.message", text(body))
    }

    /// Removes an event's content, as a moderator would.
    pub fn redact(&self, id: &str) {
        self.change(|inner| inner.redact(id));
    }

    /// Stores a file, and returns its `mxc://` URI.
    pub fn store(&self, bytes: impl Into<Bytes>) -> String {
        self.change(|inner| inner.store(bytes.into()))
    }

    /// Applies `fault` to the next `times` requests whose line contains `pattern`. An open `/sync`
    /// request returns, so that the next one meets the fault.
    pub fn fail(&self, pattern: &str, times: usize, fault: Fault) {
        self.change(|inner| inner.faults.push((pattern.to_owned(), times, fault)));
    }

    pub fn clear_faults(&self) {
        self.change(|inner| inner.faults.clear());
    }

    /// Returns the requests whose line contains `pattern`.
    pub fn requests(&self, pattern: &str) -> Vec<Request> {
        let inner = self.shared.inner.lock();
        inner.requests.iter().filter(|request| request.line.contains(pattern)).cloned().collect()
    }

    /// Returns the bot's events in the room, except for its membership.
    pub fn sent(&self, room: &str) -> Vec<Value> {
        let inner = self.shared.inner.lock();
        let own = inner.of(room).map(|(_, event)| event).filter(|event| event["sender"] == BOT);
        own.filter(|event| event["type"] != "m.room.member").cloned().collect()
    }

    /// Returns the content of each of the bot's messages that a client shows, with edits applied.
    pub fn contents(&self, room: &str) -> Vec<Value> {
        let mut shown: Vec<(Value, Value)> = Vec::new();
        for event in self.sent(room) {
            let (content, relation) = (&event["content"], &event["content"]["m.relates_to"]);
            if relation["rel_type"] != "m.replace" {
                shown.push((event["event_id"].clone(), content.clone()));
            } else if let Some(old) = shown.iter_mut().find(|old| old.0 == relation["event_id"])
                && old.1["body"].is_string()
            {
                old.1 = content["m.new_content"].clone();
            }
        }
        let contents = shown.into_iter().map(|(_, content)| content);
        contents.filter(|content| content["body"].is_string()).collect()
    }

    /// Returns the texts of [`MatrixApi::contents`].
    pub fn shown(&self, room: &str) -> Vec<String> {
        let contents = self.contents(room);
        contents.iter().filter_map(|content| content["body"].as_str().map(str::to_owned)).collect()
    }

    /// Returns the file with this `mxc://` URL.
    pub fn file(&self, url: &str) -> Option<Bytes> {
        self.shared.inner.lock().files.get(url.rsplit('/').next()?).cloned()
    }
}

type Params = HashMap<String, String>;

fn position(params: &Params, name: &str) -> Option<usize> {
    params.get(name)?.strip_prefix('s')?.parse().ok()
}

fn filter(params: &Params) -> Value {
    params.get("filter").map(|json| serde_json::from_str(json).unwrap()).unwrap_or_default()
}

impl Inner {
    fn push(&mut self, room: &str, sender: &str, kind: &str, content: Value) -> String {
        let id = format!("$e{}", self.events.len());
        self.events.push(json!({
            "event_id": id, "room_id": room, "sender": sender, "type": kind, "content": content,
            "origin_server_ts": 1_767_225_600_000_u64,
        }));
        if kind == "m.room.encryption" {
            self.events.last_mut().unwrap()["state_key"] = "".into();
        }
        id
    }

    fn member(&mut self, room: &str, sender: &str, user: &str, membership: &str) {
        let previous = self.members(room).get(user).map(|(_, event)| event["content"].clone());
        let name = user[1..2].to_uppercase() + user[2..].split(':').next().unwrap();
        let content = json!({ "membership": membership, "displayname": name });
        self.push(room, sender, "m.room.member", content);
        let event = self.events.last_mut().unwrap();
        event["state_key"] = user.into();
        if let Some(previous) = previous {
            event["unsigned"] = json!({ "prev_content": previous });
        }
    }

    fn redact(&mut self, id: &str) -> Option<()> {
        let event = self.events.iter_mut().find(|event| event["event_id"] == id)?;
        event["content"] = json!({});
        Some(())
    }

    fn store(&mut self, bytes: Bytes) -> String {
        let id = format!("f{}", self.files.len());
        self.files.insert(id.clone(), bytes);
        format!("mxc://hs.example/{id}")
    }

    fn of(&self, room: &str) -> impl DoubleEndedIterator<Item = (usize, &Value)> {
        self.events.iter().enumerate().filter(move |(_, event)| event["room_id"] == room)
    }

    /// Returns each user's last membership event and its position.
    fn members(&self, room: &str) -> BTreeMap<&str, (usize, &Value)> {
        let events = self.of(room).filter(|(_, event)| event["type"] == "m.room.member");
        events.filter_map(|found| Some((found.1["state_key"].as_str()?, found))).collect()
    }

    fn own_membership(&self, room: &str) -> Option<&str> {
        self.members(room).get(BOT)?.1["content"]["membership"].as_str()
    }

    fn sync(&self, params: &Params) -> Value {
        let since = position(params, "since").unwrap_or(0).min(self.events.len());
        let limit = filter(params)["room"]["timeline"]["limit"].as_u64().unwrap_or(10) as usize;
        let mut response = json!({ "next_batch": format!("s{}", self.events.len()) });
        let changed = self.events[since..].iter().filter_map(|event| event["room_id"].as_str());
        for room in changed.collect::<BTreeSet<_>>() {
            let Some(&(at, own)) = self.members(room).get(BOT) else { continue };
            let membership = own["content"]["membership"].as_str().unwrap();
            if membership != "join" {
                if at >= since {
                    let state = json!({ "invite_state": { "events": [own] } });
                    response["rooms"][membership][room] = state;
                }
                continue;
            }
            // A new room comes with its history.
            let is_new = at >= since && own["unsigned"]["prev_content"]["membership"] != "join";
            let events = self.of(room).filter(|(at, _)| is_new || *at >= since);
            let events: Vec<&Value> = events.map(|(_, event)| event).collect();
            let (omitted, timeline) = events.split_at(events.len().saturating_sub(limit));
            let state = omitted.iter().filter(|event| event["type"] == "m.room.encryption");
            response["rooms"]["join"][room] = json!({
                "state": { "events": state.collect::<Vec<_>>() },
                "timeline": { "events": timeline, "limited": !omitted.is_empty() },
            });
        }
        response
    }

    fn messages(&self, room: &str, params: &Params) -> Value {
        let (from, to) = (position(params, "from").unwrap(), position(params, "to"));
        let (filter, limit) = (filter(params), params["limit"].parse().unwrap());
        let allows = |list: &str, value| filter[list].as_array().is_none_or(|l| l.contains(value));
        let events = self.of(room).filter(|(_, event)| {
            allows("types", &event["type"]) && allows("senders", &event["sender"])
        });
        let is_forward = params["dir"] == "f";
        let page: Vec<(usize, &Value)> = if is_forward {
            let range = from..to.unwrap_or(usize::MAX);
            events.filter(|(at, _)| range.contains(at)).take(limit).collect()
        } else {
            let range = to.unwrap_or(0)..from;
            events.rev().filter(|(at, _)| range.contains(at)).take(limit).collect()
        };
        let chunk: Vec<&Value> = page.iter().map(|(_, event)| *event).collect();
        let mut response = json!({ "start": params["from"], "chunk": chunk });
        if let Some((at, _)) = page.last() {
            response["end"] = format!("s{}", at + usize::from(is_forward)).into();
        }
        response
    }

    fn in_room(&mut self, room: &str, path: &[&str], params: &Params, body: &Value) -> Response {
        if self.own_membership(room) != Some("join") {
            return error(403, "M_FORBIDDEN");
        }
        let response = match path {
            ["typing", BOT] | ["receipt", "m.read", _] => json!({}),
            ["messages"] => self.messages(room, params),
            ["joined_members"] => {
                let mut joined = json!({});
                for (user, (_, event)) in self.members(room) {
                    if event["content"]["membership"] == "join" {
                        joined[user] = json!({ "display_name": event["content"]["displayname"] });
                    }
                }
                json!({ "joined": joined })
            }
            ["event", id] => match self.of(room).find(|(_, event)| event["event_id"] == *id) {
                Some((_, event)) => event.clone(),
                None => return error(404, "M_NOT_FOUND"),
            },
            ["redact", id, _] => match self.redact(id) {
                Some(()) => json!({ "event_id": "$redaction" }),
                None => return error(404, "M_NOT_FOUND"),
            },
            ["send", ..] if body.to_string().len() + ENVELOPE_BYTES > EVENT_BYTES_MAX => {
                return error(413, "M_TOO_LARGE");
            }
            ["send", kind, transaction] => {
                let key = format!("{room}/{kind}/{transaction}");
                if !self.transactions.contains_key(&key) {
                    let id = self.push(room, BOT, kind, body.clone());
                    self.transactions.insert(key.clone(), id);
                }
                json!({ "event_id": self.transactions[&key] })
            }
            _ => return error(404, "M_UNRECOGNIZED"),
        };
        Json(response).into_response()
    }

    fn respond(&mut self, path: &[&str], params: &Params, body: Bytes) -> Response {
        match path {
            ["client", "v3", "account", "whoami"] => {
                Json(json!({ "user_id": BOT })).into_response()
            }
            ["client", "v3", "sync"] => Json(self.sync(params)).into_response(),
            ["client", "v3", "join", room] => {
                match self.own_membership(room) {
                    Some("join") => {}
                    Some("invite") => self.member(room, BOT, BOT, "join"),
                    _ => return error(403, "M_FORBIDDEN"),
                }
                Json(json!({ "room_id": room })).into_response()
            }
            ["client", "v3", "rooms", room, rest @ ..] => {
                self.in_room(room, rest, params, &serde_json::from_slice(&body).unwrap_or_default())
            }
            ["media", "v3", "upload"] => {
                Json(json!({ "content_uri": self.store(body) })).into_response()
            }
            ["client", "v1", "media", "download", _, id]
            | ["media", "v3", "download", _, id]
            | ["cdn", id] => match self.files.get(*id) {
                Some(bytes) => bytes.clone().into_response(),
                None => error(404, "M_NOT_FOUND"),
            },
            _ => error(404, "M_UNRECOGNIZED"),
        }
    }
}

impl IntoResponse for Fault {
    fn into_response(self) -> Response {
        let mut response = (StatusCode::from_u16(self.status).unwrap(), self.body).into_response();
        if let Some((name, value)) = self.header {
            response.headers_mut().insert(name, value.parse().unwrap());
        }
        response
    }
}

fn error(status: u16, code: &str) -> Response {
    Fault::error(status, code).into_response()
}

async fn handle(
    State(shared): State<Shared>,
    method: Method,
    Path(path): Path<String>,
    Query(params): Query<Params>,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let query: BTreeSet<String> =
        params.iter().map(|(name, value)| format!(" {name}={value}")).collect();
    let line = format!("{method} {path}{}", String::from_iter(query));
    let has_token = headers.get("authorization").is_some_and(|it| *it == format!("Bearer {TOKEN}"));
    let mut changed = shared.changed.subscribe();
    let (fault, is_idle) = {
        let mut inner = shared.inner.lock();
        let mut faults = inner.faults.iter_mut();
        let fault = faults.find(|(pattern, times, _)| *times > 0 && line.contains(pattern));
        let fault = fault.map(|(_, times, fault)| {
            *times -= 1;
            fault.clone()
        });
        let body = serde_json::from_slice(&body).unwrap_or_default();
        inner.requests.push(Request { line, body, has_token });
        (fault, position(&params, "since") == Some(inner.events.len()))
    };
    if let Some(fault) = fault.clone().filter(|fault| !fault.is_applied) {
        return fault.into_response();
    }
    if !has_token && !path.starts_with("cdn/") {
        return error(401, "M_UNKNOWN_TOKEN");
    }
    if is_idle {
        let timeout = Duration::from_millis(params["timeout"].parse().unwrap());
        let _ = tokio::time::timeout(timeout, changed.changed()).await;
    }
    let mut inner = shared.inner.lock();
    let before = inner.events.len();
    let response = inner.respond(&path.split('/').collect::<Vec<_>>(), &params, body);
    if inner.events.len() > before {
        shared.changed.send_replace(());
    }
    fault.map_or(response, IntoResponse::into_response)
}
