//! Limits on the log, on memory and on responses, checked on real processes.
//!
//! The tests run scaled down. With `TEST_FULL_SIZE=1` they use the sizes that the guarantees name,
//! which takes minutes and needs an optimized build.

mod catch_up;
mod dedupe;
mod replies;
mod responses;
mod throttle;

use std::time::{Duration, Instant};

use botmesh::raft::Secret;
use botmesh::remote::RemoteGroup;
use botmesh::store::{GroupStore, Op, Outgoing};
use botmesh::types::Prefix;
use support::cluster::{Cluster, Node};

const PATIENCE: Duration = Duration::from_secs(300);

fn is_full_size() -> bool {
    std::env::var_os("TEST_FULL_SIZE").is_some()
}

async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !holds().await {
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Returns a memory figure of `/proc/PID/status` in KiB.
fn memory_kib(node: &Node, field: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
    let kib = status.lines().find_map(|line| line.strip_prefix(field)).unwrap();
    kib.trim_matches(|c: char| !c.is_ascii_digit()).parse().unwrap()
}

fn http() -> reqwest::Client {
    reqwest::Client::builder().no_proxy().timeout(PATIENCE).build().unwrap()
}

/// Returns the sum of the samples whose line starts with `name`.
async fn metric(node: &Node, name: &str) -> f64 {
    let response = http().get(node.base() + "/metrics").send().await.unwrap();
    let text = response.text().await.unwrap();
    let samples = text.lines().filter(|line| line.starts_with(name));
    samples.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum()
}

fn demo_prefix() -> Prefix {
    Prefix::new("demo").unwrap()
}

/// Connects to the demo bot's store on the first node.
async fn demo_store(cluster: &Cluster) -> (RemoteGroup, GroupStore) {
    let secret = Secret::new(cluster.secret.clone()).unwrap();
    let group = RemoteGroup::connect([cluster.nodes[0].cluster.to_string()], secret).await.unwrap();
    let store = GroupStore::new(group.as_group(), demo_prefix());
    (group, store)
}

/// A reply of the demo webhook that needs no sending.
fn reply(chat: &str, number: usize, text: &str, keep: u32) -> Op {
    let body = serde_json::json!({ "text": text }).to_string().into_bytes();
    let (id, in_reply_to) = (format!("demo:{chat}/m{number}/0"), format!("m{number}"));
    let send = Outgoing { id, in_reply_to, body, turn_seq: 1, deliver: false, keep };
    Op::Send { chat: format!("demo:{chat}"), send }
}
