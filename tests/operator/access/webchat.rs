//! The chat page's modes: `off`, `open` and `signed`.

use botmesh::Bot;
use botmesh::provider::ChatAccess;
use botmesh::provider::webchat::Webchat;
use serde_json::{Value, json};
use support::cluster::Cluster;

use crate::access::{DEADLINE, call, http, message, mount, with_args};

pub(super) struct Visitor {
    pub(super) chat: String,
    token: String,
}

impl Visitor {
    pub(super) async fn new(base: &str) -> Self {
        let (status, body) = call(http().post(format!("{base}/webhooks/webchat/identity"))).await;
        assert_eq!(status, 200, "{body}");
        let field = |name| body[name].as_str().unwrap().to_owned();
        Self { chat: field("chat"), token: field("token") }
    }

    pub(super) async fn post(&self, url: String, body: impl ToString) -> (u16, Value) {
        call(http().post(url).bearer_auth(&self.token).body(body.to_string())).await
    }

    /// Posts `text` and waits for its echo on the stream.
    pub(super) async fn talks(&self, base: &str, text: &str) {
        let post = http().post(format!("{base}/webhooks/webchat")).bearer_auth(&self.token);
        assert_eq!(call(post.json(&message(text, &self.chat, text))).await.0, 200);
        let url = format!("{base}/webchat/events?chat={}", self.chat);
        let request = http().get(url).bearer_auth(&self.token).timeout(DEADLINE);
        let mut stream = request.send().await.unwrap();
        assert_eq!(stream.status(), 200);
        let mut received = String::new();
        while !received.contains(&format!("echo: {text}")) {
            received += &String::from_utf8_lossy(&stream.chunk().await.unwrap().unwrap());
        }
    }
}

/// The statuses of reading and of writing `chat` with `token`.
async fn statuses(base: &str, chat: &str, token: &str) -> [u16; 2] {
    let read = http().get(format!("{base}/webchat/events?chat={chat}&token={token}"));
    let write = http().post(format!("{base}/webhooks/webchat")).bearer_auth(token);
    let write = write.json(&message("probe", chat, "probe"));
    [read.send().await.unwrap().status().as_u16(), call(write).await.0]
}

async fn assert_visitors_are_separate(base: &str, ann: &Visitor) {
    let bob = Visitor::new(base).await;
    assert_ne!(ann.chat, bob.chat);
    assert_eq!(statuses(base, &bob.chat, &bob.token).await, [200, 200]);
    assert_eq!(statuses(base, &ann.chat, &bob.token).await, [403, 403]);
    assert_eq!(statuses(base, "staff", &bob.token).await, [403, 403]);
    let (nonce, signature) = ann.token.split_once('.').unwrap();
    let (_, bobs_signature) = bob.token.split_once('.').unwrap();
    let mixed = [format!("{nonce}.{bobs_signature}"), format!("{}.{signature}", ann.chat)];
    for token in ["", ".", &ann.chat, nonce, &mixed[0], &mixed[1]] {
        assert_eq!(statuses(base, &ann.chat, token).await, [401, 401], "{token:?}");
    }
    let posing = json!({ "id": "p", "chat": bob.chat, "participant": ann.chat, "text": "hi" });
    let post = http().post(format!("{base}/webhooks/webchat/messages")).bearer_auth(&bob.token);
    assert_eq!(call(post.json(&posing)).await.0, 403);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn u4_an_identity_survives_a_failover_a_restart_and_a_new_cluster_secret() {
    let mut cluster = Cluster::start(with_args(3, &["--webchat", "signed", "--lease", "2s"])).await;
    let bases: Vec<String> = cluster.nodes.iter().map(|node| node.public_base()).collect();
    // The first visitors race to create the signing key.
    let (ann, bob) = tokio::join!(Visitor::new(&bases[0]), Visitor::new(&bases[1]));
    for (index, base) in bases.iter().enumerate() {
        ann.talks(base, &format!("at node {index}")).await;
        bob.talks(base, &format!("at node {index}")).await;
    }
    assert_visitors_are_separate(&bases[2], &ann).await;
    let through_demo = format!("{}/webhooks/demo/replies?chat={}", bases[0], ann.chat);
    assert_eq!(call(http().get(through_demo)).await, (200, json!([])));

    let leader = cluster.leader().await;
    cluster.nodes[leader].kill();
    ann.talks(&bases[(leader + 1) % 3], "after the failover").await;

    cluster.kill_all();
    cluster.secret = "an-entirely-different-secret".to_owned();
    std::fs::write(cluster.root().join("secret"), &cluster.secret).unwrap();
    cluster.restart_all().await;
    ann.talks(&bases[leader], "after the restart").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn u4_a_mounted_page_keeps_visitors_apart_even_beside_an_open_one() {
    let signed = Bot::builder().provider(Webchat::with_access(ChatAccess::Signed));
    let (bot, base) = mount(signed).await;
    let ann = Visitor::new(&base).await;
    ann.talks(&base, "hello").await;
    assert_visitors_are_separate(&base, &ann).await;

    let (_open, base) = mount(Bot::builder().provider(Webchat).store(bot.store())).await;
    assert_eq!(statuses(&base, &format!("visitor-{:032x}", 7), "an.own.token").await, [200, 200]);
    assert_eq!(statuses(&base, &ann.chat, "").await, [403, 403]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn u4_off_serves_no_route_of_the_chat_page() {
    let cluster = Cluster::start(with_args(1, &["--webchat", "off", "--no-demo-webhook"])).await;
    let off = Bot::builder().provider(Webchat::with_access(ChatAccess::Off));
    let (_bot, mounted) = mount(off).await;
    for base in [cluster.nodes[0].public_base(), mounted] {
        assert_eq!(statuses(&base, "ann", "").await, [404, 404]);
        for path in ["/", "/chat", "/webchat/nodes"] {
            assert_eq!(call(http().get(format!("{base}{path}"))).await.0, 404, "{path}");
        }
        assert_eq!(call(http().post(format!("{base}/webhooks/webchat/identity"))).await.0, 404);
    }
}
