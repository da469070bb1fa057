//! Revoking the cluster secret ends what was opened with it, and remote bots follow a rotation.

use std::fs;

use botmesh::raft::Secret;
use botmesh::remote::RemoteGroup;
use botmesh::store::{Authority, Expect, Op, RemoteStore, Store};
use botmesh::types::{Prefix, RowKey, Table};
use support::cluster::{Cluster, Options};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::access::{DEADLINE, call, eventually, http};

const NEW: &str = "the-next-cluster-secret";

/// Writes the nodes' secret file, and waits until all of them have read it.
async fn set_secrets(cluster: &Cluster, lines: &[&str]) {
    let reloads = |index: usize| cluster.nodes[index].printed().matches("accepted=").count();
    let before: Vec<usize> = (0..cluster.nodes.len()).map(reloads).collect();
    let draft = cluster.root().join("draft");
    fs::write(&draft, lines.join("\n")).unwrap();
    fs::rename(draft, cluster.root().join("secret")).unwrap();
    for (index, before) in before.into_iter().enumerate() {
        eventually("the secret to reload", async || (reloads(index) > before).then_some(())).await;
    }
}

async fn commits(group: &RemoteGroup) -> bool {
    let row = RowKey::new(Table::Kv, "row");
    let put = Op::Put { row, value: vec![1], expect: Expect::Any, ttl_ms: None };
    store(group).commit(Authority::Nobody, vec![put]).await.is_ok()
}

fn store(group: &RemoteGroup) -> RemoteStore {
    RemoteStore::new(group.as_group(), Prefix::new("remote").unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn u2_revoking_the_secret_ends_open_connections_and_requests() {
    let cluster = Cluster::start(Options::nodes(1)).await;
    let (node, old) = (cluster.nodes[0].cluster, &cluster.secret);
    let bot = RemoteGroup::connect([node.to_string()], Secret::new(old).unwrap()).await.unwrap();
    assert!(commits(&bot).await);
    // A request that was authorized, and whose body never ends.
    let mut upload = TcpStream::connect(node).await.unwrap();
    let head = format!(
        "POST /raft/append HTTP/1.1\r\nhost: node\r\nauthorization: Bearer {old}\r\ncontent-length: 9\r\n\r\n1"
    );
    upload.write_all(head.as_bytes()).await.unwrap();

    set_secrets(&cluster, &[NEW, old]).await;
    assert!(commits(&bot).await, "the old secret is still accepted");
    set_secrets(&cluster, &[NEW]).await;
    eventually("the bot to be cut off", async || bot.connected_to().is_none().then_some(())).await;
    let mut response = Vec::new();
    let ended = tokio::time::timeout(DEADLINE, upload.read_to_end(&mut response)).await;
    assert!(ended.is_ok() && !response.starts_with(b"HTTP/1.1 401"), "its outcome is unknown");
    let status = || http().get(format!("http://{node}/cluster/status"));
    assert_eq!(call(status().bearer_auth(old)).await.0, 401);
    assert_eq!(call(status().bearer_auth(NEW)).await.0, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn u2_a_remote_bot_follows_a_renewed_secret_and_its_file() {
    let mut cluster = Cluster::start(Options::nodes(1)).await;
    let (node, old) = ([cluster.nodes[0].cluster.to_string()], cluster.secret.clone());
    let renewed = Secret::new(&old).unwrap();
    let from_file = Secret::from_file(&cluster.root().join("secret")).unwrap();
    let bots = [
        RemoteGroup::connect(node.clone(), renewed.clone()).await.unwrap(),
        RemoteGroup::connect(node, from_file).await.unwrap(),
    ];
    set_secrets(&cluster, &[NEW, &old]).await;
    renewed.renew(&Secret::new(NEW).unwrap());
    set_secrets(&cluster, &[NEW]).await;
    // No connection from before the rotation is left.
    cluster.kill_all();
    cluster.nodes[0].start(&["--tls", "require"]);
    cluster.wait_ready(0).await;
    for bot in &bots {
        eventually("a commit", async || commits(bot).await.then_some(())).await;
        store(bot).keep_file("a file".into()).await.unwrap();
    }
}
