//! A server of Telegram's Bot API, as far as bots of this project meet it: over real sockets, errors
//! and waits included. `teloxide-core`, a client that knows nothing of this project, works against it
//! unchanged (`d4_an_independent_client_talks_to_the_fake_bot_api`), so what passes here is the protocol
//! and not our idea of it.
//!
//! One question for updates may be open at a time: a newer one ends it with 409. A question from an offset on
//! forgets the updates before it.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Json;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::watch;

use super::forms;
use super::forms::Posted;

/// The token the fake knows.
pub const TOKEN: &str = "4242:test-token";

/// A text that was sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sent {
    pub chat: i64,
    pub text: String,
}

#[derive(Default)]
struct Inner {
    next: i64,
    updates: VecDeque<Value>,
    sent: Vec<Sent>,
    /// The current fields of the messages that are not deleted, by id.
    shown: BTreeMap<usize, Value>,
    /// What succeeded, whole: the method and what it was given.
    calls: Vec<(String, Value)>,
    /// Files that came with them.
    files: Vec<Posted>,
    /// Files that users sent, by their ids.
    kept: HashMap<String, Bytes>,
    /// Answers to the next sends, errors first.
    faults: VecDeque<Value>,
    /// (old, new) of chats that moved.
    moved: Vec<(i64, i64)>,
    webhook: Option<Value>,
    polling: u32,
    polls_most: u32,
    conflicts: u64,
    /// Questions so far: whoever sees that there was a newer one is ended.
    asked: u64,
    /// Whether questions for updates are answered 502.
    down: bool,
    /// What every call is answered.
    outage: Option<Value>,
    /// What the last delivery to the webhook met.
    webhook_error: Option<(u64, String)>,
    /// Offsets asked for, in order.
    offsets: Vec<i64>,
    /// How long a send takes.
    pause: Duration,
    /// When the webhook was set last, and how often: the real one takes that once a second.
    set: (Option<Instant>, u32),
    /// How long the first question for updates is held.
    first: Duration,
    /// The number of `getMe` calls that still fail.
    nameless: u32,
    /// The working directory of a server that runs with `--local`.
    local: Option<String>,
}

/// See the module. Cheap to clone.
#[derive(Clone)]
pub struct BotApi {
    pub url: String,
    inner: Arc<Mutex<Inner>>,
    changed: Arc<watch::Sender<u64>>,
    /// While true, answers that hold updates are held back: they are fetched and did not arrive.
    held: Arc<watch::Sender<bool>>,
    _server: Arc<Server>,
}

struct Server(tokio::task::JoinHandle<()>);

impl Drop for Server {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl BotApi {
    pub async fn start() -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let inner = Arc::new(Mutex::new(Inner { next: 1, ..Inner::default() }));
        let changed = Arc::new(watch::channel(0).0);
        let held = Arc::new(watch::channel(false).0);
        let shared = Shared { inner: inner.clone(), changed: changed.clone(), held: held.clone() };
        let app = axum::Router::new()
            .route("/{bot}/{method}", axum::routing::any(call))
            .route("/file/{bot}/documents/{id}", axum::routing::get(download))
            .layer(axum::extract::DefaultBodyLimit::max(64 << 20))
            .with_state(shared);
        let server = tokio::spawn(async move { drop(axum::serve(listener, app).await) });
        Self { url, inner, changed, held, _server: Arc::new(Server(server)) }
    }

    /// Something of this kind happened; its update's id.
    pub fn update(&self, kind: &str, body: Value) -> i64 {
        let id = {
            let mut inner = self.inner.lock();
            let id = inner.next;
            inner.next += 1;
            inner.updates.push_back(json!({ "update_id": id, kind: body }));
            id
        };
        self.changed.send_modify(|n| *n += 1);
        id
    }

    /// A user says something in a chat with the bot.
    pub fn says(&self, user: i64, text: &str) -> i64 {
        self.update("message", message(user, text))
    }

    pub fn sent(&self) -> Vec<Sent> {
        self.inner.lock().sent.clone()
    }

    /// All sends and answers that succeeded: the method, and what it was given.
    pub fn calls(&self) -> Vec<(String, Value)> {
        self.inner.lock().calls.clone()
    }

    /// Files that the bot has sent.
    pub fn files(&self) -> Vec<Posted> {
        self.inner.lock().files.clone()
    }

