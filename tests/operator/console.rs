//! The console's routes on real nodes. `tests/bot/webchat/console.rs` tests the page in a browser.

mod chats;
mod conversations;
mod deploys;
mod faults;
mod read_only;

use std::process::{Command, Output};
use std::time::{Duration, Instant};

use serde_json::Value;
use support::cluster::Cluster;

const PATIENCE: Duration = Duration::from_secs(90);

fn client() -> reqwest::Client {
    let builder = reqwest::Client::builder().no_proxy().timeout(PATIENCE);
    builder.redirect(reqwest::redirect::Policy::none()).build().unwrap()
}

fn encoded(text: &str) -> String {
    percent_encoding::utf8_percent_encode(text, percent_encoding::NON_ALPHANUMERIC).to_string()
}

/// Returns the body of a response to a request with the cluster secret.
async fn get(cluster: &Cluster, node: usize, path: &str) -> Value {
    let request = client().get(cluster.nodes[node].base() + path).bearer_auth(&cluster.secret);
    request.send().await.unwrap().json().await.unwrap()
}

/// Repeats a request until `select` finds something in the response.
async fn wait_for<T>(
    cluster: &Cluster,
    node: usize,
    path: &str,
    select: impl Fn(&Value) -> Option<T>,
) -> T {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let response = get(cluster, node, path).await;
        assert!(!response.to_string().contains("private"), "a text is shown: {response}");
        if let Some(found) = select(&response) {
            return found;
        }
        assert!(Instant::now() < deadline, "{path}: {response:#}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Waits for a problem with this code, and returns its text.
async fn problem(cluster: &Cluster, node: usize, code: &str) -> String {
    wait_for(cluster, node, "/console/overview", |overview| {
        let found = overview["problems"].as_array()?.iter().find(|one| one["code"] == code)?;
        found["text"].as_str().map(str::to_owned)
    })
    .await
}

/// Waits until a chat's diagnosis has this code, and returns the diagnosis and the page.
async fn diagnosis(cluster: &Cluster, node: usize, chat: &str, code: &str) -> (String, Value) {
    wait_for(cluster, node, &format!("/console/chat?key={}", encoded(chat)), |page| {
        let text = page["diagnosis"]["text"].as_str()?.to_owned();
        (page["diagnosis"]["code"] == code).then(|| (text, page.clone()))
    })
    .await
}

fn run(cluster: &Cluster, node: usize, args: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_botmesh"));
    command.args(args).args(["--cluster", &cluster.nodes[node].cluster.to_string()]);
    command.arg("--dir").arg(cluster.root()).output().unwrap()
}

/// Runs a subcommand that has to succeed, and returns its output.
fn printed(cluster: &Cluster, node: usize, args: &[&str]) -> String {
    let output = run(cluster, node, args);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

#[track_caller]
fn assert_contains(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| text.contains(part)), "{text:?} lacks one of {parts:?}");
}
