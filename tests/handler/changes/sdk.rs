//! Runs cases side by side on a real node, whose handler interprets the code with an SDK.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::ops::Range;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::{Path, State};
use axum::routing::get;
use axum::{Json, Router};
use futures_util::future::join_all;
use reqwest::{Client, RequestBuilder};
use serde_json::{Value, json};
use support::ports::free_address;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tokio::time::sleep;

use super::case::{Case, Outcome, Target};
use super::program::Edit;
use super::world::{Event, Response, Shared, World};

const TOKEN: &str = "a-token-for-the-signals";
const POLL: Duration = Duration::from_millis(60);
const WAIT_MAX: Duration = Duration::from_secs(150);
/// How long a restart waits for other cases that need one.
const RESTART_DELAY: Duration = Duration::from_millis(500);

/// The world of each chat.
type Worlds = Arc<BTreeMap<String, Shared>>;

async fn code(State(worlds): State<Worlds>, Path(chat): Path<String>) -> Json<Value> {
    let world = worlds[&chat].lock();
    Json(json!({
        "steps": world.code.current().steps,
        "poison": world.poison,
        "timeout": Chat::TIMEOUT.as_secs(),
        "sleep": Chat::SLEEP.as_secs(),
    }))
}

async fn bank(State(worlds): State<Worlds>, Path(chat): Path<String>, body: String) -> Json<Value> {
    let response = worlds[&chat].lock().charge(serde_json::from_str(&body).unwrap());
    if response == Response::Hang {
        std::future::pending::<()>().await;
    }
    Json(json!(response))
}

struct Process {
    command: Command,
    child: Option<Child>,
}

impl Process {
    fn new(mut command: Command, dir: &TempDir) -> Self {
        let log = File::options().create(true).append(true).open(dir.path().join("log")).unwrap();
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("BOTMESH_")) {
            command.env_remove(name);
        }
        command.current_dir(dir).stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        Self { command, child: None }
    }

    fn start(&mut self) {
        self.child.get_or_insert_with(|| self.command.spawn().unwrap());
    }

    fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

struct Deployment {
    /// The node and the handler.
    processes: Mutex<(Process, Process)>,
    starts: Cell<usize>,
    worlds: Worlds,
    client: Client,
    public: String,
    cluster: String,
    handler: String,
    began: Instant,
    dir: TempDir,
}

/// Runs one case for each seed. `TEST_CHANGES_RELEASED` selects the binary of a release without question ids.
pub(super) async fn run(handler: Command, seeds: Range<u64>) -> Vec<Outcome> {
    let released = std::env::var("TEST_CHANGES_RELEASED").ok();
    let world = |seed| (format!("shop:{seed}"), World::generate(seed, released.is_none()));
    let worlds: Worlds = Arc::new(seeds.clone().map(world).collect());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let [public, cluster, address] = [(); 3].map(|()| free_address().to_string());
    let mut handler = Process::new(handler, &dir);
    handler.command.env("WORLD", listener.local_addr().unwrap().to_string());
    handler.command.env("BOTMESH_HANDLER_LISTEN", &address);
    let router = Router::new().route("/{chat}", get(code).post(bank)).with_state(worlds.clone());
    tokio::spawn(axum::serve(listener, router).into_future());
    let config = format!(
        "public = '{public}'\ncluster = '{cluster}'\nhandler_url = 'http://{address}/'\n\
         signal_token = '{TOKEN}'\nsticky = false\ntakeover = 'off'\n\
         [providers.shop]\nkind = 'webhook'\n"
    );
    fs::write(dir.path().join("botmesh.toml"), config).unwrap();
    let mut node = Command::new(released.as_deref().unwrap_or(env!("CARGO_BIN_EXE_botmesh")));
    node.args(["run", "--bootstrap", "--name", "test", "--config", "botmesh.toml"]);
    let deployment = &Deployment {
        processes: Mutex::new((Process::new(node, &dir), handler)),
        starts: Cell::new(0),
        worlds,
        client: Client::builder().no_proxy().timeout(WAIT_MAX).build().unwrap(),
        public,
        cluster,
        handler: address,
        began: Instant::now(),
        dir,
    };
    deployment.restart(Duration::ZERO).await;
    let cases = seeds.map(|seed| async move {
        let key = format!("shop:{seed}");
        let world = deployment.worlds[&key].clone();
        let name = world.lock().code.current().name;
        Case::run(seed, world.clone(), &mut Chat { deployment, world, seed, key, name }).await
    });
    join_all(cases).await
}