    /// A user's file, to be asked for by this id.
    pub fn keep(&self, id: &str, bytes: impl Into<Bytes>) {
        self.inner.lock().kept.insert(id.to_owned(), bytes.into());
    }

    pub fn sent_to(&self, chat: i64) -> Vec<String> {
        let sent = self.sent().into_iter().filter(|sent| sent.chat == chat);
        sent.map(|sent| sent.text).collect()
    }

    /// Returns the fields of the messages that the chat shows now, in order.
    pub fn shown(&self, chat: i64) -> Vec<Value> {
        self.inner.lock().shown.values().filter(|shown| shown["chat_id"] == chat).cloned().collect()
    }

    /// The next send is answered so.
    pub fn fail_next(&self, code: u16, description: &str, parameters: Value) {
        self.inner.lock().faults.push_back(json!({
            "ok": false, "error_code": code, "description": description, "parameters": parameters,
        }));
    }

    /// Every call is answered so, until it is told otherwise.
    #[allow(dead_code, reason = "not all tests that share this need it")]
    pub fn refuse_all(&self, refusal: Option<(u16, &str, Value)>) {
        self.inner.lock().outage = refusal.map(|(code, description, parameters)| {
            json!({
                "ok": false, "error_code": code, "description": description, "parameters": parameters,
            })
        });
        self.changed.send_modify(|n| *n += 1);
    }

    /// Waits until more than so many texts were sent; those after them.
    #[allow(dead_code, reason = "not all tests that share this need it")]
    pub async fn sent_after(&self, seen: usize) -> Vec<Sent> {
        let mut changed = self.changed.subscribe();
        loop {
            changed.borrow_and_update();
            let later = self.inner.lock().sent.get(seen..).unwrap_or_default().to_vec();
            if !later.is_empty() {
                return later;
            }
            changed.changed().await.expect("the sender is this one's own");
        }
    }

    /// Each send takes so long.
    #[allow(dead_code, reason = "not all tests that share this need it")]
    pub fn pace(&self, pause: Duration) {
        self.inner.lock().pause = pause;
    }

    pub fn move_chat(&self, old: i64, new: i64) {
        self.inner.lock().moved.push((old, new));
    }

    pub fn hold(&self, held: bool) {
        self.held.send_replace(held);
    }

    /// Questions open now, and the most there ever were.
    pub fn polls(&self) -> (u32, u32) {
        let inner = self.inner.lock();
        (inner.polling, inner.polls_most)
    }

    pub fn conflicts(&self) -> u64 {
        self.inner.lock().conflicts
    }

    /// Whether questions for updates fail.
    pub fn down(&self, down: bool) {
        self.inner.lock().down = down;
    }

    /// Telegram could not deliver to the webhook, then.
    pub fn webhook_failed(&self, at: u64, why: &str) {
        self.inner.lock().webhook_error = Some((at, why.to_owned()));
    }

    /// Somebody takes the webhook away.
    pub fn drop_webhook(&self) {
        self.inner.lock().webhook = None;
    }

    pub fn offsets(&self) -> Vec<i64> {
        self.inner.lock().offsets.clone()
    }

    /// Updates nobody acknowledged.
    pub fn unacknowledged(&self) -> usize {
        self.inner.lock().updates.len()
    }

    /// How often the webhook was set.
    #[allow(dead_code, reason = "not all tests that share this need it")]
    pub fn webhooks_set(&self) -> u32 {
        self.inner.lock().set.1
    }

    /// The first question for updates is held so long.
    #[allow(dead_code, reason = "not all tests that share this need it")]
    pub fn hold_first(&self, time: Duration) {
        self.inner.lock().first = time;
    }

    /// Makes the next `calls` calls of `getMe` fail.
    pub fn fail_get_me(&self, calls: u32) {
        self.inner.lock().nameless = calls;
    }

    /// Makes `getFile` return paths in `dir`, like a server that runs with `--local`.
    pub fn store_files_in(&self, dir: &str) {
        self.inner.lock().local = Some(dir.to_owned());
    }

    pub fn webhook(&self) -> Option<Value> {
        self.inner.lock().webhook.clone()
    }
}

/// A message of a private chat.
pub fn message(user: i64, text: &str) -> Value {
    json!({
        "message_id": 1,
        "date": 1_700_000_000,
        "chat": { "id": user, "type": "private", "first_name": "Ann" },
        "from": { "id": user, "is_bot": false, "first_name": "Ann", "language_code": "de" },
        "text": text,
    })
}

