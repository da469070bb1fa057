//! A bot with an `HttpHandler`, and a handler on a real socket whose every byte the test writes.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use async_trait::async_trait;
use botmesh::bot::{Bot, Coordination, Event};
use botmesh::content::{Content, File, Platform};
use botmesh::handler::HttpHandler;
use botmesh::provider::{
    Capabilities, Closed, Delivery, FileError, Gesture, Link, Preview, Provider, ProviderError,
    SendError, SendLease, SentId, Webhook,
};
use botmesh::testing::{MemoryCoordinator, MemoryHub, ScriptedProvider, ScriptedUser};
use botmesh::types::{ChatKey, Message};
use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, JoinSet};

pub(crate) const SECRET: &str = "whsec_MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=";
pub(crate) const LINES: &str =
    "HTTP/1.1 200 OK\r\ncontent-type: application/x-ndjson\r\nconnection: close\r\n\r\n";

pub(crate) async fn soon<T>(what: &str, work: impl Future<Output = T>) -> T {
    let limited = tokio::time::timeout(Duration::from_secs(30), work).await;
    limited.unwrap_or_else(|_| panic!("timed out waiting for {what}"))
}

pub(crate) async fn until(what: &str, holds: impl Fn() -> bool) {
    soon(what, async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
}

/// A scripted provider that also has files and gestures. A file's content is its id.
#[derive(Clone)]
pub(crate) struct Channel {
    users: ScriptedProvider,
    pub(crate) gestures: Arc<Mutex<Vec<Gesture>>>,
}

#[async_trait]
impl Provider for Channel {
    fn id(&self) -> &str {
        self.users.id()
    }

    fn capabilities(&self) -> Capabilities {
        self.users.capabilities()
    }

    fn platform(&self) -> Platform {
        self.users.platform()
    }

    fn webhook(&self) -> Option<Arc<dyn Webhook>> {
        None
    }

    fn preview_interval(&self, chat: &ChatKey) -> Option<Duration> {
        self.users.preview_interval(chat)
    }

    async fn run(&self, link: Link) -> Result<Closed, ProviderError> {
        self.users.run(link).await
    }

    async fn send(&self, delivery: &Delivery) -> Result<SentId, SendError> {
        self.users.send(delivery).await
    }

    async fn send_content(
        &self,
        delivery: &Delivery,
        content: &Content,
        lease: &SendLease,
    ) -> Result<SentId, SendError> {
        self.users.send_content(delivery, content, lease).await
    }

    async fn preview(&self, preview: &Preview<'_>) -> Result<(), SendError> {
        self.users.preview(preview).await
    }

    async fn gesture(&self, _: &Message, gesture: &Gesture) -> Result<(), SendError> {
        self.gestures.lock().push(gesture.clone());
        Ok(())
    }

    async fn load_file(&self, _: &ChatKey, file: &File, max: u64) -> Result<Bytes, FileError> {
        if file.id.len() as u64 > max {
            return Err(FileError::TooLarge { max });
        }
        Ok(file.id.clone().into())
    }
}

/// What the connections of the handler share.
pub(crate) struct Server {
    /// The body of the response to a `GET`. Null stands for status 405, and `"crash"` closes the connection.
    pub(crate) manifest: Mutex<Value>,
    pub(crate) fetches: AtomicUsize,
    turns: mpsc::UnboundedSender<Turn>,
    connections: Mutex<JoinSet<()>>,
    client: reqwest::Client,
}

impl Server {
    fn read(self: &Arc<Self>, socket: BufReader<TcpStream>) {
        let server = self.clone();
        self.connections.lock().spawn(async move { drop(server.serve(socket).await) });
    }

    async fn serve(self: Arc<Self>, mut socket: BufReader<TcpStream>) -> std::io::Result<()> {
        loop {
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                if socket.read_line(&mut head).await? == 0 {
                    return Ok(());
                }
            }
            let headers = head.lines().filter_map(|line| line.split_once(": "));
            let headers: HashMap<_, _> = headers.map(|(n, v)| (n.into(), v.to_owned())).collect();
            if head.starts_with("POST") {
                let mut body = vec![0; headers["content-length"].parse().unwrap()];
                socket.read_exact(&mut body).await?;
                let (json, server) = (serde_json::from_slice(&body).unwrap(), self.clone());
                drop(self.turns.send(Turn { json, body, headers, socket, server }));
                return Ok(());
            }
            let manifest = self.manifest.lock().clone();
            self.fetches.fetch_add(1, SeqCst);
            let response = match manifest {
                Value::Null => response(405, "", ""),
                Value::String(_) => return Ok(()),
                manifest => response(200, "", &manifest.to_string()),
            };
            socket.write_all(response.as_bytes()).await?;
        }
    }
}

/// Returns a complete response. Each of the `headers` ends with a line break.
pub(crate) fn response(status: u16, headers: &str, body: &str) -> String {
    format!("HTTP/1.1 {status} X\r\n{headers}content-length: {}\r\n\r\n{body}", body.len())
}

