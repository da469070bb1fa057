//! Upgrades a cluster of a released binary, rolls it back, and upgrades it again, all under load.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use botmesh::machine::LEVEL;
use botmesh::raft::Secret;
use botmesh::remote::RemoteGroup;
use botmesh::store::{BlobId, RemoteStore, Store};
use botmesh::types::Prefix;
use bytes::Bytes;
use rustix::process::Signal;
use support::cluster::{Cluster, Options};
use support::demo::Demo;
use tokio::task::JoinSet;

use super::{PATIENCE, PREVIOUS, expect, manual, status, until};

const USERS: usize = 4;
/// A reply list holds the last 1,000 replies, so a user moves to another chat before that.
const MESSAGES_PER_CHAT: usize = 700;

/// Returns a chat's message with this number, and its reply. The chat cycles through an order, a file and an echo.
fn exchange(number: usize) -> (String, String) {
    let round = number / 7;
    match number % 7 {
        0 => ("order".into(), "What would you like?".into()),
        1 => (format!("tea-{round}"), "How many?".into()),
        2 => (round.to_string(), "Where to?".into()),
        3 => ("Rome".into(), "Confirm? (yes/no)".into()),
        4 => ("yes".into(), format!("Ordered: {round} × tea-{round}, to Rome.")),
        5 => ("/menu".into(), "Our menu".into()),
        _ => (format!("hello-{round}"), format!("echo: hello-{round}")),
    }
}

struct Chat {
    name: String,
    sent: usize,
}

impl Chat {
    fn id(&self, number: usize) -> String {
        format!("{}-{number}", self.name)
    }

    /// Sends messages without waiting in between, and then waits for the last reply.
    async fn advance(&mut self, demo: &Demo, messages: usize) {
        for number in self.sent..self.sent + messages {
            demo.post(number % 3, &self.id(number), &self.name, &exchange(number).0).await;
        }
        self.sent += messages;
        demo.answer_to(self.sent % 3, &self.id(self.sent - 1), &self.name, PATIENCE).await;
    }

    async fn verify(&self, demo: &Demo) {
        let is_duplicate = demo.post(0, &self.id(0), &self.name, &exchange(0).0).await;
        assert!(is_duplicate, "the first message id of {} is forgotten", self.name);
        let expected: Vec<_> = (0..self.sent).map(|at| (self.id(at), exchange(at).1)).collect();
        for node in 0..3 {
            let replies = demo.replies(node, &self.name).await.into_iter();
            let found: Vec<_> = replies.map(|reply| (reply.in_reply_to, reply.text)).collect();
            assert_eq!(found, expected, "{} on node {node}", self.name);
        }
    }
}

struct Scenario {
    cluster: Cluster,
    demo: Demo,
    users: JoinSet<Vec<Chat>>,
    stop: Arc<AtomicBool>,
    answered: Arc<AtomicUsize>,
    /// Chats that advance by one message in each phase, so that their conversations stay open across restarts.
    slow: Vec<Chat>,
    files: Vec<Bytes>,
}

impl Scenario {
    fn start(cluster: Cluster) -> Self {
        let demo = Demo::new(cluster.public());
        let (stop, answered) = (Arc::<AtomicBool>::default(), Arc::<AtomicUsize>::default());
        let mut users = JoinSet::new();
        for user in 0..USERS {
            let (demo, stop, answered) = (demo.clone(), stop.clone(), answered.clone());
            users.spawn(async move {
                let mut chats = Vec::new();
                while !stop.load(Ordering::Relaxed) {
                    let mut chat = Chat { name: format!("u{user}.{}", chats.len()), sent: 0 };
                    while chat.sent == 0
                        || (chat.sent < MESSAGES_PER_CHAT && !stop.load(Ordering::Relaxed))
                    {
                        chat.advance(&demo, 4).await;
                        answered.fetch_add(4, Ordering::Relaxed);
                    }
                    chats.push(chat);
                }
                chats
            });
        }
        Self { cluster, demo, users, stop, answered, slow: Vec::new(), files: Vec::new() }
    }

    async fn wait_for_traffic(&mut self) {
        let wanted = self.answered.load(Ordering::Relaxed) + 25 * USERS;
        until("the users are answered", async || {
            if let Some(ended) = self.users.try_join_next() {
                panic!("a user has failed: {:?}", ended.err());
            }
            self.answered.load(Ordering::Relaxed) >= wanted
        })
        .await;
    }

    /// Stores a file and opens a conversation through a node, and checks all earlier ones.
    async fn phase(&mut self, node: usize, level: u32) {
        self.wait_for_traffic().await;
        self.slow.push(Chat { name: format!("slow{}", self.slow.len()), sent: 0 });
        for chat in &mut self.slow {
            chat.advance(&self.demo, 1).await;
            chat.verify(&self.demo).await;
        }
        let address = self.cluster.nodes[node].cluster.to_string();
        let group = RemoteGroup::connect([address], Secret::new(&self.cluster.secret).unwrap());
        let store = RemoteStore::new(group.await.unwrap().as_group(), Prefix::new("demo").unwrap());
        let file = Bytes::from(format!("file {}\n", self.files.len()).repeat(1_000));
        until("the file is stored", async || store.keep_file(file.clone()).await.is_ok()).await;
        self.files.push(file);
        let client = reqwest::Client::builder().no_proxy().build().unwrap();
        for file in &self.files {
            let base = self.cluster.nodes[node].public_base();
            let url = format!("{base}/webhooks/demo/files/{}", BlobId::of(file));
            let response = client.get(url).send().await.unwrap().error_for_status().unwrap();
            assert_eq!(response.bytes().await.unwrap(), file);
        }
        assert_eq!(status(&self.cluster, node).await["command_level"], level);
        eprintln!("phase {} passed at {}", self.files.len(), jiff::Timestamp::now());
    }

