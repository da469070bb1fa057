//! What goes out in many pieces while processes die: the parts of a long text, pictures, and a broadcast.
//!
//! Each node is killed in turn, so whichever was at it is among them.

use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};

use support::bot_api::{BotApi, TOKEN};
use support::cluster::{Cluster, Options, example};
use support::demo::Demo;

/// How long anything that is going to happen may take.
const PATIENCE: Duration = Duration::from_secs(90);
/// Messages of one answer.
const PARTS: usize = 24;

async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let until = Instant::now() + PATIENCE;
    while !holds().await {
        assert!(Instant::now() < until, "{what}: not within {PATIENCE:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// The numbers that the parts begin with, in the order they arrived.
fn parts(api: &BotApi) -> Vec<usize> {
    let number = |text: String| text.trim_start_matches("echo: ")[..2].parse().unwrap();
    api.sent_to(7).into_iter().map(number).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn o3_processes_die_between_the_parts_of_a_long_text() {
    // A paragraph is a part: two have no room in one message.
    let text: Vec<String> = (0..PARTS).map(|n| format!("{n:02}{}", "x".repeat(4_000))).collect();
    dies_between_parts(&text.join("\n\n")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn o1_processes_die_between_the_pictures_of_one_answer() {
    // Nodes start in the folder of the package, as tests do.
    dies_between_parts(&format!("/show{}", " src/cli/menu.png".repeat(PARTS))).await;
}

/// Says something whose answer has [`PARTS`] numbered parts.
async fn dies_between_parts(text: &str) {
    let api = BotApi::start().await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("botmesh.toml");
    let provider = format!("[providers.telegram]\ntoken = {TOKEN:?}\nbase_url = {:?}\n", api.url);
    std::fs::write(&file, provider).unwrap();
    let mut options = Options::nodes(3).lease("2s").program(example("poisonous"));
    options.env.push(("BOTMESH_CONFIG".to_owned(), file.display().to_string()));
    let mut cluster = Cluster::start(options).await;
    until("one of them polls", async || api.polls().0 == 1).await;
    api.pace(Duration::from_millis(150));
    api.says(7, text);
    for (node, after) in [(0, 4), (1, 10), (2, 16)] {
        until("the text goes on", async || parts(&api).len() >= after).await;
        cluster.nodes[node].kill();
        cluster.restart(node).await;
    }
    until("all of it is there", async || parts(&api).last() == Some(&(PARTS - 1))).await;
    let mut arrived = parts(&api);
    let sent = arrived.len();
    arrived.dedup();
    assert_eq!(arrived, (0..PARTS).collect::<Vec<_>>(), "none is missing, and all are in order");
    // Telegram takes no ids: the one that a process died over may be there twice.
    assert!(sent <= PARTS + 3, "{:?}", parts(&api));
}

#[tokio::test(flavor = "multi_thread")]
async fn o8_processes_die_in_the_middle_of_a_broadcast_to_a_thousand_chats() {
    let options = Options::nodes(3).lease("2s").program(example("poisonous"));
    let mut cluster = Cluster::start(options).await;
    let demo = Demo::new(cluster.public());
    demo.post(0, "m1", "admin", "cast").await;
    demo.answer_to(0, "m1", "admin", PATIENCE).await;
    for (node, chat) in [(0, "c200"), (1, "c500"), (2, "c800")] {
        let other = (node + 1) % 3;
        until(chat, async || !demo.replies(other, chat).await.is_empty()).await;
        assert!(demo.replies(other, "c999").await.is_empty(), "it was over before the kill");
        cluster.nodes[node].kill();
        cluster.restart(node).await;
    }
    until("the last chat", async || !demo.replies(0, "c999").await.is_empty()).await;
    let replies = stream::iter(0..1_000).map(|n| {
        let demo = &demo;
        async move { (n, demo.replies(n % 3, &format!("c{n}")).await) }
    });
    let wrong = replies.buffer_unordered(32).filter(|(_, replies)| {
        let texts: Vec<&str> = replies.iter().map(|reply| reply.text.as_str()).collect();
        std::future::ready(texts != ["We open."])
    });
    let wrong: Vec<_> = wrong.collect().await;
    assert!(wrong.is_empty(), "{wrong:?}");
}
