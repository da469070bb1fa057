//! Members behind a slow link, while the cluster is written to.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use botmesh::store::{Authority, Expect, GroupStore, Op, RowKey, Store, Table};
use support::cluster::{Cluster, Options};
use tokio::task::JoinSet;

use crate::limits::throttle::Throttle;
use crate::limits::{demo_store, http, is_full_size, metric, until};

/// Bytes of each write.
const ROW: u64 = 20_000;

struct Size {
    state: u64,
    /// `snapshot_every_bytes`.
    bound: u64,
    /// Bytes per second.
    link: u64,
}

fn size() -> Size {
    if is_full_size() {
        Size { state: 200_000_000, bound: 64 << 20, link: 10_000_000 }
    } else {
        Size { state: 6_000_000, bound: 1 << 20, link: 1_000_000 }
    }
}

async fn start(bound: u64) -> Cluster {
    let mut options = Options::nodes(1);
    options.args.extend(["--snapshot-every-bytes".to_owned(), bound.to_string()]);
    // An election would restart the transfer, so a busy machine must not cause one.
    options.args.extend(["--beat", "250ms"].map(str::to_owned));
    Cluster::start(options).await
}

fn put(row: u64) -> Op {
    let (row, value) = (RowKey::new(Table::Kv, format!("row-{row}")), vec![b'x'; ROW as usize]);
    Op::Put { row, value, expect: Expect::Any, ttl_ms: None }
}

/// Writes the state, and waits until a new member needs a snapshot of it.
async fn fill(cluster: &Cluster, store: &GroupStore, bytes: u64) {
    for first in (0..bytes / ROW).step_by(20) {
        store.commit(Authority::Nobody, (first..first + 20).map(put).collect()).await.unwrap();
    }
    let snapshot = http().post(cluster.nodes[0].base() + "/cluster/snapshot");
    let snapshot = snapshot.bearer_auth(&cluster.secret).json(&serde_json::json!({}));
    snapshot.send().await.unwrap().error_for_status().unwrap();
    until("the log to be purged", async || number(cluster, 0, "purged").await > 0).await;
}

async fn number(cluster: &Cluster, node: usize, field: &str) -> u64 {
    cluster.status(node).await.and_then(|status| status[field].as_u64()).unwrap_or(0)
}

/// Overwrites a few rows at a steady rate until it is dropped.
struct Load {
    began: Instant,
    written: Arc<AtomicU64>,
    _writers: JoinSet<()>,
}

impl Load {
    fn start(store: GroupStore, bytes_per_second: u64) -> Self {
        const WRITERS: u64 = 8;
        let (store, written) = (Arc::new(store), Arc::new(AtomicU64::new(0)));
        let period = Duration::from_secs_f64((WRITERS * ROW) as f64 / bytes_per_second as f64);
        let mut writers = JoinSet::new();
        for row in 0..WRITERS {
            let (store, written) = (store.clone(), written.clone());
            writers.spawn(async move {
                let mut ticks = tokio::time::interval(period);
                loop {
                    ticks.tick().await;
                    if store.commit(Authority::Nobody, vec![put(row)]).await.is_ok() {
                        written.fetch_add(ROW, Ordering::Relaxed);
                    }
                }
            });
        }
        Self { began: Instant::now(), written, _writers: writers }
    }

    fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    fn rate(&self) -> u64 {
        (self.written() as f64 / self.began.elapsed().as_secs_f64()) as u64
    }
}

async fn join(cluster: &mut Cluster, link: u64) -> (usize, Throttle) {
    let (new, first) = (cluster.add_node(), cluster.nodes[0].cluster.to_string());
    let throttle = Throttle::before(&mut cluster.nodes[new], link).await;
    cluster.nodes[new].start(&["--join", &first]);
    (new, throttle)
}

async fn snapshots_installed(cluster: &Cluster, node: usize) -> f64 {
    let route = r#"botmesh_http_requests_total{route="/raft/snapshot",method="POST",status="200""#;
    metric(&cluster.nodes[node], route).await
}

fn file_sizes(dir: &Path) -> impl Iterator<Item = u64> + use<> {
    let files = fs::read_dir(dir).into_iter().flatten().flatten();
    files.filter_map(|file| Some(file.metadata().ok()?.len()))
}

