//! Quotas and expiry of the chat page's uploads.

use std::time::Duration;

use botmesh::Bot;
use botmesh::bot::Coordination;
use botmesh::clock::ManualClock;
use botmesh::coordinator::CoordinatorOptions;
use botmesh::provider::ChatAccess;
use botmesh::provider::webchat::{ChatPage, Webchat};
use botmesh::store::{BlobId, Store};
use botmesh::testing::{MemoryCoordinator, MemoryHub};
use serde_json::{Value, json};
use support::cluster::Cluster;

use super::webchat::Visitor;
use super::{mount, with_args};

impl Visitor {
    async fn upload(&self, base: &str, content: &str) -> Value {
        self.post(format!("{base}/webchat/files?chat={}", self.chat), content).await.1
    }

    async fn attach(&self, base: &str, upload: &Value) -> Value {
        let media = json!({ "kind": "document", "id": upload["id"] });
        let body = json!({ "id": upload["id"], "chat": self.chat, "media": media });
        self.post(format!("{base}/webchat/messages"), body).await.1
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pl3_upload_quotas_hold_across_nodes() {
    let args =
        ["--webchat=signed", "--webchat-uploads-per-visitor=2MiB", "--webchat-uploads-total=3MiB"];
    let cluster = Cluster::start(with_args(3, &args)).await;
    let bases: Vec<String> = cluster.nodes.iter().map(|node| node.public_base()).collect();
    let (ann, bob) = (Visitor::new(&bases[0]).await, Visitor::new(&bases[0]).await);
    let files: Vec<String> = (0..8).map(|n| n.to_string().repeat(1 << 20)).collect();
    let uploads = (0..6).map(|n| ann.upload(&bases[n % 3], &files[n]));
    let all = futures_util::future::join_all(uploads).await;
    assert_eq!(all.iter().filter(|one| one["error"] == "too_many_uploads").count(), 4, "{all:?}");
    let last = bob.upload(&bases[0], &files[6]).await;
    assert_eq!(bob.upload(&bases[1], &files[6]).await, last, "a retry is free");
    assert_eq!(bob.upload(&bases[1], &files[7]).await["error"], "uploads_full");
    assert_eq!(bob.attach(&bases[2], &last).await["accepted"], true);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pl4_uploads_stop_before_the_disk_stops_messages() {
    let disk = rustix::fs::statvfs(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mark = format!("--disk-low-water={}B", disk.f_bavail * disk.f_frsize / 3 * 2);
    let cluster = Cluster::start(with_args(1, &["--webchat=signed", &mark])).await;
    let base = cluster.nodes[0].public_base();
    let ann = Visitor::new(&base).await;
    assert_eq!(ann.upload(&base, "file").await["error"], "uploads_full");
    ann.talks(&base, "hello").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pl5_an_unattached_upload_expires_within_an_hour_and_frees_its_quota() {
    let (clock, prefix) = (ManualClock::new(), MemoryHub::default_prefix());
    let hub = MemoryHub::with_clock(clock.clone());
    let coordinator = MemoryCoordinator::with(&hub, prefix.clone(), CoordinatorOptions::default());
    let builder = Bot::builder()
        .provider(Webchat::with_access(ChatAccess::Signed))
        .chat_page(ChatPage::new().uploads(100).upload_quotas(192 << 10, 128 << 10))
        .store(hub.store(prefix.clone()))
        .coordination(Coordination::new(coordinator));
    let ((_bot, base), store) = (mount(builder).await, hub.store(prefix));
    let ann = Visitor::new(&base).await;
    let (used, unused) = (ann.upload(&base, "used").await, ann.upload(&base, "unused").await);
    assert_eq!(ann.attach(&base, &used).await["accepted"], true);
    assert_eq!(ann.upload(&base, "third").await["error"], "uploads_full");

    clock.advance(Duration::from_secs(58 * 60));
    store.tend_files().await.unwrap();
    assert_eq!(ann.attach(&base, &unused).await["error"], "no_file");
    assert!(store.file(BlobId::of(b"used")).await.unwrap().is_some());
    clock.advance(Duration::from_secs(3 * 60));
    assert!(ann.upload(&base, "third").await["id"].is_string());
    assert_eq!(ann.upload(&base, "fourth").await["error"], "too_many_uploads");

    clock.advance(Duration::from_secs(24 * 3_600));
    assert!(ann.upload(&base, "fourth").await["id"].is_string());
    assert_eq!(ann.upload(&base, "fifth").await["error"], "uploads_full", "`used` still counts");
}