/// An open request. Dropping it breaks the connection.
pub(crate) struct Turn {
    pub(crate) json: Value,
    pub(crate) body: Vec<u8>,
    pub(crate) headers: HashMap<String, String>,
    socket: BufReader<TcpStream>,
    server: Arc<Server>,
}

impl Turn {
    pub(crate) fn text(&self) -> &str {
        self.json["messages"][0]["text"].as_str().unwrap()
    }

    pub(crate) fn peer(&self) -> SocketAddr {
        self.socket.get_ref().peer_addr().unwrap()
    }

    /// Returns an authenticated request to the turn URL, or to a path below it.
    pub(crate) fn request(&self, method: reqwest::Method, path: &str) -> reqwest::RequestBuilder {
        let field = |name: &str| self.json["turn"][name].as_str().unwrap();
        let request = self.server.client.request(method, format!("{}{path}", field("url")));
        request.bearer_auth(field("token"))
    }

    pub(crate) fn post(&self, op: &Value) -> reqwest::RequestBuilder {
        self.request(reqwest::Method::POST, "").json(op)
    }

    /// Executes an operation and returns its result.
    pub(crate) async fn op(&self, op: Value) -> Value {
        let (status, mut body) = send(self.post(&op)).await;
        assert_eq!(status, 200, "{op}: {body}");
        body["result"].take()
    }

    /// Sends an operation that must fail with `code`, and returns the error.
    pub(crate) async fn fails(&self, op: Value, code: &str) -> Value {
        let (_, mut body) = send(self.post(&op)).await;
        assert_eq!(body["error"]["code"], code, "{op}: {body}");
        body["error"].take()
    }

    pub(crate) async fn say(&self, text: &str) {
        assert_eq!(self.op(json!({"op": "say", "content": text})).await, Value::Null);
    }

    /// Sends an operation that has to wait, and responds as an SDK does.
    pub(crate) async fn suspends(self, op: Value) {
        self.fails(op, "suspended").await;
        self.fails(json!({"op": "say", "content": "too late"}), "expired").await;
        self.end(json!({"say": "ignored"})).await;
    }

    pub(crate) async fn file(&self, path: &str) -> (u16, String) {
        let request = self.request(reqwest::Method::GET, &format!("/files/{path}"));
        let response = soon("a file", request.send()).await.unwrap();
        (response.status().as_u16(), response.text().await.unwrap())
    }

    /// Returns `false` if the node has closed the connection.
    pub(crate) async fn write(&mut self, bytes: impl AsRef<[u8]>) -> bool {
        soon("a write", self.socket.write_all(bytes.as_ref())).await.is_ok()
    }

    /// Writes a response, and keeps the connection alive.
    pub(crate) async fn respond(mut self, response: impl AsRef<[u8]>) {
        self.write(response).await;
        self.server.read(self.socket);
    }

    pub(crate) async fn end(self, outcome: Value) {
        let revision = self.server.manifest.lock()["revision"].as_str().map(str::to_owned);
        let header = revision.map(|revision| format!("botmesh-revision: {revision}\r\n"));
        self.respond(response(200, &header.unwrap_or_default(), &outcome.to_string())).await;
    }

    pub(crate) async fn is_closed_by_node(&mut self) -> bool {
        soon("the end of the connection", self.socket.read_u8()).await.is_err()
    }
}

pub(crate) async fn send(request: reqwest::RequestBuilder) -> (u16, Value) {
    let response = soon("a result", request.send()).await.unwrap();
    (response.status().as_u16(), response.json().await.unwrap())
}

pub(crate) struct Node {
    pub(crate) bot: Bot,
    pub(crate) handler: HttpHandler,
    /// Dropping this stops the tasks.
    _tasks: JoinSet<()>,
}

pub(crate) struct Rig {
    pub(crate) hub: MemoryHub,
    pub(crate) channel: Channel,
    pub(crate) server: Arc<Server>,
    /// Whether a failed attempt is retried. Otherwise, its message becomes a dead letter at once.
    retries: bool,
    address: SocketAddr,
    listener: Option<JoinHandle<()>>,
    turns: mpsc::UnboundedReceiver<Turn>,
    events: Arc<Mutex<Vec<String>>>,
    /// The nodes that were started. Only the last one is running.
    nodes: Vec<Node>,
}

impl Rig {
    /// Returns a rig in which nothing is running yet.
    pub(crate) fn new(manifest: Value) -> Self {
        let (sender, turns) = mpsc::unbounded_channel();
        let server = Server {
            manifest: Mutex::new(manifest),
            fetches: AtomicUsize::new(0),
            turns: sender,
            connections: Mutex::default(),
            client: reqwest::Client::builder().no_proxy().build().unwrap(),
        };
        Self {
            hub: MemoryHub::new(),
            channel: Channel { users: ScriptedProvider::new("x"), gestures: Arc::default() },
            server: Arc::new(server),
            retries: true,
            address: support::ports::free_address(),
            listener: None,
            turns,
            events: Arc::default(),
            nodes: Vec::new(),
        }
    }

