//! A fake Slack workspace with one app, written from Slack's documentation.
//!
//! This file has the workspace and its users. `web` has the Web API, and `socket` has Socket Mode. The tests check the
//! fake against Slack's Python SDK.

mod blocks;
mod socket;
mod web;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Write;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use botmesh::provider::WebhookRequest;
use bytes::Bytes;
use hmac::{Hmac, Mac};
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

pub const TOKEN: &str = "xoxb-1-fake-bot-token";
pub const APP_TOKEN: &str = "xapp-1-fake-app-token";
pub const SIGNING_SECRET: &str = "8f742231b10e8888abcd99yyyzzz85a5";
pub const BOT: &str = "UBOT";
pub const TEAM: &str = "T1";

/// A message that the app has posted.
#[derive(Clone, Debug, Default)]
pub struct Posted {
    /// The channel, followed by a slash and the thread if there is one.
    pub place: String,
    pub ts: String,
    /// The arguments of the call that last wrote the message.
    pub body: Value,
    /// The Markdown that was streamed, until the message is updated.
    pub streamed: Option<String>,
    pub is_streaming: bool,
    pub file: Option<String>,
}

impl Posted {
    /// Returns the text that a user sees.
    pub fn text(&self) -> String {
        self.streamed.clone().unwrap_or_else(|| blocks::shown(&self.body))
    }
}

#[derive(Clone, Debug)]
pub struct Call {
    pub method: String,
    pub arguments: Value,
    pub is_json: bool,
}

#[derive(Clone, Debug, Default)]
pub struct StoredFile {
    pub name: String,
    pub mime: String,
    pub bytes: Bytes,
    /// The URL of a file that is stored outside Slack.
    pub external_url: Option<String>,
    /// The message that will show the file, and the number of `files.info` calls until then.
    sharing: Option<(Posted, u32)>,
}

/// What happens to the next call of a method.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    Error(&'static str),
    RateLimited(u64),
    /// The call takes effect, and a gateway responds with 502.
    LostResponse,
}

/// The workspace. Tests read and change the public fields directly.
#[derive(Default)]
pub struct Workspace {
    pub messages: Vec<Posted>,
    pub calls: Vec<Call>,
    pub files: BTreeMap<String, StoredFile>,
    /// The timestamp of a message and the name of an emoji.
    pub reactions: Vec<(String, String)>,
    /// The status of each thread's agent session.
    pub statuses: BTreeMap<String, String>,
    /// The mentions in the app's messages that have notified users.
    pub notified: Vec<String>,
    pub missing_scopes: BTreeSet<&'static str>,
    /// The channels that the app is not a member of.
    pub foreign_channels: BTreeSet<&'static str>,
    pub is_uninstalled: bool,
    /// Whether downloads return the login page.
    pub serves_login_page: bool,
    /// The paths of the requests outside the Web API that had a token.
    pub authorized_paths: Vec<String>,
    /// The ids of the envelopes that were acknowledged.
    pub acknowledged: BTreeSet<String>,
    /// The number of connections that were ever opened.
    pub opened: usize,
    faults: VecDeque<(&'static str, Fault)>,
    /// The channel of each `response_url`, and its remaining uses.
    responses: BTreeMap<String, (String, u32)>,
    sockets: socket::Sockets,
    origin: String,
    socket_url: String,
    counter: u64,
}

impl Workspace {
    fn next_ts(&mut self) -> String {
        self.counter += 1;
        format!("{}.{:06}", 1_790_000_000 + self.counter, self.counter)
    }

    fn event(&mut self, event: Value) -> Value {
        let authorization = json!({ "team_id": TEAM, "user_id": BOT, "is_bot": true });
        json!({
            "type": "event_callback", "team_id": TEAM, "api_app_id": "A1", "event": event,
            "event_id": format!("Ev{}", self.next_ts()), "authorizations": [authorization],
        })
    }

    fn emit(&mut self, event: Value) -> String {
        let payload = self.event(event);
        self.sockets.send(payload)
    }

