//! Chats, dead letters and nodes as the console shows them.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use axum::routing::get as route;
use axum::{Json, Router};
use botmesh::raft::Secret;
use botmesh::remote::RemoteGroup;
use botmesh::store::{Authority, Expect, GroupStore, Op, RowKey, Store, Table};
use botmesh::types::Prefix;
use rustix::process::Signal;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use support::cluster::{Arena, Cluster, Options, example};
use support::demo::Demo;

use super::{PATIENCE, assert_contains, diagnosis, encoded, get, printed, problem, wait_for};

fn sha256(text: &str) -> String {
    Sha256::digest(text).iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Follows a search to its end. Returns the chats and the number of requests.
async fn search(cluster: &Cluster, text: &str) -> (BTreeSet<String>, usize) {
    let (mut found, mut after, mut requests) = (BTreeSet::new(), String::new(), 0);
    loop {
        let page = get(cluster, 0, &format!("/console/search?q={}{after}", encoded(text))).await;
        requests += 1;
        let chats = page["chats"].as_array().unwrap();
        assert!(chats.len() <= 50 && page["examined"].as_u64().unwrap() <= 71_000, "{page}");
        found.extend(chats.iter().map(|one| one["chat"].as_str().unwrap().to_owned()));
        let Some(next) = page["next"].as_str() else { return (found, requests) };
        after = format!("&after={}", encoded(next));
    }
}

/// Stores a row for each of the chats `bulk:user-0` and so on.
async fn add_chats(cluster: &Cluster, count: usize) {
    let namespace = get(cluster, 0, "/console/node").await["namespace"].take();
    let (address, secret) = (cluster.nodes[0].cluster.to_string(), Secret::new(&cluster.secret));
    let group = RemoteGroup::connect([address], secret.unwrap()).await.unwrap();
    let store =
        GroupStore::new(group.as_group(), Prefix::new(namespace.as_str().unwrap()).unwrap());
    for numbers in (0..count).collect::<Vec<_>>().chunks(1_250) {
        let puts = numbers.iter().map(|number| {
            let row = RowKey::new(Table::Chat, format!("bulk:user-{number}"));
            Op::Put { row, value: b"1".to_vec(), expect: Expect::Any, ttl_ms: None }
        });
        let (puts, deadline) = (puts.collect::<Vec<_>>(), Instant::now() + PATIENCE);
        // A busy machine can stall the node, and these writes are idempotent.
        while let Err(error) = store.commit(Authority::Nobody, puts.clone()).await {
            assert!(Instant::now() < deadline, "{error}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cn2_cn6_a_chat_is_found_among_many_and_shown_without_its_texts() {
    let cluster =
        Cluster::start(Options::nodes(1).lease("60s").program(example("poisonous"))).await;
    let (name, demo) = ("Zoë/50% <b>+1&a=#b", Demo::new(cluster.public()));
    let key = botmesh::types::ChatKey::new("demo", name).to_string();
    demo.post(0, "m1", name, "/book").await;

    let (text, page) = diagnosis(&cluster, 0, &key, "waiting").await;
    assert_contains(&text, &["flow booking", "the user's answer"]);
    assert_eq!(page["conversation"]["step"], "Seat");
    assert!(page["timer_ms"].is_u64(), "{page}");
    assert_eq!([&page["calls"][0]["name"], &page["calls"][0]["state"]], ["reserve", "done"]);
    let reminder = |page: &Value| (page["reminders"][0]["key"] == "departure").then_some(());
    wait_for(&cluster, 0, &format!("/console/reminders?key={}", encoded(&key)), reminder).await;
    assert_eq!(get(&cluster, 0, "/console/reminders?key=demo:other").await["reminders"], json!([]));
    diagnosis(&cluster, 0, "demo:other", "unknown_chat").await;

    add_chats(&cluster, 55_000).await;
    let hash = sha256(&key);
    for text in [&key, "ZOË/50% <", &format!(" #{} ", &hash[..8]), &hash[..8], &hash] {
        assert_eq!(search(&cluster, text).await.0, [key.clone()].into(), "{text}");
    }
    let last = "bulk:user-9999";
    let (found, requests) = search(&cluster, &format!("#{}", &sha256(last)[..8])).await;
    assert_eq!((found, requests), ([last.to_owned()].into(), 2));
    assert_eq!(search(&cluster, "user-123").await.0.len(), 111);

    let long = format!("/console/search?q={}", "x".repeat(2_000));
    for path in ["/console/search", "/console/search?q=+", "/console/search?q=a&after=b", &long] {
        assert_eq!(get(&cluster, 0, path).await["error"], "bad_request", "{path}");
    }
    for path in ["/console/chat", "/console/chat?key=ann", "/console/reminders?key=a:%25ff"] {
        assert_eq!(get(&cluster, 0, path).await["error"], "bad_chat", "{path}");
    }
}

async fn wait_for_states(cluster: &Cluster, node: usize, states: [&str; 3]) -> Value {
    wait_for(cluster, node, "/console/overview", |overview| {
        let nodes = overview["nodes"].as_array()?.iter();
        nodes.map(|node| &node["state"]).eq(&states).then(|| overview.clone())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cn3_cn4_causes_and_the_console_outlast_the_loss_of_nodes() {
    let mut options = Options::nodes(3).lease("60s").program(example("poisonous"));
    // Printing the backtrace of a handler's panic blocks a node for seconds.
    options.env.push(("RUST_BACKTRACE".to_owned(), "0".to_owned()));
    let mut cluster = Cluster::start_prepared(&options, Arena::enter().await, |cluster| {
        cluster.nodes[0].name = "n10".to_owned();
        cluster.nodes[2].env.push(("BOTMESH_WITNESS".to_owned(), "true".to_owned()));
    })
    .await;
    let overview = wait_for_states(&cluster, 1, ["up"; 3]).await;
    let nodes = overview["nodes"].as_array().unwrap();
    for (node, (name, witness)) in nodes.iter().zip([("n2", false), ("n3", true), ("n10", false)]) {
        assert!(node["name"] == name && node["witness"] == witness, "{node}");
        assert!(node["lag"].is_u64() && node["disk_free_bytes"].is_u64(), "{node}");
        assert_eq!(node["botmesh_version"], env!("CARGO_PKG_VERSION"));
    }

    let demo = Demo::new(cluster.public());
    demo.post(0, "m1", "ann", "/divide private words").await;
    demo.post(1, "m2", "bob", "private text").await;
    let cause = ["panicked: division by zero in [redacted]"];
    // If the last attempt is interrupted, the cause is stored after the dead letter.
    let has_cause =
        |page: &Value| page["dead_letters"].to_string().contains(cause[0]).then_some(());
    for node in 0..3 {
        wait_for(&cluster, node, "/console/chat?key=demo:ann", has_cause).await;
    }
    assert_contains(&problem(&cluster, 1, "dead_letter").await, &cause);
    assert_contains(&diagnosis(&cluster, 2, "demo:ann", "dead_letter").await.0, &cause);
    // The witness has handled none of the five attempts and one message.
    wait_for(&cluster, 2, "/console/overview", |overview| {
        let minutes = overview["activity"].as_object()?.values();
        (minutes.filter_map(|minute| minute["messages"].as_u64()).sum::<u64>() >= 6).then_some(())
    })
    .await;
    let letter = |dead: &Value| dead["messages"].get(0).cloned();
    let before = wait_for(&cluster, 1, "/bot/dead", letter).await;
    assert!(before["at_ms"].is_u64(), "{before}");

    // A frozen node accepts connections and never responds.
    cluster.nodes[0].signal(Signal::STOP);
    let overview = wait_for_states(&cluster, 1, ["up", "up", "unreachable"]).await;
    assert_contains(&overview["gaps"].to_string(), &["No data from n10"]);
    assert_eq!(wait_for(&cluster, 1, "/bot/dead", letter).await, before);
    cluster.nodes[2].kill();
    diagnosis(&cluster, 1, "demo:bob", "no_quorum").await;

    cluster.kill_all();
    cluster.restart_all().await;
    assert_eq!(wait_for(&cluster, 0, "/bot/dead", letter).await, before);
    let time = jiff::Timestamp::from_second(before["at_ms"].as_i64().unwrap() / 1_000).unwrap();
    assert_contains(&printed(&cluster, 0, &["dead", "list"]), &[cause[0], &time.to_string()]);

    // An older node has no `/console/node`.
    cluster.nodes[2].kill();
    let program = json!({ "botmesh_version": "0.1.0", "witness": true });
    let older = Router::new().route("/cluster/program", route(Json(program)));
    let listener = tokio::net::TcpListener::bind(cluster.nodes[2].cluster).await.unwrap();
    tokio::spawn(async move { axum::serve(listener, older).await });
    let overview = wait_for_states(&cluster, 1, ["up", "older version", "up"]).await;
    assert_eq!(overview["nodes"][1]["botmesh_version"], "0.1.0");
    let (_, page) = diagnosis(&cluster, 1, "demo:ann", "dead_letter").await;
    assert_contains(&page["gaps"].to_string(), &["n3: it runs an older version"]);
}
