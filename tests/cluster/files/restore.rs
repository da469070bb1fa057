//! `restore` and `recover` never reissue a number, work inside the data directory, and survive being killed.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use botmesh::store::{Authority, Op, Outgoing, Store};
use reqwest::Method;
use serde_json::{Value, json};
use support::api::Request;
use support::cluster::{Cluster, Options};
use support::demo::Demo;
use support::disks::SmallDisk;

use crate::files::kit::*;

/// Kills all nodes and removes their directories.
pub(crate) fn wipe(cluster: &mut Cluster) {
    cluster.kill_all();
    for node in cluster.nodes.iter().filter(|node| node.dir.exists()) {
        fs::remove_dir_all(&node.dir).unwrap();
    }
}

/// Returns `command` with the arguments that describe the first node.
fn for_first(cluster: &Cluster, command: &[&str]) -> Vec<String> {
    let (dir, address) = (cluster.nodes[0].dir.display(), cluster.nodes[0].cluster);
    let node = [format!("--dir={dir}"), "--name=n1".to_owned(), format!("--advertise={address}")];
    command.iter().map(|word| (*word).to_owned()).chain(node).collect()
}

fn recover_args(cluster: &Cluster) -> Vec<String> {
    for_first(cluster, &["recover", "--yes", "--secret-file", &path(cluster, "secret")])
}

/// Restores a backup into the first node and starts it. Returns what `restore` printed.
pub(crate) async fn restore_first(cluster: &mut Cluster, file: &str) -> String {
    let (code, output) = run(&for_first(cluster, &["restore", file])).await;
    assert_eq!(code, 0, "{output}");
    cluster.restart(0).await;
    output
}

async fn recover_first(cluster: &mut Cluster) {
    cluster.kill_all();
    let (code, output) = run(&recover_args(cluster)).await;
    assert_eq!(code, 0, "{output}");
    cluster.restart(0).await;
}

/// Exchanges `count` messages in a chat, and returns the fencing token of the last reply.
pub(crate) async fn converse(demo: &Demo, chat: &str, round: &str, count: usize) -> u64 {
    let mut fence = None;
    for id in (0..count).map(|number| format!("{round}-{number}")) {
        demo.post(0, &id, chat, &id).await;
        fence = demo.answer_to(0, &id, chat, PATIENCE).await.fence;
    }
    fence.unwrap()
}

/// Returns the first reply that the chat page's stream delivers after number `after`.
async fn next_event(cluster: &Cluster, chat: &str, after: u64) -> Value {
    let url =
        format!("{}/webchat/events?chat={chat}&after={after}", cluster.nodes[0].public_base());
    let (mut stream, mut text) = (get(url).await, String::new());
    let read = async {
        loop {
            text += std::str::from_utf8(&stream.chunk().await.unwrap().unwrap()).unwrap();
            let mut data = text.lines().filter_map(|line| line.strip_prefix("data: "));
            if let Some(reply) = data.find_map(|data| serde_json::from_str(data).ok()) {
                return reply;
            }
        }
    };
    tokio::time::timeout(PATIENCE, read).await.unwrap()
}

/// The highest number of each kind that a cluster has issued.
#[derive(Debug, Default)]
struct Issued(std::collections::BTreeMap<String, u64>);

impl Issued {
    fn record(&mut self, kind: String, number: u64) {
        let before = self.0.insert(kind.clone(), number).unwrap_or(0);
        // A replica that keeps a chat's turn sends several replies under one token.
        let has_grown = before < number || (before == number && kind.ends_with("reply fence"));
        assert!(has_grown && number < 1 << 53, "{kind} went from {before} to {number}");
    }