    /// Replaces each node's program in turn: by the released one, or by this build with manual finalization.
    async fn deploy(&mut self, released: Option<&Path>) {
        for index in 0..3 {
            let id = self.cluster.node_id(index).await;
            let node = &mut self.cluster.nodes[index];
            if index == 1 {
                node.kill();
            } else {
                node.signal(Signal::TERM);
                assert!(node.wait_ended(PATIENCE).await.success());
            }
            if let Some(released) = released {
                node.use_program(released);
                node.env.clear();
            } else {
                node.upgrade();
                node.env = manual();
            }
            // The log is compacted meanwhile, so the node receives a snapshot.
            self.wait_for_traffic().await;
            self.cluster.restart(index).await;
            self.cluster.wait_settled().await;
            assert_eq!(self.cluster.node_id(index).await, id, "the node has lost its data");
            self.phase(index, PREVIOUS).await;
            if index == 1 {
                self.cluster.states_are_equal().await;
            }
        }
    }

    /// Waits until every node has written a save point and a snapshot.
    async fn write_state(&self) {
        let saved = |index: usize| {
            let pages = self.cluster.nodes[index].dir.join("state/pages");
            std::fs::metadata(pages).map_or(0, |found| found.len())
        };
        for (index, before) in [0, 1, 2].map(|index| (index, saved(index))) {
            until("a save point is written", async || saved(index) != before).await;
            expect(&self.cluster, index, &["snapshot"], 0, "").await;
        }
    }

    async fn crash_and_restart(&mut self, level: u32) {
        self.cluster.kill_all();
        self.cluster.restart_all().await;
        self.phase(0, level).await;
    }

    async fn finish(mut self) {
        self.stop.store(true, Ordering::Relaxed);
        let chats = self.users.join_all().await.into_iter().flatten();
        self.slow.extend(chats);
        for chat in &self.slow {
            chat.verify(&self.demo).await;
        }
        self.cluster.states_are_equal().await;
        for node in &self.cluster.nodes {
            for entry in std::fs::read_dir(&node.dir).unwrap() {
                let name = entry.unwrap().file_name().into_string().unwrap();
                let is_damage = ["aside", "damaged", "quarantine"].iter().any(|w| name.contains(w));
                assert!(!is_damage, "{} could not read its data: {name}", node.name);
            }
            let printed = node.printed();
            let is_fault = |line: &&str| line.contains(" ERROR botmesh::raft::storage");
            assert_eq!(printed.lines().find(is_fault), None, "{}", node.name);
        }
        let messages: usize = self.slow.iter().map(|chat| chat.sent).sum();
        eprintln!("verified {messages} messages and {} files", self.files.len());
    }
}

/// Checks that the released binary restores a backup of the upgraded cluster.
async fn release_restores_backup(cluster: &Cluster, released: &Path) {
    let file = cluster.root().join("backup");
    expect(cluster, 0, &["backup", file.to_str().unwrap()], 0, "").await;
    let mut restore = tokio::process::Command::new(released);
    restore.arg("restore").arg(&file).arg("--dir").arg(cluster.root().join("restored"));
    restore.args([
        "--name",
        "restored",
        "--advertise",
        &support::ports::free_address().to_string(),
    ]);
    let output = restore.output().await.unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn m5_fn4_an_upgrade_of_the_release_is_rolled_back_under_load() {
    let Some(released) = std::env::var_os("TEST_RELEASED_BINARY").map(PathBuf::from) else {
        return eprintln!("SKIPPED: needs a released binary; cluster/release-check.sh runs it");
    };
    let args = vec!["--snapshot-every".to_owned(), "50".to_owned()];
    let options = Options { args, ..Options::nodes(3).program(released.clone()) };
    let cluster = Cluster::start(options).await;
    if status(&cluster, 0).await["command_level"] != PREVIOUS {
        return eprintln!("SKIPPED: a rollback needs a release with protocol version {PREVIOUS}");
    }
    let mut scenario = Scenario::start(cluster);
    scenario.phase(0, PREVIOUS).await;

    scenario.deploy(None).await;
    scenario.write_state().await;
    scenario.crash_and_restart(PREVIOUS).await;
    release_restores_backup(&scenario.cluster, &released).await;

    scenario.deploy(Some(&released)).await;
    scenario.crash_and_restart(PREVIOUS).await;
    let finalize = ["upgrade", "finalize", "--yes"];
    expect(&scenario.cluster, 0, &finalize, 6, "n1 runs an older version").await;

    scenario.deploy(None).await;
    expect(&scenario.cluster, 0, &finalize, 0, &LEVEL.to_string()).await;
    scenario.phase(0, LEVEL).await;
    scenario.crash_and_restart(LEVEL).await;

    // Now the released binary exits without damaging the directory.
    let node = &mut scenario.cluster.nodes[2];
    node.kill();
    node.use_program(&released);
    node.env.clear();
    node.start(&[]);
    assert_eq!(node.wait_ended(PATIENCE).await.code(), Some(7));
    node.upgrade();
    scenario.cluster.restart(2).await;
    scenario.phase(2, LEVEL).await;
    scenario.finish().await;
}
