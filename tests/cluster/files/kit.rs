//! Helpers shared by the tests of this binary.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};

use botmesh::raft::Secret;
use botmesh::remote::RemoteGroup;
use botmesh::store::{BlobId, RemoteStore, Store};
use botmesh::types::Prefix;
use bytes::Bytes;
use serde_json::Value;
use support::cluster::Cluster;

pub(crate) const PATIENCE: Duration = Duration::from_secs(90);
/// A namespace in which no bot runs.
pub(crate) const NAMESPACE: &str = "shop";

/// Polls until `holds` returns `true`.
pub(crate) async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !holds().await {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

pub(crate) fn command(args: &[impl AsRef<OsStr>]) -> tokio::process::Command {
    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_botmesh"));
    command.args(args).stdin(Stdio::null()).kill_on_drop(true);
    command
}

/// Runs a subcommand, and returns its exit code and output.
pub(crate) async fn run(args: &[impl AsRef<OsStr>]) -> (i32, String) {
    let output = command(args).output().await.unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

/// Returns the path of a file beside the nodes' directories.
pub(crate) fn path(cluster: &Cluster, name: &str) -> String {
    cluster.root().join(name).display().to_string()
}

/// Runs a subcommand against a node.
pub(crate) async fn run_at(cluster: &Cluster, node: usize, args: &[&str]) -> (i32, String) {
    let (address, secret) = (cluster.nodes[node].cluster.to_string(), path(cluster, "secret"));
    run(&[args, &["--cluster", &address, "--secret-file", &secret]].concat()).await
}

pub(crate) async fn succeeds(cluster: &Cluster, node: usize, args: &[&str]) {
    let (code, output) = run_at(cluster, node, args).await;
    assert_eq!(code, 0, "{args:?}: {output}");
}

pub(crate) async fn get(url: String) -> reqwest::Response {
    reqwest::Client::builder().no_proxy().build().unwrap().get(url).send().await.unwrap()
}

/// Returns the body of `GET path` on a node's cluster listener.
pub(crate) async fn text(cluster: &Cluster, node: usize, path: &str) -> String {
    get(cluster.nodes[node].base() + path).await.text().await.unwrap()
}

pub(crate) async fn has_metric(cluster: &Cluster, node: usize, line: &str) -> bool {
    text(cluster, node, "/metrics").await.lines().any(|found| found == line)
}

pub(crate) async fn status(cluster: &Cluster, node: usize) -> Value {
    cluster.status(node).await.unwrap_or_default()
}

pub(crate) async fn until_tolerance(cluster: &Cluster, node: usize, failures: u64) {
    let holds = async || status(cluster, node).await["failure_tolerance"] == failures;
    until(&format!("the failure tolerance is {failures}"), holds).await;
}

/// Connects as a bot without a node does.
pub(crate) async fn store(cluster: &Cluster, node: usize) -> RemoteStore {
    let (address, secret) = (cluster.nodes[node].cluster.to_string(), Secret::new(&cluster.secret));
    let group = RemoteGroup::connect([address], secret.unwrap()).await.unwrap();
    RemoteStore::new(group.as_group(), Prefix::new(NAMESPACE).unwrap())
}

/// Returns the content of a test's `number`th file. The first is empty, and the second is sent in several pieces.
pub(crate) fn content(number: usize) -> Bytes {
    let repeats = [0, 200_000].get(number).copied().unwrap_or(20);
    format!("file {number}\n").repeat(repeats).into()
}

/// Stores one file, once the cluster's protocol version allows it.
pub(crate) async fn keep(store: &RemoteStore, bytes: Bytes) -> BlobId {
    until("the file is stored", async || store.keep_file(bytes.clone()).await.is_ok()).await;
    BlobId::of(&bytes)
}

/// Stores the files with these numbers through a node.
pub(crate) async fn store_files(cluster: &Cluster, node: usize, numbers: std::ops::Range<usize>) {
    let store = store(cluster, node).await;
    for number in numbers {
        keep(&store, content(number)).await;
    }
}

pub(crate) fn digest(number: usize) -> String {
    BlobId::of(&content(number)).to_string()
}

pub(crate) fn file_path(cluster: &Cluster, node: usize, number: usize) -> PathBuf {
    cluster.nodes[node].dir.join(format!("blobs/p-{NAMESPACE}/{}", digest(number)))
}

pub(crate) fn holds(cluster: &Cluster, node: usize, number: usize) -> bool {
    std::fs::read(file_path(cluster, node, number)).is_ok_and(|found| found == content(number))
}

pub(crate) async fn until_all_hold(cluster: &Cluster, number: usize) {
    let nodes = 0..cluster.nodes.len();
    until("all nodes hold the file", async || {
        nodes.clone().all(|node| holds(cluster, node, number))
    })
    .await;
}

/// Flips a bit of a node's copy of a file.
pub(crate) fn corrupt(cluster: &Cluster, node: usize, number: usize) {
    let mut bytes = content(number).to_vec();
    bytes[3] ^= 1;
    std::fs::write(file_path(cluster, node, number), bytes).unwrap();
}

/// Returns the program that `TEST_RELEASED_BINARY` names, if it can store files.
pub(crate) fn released() -> Option<PathBuf> {
    let Some(program) = std::env::var_os("TEST_RELEASED_BINARY") else {
        eprintln!("SKIPPED: needs a released binary");
        return None;
    };
    // Files came with the same release as this subcommand.
    let help = std::process::Command::new(&program).args(["backup", "--help"]).output().unwrap();
    if !help.status.success() {
        eprintln!("SKIPPED: the released binary stores no files");
    }
    help.status.success().then(|| program.into())
}