    /// Has the cluster issue every kind of number in a namespace and a chat called `name`.
    async fn draw(&mut self, cluster: &Cluster, name: &str, round: &str) {
        let api = cluster.api();
        let call = async |request: Request| api.call(0, &request).await.answer();
        let post =
            |path: &str, body| Request::new(Method::POST, format!("/v1/{name}/{path}")).body(body);
        let session = call(post("sessions", json!({ "lease_ms": 60_000 }))).await.number("session");
        let turn =
            call(post("turns", json!({ "session": session, "key": format!("x:{round}") }))).await;
        let lock = call(post(&format!("locks/{round}"), json!({ "ttl_ms": 1_000 }))).await;
        let write = Request::new(Method::PUT, format!("/v1/{name}/checkpoints/{round}"));
        let written = call(write.header("if-none-match", "*").body(json!(1))).await;
        let fence = converse(&Demo::new(cluster.public()), name, round, 1).await;
        // An open chat page resumes after the last reply that it has shown.
        let shown = self.0.get(&format!("{name} reply")).copied().unwrap_or(0);
        let event = next_event(cluster, name, shown).await;
        assert_eq!(event["in_reply_to"], format!("{round}-0"), "nothing is repeated or skipped");
        for (kind, number) in [
            ("session", session),
            ("ticket", turn.number("ticket")),
            ("lock fence", lock.number("fence")),
            ("revision", written.number("revision")),
            ("reply fence", fence),
            ("reply", event["number"].as_u64().unwrap()),
        ] {
            self.record(format!("{name} {kind}"), number);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn s5_no_number_goes_backwards_after_a_restore_a_second_restore_or_a_recovery() {
    let mut cluster = Cluster::start(Options::nodes(1).lease("1s")).await;
    let (mut issued, file) = (Issued::default(), path(&cluster, "backup"));
    issued.draw(&cluster, "early", "a").await;
    succeeds(&cluster, 0, &["backup", &file]).await;
    for round in ["b", "c", "d", "e", "f", "g"] {
        match round {
            "d" | "f" => {
                wipe(&mut cluster);
                restore_first(&mut cluster, &file).await;
            }
            "g" => recover_first(&mut cluster).await,
            _ => {}
        }
        issued.draw(&cluster, "early", round).await;
        // The backup knows neither this namespace nor this chat.
        issued.draw(&cluster, "late", round).await;
    }
    let replies = Demo::new(cluster.public()).replies(0, "early").await;
    let causes: Vec<&str> = replies.iter().map(|reply| reply.in_reply_to.as_str()).collect();
    assert_eq!(causes, ["a-0", "f-0", "g-0"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn s5_a_lock_or_session_from_before_a_recovery_is_respected_but_cannot_be_renewed() {
    let mut cluster = Cluster::start(Options::nodes(1)).await;
    let api = cluster.api();
    let post = async |path: &str, body| {
        let request = Request::new(Method::POST, format!("/v1/shop/{path}")).body(body);
        api.call(0, &request).await.answer()
    };
    let session = post("sessions", json!({ "lease_ms": 600_000 })).await.number("session");
    let token = post("locks/k", json!({ "ttl_ms": 600_000 })).await.body["token"].clone();
    recover_first(&mut cluster).await;

    let renewal = post("locks/k/renew", json!({ "token": token, "ttl_ms": 600_000 })).await;
    assert_eq!(renewal.error(), "stale_token");
    assert_eq!(
        post(&format!("sessions/{session}/renew"), json!({})).await.error(),
        "session_expired"
    );
    assert_eq!(post("locks/k", json!({ "ttl_ms": 1_000 })).await.error(), "held");
}

#[tokio::test(flavor = "multi_thread")]
async fn s5_replies_stay_listed_deduplicated_and_limited_across_the_gap() {
    let mut cluster = Cluster::start(Options::nodes(1)).await;
    let send = async |cluster: &Cluster, chat: &str, ids: std::ops::Range<u32>, deliver| {
        let ops = ids.map(|id| {
            let (id, in_reply_to, body) = (id.to_string(), String::new(), b"{}".to_vec());
            let send = Outgoing { id, in_reply_to, body, turn_seq: 0, deliver, keep: 8 };
            Op::Send { chat: chat.to_owned(), send }
        });
        let store = store(cluster, 0).await;
        store.commit(Authority::Nobody, ops.collect()).await.unwrap();
        let listed = store.outbox(chat, 0, 100).await.unwrap().into_iter();
        listed.map(|entry| (entry.id.parse::<u32>().unwrap(), entry.number)).collect::<Vec<_>>()
    };
    let ids = |listed: &[(u32, u64)]| listed.iter().map(|(id, _)| *id).collect::<Vec<_>>();
    send(&cluster, "x:idle", 0..10, false).await;
    send(&cluster, "x:waiting", 0..2, false).await;
    send(&cluster, "x:waiting", 2..4, true).await;
    recover_first(&mut cluster).await;

    let listed = send(&cluster, "x:idle", 0..13, false).await;
    assert_eq!(ids(&listed), Vec::from_iter(5..13));
    assert!(listed[4].1 == 10 && listed[5].1 > 1 << 50, "{listed:?}");
    let listed = send(&cluster, "x:waiting", 0..5, true).await;
    assert_eq!(ids(&listed), Vec::from_iter(0..5));
    assert!(listed[1].1 == 2 && listed[2].1 > 1 << 50, "{listed:?}");
    recover_first(&mut cluster).await;
    assert_eq!(ids(&send(&cluster, "x:idle", 0..15, false).await), Vec::from_iter(7..15));
    assert_eq!(ids(&send(&cluster, "x:idle", 0..40, false).await), Vec::from_iter(32..40));
}

#[tokio::test(flavor = "multi_thread")]
async fn s6_restore_refuses_while_an_old_member_runs() {
    let mut cluster = Cluster::start(Options::nodes(3)).await;
    let file = path(&cluster, "backup");
    succeeds(&cluster, 0, &["backup", &file]).await;
    cluster.nodes[0].kill();
    fs::remove_dir_all(&cluster.nodes[0].dir).unwrap();
    let (code, output) = run(&for_first(&cluster, &["restore", &file])).await;
    assert!(code == 6 && output.contains("n2 at") && output.contains("n3 at"), "{output}");
    assert!(!cluster.nodes[0].dir.exists());

    let (code, output) = run(&for_first(&cluster, &["restore", &file, "--force"])).await;
    assert_eq!(code, 0, "{output}");
    cluster.restart(0).await;
    until("it warns", async || cluster.nodes[0].printed().contains("a node of another cluster"))
        .await;

    // A node with an empty directory that waits for the restored one is no obstacle.
    wipe(&mut cluster);
    let first = cluster.nodes[0].cluster.to_string();
    cluster.nodes[1].start(&["--join", &first]);
    until("it waits", async || cluster.status(1).await.is_some()).await;
    restore_first(&mut cluster, &file).await;
    cluster.wait_ready(1).await;
}

/// Starts one node, gives it a reply and a file, and takes a backup. The node is killed afterwards.
async fn backed_up() -> (Cluster, String) {
    let mut cluster = Cluster::start(Options::nodes(1).lease("1s")).await;
    store_files(&cluster, 0, 2..3).await;
    converse(&Demo::new(cluster.public()), "ann", "a", 1).await;
    let file = path(&cluster, "backup");
    succeeds(&cluster, 0, &["backup", &file]).await;
    cluster.kill_all();
    (cluster, file)
}

async fn assert_intact(cluster: &Cluster) {
    assert!(holds(cluster, 0, 2));
    assert_eq!(Demo::new(cluster.public()).replies(0, "ann").await.len(), 1);
}

fn assert_private(path: &Path, owner: u32) {
    let found = fs::symlink_metadata(path).unwrap();
    assert_eq!((found.uid(), found.mode() & 0o077), (owner, 0), "{}", path.display());
    for entry in fs::read_dir(path).into_iter().flatten() {
        assert_private(&entry.unwrap().path(), owner);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn s6_restore_and_recover_work_through_a_symlink_and_keep_the_owner_and_mode() {
    let (mut cluster, file) = backed_up().await;
    wipe(&mut cluster);
    let (real, link) = (cluster.root().join("volume"), cluster.nodes[0].dir.clone());
    fs::create_dir_all(real.join("lost+found")).unwrap();
    fs::set_permissions(&real, fs::Permissions::from_mode(0o750)).unwrap();
    // Only root can give the directory to another user.
    let _ = std::os::unix::fs::chown(&real, Some(4_321), Some(4_321));
    let before = fs::metadata(&real).unwrap();
    std::os::unix::fs::symlink(&real, &link).unwrap();
    let check_entries = || {
        let entries = fs::read_dir(&real).unwrap().map(|entry| entry.unwrap().path());
        let entries = entries.filter(|entry| !entry.ends_with("lost+found"));
        entries.for_each(|entry| assert_private(&entry, before.uid()));
    };

    let (code, output) = run(&for_first(&cluster, &["restore", &file])).await;
    assert_eq!(code, 0, "{output}");
    let after = fs::metadata(&real).unwrap();
    assert_eq!(
        (after.ino(), after.uid(), after.mode()),
        (before.ino(), before.uid(), before.mode())
    );
    check_entries();
    let (code, output) = run(&recover_args(&cluster)).await;
    assert_eq!(code, 0, "{output}");
    check_entries();
    assert!(link.is_symlink() && real.join("lost+found").exists());
    cluster.restart(0).await;
    assert_intact(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn s6_restore_and_recover_work_on_a_mount_point() {
    let (mut cluster, file) = backed_up().await;
    let disk = match SmallDisk::mount(cluster.root(), 400 << 20) {
        Ok(disk) => disk,
        Err(why) => return eprintln!("SKIPPED: cannot mount a file system: {why}"),
    };
    cluster.nodes[0].dir.clone_from(&disk.at);
    restore_first(&mut cluster, &file).await;
    recover_first(&mut cluster).await;
    assert_intact(&cluster).await;
    let old = disk.at.join(format!("before-recover/blobs/p-{NAMESPACE}/{}", digest(2)));
    assert!(old.exists(), "the old data keeps its files");
    cluster.kill_all();
}

/// Runs a subcommand, and kills it as soon as `entry` appears in the first node's directory.
async fn kill_at(cluster: &Cluster, args: &[String], entry: &str) {
    let mut child = command(args).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let (entry, deadline) = (cluster.nodes[0].dir.join(entry), Instant::now() + PATIENCE);
    while !entry.exists() && child.try_wait().unwrap().is_none() {
        assert!(Instant::now() < deadline, "the command hangs");
        std::thread::sleep(Duration::from_micros(50));
    }
    // It may have finished first.
    let _ = child.kill().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn s6_a_killed_restore_is_rejected_by_a_node_and_can_be_repeated() {
    let (mut cluster, file) = backed_up().await;
    let args = for_first(&cluster, &["restore", &file]);
    for entry in ["restore.draft", "restore.draft/identity", "blobs", "identity"] {
        wipe(&mut cluster);
        kill_at(&cluster, &args, entry).await;
        if cluster.nodes[0].dir.join("identity").exists() {
            cluster.restart(0).await;
        } else {
            cluster.nodes[0].start(&["--bootstrap"]);
            assert_eq!(cluster.nodes[0].wait_ended(PATIENCE).await.code(), Some(4));
            assert!(cluster.nodes[0].last_lines(1).contains("a restore was interrupted"));
            restore_first(&mut cluster, &file).await;
        }
        assert_intact(&cluster).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn s6_a_killed_recovery_leaves_either_the_old_or_the_new_cluster() {
    let (mut cluster, _) = backed_up().await;
    let args = recover_args(&cluster);
    for entry in
        ["recover.draft/identity", "recover.ready", "recover.old/log", "recover.installing"]
    {
        kill_at(&cluster, &args, entry).await;
        cluster.restart(0).await;
        assert_intact(&cluster).await;
        cluster.kill_all();
        kill_at(&cluster, &args, entry).await;
        recover_first(&mut cluster).await;
        assert_intact(&cluster).await;
        cluster.kill_all();
    }
}
