//! Failures are reported early: failing replies, outages, stalled requests, bad bodies and damaged data.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use axum::http::StatusCode;
use axum::routing::post;
use botmesh::Bot;
use botmesh::provider::webhook::WebhookProvider;
use serde_json::json;
use support::cluster::{Cluster, Options, free_address};
use support::demo::Demo;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use crate::access::{DEADLINE, call, eventually, http, message, mount, serve, with_args};

const WARNING: &str = "replies cannot be sent";

async fn gauge(cluster: &Cluster, name: &str, provider: &str) -> u64 {
    let response = http().get(format!("{}/metrics", cluster.nodes[0].base())).send().await;
    let metrics = response.unwrap().text().await.unwrap();
    let start = format!("botmesh_{name}{{provider=\"{provider}\"}} ");
    metrics.lines().find_map(|line| line.strip_prefix(&start)).expect(name).parse().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn u7_failing_replies_produce_a_warning_per_provider_and_gauges() {
    let accepts = Arc::new(AtomicBool::new(false));
    let switch = accepts.clone();
    let rejecting = move || async move {
        if switch.load(Ordering::Relaxed) { StatusCode::OK } else { StatusCode::UNAUTHORIZED }
    };
    let quoting = async |body: String| {
        let message = format!("Malformed access token private-token in {body}");
        (
            StatusCode::UNAUTHORIZED,
            json!({ "error": { "code": 190, "message": message } }).to_string(),
        )
    };
    let platform = axum::Router::new()
        .route("/rejects", post(rejecting))
        .route("/hangs", post(std::future::pending::<()>))
        .route("/limits", post(async || (StatusCode::TOO_MANY_REQUESTS, [("retry-after", "60")])))
        .route("/1/messages", post(quoting));
    let platform = serve(platform).await;
    let cases = [
        ("rejects", format!("{platform}/rejects?key=private-key"), "401"),
        ("hangs", format!("{platform}/hangs"), "has not responded"),
        ("limits", format!("{platform}/limits"), "rate limit"),
        ("closed", format!("http://user:private-password@{}/", free_address()), "refused"),
    ];
    let table = |(id, url, _): &(&str, String, &str)| {
        format!("[providers.{id}]\nkind = \"webhook\"\nreply_url = \"{url}\"\n")
    };
    let whatsapp = format!(
        "[providers.whatsapp]\napp_secret = \"key\"\nverify_token = \"v\"\naccount = \"1\"\n\
         access_token = \"private-token\"\nbase_url = \"{platform}\"\n"
    );
    let config = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&config, cases.iter().map(table).collect::<String>() + &whatsapp).unwrap();
    let cluster =
        Cluster::start(with_args(1, &["--config", config.path().to_str().unwrap()])).await;
    let node = &cluster.nodes[0];
    let hook = |id| http().post(format!("{}/webhooks/{id}", node.public_base()));

    for (id, ..) in &cases {
        for (number, chat) in [("1", "private-ann"), ("2", "private-ann"), ("3", "private-bob")] {
            assert_eq!(call(hook(*id).json(&message(number, chat, "private text"))).await.0, 200);
        }
    }
    let text = json!({ "id": "m", "from": "4366012345", "type": "text", "text": { "body": "private text" } });
    let value = json!({ "metadata": { "phone_number_id": "1" }, "messages": [text] });
    let entry = json!({ "id": "1", "changes": [{ "field": "messages", "value": value }] });
    let body = json!({ "object": "whatsapp_business_account", "entry": [entry] }).to_string();
    let signature = botmesh::provider::Secret::new("key").sign(body.as_bytes());
    assert_eq!(
        call(hook("whatsapp").header("x-hub-signature-256", signature).body(body)).await.0,
        200
    );
    let began = Instant::now();

    let reasons = cases.iter().map(|(id, _, reason)| (*id, *reason)).chain([("whatsapp", "190")]);
    for (id, reason) in reasons {
        let is_its =
            |line: &&str| line.contains(WARNING) && line.contains(&format!("provider={id}"));
        let found = async || node.printed().lines().find(is_its).map(str::to_owned);
        let line = eventually("a warning", found).await;
        assert!(line.contains("WARN") && line.contains(reason), "{line}");
        assert!(!line.contains("private") && !line.contains("4366012345"), "{line}");
    }
    assert!(began.elapsed() < Duration::from_secs(30));
    assert_eq!(node.printed().matches(WARNING).count(), 5, "one for each provider");
    assert_eq!(gauge(&cluster, "replies_unsent", "rejects").await, 3);
    assert_eq!(gauge(&cluster, "replies_failing", "rejects").await, 2);
    assert!(gauge(&cluster, "oldest_unsent_reply_seconds", "rejects").await >= 5);
    assert_eq!(gauge(&cluster, "replies_unsent", "demo").await, 0);

    accepts.store(true, Ordering::Relaxed);
    for name in ["replies_unsent", "replies_failing", "oldest_unsent_reply_seconds"] {
        eventually(name, async || (gauge(&cluster, name, "rejects").await == 0).then_some(()))
            .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn u8_a_node_without_a_quorum_responds_without_waiting_for_the_timeout() {
    let mut cluster = Cluster::start(Options::nodes(3)).await;
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    let url = format!("{}/webhooks/demo", cluster.nodes[0].public_base());
    // The first request is in flight when the node finds out, and the second arrives afterwards.
    for id in ["1", "2"] {
        let began = Instant::now();
        let response = http().post(&url).json(&message(id, "ann", "hi")).send().await.unwrap();
        assert!(began.elapsed() < Duration::from_secs(10), "the commit's own timeout is 15 s");
        assert!(response.status() == 503 && response.headers().contains_key("retry-after"));
        assert!(response.text().await.unwrap().contains("no quorum"));
    }
    cluster.restart_all().await;
    assert_eq!(call(http().post(&url).json(&message("2", "ann", "hi"))).await.0, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn u9_posts_that_stall_in_mid_body_do_not_starve_other_webhooks() {
    // The public listener then has 227 connections.
    let cluster = Cluster::start(Options::nodes(1).descriptors(1024, 1024)).await;
    let node = &cluster.nodes[0];
    let mut stalled = Vec::new();
    // The first ones use up the memory for large bodies, and the others the connections.
    for bytes in [vec![4_000_000; 17], vec![1; 300]].concat() {
        let mut connection = TcpStream::connect(node.public).await.unwrap();
        let head = "POST /webhooks/demo HTTP/1.1\r\nhost: node\r\ncontent-length: 4000001\r\n\r\n";
        // The node may have rejected it already.
        let _ = connection.write_all((head.to_owned() + &" ".repeat(bytes)).as_bytes()).await;
        stalled.push(connection);
    }
    let began = Instant::now();
    let demo = Demo::new(cluster.public());
    demo.post(0, "small", "ann", "hello").await;
    demo.post(0, "large", "bob", &"x".repeat(900_000)).await;
    assert!(began.elapsed() < Duration::from_secs(15), "a body's own timeout is 30 s");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn u9_a_slow_post_is_served_and_stalled_ones_hold_no_place_in_a_mounted_router() {
    botmesh::http::descriptors::raise().unwrap();
    let (_bot, base) = mount(Bot::builder().provider(WebhookProvider::new("shop"))).await;
    let address = base.trim_start_matches("http://").trim_end_matches("/bot");
    let count =
        botmesh::http::public::WEBHOOKS_IN_FLIGHT_MAX.min(botmesh::http::descriptors::limit() / 3);
    let mut stalled = Vec::new();
    for _ in 0..count {
        let mut connection = TcpStream::connect(address).await.unwrap();
        let start = "POST /bot/webhooks/shop HTTP/1.1\r\nhost: app\r\ncontent-length: 9\r\n\r\n{";
        connection.write_all(start.as_bytes()).await.unwrap();
        stalled.push(connection);
    }
    let parts =
        futures_util::stream::iter([r#"{"id":"1","#, r#""chat":"ann","#, r#""text":"hi"}"#]);
    let slowly = futures_util::StreamExt::then(parts, async |part| {
        tokio::time::sleep(Duration::from_millis(600)).await;
        Ok::<_, std::io::Error>(part)
    });
    let post =
        http().post(format!("{base}/webhooks/shop")).body(reqwest::Body::wrap_stream(slowly));
    assert_eq!(post.send().await.unwrap().status(), 200);
}

#[tokio::test]
async fn m1_a_bad_body_is_reported_by_field_without_its_content() {
    let (_bot, base) = mount(Bot::builder().provider(WebhookProvider::new("shop"))).await;
    for (body, expected) in [
        (json!({ "id": "1", "text": "private" }), "missing field `chat`"),
        (json!({ "id": [4711], "chat": "ann", "text": "private" }), "expected a string"),
    ] {
        let (status, error) = call(http().post(format!("{base}/webhooks/shop")).json(&body)).await;
        let error = error["message"].as_str().unwrap();
        assert!(status == 400 && error.contains(expected), "{status} {error}");
        assert!(!error.contains("private") && !error.contains("4711"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn m4_a_damaged_single_node_exits_with_4_and_advises_a_restore() {
    let mut cluster = Cluster::start(Options::nodes(1)).await;
    Demo::new(cluster.public()).post(0, "1", "ann", "hi").await;
    cluster.kill_all();
    let node = &mut cluster.nodes[0];
    std::fs::write(node.dir.join("log.tail"), "damaged").unwrap();
    for _ in 0..2 {
        node.start(&[]);
        assert_eq!(node.wait_ended(DEADLINE).await.code(), Some(4));
        assert!(node.last_lines(1).contains("botmesh restore"), "{}", node.last_lines(1));
    }
}
