//! What leaves the memory of real nodes: replies and checkpoints of chats at rest, and what a burst needed.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use reqwest::Method;

use support::api::Request;
use support::cluster::{Cluster, Options};
use support::demo::Demo;

/// A node makes a save point every 30 seconds.
const PATIENCE: Duration = Duration::from_secs(120);
const QUESTION: &str = "What would you like?";

#[tokio::test(flavor = "multi_thread")]
async fn r5_a_chat_at_rest_goes_on_from_disk_and_a_damaged_body_is_rebuilt() {
    let mut cluster = Cluster::start(Options::nodes(3).lease("2s")).await;
    let demo = Demo::new(cluster.public());
    let says = async |node: usize, id: &str, text: &str| {
        demo.post(node, id, "ann", text).await;
        demo.answer_to(node, id, "ann", PATIENCE).await.text
    };
    assert_eq!(says(0, "m1", "order").await, QUESTION);

    // The question is damaged as soon as it is on disk. A snapshot reads all bodies, so it meets that.
    let (pages, until) = (cluster.nodes[2].dir.join("state/pages"), Instant::now() + PATIENCE);
    let (url, mut is_damaged) = (cluster.nodes[2].base() + "/cluster/snapshot", false);
    while cluster.nodes[2].ended().is_none() {
        assert!(Instant::now() < until, "the node goes on; damaged: {is_damaged}");
        let bytes = fs::read(&pages).unwrap_or_default();
        if let Some(at) =
            bytes.windows(QUESTION.len()).position(|found| found == QUESTION.as_bytes())
        {
            let file = File::options().write(true).open(&pages);
            is_damaged |= file.and_then(|file| file.write_all_at(b"?", at as u64)).is_ok();
        } else if is_damaged {
            let call = reqwest::Client::new().post(&url).bearer_auth(&cluster.secret);
            // The node ends before it answers.
            let _ = call.json(&serde_json::json!({})).send().await;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let printed = cluster.nodes[2].printed();
    assert!(printed.contains("rebuilds the state from the snapshot and log"), "{printed}");
    assert_eq!(says(1, "m2", "tea").await, "How many?");

    cluster.restart(2).await;
    cluster.kill_all();
    cluster.restart_all().await;
    assert_eq!(says(2, "m3", "2").await, "Where to?");
    for node in 0..3 {
        assert_eq!(demo.answer_to(node, "m1", "ann", PATIENCE).await.text, QUESTION);
    }
    cluster.states_are_equal().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn r5_the_memory_of_a_burst_is_given_back() {
    let cluster = Cluster::start(Options::nodes(1)).await;
    let (api, status) = (cluster.api(), format!("/proc/{}/status", cluster.nodes[0].pid()));
    let mib = |field: &str| {
        let status = fs::read_to_string(&status).unwrap();
        let kib = status.lines().find_map(|line| line.strip_prefix(field)).unwrap();
        kib.trim_matches(|c: char| !c.is_ascii_digit()).parse::<u64>().unwrap() >> 10
    };
    let (before, peak_before) = (mib("RssAnon"), mib("VmHWM"));
    // All go through the log, and only the first is stored. The last one waits for all others.
    let write = Request::new(Method::PUT, "/v1/shop/checkpoints/web:ann")
        .header("if-none-match", "*")
        .body("x".repeat(900_000).into())
        .once(PATIENCE);
    for outcome in join_all((0..128).map(|_| api.call(0, &write))).await {
        assert!(matches!(outcome.answer().status, 200 | 412));
    }
    let burst = mib("VmHWM") - peak_before;
    assert!(burst >= 64, "a burst of {burst} MiB shows nothing");
    let until = Instant::now() + PATIENCE;
    while let kept @ 40.. = mib("RssAnon").saturating_sub(before) {
        assert!(Instant::now() < until, "{kept} of {burst} MiB are kept");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
