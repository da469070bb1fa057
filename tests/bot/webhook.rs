//! The generic webhook and the chat page's channel, without a listener.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::IntoResponse;
use botmesh::bot::{Bot, Coordination, Event, RuntimeError};
use botmesh::cli::demo;
use botmesh::coordinator::CoordinatorOptions;
use botmesh::provider::webhook::{Mapping, Signing, WebhookProvider};
use botmesh::provider::{Secret, WebhookRequest, WebhookResponse};
use botmesh::testing::{MemoryCoordinator, MemoryHub, MemoryStore};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::support::{PATIENCE, next_event};

async fn bot(reply_url: Option<String>) -> (Bot, MemoryCoordinator) {
    let store = MemoryStore::new(MemoryHub::default_prefix());
    let coordinator = store.coordinator(CoordinatorOptions::default());
    let bot = demo::bot(store, Coordination::new(coordinator.clone()), reply_url, demo::flows)
        .await
        .unwrap();
    bot.start().await.unwrap();
    (bot, coordinator)
}

async fn call(bot: &Bot, channel: &str, method: &str, target: &str, body: &str) -> WebhookResponse {
    let hooks = bot.webhooks();
    let (_, hook) = hooks.iter().find(|(id, _)| id == channel).expect("the demo has it");
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let request = WebhookRequest {
        method: method.into(),
        path: path.into(),
        query: query.into(),
        headers: Vec::new(),
        body: body.to_owned().into(),
    };
    hook.handle(request, &bot.link(), &*bot.store()).await
}

fn body(response: &WebhookResponse) -> Value {
    serde_json::from_slice(&response.body).unwrap()
}

/// The replies listed, once there are so many.
async fn listed(bot: &Bot, target: &str, count: usize) -> Vec<Value> {
    let waited = tokio::time::timeout(PATIENCE, async {
        loop {
            let response = call(bot, "demo", "GET", target, "").await;
            assert_eq!(response.status, 200);
            let Value::Array(replies) = body(&response) else { panic!("not an array") };
            if replies.len() >= count {
                return replies;
            }
            tokio::task::yield_now().await;
        }
    });
    waited.await.expect("the replies come")
}

#[tokio::test]
async fn n5_a_post_is_taken_once_and_its_reply_is_listed() {
    let (bot, _) = bot(None).await;
    let message = json!({"id": "m1", "chat": "c 1", "text": "hello"}).to_string();
    let first = call(&bot, "demo", "POST", "", &message).await;
    assert_eq!((first.status, body(&first)), (200, json!({"accepted": true, "duplicate": false})));
    let again = call(&bot, "demo", "POST", "", &message).await;
    assert_eq!((again.status, body(&again)), (200, json!({"accepted": true, "duplicate": true})));
    let replies = listed(&bot, "replies?chat=c+1", 1).await;
    let reply = &replies[0];
    assert_eq!(reply["text"], "echo: hello");
    assert_eq!(reply["chat"], "c 1");
    assert_eq!(reply["in_reply_to"], "m1");
    assert!(reply.get("participant").is_none());
    assert!(reply["id"].is_string() && reply["fence"].is_u64() && reply["turn_seq"].is_u64());
    assert_eq!(listed(&bot, "replies?chat=nobody", 0).await, Vec::<Value>::new());
}

#[tokio::test]
async fn n5_a_group_lists_all_its_participants_or_one() {
    let (bot, _) = bot(None).await;
    for (id, who) in [("m1", "ann"), ("m2", "bob"), ("m3", "ann")] {
        let message = json!({"id": id, "chat": "room", "participant": who, "text": id});
        assert_eq!(call(&bot, "demo", "POST", "", &message.to_string()).await.status, 200);
        listed(&bot, &format!("replies?chat=room&participant={who}"), 1).await;
    }
    let all = listed(&bot, "replies?chat=room", 3).await;
    let of = |replies: &[Value]| -> Vec<String> {
        replies.iter().map(|r| r["in_reply_to"].as_str().unwrap().to_owned()).collect()
    };
    assert_eq!(of(&all).len(), 3);
    let anns = listed(&bot, "replies?chat=room&participant=ann", 2).await;
    assert_eq!(of(&anns), ["m1", "m3"]);
    assert_eq!(anns[0]["participant"], "ann");
}

