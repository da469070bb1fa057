//! Requests wait for an election, and are rejected at once without a quorum. Each request is sent only once.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use reqwest::RequestBuilder;
use rustix::process::Signal;
use serde_json::json;
use support::cluster::{Cluster, Options};

/// Returns a webhook message, a chat page message, a webhook read, an API write and an API read.
fn requests(cluster: &Cluster, node: usize, id: &str) -> [RequestBuilder; 5] {
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    let (public, api) = (cluster.nodes[node].public_base(), cluster.nodes[node].base());
    let message = json!({ "id": id, "chat": id, "text": "hello" });
    let session = json!({ "lease_ms": 60_000 });
    [
        http.post(format!("{public}/webhooks/demo")).json(&message),
        http.post(format!("{public}/webchat/messages?after=0")).json(&message),
        http.get(format!("{public}/webhooks/demo/replies?chat={id}")),
        http.post(format!("{api}/v1/test/sessions")).bearer_auth(&cluster.secret).json(&session),
        http.get(format!("{api}/v1/test/checkpoints/none")).bearer_auth(&cluster.secret),
    ]
}

async fn send(request: RequestBuilder) -> (u16, String) {
    let response = request.send().await.unwrap();
    (response.status().as_u16(), response.text().await.unwrap())
}

async fn all_succeed(cluster: &Cluster, node: usize, id: String) {
    let responses = join_all(requests(cluster, node, &id).map(send)).await;
    let statuses: Vec<u16> = responses.iter().map(|(status, _)| *status).collect();
    assert_eq!(statuses, [200, 200, 200, 201, 404], "{id}: {responses:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tq1_a_request_to_a_node_that_lost_its_leader_waits_for_the_election() {
    let cluster = Cluster::start(Options::nodes(3)).await;
    for (round, signal) in [Signal::STOP, Signal::KILL].into_iter().enumerate() {
        cluster.wait_settled().await;
        let leader = cluster.leader().await;
        cluster.nodes[leader].signal(signal);
        // Requests arrive before, during and after the election.
        let arrivals = (0..8).map(|number: u32| {
            let (cluster, node) = (&cluster, (leader + 1 + number as usize % 2) % 3);
            async move {
                tokio::time::sleep(Duration::from_millis(100) * number).await;
                all_succeed(cluster, node, format!("m{round}-{number}")).await;
            }
        });
        join_all(arrivals).await;
        cluster.nodes[leader].signal(Signal::CONT);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tq2_a_node_that_knows_it_has_no_quorum_rejects_requests_at_once() {
    let cluster = Cluster::start(Options::nodes(3)).await;
    for offset in [0, 1] {
        // First the leader is left alone, then a follower.
        let alone = (cluster.leader().await + offset) % 3;
        let others = || (0..3).filter(|node| *node != alone).map(|node| &cluster.nodes[node]);
        others().for_each(|node| node.signal(Signal::STOP));
        // This message is in flight when the node finds out.
        let [first, ..] = requests(&cluster, alone, &format!("first{offset}"));
        assert_eq!(send(first).await.0, 503);

        let began = Instant::now();
        let responses = join_all(requests(&cluster, alone, "rejected").map(send)).await;
        assert!(began.elapsed() < Duration::from_secs(4), "the shortest timeout is 5 s");
        for (status, body) in &responses {
            assert!(*status == 503 && body.contains("no quorum"), "{responses:?}");
        }
        assert!(responses[3].1.contains(r#""not_executed":true"#), "{responses:?}");

        others().for_each(|node| node.signal(Signal::CONT));
        cluster.wait_settled().await;
        while !cluster.is_ready(alone).await {
            assert!(began.elapsed() < Duration::from_secs(60), "the quorum did not return");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        all_succeed(&cluster, alone, format!("after{offset}")).await;
    }
}
