//! The demo bot does not run in a handler's cluster.

use support::bot_api::BotApi;
use support::cluster::Cluster;

use super::limits::{operate, telegram_config};
use super::webchat::Visitor;
use super::{eventually, http, message, with_args};

const HANDLER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/handler/cli_handler.py");

async fn assert_serves_no_users(cluster: &Cluster, index: usize) {
    let url = format!("{}/webhooks/webchat", cluster.nodes[index].public_base());
    // The demo bot would reject this token with 401, as it would any token of the handler's page.
    let token = format!("{0}.{0}", "a".repeat(64));
    let post = http().post(url).bearer_auth(token).json(&message("1", "ann", "hi"));
    let response = eventually("the listener", async || post.try_clone()?.send().await.ok()).await;
    assert_eq!(response.status(), 503);
    logs_the_cause(cluster, index).await;
    assert!(!cluster.is_ready(index).await);
}

async fn logs_the_cause(cluster: &Cluster, index: usize) {
    let node = &cluster.nodes[index];
    eventually("the error", async || node.printed().find("but this node has none")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pl9_a_node_without_the_handler_serves_no_users_whichever_starts_first() {
    if !support::programs::have(&["python3"]) {
        return;
    }
    let api = BotApi::start().await;
    let config = telegram_config(&api);
    let args = ["--webchat=signed", "--config", config.path().to_str().unwrap()];
    let mut cluster = Cluster::start(with_args(1, &args)).await;
    let join = format!("--join={}", cluster.nodes[0].cluster);
    let handler = cluster.add_node();
    cluster.nodes[handler].start(&[&join, "--", "python3", HANDLER]);
    cluster.wait_ready(handler).await;
    logs_the_cause(&cluster, 0).await;
    assert_serves_no_users(&cluster, 0).await;
    assert!(operate(&cluster, "chat block telegram:1").await.contains("this node has none"));

    let late = cluster.add_node();
    cluster.nodes[late].start(&[&join]);
    assert_serves_no_users(&cluster, late).await;
    assert!(!cluster.nodes[late].printed().contains("the bot is running"));
    Visitor::new(&cluster.nodes[handler].public_base()).await;
    (1..=36).for_each(|user| _ = api.says(user, "hi"));
    eventually("all replies", async || (api.sent().len() >= 36).then_some(())).await;
    assert!(api.sent().iter().all(|reply| reply.text == "handled: hi"));

    cluster.wait_settled().await;
    assert!(operate(&cluster, "status").await.contains("this node has none"));
    let drained = operate(&cluster, "drain n1").await;
    assert!(drained.contains("can be stopped"), "{drained}");
    cluster.kill_all();
    cluster.nodes[0].start(&[]);
    cluster.nodes[late].start(&[]);
    assert_serves_no_users(&cluster, 0).await;
}