#[tokio::test]
async fn n5_the_last_thousand_replies_are_listed() {
    let (bot, _) = bot(None).await;
    for n in 0..1005 {
        let message = json!({"id": format!("m{n}"), "chat": "c", "text": n.to_string()});
        assert_eq!(call(&bot, "demo", "POST", "", &message.to_string()).await.status, 200);
    }
    let last = async {
        loop {
            let replies = listed(&bot, "replies?chat=c", 1000).await;
            if replies.last().is_some_and(|reply| reply["in_reply_to"] == "m1004") {
                return replies;
            }
            tokio::task::yield_now().await;
        }
    };
    let replies = tokio::time::timeout(PATIENCE, last).await.expect("all are answered");
    assert_eq!(replies.len(), 1000);
    assert_eq!(replies[0]["text"], "echo: 5");
}

#[tokio::test]
async fn m1_what_does_not_decode_is_named_by_path_and_not_repeated() {
    let (bot, _) = bot(None).await;
    for (posted, path) in [
        (r#"{"id": "m1", "chat": {"secret": 1}, "text": "x"}"#, "chat"),
        (r#"{"id": "m1", "chat": "c"}"#, "."),
        (r#"{"id": "m1", "chat": "c", "text": "secret"} and more"#, "."),
        ("secret", "."),
        ("", "."),
    ] {
        let response = call(&bot, "demo", "POST", "", posted).await;
        assert_eq!(response.status, 400, "{posted}");
        let message = body(&response)["message"].as_str().unwrap().to_owned();
        assert!(message.contains(&format!("at {path} ")), "{message:?} lacks {path:?}");
        assert!(!message.contains("secret"), "{message:?} repeats the body");
    }
    for (field, value) in [("chat", ""), ("id", ""), ("participant", "")] {
        let mut message = json!({"id": "m1", "chat": "c", "participant": "p", "text": "x"});
        message[field] = value.into();
        let response = call(&bot, "demo", "POST", "", &message.to_string()).await;
        assert_eq!(
            (response.status, body(&response)["error"].clone()),
            (400, "bad_message".into())
        );
    }
    assert_eq!(call(&bot, "demo", "DELETE", "", "").await.status, 405);
    assert_eq!(call(&bot, "demo", "GET", "replies", "").await.status, 400);
    assert_eq!(call(&bot, "demo", "GET", "nothing", "").await.status, 404);
}

#[tokio::test]
async fn g1_where_nothing_can_be_committed_the_answer_is_503() {
    let (bot, coordinator) = bot(None).await;
    coordinator.crash();
    let message = json!({"id": "m1", "chat": "c", "text": "hello"}).to_string();
    let response = call(&bot, "demo", "POST", "", &message).await;
    assert_eq!(response.status, 503);
    assert!(response.headers.iter().any(|(name, value)| name == "retry-after" && value == "1"));
    assert_eq!(body(&response)["error"], "unavailable");
}

type Got = Arc<Mutex<Vec<Value>>>;

#[tokio::test]
async fn n5_replies_are_posted_until_the_answer_is_2xx_in_order_under_one_id() {
    // An outside that refuses every second post.
    let got = Got::default();
    let take = async |State(got): State<Got>, Json(reply): Json<Value>| {
        let mut got = got.lock();
        got.push(reply);
        if got.len() % 2 == 1 { StatusCode::INTERNAL_SERVER_ERROR } else { StatusCode::CREATED }
    };
    let app = axum::Router::new().route("/in", axum::routing::post(take)).with_state(got.clone());
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/in", listener.local_addr().unwrap());
    let outside = tokio::spawn(async move { axum::serve(listener, app).await });

    let (bot, _) = bot(Some(url)).await;
    for n in 0..3 {
        let message = json!({"id": format!("m{n}"), "chat": "c", "text": n.to_string()});
        assert_eq!(call(&bot, "demo", "POST", "", &message.to_string()).await.status, 200);
    }
    let all = async {
        while got.lock().len() < 6 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(PATIENCE, all).await.expect("all are posted");
    let posted = got.lock().clone();
    for (n, pair) in posted.chunks(2).enumerate() {
        assert_eq!(pair[0], pair[1], "the same reply, under the same id");
        assert_eq!(pair[0]["text"], format!("echo: {n}"));
        assert_eq!(pair[0]["in_reply_to"], format!("m{n}"));
    }
    // They are listed as well, the same in every field.
    let replies = listed(&bot, "replies?chat=c", 3).await;
    assert_eq!(replies, [&posted[0], &posted[2], &posted[4]].map(Clone::clone));
    bot.stop().await.unwrap();
    outside.abort();
}

/// A server whose path `/in` was moved to `/page`, which also answers whoever only looks at it.
struct Moved {
    url: String,
    /// What `/in` answers; 0 = it takes the reply.
    status: Arc<AtomicU16>,
    taken: Got,
    looked: Arc<AtomicU16>,
    serving: tokio::task::JoinHandle<()>,
}

impl Moved {
    async fn start(status: u16) -> Self {
        let (status, taken) = (Arc::new(AtomicU16::new(status)), Got::default());
        let looked = Arc::new(AtomicU16::new(0));
        let (answer, got, there) = (status.clone(), taken.clone(), taken.clone());
        let take = async move |Json(reply): Json<Value>| match answer.load(Ordering::SeqCst) {
            0 => {
                got.lock().push(reply);
                StatusCode::NO_CONTENT.into_response()
            }
            status => {
                let status = StatusCode::from_u16(status).unwrap();
                (status, [("location", "/page?key=s3cret")]).into_response()
            }
        };
        let looks = looked.clone();
        let look = async move || looks.fetch_add(1, Ordering::SeqCst).to_string();
        let take_there = async move |Json(reply): Json<Value>| there.lock().push(reply);
        let app = axum::Router::new()
            .route("/in", axum::routing::post(take))
            .route("/page", axum::routing::get(look).post(take_there));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/in", listener.local_addr().unwrap());
        let serving = tokio::spawn(async move { drop(axum::serve(listener, app).await) });
        Self { url, status, taken, looked, serving }
    }

    async fn takes(&self, texts: &[&str]) {
        let all = async {
            while self.taken.lock().len() < texts.len() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(PATIENCE, all).await.expect("the replies come");
        let taken = self.taken.lock();
        let found: Vec<&str> = taken.iter().map(|reply| reply["text"].as_str().unwrap()).collect();
        assert_eq!(found, texts, "once each, in order");
    }
}

impl Drop for Moved {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

#[tokio::test]
async fn report_p3_replies_wait_where_their_url_redirects_and_arrive_when_it_is_mended() {
    for status in [301, 302, 303] {
        let moved = Moved::start(status).await;
        let (bot, _) = bot(Some(format!("{}?key=s3cret", moved.url))).await;
        let mut events = bot.events();
        for n in 0..3 {
            let message = json!({"id": format!("m{n}"), "chat": "c", "text": n.to_string()});
            assert_eq!(call(&bot, "demo", "POST", "", &message.to_string()).await.status, 200);
        }
        let said = next_event(&mut events, |event| match event {
            Event::Error { key, error } if matches!(**error, RuntimeError::Unsent { .. }) => {
                assert_eq!(key.as_deref(), Some("demo:c"));
                Some(error.to_string())
            }
            _ => None,
        });
        let said = said.await;
        let there = moved.url.replace("/in", "/page");
        for part in
            [moved.url.as_str(), &status.to_string(), &format!("set the reply URL to {there}")]
        {
            assert!(said.contains(part), "{said} lacks {part}");
        }
        assert!(!said.contains("s3cret"), "{said}");
        moved.takes(&[]).await;
        moved.status.store(0, Ordering::SeqCst);
        moved.takes(&["echo: 0", "echo: 1", "echo: 2"]).await;
        bot.stop().await.unwrap();
        moved.takes(&["echo: 0", "echo: 1", "echo: 2"]).await;
        assert_eq!(moved.looked.load(Ordering::SeqCst), 0, "it is not followed");
    }
}

/// These keep method and body, so whoever answers in the end answers the reply.
#[tokio::test]
async fn report_p3_replies_follow_a_redirect_that_keeps_them_whole() {
    for status in [307, 308] {
        let moved = Moved::start(status).await;
        let (bot, _) = bot(Some(moved.url.clone())).await;
        let message = json!({"id": "m", "chat": "c", "text": "hello"});
        assert_eq!(call(&bot, "demo", "POST", "", &message.to_string()).await.status, 200);
        moved.takes(&["echo: hello"]).await;
        bot.stop().await.unwrap();
        moved.takes(&["echo: hello"]).await;
    }
}

#[tokio::test]
async fn n5_a_reply_url_that_cannot_be_posted_to_is_refused_at_start() {
    for url in ["nonsense", "ftp://host/", "ws://host/"] {
        let store = MemoryStore::default();
        let coordination = Coordination::new(store.coordinator(CoordinatorOptions::default()));
        let error =
            demo::bot(store, coordination, Some(url.to_owned()), demo::flows).await.unwrap_err();
        assert!(error.to_string().contains(url), "{error}");
    }
}

#[tokio::test]
async fn d4_the_chat_pages_messages_are_taken_and_answered() {
    let (bot, _) = bot(None).await;
    let message = json!({"id": "m1", "chat": "c", "text": "hello"}).to_string();
    assert_eq!(call(&bot, "webchat", "POST", "", &message).await.status, 200);
    let room = botmesh::provider::webchat::room("c");
    let store = bot.store();
    tokio::time::timeout(PATIENCE, store.outbox_beyond(&room, 0)).await.unwrap().unwrap();
    let entries = store.outbox(&room, 0, 10).await.unwrap();
    let reply = botmesh::provider::Reply::from_entry("c", &entries[0]);
    assert_eq!((reply.text.as_str(), entries[0].unsent), ("echo: hello", false));
}

/// A bot with this webhook, and what it is posted with these headers.
async fn posted(
    provider: WebhookProvider,
    requests: &[(&str, &str, &str)],
) -> Vec<(u16, Value, Bot)> {
    let store = MemoryStore::new(MemoryHub::default_prefix());
    let coordination = Coordination::new(store.coordinator(CoordinatorOptions::default()));
    let bot = demo::flows(Bot::builder()).provider(provider).store(store);
    let bot = bot.coordination(coordination).build().await.unwrap();
    bot.start().await.unwrap();
    let mut answers = Vec::new();
    for (name, value, text) in requests {
        let hooks = bot.webhooks();
        let request = WebhookRequest {
            method: "POST".into(),
            path: String::new(),
            query: String::new(),
            headers: vec![((*name).to_owned(), (*value).to_owned())],
            body: (*text).to_owned().into(),
        };
        let answer = hooks[0].1.handle(request, &bot.link(), &*bot.store()).await;
        answers.push((answer.status, body(&answer), bot.clone()));
    }
    answers
}

#[tokio::test]
async fn m1_a_webhook_with_a_secret_takes_only_what_shows_it() {
    let message = json!({"id": "m1", "chat": "c", "text": "Grüße"}).to_string();
    let secret = Secret::new("shared");
    let right = secret.sign(message.as_bytes());
    let prefixed = format!("sha256={right}");
    let other = message.replace("m1", "m2");
    let provider = WebhookProvider::new("hook").signed(secret, "X-Signature");
    let answers = posted(
        provider,
        &[
            ("x-signature", &right, &message),
            ("x-signature", &prefixed, &message),
            ("x-signature", &right, &other),
            ("x-other", &right, &message),
            ("x-signature", "", "no json"),
        ],
    )
    .await;
    let statuses: Vec<u16> = answers.iter().map(|answer| answer.0).collect();
    assert_eq!(statuses, [200, 200, 401, 401, 401]);

    let provider = WebhookProvider::new("hook").token(Secret::new("t0ken"));
    let answers = posted(
        provider,
        &[
            ("authorization", "Bearer t0ken", &message),
            ("authorization", "bearer  t0ken", &message),
            ("authorization", "Bearer t0keN", &message),
            ("authorization", "t0ken", &message),
            ("x-token", "t0ken", &message),
        ],
    )
    .await;
    let statuses: Vec<u16> = answers.iter().map(|answer| answer.0).collect();
    assert_eq!(statuses, [200, 200, 401, 401, 401]);
}

/// A server with a certificate that nobody else believes, and what is posted to it: headers and body.
async fn encrypted() -> (String, Vec<u8>, Arc<Mutex<Vec<(String, String)>>>) {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    let openssl = |args: &[&str]| {
        let made =
            std::process::Command::new("openssl").current_dir(dir.path()).args(args).output();
        let made = made.unwrap();
        assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    };
    openssl(&[
        "req",
        "-x509",
        "-newkey",
        "ec",
        "-pkeyopt",
        "ec_paramgen_curve:P-256",
        "-nodes",
        "-days",
        "30",
        "-subj",
        "/CN=localhost",
        "-addext",
        "subjectAltName=DNS:localhost",
        "-addext",
        "basicConstraints=critical,CA:FALSE",
        "-keyout",
        "key.pem",
        "-out",
        "cert.pem",
    ]);
    openssl(&["x509", "-in", "cert.pem", "-outform", "DER", "-out", "cert.der"]);
    openssl(&[
        "pkcs8", "-topk8", "-nocrypt", "-in", "key.pem", "-outform", "DER", "-out", "key.der",
    ]);
    let (cert, key) =
        (std::fs::read(path("cert.der")).unwrap(), std::fs::read(path("key.der")).unwrap());
    let key = rustls::pki_types::PrivatePkcs8KeyDer::from(key).into();
    let ring = Arc::new(rustls::crypto::ring::default_provider());
    let config = rustls::ServerConfig::builder_with_provider(ring)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![cert.clone().into()], key)
        .unwrap();
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://localhost:{}/replies", listener.local_addr().unwrap().port());
    let taken: Arc<Mutex<Vec<(String, String)>>> = Arc::default();
    let noted = taken.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let Ok(mut stream) = acceptor.accept(stream).await else { continue };
            let mut read = Vec::new();
            let (head, body) = loop {
                let text = String::from_utf8_lossy(&read).into_owned();
                if let Some((head, body)) = text.split_once("\r\n\r\n") {
                    let length = head.lines().find_map(|line| {
                        line.to_ascii_lowercase()
                            .strip_prefix("content-length: ")?
                            .parse::<usize>()
                            .ok()
                    });
                    if body.len() >= length.unwrap() {
                        break (head.to_owned(), body.to_owned());
                    }
                }
                if stream.read_buf(&mut read).await.unwrap_or_default() == 0 {
                    break (text, String::new());
                }
            };
            noted.lock().push((head, body));
            let _ = stream
                .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")
                .await;
            let _ = stream.shutdown().await;
        }
    });
    (url, cert, taken)
}

#[tokio::test]
async fn p5_me13_replies_go_by_https_and_are_signed() {
    if !support::programs::have(&["openssl"]) {
        return;
    }
    let (url, cert, taken) = encrypted().await;
    let secret = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
    let provider = || WebhookProvider::new("hook").reply_url(&url).unwrap();
    let message = json!({"id": "m1", "chat": "c", "text": "Grüße"}).to_string();
    // Whose certificate nobody vouches for is told nothing.
    posted(provider(), &[("x", "", &message)]).await[0].2.stop().await.unwrap();
    assert!(taken.lock().is_empty());
    let provider = provider().root_certificate(cert).sign_replies(Secret::new(secret));
    posted(provider, &[("x", "", &message)]).await;
    super::support::until("the reply is there", || !taken.lock().is_empty()).await;
    let (head, reply) = taken.lock()[0].clone();
    let headers = head.lines().filter_map(|line| line.split_once(": "));
    let headers: Vec<(String, String)> =
        headers.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    assert!(reply.contains("echo: Grüße"), "{reply}");
    // What a receiver checks it by is the same scheme on the way in.
    let receiver =
        WebhookProvider::new("hook").signed_as(Signing::StandardWebhooks, Secret::new(secret));
    let receiver = receiver.mapping(Mapping::new("id", "chat", "text").unwrap());
    assert_eq!(handed(&receiver, headers.clone(), &reply).await.0, 200);
    assert_eq!(handed(&receiver, headers, &reply.replace("echo", "ohce")).await.0, 401);
}

/// What a webhook answers to this.
async fn handed(
    provider: &WebhookProvider,
    headers: Vec<(String, String)>,
    text: &str,
) -> (u16, Value) {
    let store = MemoryStore::new(MemoryHub::default_prefix());
    let coordination = Coordination::new(store.coordinator(CoordinatorOptions::default()));
    let bot = demo::flows(Bot::builder()).provider(provider.clone()).store(store);
    let bot = bot.coordination(coordination).build().await.unwrap();
    bot.start().await.unwrap();
    let request = WebhookRequest {
        method: "POST".into(),
        path: String::new(),
        query: String::new(),
        headers,
        body: text.to_owned().into(),
    };
    let answer = bot.webhooks()[0].1.handle(request, &bot.link(), &*bot.store()).await;
    (answer.status, body(&answer))
}

#[tokio::test]
async fn p5_slack_asks_whether_the_address_is_ours_and_is_answered() {
    let secret = Secret::new("slack");
    let provider = WebhookProvider::new("hook").signed_as(Signing::Slack, secret.clone());
    let text =
        json!({ "type": "url_verification", "challenge": "3eZbrw", "token": "t" }).to_string();
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_secs();
    let signed = |text: &str| {
        let signature = format!("v0={}", secret.sign(format!("v0:{now}:{text}").as_bytes()));
        vec![
            ("x-slack-request-timestamp".to_owned(), now.to_string()),
            ("x-slack-signature".to_owned(), signature),
        ]
    };
    let asked = handed(&provider, signed(&text), &text).await;
    assert_eq!(asked, (200, json!({ "challenge": "3eZbrw" })));
    assert_eq!(handed(&provider, Vec::new(), &text).await.0, 401);
}

#[tokio::test]
async fn d4_a_webhook_understands_json_of_another_shape() {
    let mapping = Mapping::new("$.uid", "$.room.id", "$.body['plain text']").unwrap();
    let mapping = mapping.each("$.data.events").unwrap().participant("$.author").unwrap();
    let event = |uid: u32, text: Value| json!({ "uid": uid, "room": { "id": 7 }, "author": "ann", "body": { "plain text": text } });
    let body = json!({ "data": { "events": [
        event(1, "one".into()), event(1, "one".into()), event(2, json!({})), event(3, "two".into()),
    ] } });
    let (body, none) = (body.to_string(), json!({ "data": "secret" }).to_string());
    let answers = posted(
        WebhookProvider::new("hook").mapping(mapping),
        &[("x", "", &body), ("x", "", &none), ("x", "", "secret")],
    )
    .await;
    assert_eq!(answers[0].0, 200);
    assert_eq!(answers[0].1, json!({ "accepted": true, "taken": 2, "duplicates": 1 }));
    for (status, said, _) in &answers[1..] {
        assert_eq!(*status, 400);
        assert!(!said.to_string().contains("secret"), "{said}");
    }
    assert!(answers[1].1["message"].as_str().unwrap().contains("$.data.events"));
    let bot = &answers[0].2;
    let room = "hook:7";
    tokio::time::timeout(PATIENCE, bot.store().outbox_beyond(room, 1)).await.unwrap().unwrap();
    let entries = bot.store().outbox(room, 0, 10).await.unwrap();
    let texts: Vec<String> =
        entries.iter().map(|e| botmesh::provider::Reply::from_entry("7", e).text).collect();
    assert_eq!(texts, ["echo: one", "echo: two"]);
    let errors = bot.figures().into_iter().find(|figure| figure.name == "errors").unwrap();
    assert_eq!(errors.value, 1, "the one that has no text");
}
