//! Bots that embed no node, over a connection to a group of three processes (guarantee L8).

mod cut;
mod groups;
mod replica;

use std::fs::File;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use botmesh::clock::{Clock, SystemClock};
use botmesh::coordinator::{Coordinator, CoordinatorOptions, RemoteCoordinator};
use botmesh::raft::Secret;
use botmesh::remote::{RemoteError, RemoteGroup};
use botmesh::store::{Authority, BlobId, Consistency, Expect, Op, RemoteStore, Store};
use botmesh::tls::{Mode, Tls};
use botmesh::types::{ChatKey, Prefix, RowKey, Table};
use botmesh::{coordinator, store};
use bytes::Bytes;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, BufReader};

use replica::Role;
use support::cluster::{Cluster, Options, example, free_address};

/// How long anything that is going to happen may take.
const PATIENCE: Duration = Duration::from_secs(120);

/// The process that a test here starts.
#[test]
#[ignore = "runs as the child of the other tests here"]
fn replica() {
    let role = std::env::var(replica::ROLE).expect("started by a test of this file");
    let role: Role = serde_json::from_str(&role).unwrap();
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(replica::run(role)).unwrap();
}

/// A connection to each of the nodes.
async fn each_node(cluster: &Cluster) -> Vec<RemoteGroup> {
    let secret = Secret::new(&cluster.secret).unwrap();
    let mut groups = Vec::new();
    for node in &cluster.nodes {
        let address = node.cluster.to_string();
        groups.push(RemoteGroup::connect([address], secret.clone()).await.unwrap());
    }
    groups
}

fn fresh(name: &str) -> Prefix {
    static LAST: AtomicU32 = AtomicU32::new(0);
    Prefix::new(format!("{name}{}", LAST.fetch_add(1, Ordering::Relaxed))).unwrap()
}