#[derive(Clone)]
struct Shared {
    inner: Arc<Mutex<Inner>>,
    changed: Arc<watch::Sender<u64>>,
    held: Arc<watch::Sender<bool>>,
}

fn ok(result: Value) -> Response {
    Json(json!({ "ok": true, "result": result })).into_response()
}

fn refuse(answer: &Value) -> Response {
    let code = answer["error_code"].as_u64().and_then(|code| u16::try_from(code).ok());
    let status = code.and_then(|code| StatusCode::from_u16(code).ok());
    (status.unwrap_or(StatusCode::BAD_REQUEST), Json(answer.clone())).into_response()
}

fn error(code: u16, description: &str) -> Response {
    refuse(&json!({ "ok": false, "error_code": code, "description": description }))
}

async fn call(
    State(shared): State<Shared>,
    Path((bot, method)): Path<(String, String)>,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    if bot != format!("bot{TOKEN}") {
        return error(401, "Unauthorized");
    }
    if let Some(refusal) = &shared.inner.lock().outage {
        return refuse(refusal);
    }
    let Some((asked, files)) = forms::read(&headers, body).await else {
        return error(400, "Bad Request: can't parse JSON");
    };
    if method.starts_with("send") {
        let pause = shared.inner.lock().pause;
        tokio::time::sleep(pause).await;
    }
    // The real one does not care for the case of a method's name either.
    match method.to_ascii_lowercase().as_str() {
        "getme" if shared.inner.lock().nameless > 0 => {
            shared.inner.lock().nameless -= 1;
            error(502, "Bad Gateway")
        }
        "getme" => ok(json!({
            "id": 4242, "is_bot": true, "first_name": "Bot", "username": "test_bot",
            "can_join_groups": true, "can_read_all_group_messages": false,
            "supports_inline_queries": false, "can_connect_to_business": false,
            "has_main_web_app": false,
        })),
        "setwebhook" => {
            let mut inner = shared.inner.lock();
            if inner.set.0.is_some_and(|last| last.elapsed() < Duration::from_secs(1)) {
                return refuse(&json!({
                    "ok": false, "error_code": 429, "description": "Too Many Requests: retry after 1",
                    "parameters": { "retry_after": 1 },
                }));
            }
            inner.set = (Some(Instant::now()), inner.set.1 + 1);
            inner.webhook = Some(asked);
            ok(true.into())
        }
        "deletewebhook" => {
            shared.inner.lock().webhook = None;
            ok(true.into())
        }
        "getwebhookinfo" => {
            let inner = shared.inner.lock();
            let url = inner.webhook.as_ref().map_or(Value::from(""), |set| set["url"].clone());
            let mut info = json!({
                "url": url, "has_custom_certificate": false, "pending_update_count": inner.updates.len(),
            });
            if let Some((at, why)) = &inner.webhook_error {
                info["last_error_date"] = (*at).into();
                info["last_error_message"] = why.clone().into();
            }
            ok(info)
        }
        "answercallbackquery" if asked["callback_query_id"].is_string() => {
            shared.inner.lock().calls.push((method, asked));
            ok(true.into())
        }
        "sendchataction" | "setmessagereaction" | "banchatmember" => {
            shared.inner.lock().calls.push((method, asked));
            ok(true.into())
        }
        "sendmessagedraft" => {
            let length = asked["text"].as_str().unwrap_or_default().encode_utf16().count();
            let is_positive = |field: &str| asked[field].as_i64().is_some_and(|id| id > 0);
            if length > 4096 || !is_positive("chat_id") || !is_positive("draft_id") {
                return error(400, "Bad Request: invalid draft");
            }
            shared.inner.lock().calls.push((method, asked));
            ok(true.into())
        }
        "editmessagetext" | "deletemessage" => edit(&shared, &method, &asked),
        "deletemessages" => {
            let ids: Vec<usize> = serde_json::from_value(asked["message_ids"].clone()).unwrap();
            let mut inner = shared.inner.lock();
            inner.shown.retain(|id, old| old["chat_id"] != asked["chat_id"] || !ids.contains(id));
            inner.calls.push((method, asked));
            ok(true.into())
        }
        "sendmediagroup" => send_album(&shared, method, asked),
        name if name.starts_with("send") => send(&shared, (&method, name), &asked, files),
        "getfile" => get_file(&shared, &asked),
        "getupdates" => get_updates(&shared, &asked).await,
        _ => error(404, "Not Found"),
    }
}