    fn response_url(&mut self, channel: &str) -> String {
        let id = self.next_ts();
        self.responses.insert(id.clone(), (channel.to_owned(), 5));
        format!("{}/commands/{id}", self.origin)
    }
}

pub struct SlackApi {
    /// The base URL of the Web API.
    pub url: String,
    workspace: Arc<Mutex<Workspace>>,
    _tasks: JoinSet<()>,
}

impl SlackApi {
    pub async fn start() -> Self {
        let http = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let sockets = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let origin = format!("http://{}", http.local_addr().unwrap());
        let socket_url = format!("ws://{}/link/?ticket=secret", sockets.local_addr().unwrap());
        let url = format!("{origin}/api");
        let workspace =
            Arc::new(Mutex::new(Workspace { origin, socket_url, ..Default::default() }));
        let (mut tasks, router) = (JoinSet::new(), web::router(workspace.clone()));
        tasks.spawn(async move { axum::serve(http, router).await.unwrap() });
        tasks.spawn(socket::serve(sockets, workspace.clone()));
        Self { url, workspace, _tasks: tasks }
    }

    pub fn workspace(&self) -> MutexGuard<'_, Workspace> {
        self.workspace.lock()
    }

    /// Returns the app's messages in a channel (`C1`) or a thread (`C1/ts`).
    pub fn messages(&self, place: &str) -> Vec<Posted> {
        self.workspace().messages.iter().filter(|posted| posted.place == place).cloned().collect()
    }

    /// Returns the texts of [`SlackApi::messages`].
    pub fn sent_to(&self, place: &str) -> Vec<String> {
        self.messages(place).iter().map(Posted::text).collect()
    }

    /// Returns the arguments of each call of a method.
    pub fn calls(&self, method: &str) -> Vec<Value> {
        let calls = self.workspace().calls.clone().into_iter();
        calls.filter(|call| call.method == method).map(|call| call.arguments).collect()
    }

    pub fn fail_next(&self, method: &'static str, fault: Fault) {
        self.workspace().faults.push_back((method, fault));
    }

    /// Returns the `message` event for a user's text, which must be in Slack's escaped form.
    pub fn message(&self, place: &str, user: &str, text: &str) -> Value {
        let (ts, (channel, thread)) = (self.workspace().next_ts(), split(place));
        let mut event = json!({
            "type": "message", "channel": channel, "user": user, "text": text, "ts": ts,
            "event_ts": ts, "team": TEAM,
            "channel_type": if channel.starts_with('D') { "im" } else { "channel" },
        });
        if let Some(thread) = thread {
            let is_bots = self.workspace().messages.iter().any(|posted| posted.ts == thread);
            event["thread_ts"] = thread.into();
            event["parent_user_id"] = if is_bots { BOT } else { user }.into();
        }
        event
    }

    /// Posts a user's message, and returns its timestamp. A mention also causes `app_mention`.
    pub fn says(&self, place: &str, user: &str, text: &str) -> String {
        let mut event = self.message(place, user, text);
        self.emit(event.clone());
        let ts = event["ts"].as_str().unwrap().to_owned();
        if text.contains(&format!("<@{BOT}>")) && !place.starts_with('D') {
            event.as_object_mut().unwrap().remove("channel_type");
            event["type"] = "app_mention".into();
            self.emit(event);
        }
        ts
    }

    /// Wraps an event in the payload that both transports carry.
    pub fn event(&self, event: Value) -> Value {
        self.workspace().event(event)
    }

    /// Sends an event over Socket Mode, and returns the id of its envelope.
    pub fn emit(&self, event: Value) -> String {
        self.workspace().emit(event)
    }

    /// Sends a payload over Socket Mode, and returns the id of its envelope.
    pub fn send(&self, payload: Value) -> String {
        self.workspace().sockets.send(payload)
    }

    /// Stores a user's file, and returns its description for an event's `files`.
    pub fn file(&self, name: &str, mime: &str, bytes: &[u8]) -> Value {
        let mut workspace = self.workspace();
        let id = format!("F{}", workspace.files.len());
        let (name, mime, bytes) = (name.into(), mime.into(), Bytes::copy_from_slice(bytes));
        workspace.files.insert(id.clone(), StoredFile { name, mime, bytes, ..Default::default() });
        workspace.describe_file(&id)
    }