impl Deployment {
    /// Kills the handler, and every third time also the node. Concurrent callers share one restart.
    async fn restart(&self, delay: Duration) {
        let starts = self.starts.get();
        let (node, handler) = &mut *self.processes.lock().await;
        if self.starts.get() > starts {
            return;
        }
        sleep(delay).await;
        self.starts.set(starts + 1);
        if starts % 3 == 2 {
            node.kill();
        }
        handler.kill();
        let mut names = json!({});
        for (chat, world) in &*self.worlds {
            names[chat] = format!("{}-{chat}", world.lock().code.current().name).into();
        }
        // The bank can still receive a request that the killed handler has sent.
        sleep(POLL).await;
        for mut world in self.worlds.values().map(|world| world.lock()) {
            world.is_hanging = false;
            world.record(Event::Crashed);
        }
        handler.command.env("NAMES", names.to_string());
        handler.start();
        self.request(self.client.get(format!("http://{}/", self.handler))).await;
        node.start();
        self.request(self.client.get(format!("http://{}/webchat/nodes", self.public))).await;
    }

    async fn pause(&self, began: Instant) {
        let log = || fs::read_to_string(self.dir.path().join("log")).unwrap();
        assert!(began.elapsed() < WAIT_MAX, "timed out waiting for the bot:\n{}", log());
        sleep(POLL).await;
    }

    /// Repeats a request until the server is available, and returns the response's body.
    async fn request(&self, request: RequestBuilder) -> Value {
        let began = Instant::now();
        loop {
            if let Ok(response) = request.try_clone().unwrap().send().await
                && !response.status().is_server_error()
                && let Ok(body) = response.bytes().await
            {
                return serde_json::from_slice(&body).unwrap_or_default();
            }
            self.pause(began).await;
        }
    }

    async fn operate(&self, path: &str, body: Option<Value>) -> Value {
        let secret = fs::read_to_string(self.dir.path().join(".botmesh/secret")).unwrap();
        let url = format!("http://{}/bot/{path}", self.cluster);
        let request = match body {
            Some(body) => self.client.post(url).json(&body),
            None => self.client.get(url),
        };
        self.request(request.bearer_auth(secret.lines().next().unwrap())).await
    }
}

struct Chat<'a> {
    deployment: &'a Deployment,
    world: Shared,
    seed: u64,
    key: String,
    /// The conversation's name in the running handler.
    name: &'static str,
}

impl Target for Chat<'_> {
    const TIMEOUT: Duration = Duration::from_secs(1);
    /// The shortest sleep that the node stores.
    const SLEEP: Duration = Duration::from_secs(5);

    fn now(&self) -> Duration {
        self.deployment.began.elapsed()
    }

    async fn send(&self, text: &str, id: &str) {
        let Deployment { client, public, .. } = self.deployment;
        let message = json!({"id": id, "chat": self.seed, "text": text});
        let request = client.post(format!("http://{public}/webhooks/shop")).json(&message);
        let response = self.deployment.request(request).await;
        assert_eq!(response["accepted"], true, "{response}");
    }

    async fn signal(&self, name: &str, value: &str, conversation: &str) -> bool {
        let Deployment { client, public, .. } = self.deployment;
        let request = client
            .post(format!("http://{public}/signals/{name}"))
            .bearer_auth(TOKEN)
            .header("idempotency-key", value)
            .json(&json!({"chat": self.key, "value": value, "conversation": conversation}));
        self.deployment.request(request).await["duplicate"].is_boolean()
    }

    async fn replies(&self, id: &str) -> Vec<(String, bool)> {
        let Deployment { client, public, .. } = self.deployment;
        let url = format!("http://{public}/webhooks/shop/replies?chat={}", self.seed);
        let replies = self.deployment.request(client.get(url)).await;
        let read = |one: &Value| (one["text"].as_str().unwrap().into(), one["in_reply_to"] != id);
        replies.as_array().unwrap().iter().map(read).collect()
    }

    async fn status(&self, has_data: bool) -> Value {
        let all = if has_data { "&all=1" } else { "" };
        self.deployment.operate(&format!("chat?key={}{all}", self.key), None).await
    }

    async fn retry(&self, ticket: u64) {
        let body = json!({"id": ticket.to_string(), "action": "retry"});
        self.deployment.operate("dead", Some(body)).await;
    }

    async fn settle(&self) {
        let began = Instant::now();
        while !self.world.lock().is_hanging {
            self.deployment.pause(began).await;
            let status = self.status(false).await;
            if status["turn"] == json!({"holder": null, "waiting": 0}) {
                return;
            }
        }
    }

    async fn pass(&self, time: Duration) {
        sleep(time).await;
    }

    async fn deploy(&mut self, _: Edit) {
        // The handler fetches the steps for each request, but registers the name when it starts.
        if self.name != self.world.lock().code.current().name {
            self.crash().await;
        }
    }

    async fn crash(&mut self) {
        self.name = self.world.lock().code.current().name;
        self.deployment.restart(RESTART_DELAY).await;
    }
}
