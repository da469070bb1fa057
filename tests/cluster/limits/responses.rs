//! Responses and log lines that once grew with the data or with time.

use botmesh::store::{Authority, Expect, Op, RowKey, Store, Table};
use serde_json::{Value, json};
use support::cluster::{Cluster, Options};
use support::demo::Demo;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::limits::{demo_store, http, is_full_size, memory_kib, reply, until};

async fn operator_get(cluster: &Cluster, path: &str) -> Value {
    let request = http().get(cluster.nodes[0].base() + path).bearer_auth(&cluster.secret);
    request.send().await.unwrap().error_for_status().unwrap().json().await.unwrap()
}

/// Requests a path and reads no more than the status.
async fn stall(cluster: &Cluster, path: &str) -> (TcpStream, String) {
    let mut stream = TcpStream::connect(cluster.nodes[0].public).await.unwrap();
    stream.write_all(format!("GET {path} HTTP/1.1\r\nhost: x\r\n\r\n").as_bytes()).await.unwrap();
    let mut head = [0; 12];
    stream.read_exact(&mut head).await.unwrap();
    (stream, String::from_utf8_lossy(&head[9..]).into_owned())
}

#[tokio::test(flavor = "multi_thread")]
async fn t4_clients_that_do_not_read_a_long_reply_list_take_little_memory() {
    let (replies, readers) = if is_full_size() { (100, 500) } else { (24, 12) };
    let cluster = Cluster::start(Options::nodes(1)).await;
    let ((_group, store), text) = (demo_store(&cluster).await, "x".repeat(1_000_000));
    for number in 0..replies {
        let ops = vec![reply("big", number, &text, 1_000), reply("small", number, "hi", 1_000)];
        store.commit(Authority::Nobody, ops).await.unwrap();
    }
    let before = memory_kib(&cluster.nodes[0], "RssAnon");
    let mut stalled = Vec::new();
    for _ in 0..readers {
        let (stream, status) = stall(&cluster, "/webhooks/demo/replies?chat=big").await;
        assert!(status == "200" || (status == "503" && stalled.len() > 50), "{status}");
        stalled.push(stream);
    }
    let demo = Demo::new(cluster.public());
    assert_eq!(demo.replies(0, "small").await.len(), replies);
    let grown_mib = memory_kib(&cluster.nodes[0], "RssAnon").saturating_sub(before) >> 10;
    println!("{readers} readers take {grown_mib} MiB");
    assert!(grown_mib < (60 + 3 * readers).min(300), "{readers} readers take {grown_mib} MiB");

    drop(stalled);
    let (url, mut listed) =
        (cluster.nodes[0].public_base() + "/webhooks/demo/replies?chat=big", vec![]);
    until("the whole list", async || {
        let response = http().get(&url).send().await.unwrap();
        response.json::<Vec<Value>>().await.map(|all| listed = all).is_ok()
    })
    .await;
    assert_eq!(listed.len(), replies);
    for (number, reply) in listed.iter().enumerate() {
        assert!(reply["text"] == text && reply["in_reply_to"] == format!("m{number}"), "{number}");
    }

    let kept = operator_get(&cluster, "/bot/chat?key=demo:big&all").await["kept"].take();
    let shown = kept["replies"].as_array().unwrap().len();
    assert_eq!((shown, &kept["omitted"]), (16, &json!({ "replies": replies - 16 })));
}

#[tokio::test(flavor = "multi_thread")]
async fn t4_a_streamed_list_has_the_last_thousand_replies() {
    let cluster = Cluster::start(Options::nodes(1)).await;
    let (_group, store) = demo_store(&cluster).await;
    let ops = (0..1_300).map(|number| reply("ann", number, &number.to_string(), 2_000));
    store.commit(Authority::Nobody, ops.collect()).await.unwrap();
    let listed = Demo::new(cluster.public()).replies(0, "ann").await;
    assert!(listed.into_iter().map(|reply| reply.text).eq((300..1_300).map(|n| n.to_string())));
}

#[tokio::test(flavor = "multi_thread")]
async fn t4_undelivered_replies_are_listed_in_pages() {
    let cluster = Cluster::start(Options::nodes(1)).await;
    let (_group, store) = demo_store(&cluster).await;
    let undelivered = |number: usize| {
        let chat = botmesh::types::ChatKey::new("demo", "ann");
        let why = "x".repeat(if number == 0 { 100_000 } else { 10 });
        let content = botmesh::content::Content::text("hi");
        let kept = json!({ "id": number.to_string(), "chat": chat, "content": content, "why": why, "at_ms": 1 });
        let row = RowKey::new(Table::Kv, format!("botmesh.undelivered/{number:016}/x"));
        Op::Put { row, value: kept.to_string().into(), expect: Expect::Any, ttl_ms: None }
    };
    store.commit(Authority::Nobody, (0..1_200).map(undelivered).collect()).await.unwrap();
    let first = operator_get(&cluster, "/bot/dead").await;
    assert_eq!(first["replies"].as_array().unwrap().len(), 1_000);
    assert!(first["replies"][0]["why"].as_str().unwrap().len() < 1_000);
    let path = format!("/bot/dead?after={}", first["next"].as_str().unwrap());
    let second = operator_get(&cluster, &path).await;
    assert_eq!(second["replies"].as_array().unwrap().len(), 200);
    assert_eq!((&second["replies"][0]["id"], second.get("next")), (&json!("1000"), None));

    let mut list = std::process::Command::new(env!("CARGO_BIN_EXE_botmesh"));
    list.args(["dead", "list", "--json", "--cluster", &cluster.nodes[0].cluster.to_string()]);
    let output = list.arg("--secret-file").arg(cluster.root().join("secret")).output().unwrap();
    let all: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(all["replies"].as_array().unwrap().len(), 1_200);
}

#[tokio::test(flavor = "multi_thread")]
async fn t4_nodes_that_all_lost_their_data_log_short_lines_with_advice() {
    let mut cluster = Cluster::start(Options::nodes(3)).await;
    cluster.kill_all();
    for node in &mut cluster.nodes {
        let tail = std::fs::File::options().write(true).open(node.dir.join("log.tail")).unwrap();
        tail.set_len(0).unwrap();
        node.start(&[]);
    }
    for node in &cluster.nodes {
        until("repeated advice", async || {
            let printed = node.printed();
            let longest = printed.lines().map(str::len).max().unwrap_or(0);
            assert!(longest < 2_000, "{} logged a line of {longest} bytes", node.name);
            let waits = printed.lines().filter(|line| line.contains("waiting to join"));
            waits.filter(|line| line.contains("botmesh restore")).count() >= 2
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn t4_a_chat_page_receives_all_archived_replies_in_order() {
    let cluster = Cluster::start(Options::nodes(1)).await;
    let (_group, store) = demo_store(&cluster).await;
    let ops = (0..1_000).map(|number| reply("ann", number, &"x".repeat(500), 1_000));
    store.commit(Authority::Nobody, ops.collect()).await.unwrap();
    let url = cluster.nodes[0].public_base() + "/webchat/events?chat=ann&after=7";
    let (mut events, mut received) = (http().get(url).send().await.unwrap(), String::new());
    while !received.contains("id: 1000\n") {
        received += str::from_utf8(&events.chunk().await.unwrap().unwrap()).unwrap();
    }
    let numbers =
        received.lines().filter_map(|line| line.strip_prefix("id: ")?.parse::<u64>().ok());
    assert!(numbers.eq(8..=1_000_u64));
}