#[tokio::test(flavor = "multi_thread")]
async fn t1_a_node_joins_with_one_snapshot_while_writes_use_two_fifths_of_its_link() {
    let Size { state, bound, link } = size();
    let mut cluster = start(bound).await;
    let (second, _fast) = join(&mut cluster, 1 << 40).await;
    cluster.wait_ready(second).await;
    let (_group, store) = demo_store(&cluster).await;
    fill(&cluster, &store, state).await;
    let load = Load::start(store, link * 2 / 5);
    // The hardest case: the next snapshot is almost due.
    until("writes", async || load.written() >= bound.max(state / 4) * 3 / 4).await;
    let (third, _slow) = join(&mut cluster, link).await;
    until("the new node to vote", async || {
        cluster.status(third).await.is_some_and(|status| status["role"] == "follower")
    })
    .await;
    cluster.wait_ready(third).await;
    println!("joined after {:?} under {} bytes/s", load.began.elapsed(), load.rate());
    assert!(load.rate() > link / 3, "the load was only {} bytes/s", load.rate());
    assert_eq!(snapshots_installed(&cluster, third).await, 1.0);

    let joined = number(&cluster, 0, "committed").await;
    until("the log to be purged again", async || number(&cluster, 0, "purged").await > joined)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn t2_a_member_that_cannot_keep_up_does_not_grow_the_log_past_its_limit() {
    let Size { bound, link, .. } = size();
    let mut cluster = start(bound).await;
    let (slow, _throttle) = join(&mut cluster, link / 4).await;
    cluster.wait_ready(slow).await;
    let (_group, store) = demo_store(&cluster).await;
    let load = Load::start(store, link);
    // The snapshot has a few rows. The log is checked once a second, and a snapshot may have to be built first.
    // The log passes its limit by about four seconds of writes, give or take one check.
    let limit = 2 * (bound + 10 * ROW) + 8 * link;
    // For some entries of the log: how much had been written by then.
    let (mut written_at, mut largest) = (vec![(0, 0)], 0);
    until("twice the limit to be written", async || {
        let Some(status) = cluster.status(0).await else { return false };
        let [committed, purged] =
            ["committed", "purged"].map(|name| status[name].as_u64().unwrap());
        let written = load.written();
        written_at.push((committed, written));
        let before = written_at.iter().rfind(|(index, _)| *index <= purged).unwrap().1;
        largest = largest.max(written - before);
        written > 2 * limit
    })
    .await;
    let on_disk: u64 = file_sizes(&cluster.nodes[0].dir.join("log")).sum();
    println!("the log had at most {largest} bytes, and has {on_disk} on disk");
    assert!(largest <= limit, "the log had {largest} bytes");
    assert!(cluster.nodes[0].printed().contains("cannot keep up with the writes"));

    drop(load);
    let committed = number(&cluster, 0, "committed").await;
    until("the member to catch up", async || number(&cluster, slow, "applied").await >= committed)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn t1_a_broken_snapshot_transfer_leaves_no_file_behind() {
    const STATE: u64 = 8_000_000;
    let mut cluster = start(1 << 20).await;
    let (_group, store) = demo_store(&cluster).await;
    fill(&cluster, &store, STATE).await;
    let (new, throttle) = join(&mut cluster, STATE / 2).await;
    let incoming = cluster.nodes[new].dir.join("incoming");
    let whole = file_sizes(&cluster.nodes[0].dir.join("snapshots")).max().unwrap();
    // Once in the middle of the transfer, and once during the installation.
    for bytes in [whole / 4, whole] {
        let began = Instant::now();
        let has_arrived = || file_sizes(&incoming).any(|size| size >= bytes);
        while !has_arrived() && number(&cluster, new, "applied").await == 0 {
            assert!(began.elapsed() < crate::limits::PATIENCE, "no snapshot arrives");
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        throttle.reset();
    }
    cluster.wait_ready(new).await;
    until("an empty directory", async || file_sizes(&incoming).count() == 0).await;
    assert!(cluster.nodes[new].ended().is_none());
}