/// What is wrong with something that is sent, by the limits that are documented.
fn fault(method: &str, asked: &Value) -> Option<&'static str> {
    let has = |fields: &[&str]| fields.iter().all(|field| !asked[*field].is_null());
    let whole = match method {
        "sendmessage" => asked["text"].as_str().is_some_and(|text| !text.trim().is_empty()),
        "sendlocation" => has(&["latitude", "longitude"]),
        "sendvenue" => has(&["latitude", "longitude", "title", "address"]),
        "sendcontact" => has(&["phone_number", "first_name"]),
        "senddice" => true,
        method => has(&[method.trim_start_matches("send")]),
    };
    let length = |field: &str| asked[field].as_str().map_or(0, |text| text.encode_utf16().count());
    let rows = asked["reply_markup"]["inline_keyboard"].as_array();
    let mut buttons = rows.into_iter().flatten().flat_map(|row| row.as_array().unwrap());
    let pressed = |button: &Value| match button["callback_data"].as_str() {
        Some(data) => (1..=64).contains(&data.len()),
        None => button["url"].is_string(),
    };
    match () {
        () if !whole => Some("Bad Request: message text is empty"),
        () if length("text") > 4096 => Some("Bad Request: message is too long"),
        () if length("caption") > 1024 => Some("Bad Request: message caption is too long"),
        () if !buttons.all(pressed) => Some("Bad Request: BUTTON_DATA_INVALID"),
        () => None,
    }
}

/// Files are given out by a path, and up to 20 MB.
fn get_file(shared: &Shared, asked: &Value) -> Response {
    let inner = shared.inner.lock();
    let id = asked["file_id"].as_str().unwrap_or_default();
    if let Some(dir) = &inner.local {
        return ok(
            json!({ "file_id": id, "file_unique_id": id, "file_path": format!("{dir}/{id}") }),
        );
    }
    match inner.kept.get(id) {
        None => error(400, "Bad Request: invalid file_id"),
        Some(bytes) if bytes.len() > 20 << 20 => error(400, "Bad Request: file is too big"),
        Some(bytes) => ok(json!({
            "file_id": id, "file_unique_id": id, "file_size": bytes.len(), "file_path": format!("documents/{id}"),
        })),
    }
}

async fn download(
    State(shared): State<Shared>,
    Path((bot, id)): Path<(String, String)>,
) -> Response {
    match shared.inner.lock().kept.get(&id) {
        Some(bytes) if bot == format!("bot{TOKEN}") => bytes.clone().into_response(),
        _ => StatusCode::NOT_FOUND.into_response(),
    }
}

/// The file that a field names, where it came along.
fn is_attached(asked: &Value, files: &[Posted]) -> bool {
    let fields = asked.as_object().into_iter().flatten();
    let mut named = fields.filter_map(|(_, value)| value.as_str()?.strip_prefix("attach://"));
    named.all(|name| files.iter().any(|file| file.field == name && !file.bytes.is_empty()))
}

fn send(
    shared: &Shared,
    (method, name): (&str, &str),
    asked: &Value,
    files: Vec<Posted>,
) -> Response {
    let mut inner = shared.inner.lock();
    let Some(chat) = asked["chat_id"].as_i64() else {
        return error(400, "Bad Request: chat_id is empty");
    };
    let text = asked["text"].as_str().or(asked["caption"].as_str()).unwrap_or_default();
    if let Some(fault) = inner.faults.pop_front() {
        return refuse(&fault);
    }
    if let Some((_, new)) = inner.moved.iter().find(|(old, _)| *old == chat) {
        return refuse(&json!({
            "ok": false, "error_code": 400,
            "description": "Bad Request: group chat was upgraded to a supergroup chat",
            "parameters": { "migrate_to_chat_id": new },
        }));
    }
    if let Some(fault) =
        fault(name, asked).or_else(|| super::content_rules::telegram(name, asked, &files))
    {
        return error(400, fault);
    }
    if !is_attached(asked, &files) {
        return error(400, "Bad Request: file must be non-empty");
    }
    inner.files.extend(files);
    inner.calls.push((method.to_owned(), asked.clone()));
    inner.sent.push(Sent { chat, text: text.to_owned() });
    let id = inner.sent.len();
    inner.shown.insert(id, asked.clone());
    let mut sent = message(chat, text);
    sent["message_id"] = inner.sent.len().into();
    sent["from"] = json!({ "id": 4242, "is_bot": true, "first_name": "Bot" });
    drop(inner);
    shared.changed.send_modify(|n| *n += 1);
    ok(sent)
}