    /// Returns the payload of a slash command.
    pub fn command(&self, channel: &str, user: &str, command: &str, text: &str) -> Value {
        let mut workspace = self.workspace();
        json!({
            "command": command, "text": text, "channel_id": channel, "user_id": user,
            "user_name": "ann", "team_id": TEAM, "api_app_id": "A1",
            "trigger_id": workspace.next_ts(), "response_url": workspace.response_url(channel),
        })
    }

    /// Returns the payload of a tap on the button or option with this title.
    pub fn tap(&self, posted: &Posted, user: &str, title: &str) -> Value {
        let (mut workspace, (channel, thread)) = (self.workspace(), split(&posted.place));
        let mut action = blocks::action(&posted.body, title).expect("the message has this choice");
        action["action_ts"] = workspace.next_ts().into();
        let mut payload = json!({
            "type": "block_actions", "team": { "id": TEAM }, "api_app_id": "A1",
            "user": { "id": user, "name": "ann", "team_id": TEAM }, "channel": { "id": channel },
            "container": { "type": "message", "message_ts": posted.ts, "channel_id": channel },
            "message": { "type": "message", "user": BOT, "ts": posted.ts, "blocks": posted.body["blocks"] },
            "trigger_id": workspace.next_ts(), "response_url": workspace.response_url(channel),
            "actions": [action],
        });
        if let Some(thread) = thread {
            payload["container"]["thread_ts"] = thread.into();
            payload["message"]["thread_ts"] = thread.into();
        }
        payload
    }

    /// Closes all streams, as Slack does after a few minutes. Returns their timestamps.
    pub fn expire_streams(&self) -> Vec<String> {
        let mut workspace = self.workspace();
        let open = workspace.messages.iter_mut().filter(|posted| posted.is_streaming);
        let close = |posted: &mut Posted| {
            posted.is_streaming = false;
            posted.ts.clone()
        };
        open.map(close).collect()
    }

    /// Presses the stop button in a thread.
    pub fn stops(&self, place: &str, user: &str) {
        let (stopped, (channel, thread)) = (self.expire_streams(), split(place));
        let event_ts = self.workspace().next_ts();
        self.emit(json!({
            "type": "agent_session_stopped", "channel": channel, "thread_ts": thread, "user": user,
            "streaming_message_ts": stopped, "event_ts": event_ts,
        }));
    }
}

fn split(place: &str) -> (&str, Option<&str>) {
    place.split_once('/').map_or((place, None), |(channel, thread)| (channel, Some(thread)))
}

/// Returns the HTTP request with which Slack delivers a payload.
pub fn request(payload: &Value) -> WebhookRequest {
    signed(payload, SIGNING_SECRET, 0)
}

/// Like [`request`], with this secret and a timestamp that is `age` seconds old.
pub fn signed(payload: &Value, secret: &str, age: u64) -> WebhookRequest {
    let form = "application/x-www-form-urlencoded";
    let (kind, body) = if payload["command"].is_string() {
        let fields = payload.as_object().unwrap().iter();
        (form, encode(fields.map(|(name, value)| (name.as_str(), value.as_str().unwrap()))))
    } else if payload["type"] == "block_actions" {
        (form, encode([("payload", payload.to_string().as_str())]))
    } else {
        ("application/json", payload.to_string())
    };
    let time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() - age;
    let mac = Hmac::<sha2::Sha256>::new_from_slice(secret.as_bytes()).unwrap();
    let mut signature = "v0=".to_owned();
    for byte in mac.chain_update(format!("v0:{time}:{body}")).finalize().into_bytes() {
        write!(signature, "{byte:02x}").unwrap();
    }
    let headers = [
        ("content-type", kind.to_owned()),
        ("x-slack-request-timestamp", time.to_string()),
        ("x-slack-signature", signature),
    ];
    WebhookRequest {
        method: "POST".into(),
        path: String::new(),
        query: String::new(),
        headers: headers.map(|(name, value)| (name.to_owned(), value)).into(),
        body: body.into(),
    }
}

fn encode<'a>(fields: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let mut url = reqwest::Url::parse("http://localhost").unwrap();
    url.query_pairs_mut().extend_pairs(fields);
    url.query().unwrap().to_owned()
}