    pub(crate) fn without_retries(mut self) -> Self {
        self.retries = false;
        self
    }

    pub(crate) async fn started(mut self) -> Self {
        self.start_handler().await;
        self.restart_node().await;
        self
    }

    pub(crate) async fn start_handler(&mut self) {
        let (listener, server) =
            (TcpListener::bind(self.address).await.unwrap(), self.server.clone());
        self.listener = Some(tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                socket.set_nodelay(true).unwrap();
                server.read(BufReader::new(socket));
            }
        }));
    }

    pub(crate) async fn stop_handler(&mut self) {
        let listener = self.listener.take().unwrap();
        listener.abort();
        drop(listener.await);
        let mut connections = std::mem::take(&mut *self.server.connections.lock());
        connections.shutdown().await;
    }

    /// Stops the node without waiting for its turns, and starts another one with empty memory.
    pub(crate) async fn restart_node(&mut self) {
        if let Some(node) = self.nodes.last() {
            soon("the node to stop", node.bot.stop()).await.unwrap();
        }
        let handler = HttpHandler::new(&format!("http://{}/", self.address), Some(SECRET)).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        handler.set_turn_url(&format!("http://{}/turn", listener.local_addr().unwrap())).unwrap();
        let coordinator = MemoryCoordinator::new(&self.hub, format!("node{}", self.nodes.len()));
        let retries = self.retries;
        let builder = Bot::builder()
            .provider(self.channel.clone())
            .store(self.hub.store(MemoryHub::default_prefix()))
            .coordination(
                Coordination::new(coordinator).shutdown_timeout(Duration::from_millis(300)),
            )
            .retry_if(move |_, _| retries);
        let bot = handler.install(builder).build().await.unwrap();
        let (mut tasks, mut events, log) = (JoinSet::new(), bot.events(), self.events.clone());
        tasks.spawn(async move {
            while let Some(event) = events.next().await {
                log.lock().push(match event {
                    Event::Error { error, .. } => error.to_string(),
                    event => format!("{event:?}"),
                });
            }
        });
        let (router, watched) = (handler.router(), handler.clone());
        tasks.spawn(async move { axum::serve(listener, router).await.unwrap() });
        tasks.spawn(async move { watched.watch().await });
        if self.listener.is_some() && !self.server.manifest.lock().is_string() {
            until("the first fetch", || handler.is_reachable()).await;
        }
        bot.start().await.unwrap();
        self.nodes.push(Node { bot, handler, _tasks: tasks });
    }

    pub(crate) fn node(&self) -> &Node {
        self.nodes.last().unwrap()
    }

    pub(crate) fn user(&self, name: &str) -> ScriptedUser {
        self.channel.users.user(name)
    }

    pub(crate) fn participant(&self, chat: &str, name: &str) -> ScriptedUser {
        self.channel.users.participant(chat, name)
    }

    /// Waits for the next request.
    pub(crate) async fn turn(&mut self) -> Turn {
        let next = tokio::time::timeout(Duration::from_secs(30), self.turns.recv()).await;
        next.ok()
            .flatten()
            .unwrap_or_else(|| panic!("no request; events: {:#?}", self.events.lock()))
    }

    /// Sends a message, and returns its request.
    pub(crate) async fn turn_for(&mut self, user: &ScriptedUser, text: &str) -> Turn {
        user.says(text).await;
        self.turn().await
    }

    /// Enters a conversation, and returns its first request.
    pub(crate) async fn enter(&mut self, user: &ScriptedUser, name: &str) -> Turn {
        self.turn_for(user, "start").await.end(json!({"enter": {"name": name}})).await;
        self.turn().await
    }

    /// Returns the state that the user's next turn receives. That turn's reply must be the next one.
    pub(crate) async fn state_of(&mut self, user: &ScriptedUser) -> Value {
        let turn = self.turn_for(user, "state?").await;
        assert_eq!((turn.text(), &turn.json["conversation"]), ("state?", &Value::Null));
        let state = turn.json["state"].clone();
        turn.end(json!({"say": "checked"})).await;
        user.hears("checked").await;
        state
    }

    /// Waits for an event that contains `text`, and discards the events up to that one.
    pub(crate) async fn event(&self, text: &str) {
        let find = || self.events.lock().iter().position(|event| event.contains(text));
        let waiting =
            tokio::time::timeout(Duration::from_secs(20), until(text, || find().is_some()));
        assert!(waiting.await.is_ok(), "no event has {text:?}: {:#?}", self.events.lock());
        let found = find().unwrap();
        self.events.lock().drain(..=found);
    }

    pub(crate) fn has_event(&self, text: &str) -> bool {
        self.events.lock().iter().any(|event| event.contains(text))
    }
}
