//! The cluster and its handlers, and how each fault begins and ends.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use reqwest::Method;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use support::api::{Api, Outcome, Request};
use support::cluster::{Cluster, Options};
use support::demo::Demo;

use super::plan::Kind;
use super::platforms::Platforms;

pub(super) struct World {
    pub(super) cluster: Cluster,
    pub(super) platforms: Platforms,
    pub(super) webhook: Demo,
    /// The number of poison messages that were sent.
    pub(super) poisons: usize,
    api: Api,
    python: PathBuf,
}

impl World {
    pub(super) async fn start(python: PathBuf) -> Self {
        let cluster = Cluster::prepare(&Options::nodes(3));
        // Handlers import a copy, so that edits to the SDK do not affect a long run.
        let sdk = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/python/botmesh");
        assert!(
            Command::new("cp").args(["-r", sdk]).arg(cluster.root()).status().unwrap().success()
        );
        fs::write(cluster.root().join("bot.py"), include_str!("bot.py")).unwrap();
        let (webhook, api) = (Demo::new(cluster.public()), cluster.api());
        let platforms = Platforms::start().await;
        let mut world = Self { cluster, platforms, webhook, poisons: 0, api, python };
        let first = format!("--join={}", world.cluster.nodes[0].cluster);
        for node in 0..3 {
            fs::write(world.file(node, "toml"), world.platforms.config(node)).unwrap();
            fs::write(world.file(node, "fault"), "").unwrap();
            world.platforms.accept(node).await;
            world.cluster.nodes[node].supervised = true;
            world.start_node(node, &[if node == 0 { "--bootstrap" } else { &first }]);
            world.cluster.wait_ready(node).await;
        }
        world.cluster.wait_settled().await;
        world
    }

    fn file(&self, node: usize, extension: &str) -> PathBuf {
        self.cluster.nodes[node].dir.with_extension(extension)
    }

    fn start_node(&mut self, node: usize, flags: &[&str]) {
        let (config, control) = (self.file(node, "toml"), self.file(node, "fault"));
        let bot = self.cluster.root().join("bot.py");
        let [config, python, bot, control] =
            [&config, &self.python, &bot, &control].map(|path| path.to_str().unwrap());
        let arguments = [flags, &["--config", config, "--", python, bot, control]].concat();
        self.cluster.nodes[node].start(&arguments);
    }

    /// Returns the pid in a file, if that process is running and belongs to this cluster.
    fn pid_in(&self, file: &Path) -> Option<Pid> {
        let pid: i32 = fs::read_to_string(file).ok()?.trim().parse().ok()?;
        let command = fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
        Pid::from_raw(pid).filter(|_| command.contains(self.cluster.root().to_str().unwrap()))
    }

    pub(super) fn handler(&self, node: usize) -> Option<Pid> {
        self.pid_in(&self.file(node, "pid"))
    }

    /// Returns the node that polls Telegram.
    pub(super) async fn poller(&self) -> Option<usize> {
        let status = self.cluster.status(0).await?;
        let list = |name: &str| status[name].as_array().into_iter().flatten();
        let lead = list("leads").find(|lead| lead["name"].to_string().contains("telegram"))?;
        let session = list("sessions").find(|session| session["incarnation"] == lead["holder"])?;
        let member = list("nodes").find(|member| member["id"] == session["node_id"])?;
        self.cluster.nodes.iter().position(|node| member["name"] == node.name)
    }

    /// Returns the number of dead letters, if a node responds. Panics if a harmless message or a reply is among them.
    pub(super) async fn dead_letters(&self) -> Option<usize> {
        let node = self.cluster.nodes.iter().position(|node| node.runs())?;
        let request = Request::new(Method::GET, "/bot/dead").once(Duration::from_secs(1));
        let Outcome::Answered(answer) = self.api.call(node, &request).await else { return None };
        let letters = answer.body["messages"].as_array()?;
        for letter in letters {
            let is_poison = letter["chat"].to_string().contains("poison");
            assert!(is_poison, "a harmless message became a dead letter: {letter}");
        }
        assert_eq!(answer.body["replies"], json!([]), "undelivered replies");
        Some(letters.len())
    }

    pub(super) async fn inject(&mut self, kind: Kind, node: usize) {
        let name = format!("{kind:?}");
        fs::write(self.file(node, "fault"), &name).unwrap();
        let signal = |pid: Option<Pid>, signal| {
            if pid.is_none_or(|pid| kill_process(pid, signal).is_err()) {
                println!("  the victim on n{} had already exited", node + 1);
            }
        };
        match kind {
            Kind::Kill | Kind::FailAtStartup => signal(self.handler(node), Signal::KILL),
            Kind::Freeze => signal(self.handler(node), Signal::STOP),
            Kind::CrashNode => {
                signal(self.pid_in(&self.cluster.nodes[node].dir.join("pid")), Signal::KILL);
            }
            Kind::LoseServer => self.cluster.nodes[node].kill(),
            Kind::Refuse => self.platforms.refuse(node).await,
            Kind::Drain => self.drain(node, json!({})).await,
            Kind::PoisonCrash | Kind::PoisonHang => {
                self.poisons += 1;
                let chat = format!("poison-{}", self.poisons);
                self.webhook.post(node, &chat, &chat, &name).await;
            }
            // The handler injects these itself.
            Kind::Block
            | Kind::BlockBriefly
            | Kind::CrashOnTurn
            | Kind::Raise
            | Kind::DatabaseDown => {}
        }
    }

    pub(super) async fn heal(&mut self, kind: Kind, node: usize) {
        fs::write(self.file(node, "fault"), "").unwrap();
        match kind {
            Kind::LoseServer => self.start_node(node, &[]),
            Kind::Refuse => self.platforms.accept(node).await,
            Kind::Drain => self.drain(node, json!({ "undo": true })).await,
            _ => {}
        }
    }

    async fn drain(&self, node: usize, body: Value) {
        let api = self.api.through(vec![self.cluster.nodes[node].base()]);
        // Otherwise, the drain waits until the other nodes have recovered from earlier faults.
        let request = Request::new(Method::POST, "/cluster/drain?ignore_broken").body(body);
        let answer = api.call(0, &request.key(uuid::Uuid::new_v4().to_string())).await.answer();
        assert_eq!(answer.status, 200, "drain: {}", answer.body);
    }
}

impl Drop for World {
    /// Retains the complete logs of a failed run.
    fn drop(&mut self) {
        let logs = self.cluster.root().with_extension("logs");
        if std::thread::panicking() && fs::create_dir(&logs).is_ok() {
            for node in &self.cluster.nodes {
                let _ = fs::write(logs.join(&node.name), node.printed());
            }
            eprintln!("the nodes' logs are in {}", logs.display());
        }
    }
}
