//! Limits on messages and identities, and blocked chats.

use serde_json::json;
use support::bot_api::{BotApi, TOKEN};
use support::cluster::Cluster;

use super::webchat::Visitor;
use super::{call, eventually, http, message, with_args};

const ROUTES: [&str; 3] = ["/webchat/messages", "/webhooks/webchat", "/webhooks/webchat/messages"];

/// Runs a subcommand against the first node, and returns all of its output.
pub(super) async fn operate(cluster: &Cluster, arguments: &str) -> String {
    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_botmesh"));
    command.args(arguments.split(' ')).arg(format!("--cluster={}", cluster.nodes[0].cluster));
    command.arg("--secret-file").arg(cluster.root().join("secret"));
    let output = command.output().await.unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

/// Returns a configuration file for a fake Telegram.
pub(super) fn telegram_config(api: &BotApi) -> tempfile::NamedTempFile {
    let file = tempfile::NamedTempFile::new().unwrap();
    let text = format!("[providers.telegram]\ntoken = '{TOKEN}'\nbase_url = '{}'", api.url);
    std::fs::write(&file, text).unwrap();
    file
}

async fn identity(base: &str, forwarded: &str) -> u16 {
    let request = http().post(format!("{base}/webhooks/webchat/identity/"));
    call(request.header("x-forwarded-for", forwarded)).await.0
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pl1_a_signed_page_limits_the_rate_and_size_of_messages_on_every_route_by_default() {
    let cluster = Cluster::start(with_args(1, &["--webchat=signed"])).await;
    let base = cluster.nodes[0].public_base();
    let ann = Visitor::new(&base).await;
    let send = async |n: usize, text: &str| {
        let body = message(&n.to_string(), &ann.chat, text);
        ann.post(format!("{base}{}", ROUTES[n % 3]), body).await
    };
    for n in 0..3 {
        assert_eq!(send(n, &"x".repeat(900_000)).await.1["error"], "too_large");
    }
    let all = futures_util::future::join_all((0..300).map(|n| send(n, "hi"))).await;
    let count = |status| all.iter().filter(|one| one.0 == status).count();
    assert_eq!((count(200), count(429)), (120, 180));
    let accepted = all.iter().position(|one| one.0 == 200).unwrap();
    assert_eq!(send(accepted, "hi").await.1["duplicate"], true);
    let stop = json!({ "id": "stop", "chat": ann.chat });
    assert_eq!(ann.post(format!("{base}/webchat/stop"), stop).await.0, 200);
    // Without `trusted_proxies`, all visitors may have the same address.
    for _ in 0..70 {
        Visitor::new(&base).await;
    }
    Visitor::new(&base).await.talks(&base, "hello").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pl1_a_configured_limit_applies_to_webhooks_and_platforms() {
    let api = BotApi::start().await;
    let config = telegram_config(&api);
    let args = ["--chat-rate-limit=1/h", "--config", config.path().to_str().unwrap()];
    let cluster = Cluster::start(with_args(1, &args)).await;
    let url = format!("{}/webhooks/demo", cluster.nodes[0].public_base());
    assert_eq!(call(http().post(&url).json(&message("1", "ann", "hi"))).await.0, 200);
    let response = http().post(&url).json(&message("2", "ann", "hi")).send().await.unwrap();
    assert_eq!(response.status(), 429);
    assert!(response.headers().contains_key("retry-after"));

    for (user, text) in [(1, "a"), (1, "b"), (2, "c")] {
        api.says(user, text);
    }
    eventually("two replies", async || (api.sent().len() == 2).then_some(())).await;
    api.says(1, "d");
    eventually("the cursor to advance", async || (api.unacknowledged() == 0).then_some(())).await;
    assert_eq!([api.sent_to(1), api.sent_to(2)], [["echo: a"], ["echo: c"]]);
    assert!(cluster.nodes[0].printed().contains("over `chat_rate_limit`"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pl2_identities_are_limited_by_the_address_that_trusted_proxies_report() {
    let behind_proxies = [
        ("192.0.2.1", 200),
        ("192.0.2.1:4711, 10.1.2.3", 429),
        ("192.0.2.9, 192.0.2.1", 429),
        ("::ffff:192.0.2.1", 429),
        ("192.0.2.2", 200),
        ("2001:db8::1", 200),
        ("[2001:db8::2]:80", 429),
        ("2001:db8:0:1::1", 200),
        ("unknown", 200),
        ("unknown", 200),
    ];
    let direct = [("192.0.2.1", 200), ("192.0.2.2", 429)];
    for (proxies, cases) in [("127.0.0.1, 10.0.0.0/8", &behind_proxies[..]), ("direct", &direct)] {
        let args =
            ["--webchat=signed", "--webchat-identity-limit=1/1h", "--trusted-proxies", proxies];
        let cluster = Cluster::start(with_args(1, &args)).await;
        let base = cluster.nodes[0].public_base();
        for (forwarded, status) in cases {
            assert_eq!(identity(&base, forwarded).await, *status, "{forwarded}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pl6_a_blocked_chat_is_ignored_until_it_is_unblocked() {
    let mut cluster = Cluster::start(with_args(1, &["--webchat=signed", "--lease=2s"])).await;
    let base = cluster.nodes[0].public_base();
    let ann = Visitor::new(&base).await;
    for key in [&format!("webchat:{}", ann.chat), "demo:bob"] {
        assert!(operate(&cluster, &format!("chat block {key}")).await.contains("is now blocked"));
    }
    assert!(operate(&cluster, "chat block fax:bob").await.contains("no provider \"fax\""));
    cluster.kill_all();
    cluster.restart_all().await;
    let files = format!("/webchat/files?chat={}", ann.chat);
    for route in ROUTES.into_iter().chain([&files, "/webchat/stop"]) {
        let (status, body) =
            ann.post(format!("{base}{route}"), message("1", &ann.chat, "hi")).await;
        assert_eq!((status, body["error"].as_str()), (403, Some("blocked")), "{route}");
    }
    operate(&cluster, &format!("chat unblock webchat:{}", ann.chat)).await;
    ann.talks(&base, "back").await;

    let post = http().post(format!("{base}/webhooks/demo")).json(&message("1", "bob", "hi"));
    assert_eq!(call(post).await.0, 200);
    eventually("the end of the turn", async || {
        operate(&cluster, "chat show demo:bob").await.contains("free").then_some(())
    })
    .await;
    assert_eq!(
        call(http().get(format!("{base}/webhooks/demo/replies?chat=bob"))).await.1,
        json!([])
    );
}