/// Creates one message for each item of an album.
fn send_album(shared: &Shared, method: String, asked: Value) -> Response {
    let mut inner = shared.inner.lock();
    let (chat, mut messages) = (asked["chat_id"].as_i64().unwrap(), Vec::new());
    for item in asked["media"].as_array().unwrap() {
        inner.sent.push(Sent { chat, text: String::new() });
        let id = inner.sent.len();
        inner.shown.insert(id, json!({ "chat_id": chat, "photo": item["media"] }));
        messages.push(json!({ "message_id": id, "chat": { "id": chat } }));
    }
    inner.calls.push((method, asked));
    shared.changed.send_modify(|n| *n += 1);
    ok(messages.into())
}

/// Edits a message's text and buttons, or deletes a message.
fn edit(shared: &Shared, method: &str, asked: &Value) -> Response {
    let mut inner = shared.inner.lock();
    let id = usize::try_from(asked["message_id"].as_u64().unwrap_or_default()).unwrap();
    let Some(old) = inner.shown.get(&id).filter(|old| old["chat_id"] == asked["chat_id"]) else {
        return error(400, "Bad Request: message to edit not found");
    };
    if method.eq_ignore_ascii_case("deleteMessage") {
        inner.shown.remove(&id);
    } else if old["text"].is_null() {
        return error(400, "Bad Request: there is no text in the message to edit");
    } else if ["text", "entities", "reply_markup"].iter().all(|field| old[field] == asked[field]) {
        return error(400, "Bad Request: message is not modified");
    } else if let Some(fault) = fault("sendmessage", asked)
        .or_else(|| super::content_rules::telegram("sendmessage", asked, &[]))
    {
        return error(400, fault);
    } else {
        inner.shown.insert(id, asked.clone());
    }
    asked["text"].as_str().unwrap_or_default().clone_into(&mut inner.sent[id - 1].text);
    inner.calls.push((method.to_owned(), asked.clone()));
    drop(inner);
    shared.changed.send_modify(|n| *n += 1);
    ok(true.into())
}

/// One question that is open; gone however it ends, also when its asker dies.
struct Open(Arc<Mutex<Inner>>);

impl Drop for Open {
    fn drop(&mut self) {
        self.0.lock().polling -= 1;
    }
}

async fn get_updates(shared: &Shared, asked: &Value) -> Response {
    let offset = asked["offset"].as_i64().unwrap_or_default();
    let limit = usize::try_from(asked["limit"].as_u64().unwrap_or(100)).unwrap().clamp(1, 100);
    let held = std::mem::take(&mut shared.inner.lock().first);
    tokio::time::sleep(held).await;
    let wait = Duration::from_secs(asked["timeout"].as_u64().unwrap_or_default());
    let (_open, number) = {
        let mut inner = shared.inner.lock();
        if inner.down {
            return StatusCode::BAD_GATEWAY.into_response();
        }
        if inner.webhook.is_some() {
            return error(
                409,
                "Conflict: can't use getUpdates method while webhook is active; use deleteWebhook",
            );
        }
        if inner.polling > 0 {
            inner.conflicts += 1;
        }
        inner.asked += 1;
        inner.polling += 1;
        inner.polls_most = inner.polls_most.max(inner.polling);
        inner.offsets.push(offset);
        inner.updates.retain(|update| update["update_id"].as_i64().unwrap() >= offset);
        (Open(shared.inner.clone()), inner.asked)
    };
    // Those that are open look whether they still are the newest.
    shared.changed.send_modify(|n| *n += 1);
    let mut changed = shared.changed.subscribe();
    let until = tokio::time::Instant::now() + wait;
    loop {
        changed.borrow_and_update();
        if shared.inner.lock().asked != number {
            return error(
                409,
                "Conflict: terminated by other getUpdates request; make sure that only one bot \
                 instance is running",
            );
        }
        if let Some(refusal) = &shared.inner.lock().outage {
            return refuse(refusal);
        }
        let found: Vec<Value> = shared.inner.lock().updates.iter().take(limit).cloned().collect();
        if !found.is_empty() {
            let _ = shared.held.subscribe().wait_for(|held| !held).await;
            return ok(found.into());
        }
        if tokio::time::timeout_at(until, changed.changed()).await.is_err() {
            return ok(json!([]));
        }
    }
}