/// Writes a row.
fn put(row: &RowKey, expect: Expect) -> Vec<Op> {
    vec![Op::Put { row: row.clone(), value: b"7".to_vec(), expect, ttl_ms: None }]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l8_f1_a_store_over_a_connection_conforms() {
    let cluster = Cluster::start(Options::nodes(3)).await;
    let groups = each_node(&cluster).await;
    store::conformance::suite(|| async {
        let prefix = fresh("store");
        let all = groups.iter().map(|group| RemoteStore::new(group.as_group(), prefix.clone()));
        let stores: Vec<RemoteStore> = all.collect();
        let coordinator = stores[0].coordinator(CoordinatorOptions::default());
        coordinator.open().await.unwrap();
        let other = RemoteStore::new(groups[1].as_group(), fresh("other"));
        store::conformance::Rig {
            stores: stores.into_iter().map(|one| Arc::new(one) as Arc<dyn Store>).collect(),
            other: Some(Arc::new(other)),
            coordinator: Some(Arc::new(coordinator)),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l8_f1_a_coordinator_over_a_connection_conforms() {
    let cluster = Cluster::start(Options::nodes(3)).await;
    let groups = each_node(&cluster).await;
    coordinator::conformance::suite(|| async {
        let prefix = fresh("turns");
        let mut replicas = Vec::new();
        for group in &groups {
            let lease = Duration::from_secs(3);
            let options = CoordinatorOptions { lease, ..CoordinatorOptions::default() };
            let replica = RemoteCoordinator::new(group.as_group(), prefix.clone(), options);
            replica.open().await.unwrap();
            replicas.push(replica);
        }
        let store = RemoteStore::new(groups[2].as_group(), prefix);
        let mortal = replicas.clone();
        let all = replicas.into_iter().map(|one| Arc::new(one) as Arc<dyn Coordinator>);
        coordinator::conformance::Rig {
            replicas: all.collect(),
            store: Some(Arc::new(store)),
            die: Some(Arc::new(move |nth| mortal[nth].crash())),
        }
    })
    .await;
}

/// The node that a connection leads to, by its place in the cluster.
fn node_of(cluster: &Cluster, address: &str) -> Option<usize> {
    cluster.nodes.iter().position(|node| node.cluster.to_string() == address)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l8_e6_a_session_and_its_turns_outlive_the_node_at_the_other_end() {
    let mut cluster = Cluster::start(Options::nodes(3)).await;
    let nodes: Vec<String> = cluster.nodes.iter().map(|node| node.cluster.to_string()).collect();
    let secret = Secret::new(&cluster.secret).unwrap();
    let group = RemoteGroup::connect(nodes, secret).await.unwrap();
    let store = RemoteStore::new(group.as_group(), fresh("lives"));
    let lease = Duration::from_secs(5);
    let replica = store.coordinator(CoordinatorOptions { lease, ..CoordinatorOptions::default() });
    replica.open().await.unwrap();
    let session = replica.incarnation().unwrap();
    let clock = SystemClock;
    let key = ChatKey::new("web", "ann");
    let mut first = replica.take_ticket(&key).await.unwrap();
    let turn = replica.wait_turn(&mut first, clock.now() + PATIENCE).await.unwrap();
    let mut second = replica.take_ticket(&key).await.unwrap();

    // Phase 1: the node is killed. The turn goes on, and what it writes is written.
    let gone = node_of(&cluster, &group.connected_to().unwrap()).unwrap();
    cluster.nodes[gone].kill();
    let row = RowKey::new(Table::Kv, "row");
    let until = Instant::now() + PATIENCE;
    while store.commit(Authority::Nobody, put(&row, Expect::Any)).await.is_err() {
        assert!(Instant::now() < until, "no other node takes the connection");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_ne!(node_of(&cluster, &group.connected_to().unwrap()), Some(gone));
    assert_eq!(replica.incarnation(), Some(session));
    turn.check().unwrap();
    let read = store.read(&row, Consistency::Under(&turn)).await.unwrap().unwrap();
    assert_eq!(read.value, b"7");

    // Phase 2: its end is told by the new node, and so is the grant that follows.
    let fence = turn.fence();
    turn.release().await.unwrap();
    let next = replica.wait_turn(&mut second, clock.now() + PATIENCE).await.unwrap();
    assert!(next.fence() > fence);
    next.release().await.unwrap();

    // Phase 3: it is still renewed, long after the first node could have done that.
    tokio::time::sleep(lease).await;
    assert_eq!(replica.incarnation(), Some(session));
    replica.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l8_e6_a_bot_leaves_a_frozen_node_and_outwaits_the_loss_of_the_majority() {
    let cluster = Cluster::start(Options::nodes(3)).await;
    let nodes = cluster.nodes.iter().map(|node| node.cluster.to_string());
    let group = RemoteGroup::connect(nodes, Secret::new(&cluster.secret).unwrap()).await.unwrap();
    let store = RemoteStore::new(group.as_group(), fresh("frozen"));
    let lease = Duration::from_secs(6);
    let replica = store.coordinator(CoordinatorOptions { lease, ..CoordinatorOptions::default() });
    replica.open().await.unwrap();
    let session = replica.incarnation();
    let row = RowKey::new(Table::Kv, "row");
    let goes_on = async || {
        let until = Instant::now() + PATIENCE;
        while store.commit(Authority::Nobody, put(&row, Expect::Any)).await.is_err() {
            assert!(Instant::now() < until, "the bot does not go on");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };

    // Phase 1: its connection stays open, and nothing comes on it any more.
    let frozen = node_of(&cluster, &group.connected_to().unwrap()).unwrap();
    cluster.nodes[frozen].signal(Signal::STOP);
    goes_on().await;
    assert_ne!(node_of(&cluster, &group.connected_to().unwrap()), Some(frozen));
    assert_eq!(replica.incarnation(), session, "it was away for less than its lease");

    // Phase 2: the node that is left has no majority. The bot gives its session up in time.
    let left = node_of(&cluster, &group.connected_to().unwrap()).unwrap();
    let other = 3 - frozen - left;
    cluster.nodes[other].signal(Signal::STOP);
    let until = Instant::now() + PATIENCE;
    while replica.incarnation().is_some() {
        assert!(Instant::now() < until, "it believes in a lease that nobody renews");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(store.commit(Authority::Nobody, put(&row, Expect::Any)).await.is_err());

    // Phase 3: the majority is back.
    for node in [frozen, other] {
        cluster.nodes[node].signal(Signal::CONT);
    }
    goes_on().await;
    replica.open().await.unwrap();
    let chat = ChatKey::new("web", "ann");
    let mut ticket = replica.take_ticket(&chat).await.unwrap();
    let until = SystemClock.now() + PATIENCE;
    replica.wait_turn(&mut ticket, until).await.unwrap().release().await.unwrap();
    assert!(replica.incarnation() > session);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l8_a_node_that_is_stopped_leaves_no_outcome_unknown() {
    let mut cluster = Cluster::start(Options::nodes(3)).await;
    let nodes = cluster.nodes.iter().map(|node| node.cluster.to_string());
    let group = RemoteGroup::connect(nodes, Secret::new(&cluster.secret).unwrap()).await.unwrap();
    let store = RemoteStore::new(group.as_group(), fresh("stop"));
    let first = group.connected_to().unwrap();
    let writers = (0..8).map(|writer| {
        let (store, group, first) = (store.clone(), group.clone(), first.clone());
        let row = RowKey::new(Table::Kv, format!("row{writer}"));
        tokio::spawn(async move {
            let until = Instant::now() + PATIENCE;
            // On through the change to another node, and a while behind it.
            let mut after = 0;
            while after < 50 {
                assert!(Instant::now() < until, "the connection stays at the node that stops");
                store.commit(Authority::Nobody, put(&row, Expect::Any)).await.unwrap();
                after += usize::from(group.connected_to().is_some_and(|node| node != first));
            }
        })
    });
    let writers = futures_util::future::join_all(writers);
    let stops = node_of(&cluster, &first).unwrap();
    cluster.nodes[stops].signal(Signal::TERM);
    for writer in writers.await {
        writer.unwrap();
    }
    assert!(cluster.nodes[stops].wait_ended(PATIENCE).await.success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l8_k5_o1_files_go_beside_the_connection_and_both_are_encrypted() {
    let cluster = Cluster::start(Options::nodes(1)).await;
    let node = cluster.nodes[0].cluster.to_string();
    let secret = Secret::new(&cluster.secret).unwrap();
    // It speaks to nobody in clear.
    let tls = Tls::of_secrets(Mode::Require, &[&cluster.secret], &[]).unwrap();
    let group = RemoteGroup::connect_with([node], secret, tls).await.unwrap();
    let store = RemoteStore::new(group.as_group(), fresh("files"));
    let bytes = Bytes::from(vec![7; 3 << 20]);
    let id = store.keep_file(bytes.clone()).await.unwrap();
    assert_eq!(store.file(id).await.unwrap(), Some(bytes));
    assert_eq!(store.file(BlobId::of(b"another")).await.unwrap(), None);
    store.tend_files().await.unwrap();
    assert!(store.file(id).await.unwrap().is_some(), "it is named, so it stays");
}

/// The bot in a process of its own.
struct Process {
    child: Child,
    log: std::path::PathBuf,
}

impl Process {
    fn start(cluster: &Cluster, role: &Role) -> Self {
        let log = cluster.root().join("bot.log");
        let file = File::create(&log).unwrap();
        let child = Command::new(std::env::current_exe().unwrap())
            .args(["--ignored", "--exact", "remote::replica", "--nocapture"])
            .env(replica::ROLE, serde_json::to_string(role).unwrap())
            .stdin(Stdio::null())
            .stdout(file.try_clone().unwrap())
            .stderr(file)
            .spawn()
            .unwrap();
        Self { child, log }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            let log = std::fs::read_to_string(&self.log).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("--- the bot\n{}", lines[lines.len().saturating_sub(60)..].join("\n"));
        }
    }
}

/// Messages of each chat; all replies to them stay listed.
const MESSAGES: usize = 40;
const CHATS: usize = 16;

/// Says one message after the other, as a platform does: each until it is taken.
async fn user(http: reqwest::Client, base: String, chat: String) {
    for number in 0..MESSAGES {
        let message =
            json!({ "id": format!("{chat}-{number}"), "chat": chat, "text": format!("m{number}") });
        let until = Instant::now() + PATIENCE;
        loop {
            let sent = http.post(&base).json(&message).send().await;
            if sent.as_ref().is_ok_and(|answer| answer.status().is_success()) {
                break;
            }
            assert!(Instant::now() < until, "{chat}: m{number} is not taken: {sent:?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn texts(http: &reqwest::Client, base: &str, chat: &str) -> Option<Vec<String>> {
    let answer = http.get(format!("{base}/replies?chat={chat}")).send().await.ok()?;
    let replies: Vec<Value> = answer.json().await.ok()?;
    Some(replies.iter().map(|reply| reply["text"].as_str().unwrap().to_owned()).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l8_a_bot_without_a_node_loses_and_doubles_nothing_when_nodes_are_killed() {
    let mut cluster = Cluster::start(Options::nodes(3)).await;
    let nodes = cluster.nodes.iter().map(|node| node.cluster.to_string()).collect();
    let role = Role { nodes, secret: cluster.secret.clone(), public: free_address() };
    let _bot = Process::start(&cluster, &role);
    let http = reqwest::Client::builder().no_proxy().timeout(PATIENCE / 6).build().unwrap();
    let public = format!("http://{}", role.public);
    let base = format!("{public}/webhooks/web");
    let until = Instant::now() + PATIENCE;
    let leads_to = async || http.get(format!("{public}/node")).send().await?.text().await;
    while !leads_to().await.is_ok_and(|address| !address.is_empty()) {
        assert!(Instant::now() < until, "the bot does not start");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }

    // Phase 1: users speak. Meanwhile the leader is killed and comes back, and then the node at the
    // other end of the connection.
    let chats: Vec<String> = (0..CHATS).map(|chat| format!("c{chat}")).collect();
    let users = chats.iter().map(|chat| user(http.clone(), base.clone(), chat.clone()));
    let users = tokio::spawn(futures_util::future::join_all(users));
    tokio::time::sleep(Duration::from_secs(1)).await;
    let leader = cluster.leader().await;
    cluster.nodes[leader].kill();
    tokio::time::sleep(Duration::from_millis(500)).await;
    cluster.restart(leader).await;
    cluster.wait_settled().await;
    let gone = node_of(&cluster, &leads_to().await.unwrap()).unwrap();
    cluster.nodes[gone].kill();
    users.await.unwrap();
    assert_ne!(node_of(&cluster, &leads_to().await.unwrap()), Some(gone));

    // Phase 2: each chat was answered as if nothing had happened. The first message opens the count.
    let count = |nth: usize| if nth == 0 { "0:".to_owned() } else { format!("{nth}:m{nth}") };
    let expected: Vec<String> = (0..MESSAGES).map(count).collect();
    for chat in &chats {
        let mut heard = None;
        let until = Instant::now() + PATIENCE;
        while heard.as_ref().is_none_or(|heard: &Vec<String>| heard.len() < MESSAGES) {
            assert!(Instant::now() < until, "{chat} heard {heard:?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
            heard = texts(&http, &base, chat).await;
        }
        assert_eq!(heard.unwrap(), expected, "{chat}");
    }
}

/// The program of the guide.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l8_the_example_answers_on_a_group_that_runs() {
    let cluster = Cluster::start(Options::nodes(1)).await;
    let mut bot = tokio::process::Command::new(example("remote"))
        .env("BOTMESH_NODES", cluster.nodes[0].cluster.to_string())
        .env("BOTMESH_SECRET_FILE", cluster.root().join("secret"))
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut printed = BufReader::new(bot.stdout.take().unwrap()).lines();
    let line = printed.next_line().await.unwrap().expect("it prints its address");
    let base = line.rsplit(' ').next().unwrap().to_owned();
    let http = reqwest::Client::builder().no_proxy().timeout(PATIENCE / 6).build().unwrap();
    let message = json!({ "id": "1", "chat": "ann", "text": "hello" });
    let sent = http.post(&base).json(&message).send().await.unwrap();
    assert!(sent.status().is_success(), "{sent:?}");
    let until = Instant::now() + PATIENCE;
    let mut heard = None;
    while heard.as_ref().is_none_or(Vec::is_empty) {
        assert!(Instant::now() < until, "no answer");
        tokio::time::sleep(Duration::from_millis(20)).await;
        heard = texts(&http, &base, "ann").await;
    }
    bot.kill().await.unwrap();
    assert_eq!(heard.unwrap(), ["echo: hello"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l8_who_cannot_connect_is_told_what_to_do() {
    let cluster = Cluster::start(Options::nodes(1)).await;
    let node = cluster.nodes[0].cluster.to_string();

    let refused = RemoteGroup::connect([node.clone()], Secret::random()).await.unwrap_err();
    assert_eq!(refused, RemoteError::WrongSecret { address: node.clone() });
    assert!(refused.to_string().contains("--secret-file"), "{refused}");

    let secret = Secret::new(&cluster.secret).unwrap();
    let nobody = free_address().to_string();
    let refused = RemoteGroup::connect([nobody.clone()], secret.clone()).await.unwrap_err();
    assert!(matches!(refused, RemoteError::Unreachable { .. }), "{refused:?}");
    let said = refused.to_string();
    assert!(said.contains(&nobody) && said.contains("cluster listeners"), "{said}");

    // The public listener is another door.
    let public = cluster.nodes[0].public.to_string();
    let refused = RemoteGroup::connect([public.clone()], secret.clone()).await.unwrap_err();
    assert!(matches!(refused, RemoteError::OtherVersion { .. }), "{refused:?}");
    assert!(refused.to_string().contains("cluster listener"), "{refused}");

    // A bot of another version, and one that names none.
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    for version in [Some("99"), Some("one"), None] {
        let mut request = http.post(format!("http://{node}/remote")).bearer_auth(&cluster.secret);
        if let Some(version) = version {
            request = request.header("botmesh-remote", version);
        }
        let answer = request.send().await.unwrap();
        assert_eq!(answer.status().as_u16(), 426);
        let why: Value = answer.json().await.unwrap();
        assert_eq!(why["error"], "other_version");
        assert!(why["message"].as_str().unwrap().contains("the nodes first"), "{why}");
    }

    // What is no frame ends that connection, and the node serves on.
    for body in [vec![0xff; 64], vec![9, 0, 0, 0, 1, 2, 3], vec![0; 4_096]] {
        let request = http.post(format!("http://{node}/remote")).bearer_auth(&cluster.secret);
        let request = request.header("botmesh-remote", "1").timeout(PATIENCE / 6).body(body);
        // It may end before the node has said anything.
        if let Ok(answer) = request.send().await {
            assert_eq!(answer.status().as_u16(), 200);
            let _ended = answer.bytes().await;
        }
    }
    RemoteGroup::connect([node], secret).await.unwrap();
}
