//! The metrics of a bot's work, and their encoding.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::{Duration, Instant, SystemTime};

use botmesh::bot::{Bot, BotBuilder, Convo, Coordination, Durability, Flow, FlowId, Next, Route};
use botmesh::http::metrics::{Text, write_bot};
use botmesh::provider::SendError;
use botmesh::steps;
use botmesh::testing::{ManualClock, MemoryCoordinator, MemoryHub, ScriptedProvider};
use serde_json::json;
use support::cluster::{Arena, Cluster, Options};
use support::demo::Demo;

use crate::alerts::{has_prometheus, lint};

const PATIENCE: Duration = Duration::from_secs(60);

/// The value of each series in a scrape, without the prefix `botmesh_`.
type Series = BTreeMap<String, f64>;

fn parse(scrape: &str) -> Series {
    let samples = scrape.lines().filter_map(|line| line.strip_prefix("botmesh_")?.rsplit_once(' '));
    samples.map(|(name, value)| (name.to_owned(), value.parse().unwrap())).collect()
}

fn series(bot: &Bot) -> Series {
    let mut text = Text::default();
    write_bot(&mut text, bot);
    parse(&text.finish())
}

/// Waits until each series has its value.
async fn until(scrape: impl AsyncFn() -> Series, expected: &[(&str, f64)]) {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let found = scrape().await;
        let differs = expected.iter().find(|(name, value)| found.get(*name) != Some(value));
        let Some((name, value)) = differs else { return };
        assert!(Instant::now() < deadline, "{name} is {:?}, not {value}", found.get(*name));
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// A bot on a manual clock.
struct Rig {
    bot: Bot,
    provider: ScriptedProvider,
    clock: ManualClock,
}

impl Rig {
    async fn start(durability: Durability, make: impl FnOnce(BotBuilder) -> BotBuilder) -> Self {
        let (clock, provider) = (ManualClock::new(), ScriptedProvider::new("x"));
        let hub = MemoryHub::with_clock(clock.clone());
        let coordination = Coordination::new(MemoryCoordinator::new(&hub, "a"))
            .durability(durability)
            .step_timeout(Duration::from_secs(3));
        let builder = make(Bot::builder())
            .on(Route::Any, async |ctx| Ok(ctx.reply("echo").await?))
            .retry_if(|_, _| false)
            .provider(provider.clone())
            .store(hub.store(MemoryHub::default_prefix()))
            .coordination(coordination);
        let bot = builder.build().await.unwrap();
        bot.start().await.unwrap();
        Self { bot, provider, clock }
    }

    async fn until(&self, expected: &[(&str, f64)]) {
        until(async || series(&self.bot), expected).await;
    }
}

#[tokio::test]
async fn mt1_messages_replies_errors_and_latencies_are_counted_by_provider() {
    for durability in [Durability::On, Durability::Off] {
        let rig = Rig::start(durability, |bot| bot.on("fail", async |_| Err("no".into()))).await;
        let ann = rig.provider.user("ann");
        rig.provider.fail_next([SendError::RateLimited { retry_after: Duration::from_secs(2) }]);
        ann.says_as("m1", "hi").await;
        rig.until(&[(r#"rate_limit_wait_seconds{provider="x"}"#, 2.0)]).await;
        // A redelivery is not counted, and does not restart the measurement.
        rig.clock.advance(Duration::from_secs(1));
        assert!(ann.says_as("m1", "hi").await.duplicate);
        rig.clock.advance(Duration::from_secs(1));
        ann.hears("echo").await;
        ann.says("fail").await;
        rig.until(&[
            (r#"messages_received_total{provider="x"}"#, 2.0),
            (r#"replies_sent_total{provider="x"}"#, 1.0),
            (r#"platform_errors_total{provider="x",kind="rate_limited"}"#, 1.0),
            (r#"rate_limit_wait_seconds{provider="x"}"#, 0.0),
            (r#"handler_runs_total{provider="x",outcome="ok"}"#, 1.0),
            (r#"handler_runs_total{provider="x",outcome="error"}"#, 1.0),
            (r#"handler_duration_seconds_count{provider="x"}"#, 2.0),
            (r#"reply_latency_seconds_sum{provider="x"}"#, 2.0),
            (r#"reply_latency_seconds_bucket{provider="x",le="1"}"#, 0.0),
            (r#"reply_latency_seconds_bucket{provider="x",le="+Inf"}"#, 1.0),
        ])
        .await;
    }
}

const NAP: FlowId<()> = FlowId::new("nap");

steps! { enum At { Sleep } }

async fn nap(_: At, c: &mut Convo<()>) -> botmesh::Result<Next<At>> {
    c.sleep(Duration::from_secs(5)).await?;
    c.end()
}

#[tokio::test]
async fn mt1_timers_are_counted_by_kind() {
    let rig = Rig::start(Durability::On, |bot| {
        bot.flow(Flow::new(NAP, nap).persistent())
            .on("nap", async |ctx| Ok(ctx.enter(NAP, ()).await?))
            .every("1s", async |_| Ok(()))
    })
    .await;
    let ann = rig.provider.user("ann");
    rig.bot.handle().remind("tea", ann.chat(), SystemTime::UNIX_EPOCH, "tea").await.unwrap();
    ann.says("nap").await;
    let later = async || {
        rig.clock.advance(Duration::from_millis(100));
        series(&rig.bot).into_iter().map(|(name, value)| (name, value.min(1.0))).collect()
    };
    let fired = [
        (r#"timers_fired_total{kind="conversation"}"#, 1.0),
        (r#"timers_fired_total{kind="reminder"}"#, 1.0),
        (r#"timers_fired_total{kind="job"}"#, 1.0),
    ];
    until(later, &fired).await;
}

#[tokio::test]
async fn mt3_every_series_exists_from_the_start_and_chats_add_none() {
    let rig = Rig::start(Durability::On, |bot| {
        bot.on("pay", async |ctx| {
            let name = format!("pay-{}", ctx.message().chat);
            ctx.once(name, async |_| Ok::<_, Infallible>(1)).await?;
            Ok(ctx.reply("paid").await?)
        })
    })
    .await;
    let before = series(&rig.bot);
    assert_eq!(before[r#"platform_errors_total{provider="x",kind="unauthorized"}"#], 0.0);
    for user in 0..50 {
        rig.provider.user(&format!("user{user}")).says("pay").await.hears("paid").await;
    }
    rig.until(&[(r#"recorded_calls_total{outcome="ok"}"#, 50.0)]).await;
    assert!(series(&rig.bot).keys().eq(before.keys()));
}

#[tokio::test]
async fn mt5_a_stuck_call_is_listed_until_the_step_timeout_cancels_it() {
    let rig = Rig::start(Durability::On, |bot| {
        bot.on("hang", async |ctx| {
            ctx.once("charge", async |_| std::future::pending::<Result<(), Infallible>>().await)
                .await
        })
    })
    .await;
    rig.provider.user("ann").says("hang").await;
    rig.until(&[(r#"recorded_calls_running{kind="call"}"#, 1.0)]).await;
    rig.clock.advance(Duration::from_secs(2));
    let [call] = &rig.bot.running_calls()[..] else { panic!("one call is running") };
    assert_eq!((call.chat.as_deref(), call.name.as_str()), (Some("x:ann"), "charge"));
    assert_eq!((call.running_for, call.is_stream), (Duration::from_secs(2), false));
    assert_eq!(series(&rig.bot)[r#"oldest_running_call_seconds{kind="call"}"#], 2.0);
    rig.clock.advance(Duration::from_secs(1));
    rig.until(&[
        (r#"recorded_calls_total{outcome="canceled"}"#, 1.0),
        (r#"handler_runs_total{provider="x",outcome="timeout"}"#, 1.0),
        (r#"oldest_running_call_seconds{kind="call"}"#, 0.0),
    ])
    .await;
}

#[test]
fn mt4_the_metrics_of_a_custom_probe_keep_their_form() {
    let mut text = Text::default();
    text.line("bare", &[], 1.0);
    text.counter("orders_total", "Orders", 3);
    text.family("size", "gauge", "Size");
    text.line("size", &[("a", "q\"uo\\te\n")], -2.0);
    text.line("size", &[("a", "é")], f64::INFINITY);
    text.family("wait_seconds", "summary", "Wait");
    text.line("wait_seconds", &[("quantile", "0.5")], 0.25);
    text.line("wait_seconds_sum", &[], 1.5);
    text.line("wait_seconds_count", &[], 4.0);
    let expected = r#"bare 1
# HELP orders_total Orders
# TYPE orders_total counter
orders_total 3
# HELP size Size
# TYPE size gauge
size{a="q\"uo\\te\n"} -2
size{a="é"} +Inf
# HELP wait_seconds Wait
# TYPE wait_seconds summary
wait_seconds{quantile="0.5"} 0.25
wait_seconds_sum 1.5
wait_seconds_count 4
"#;
    assert_eq!(text.finish(), expected);
    if has_prometheus() {
        assert_eq!(lint(expected), ["bare no help text"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn mt2_sums_over_all_nodes_count_everything_once() {
    let handle = async |axum::Json(turn): axum::Json<serde_json::Value>| {
        let (status, body) = match turn["messages"][0]["text"].as_str() {
            Some("fail") => (500, json!({ "error": { "message": "no", "retry": false } })),
            Some("hang") => std::future::pending().await,
            _ => (200, json!({ "say": "done" })),
        };
        (axum::http::StatusCode::from_u16(status).unwrap(), axum::Json(body))
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let handler = axum::Router::new().route("/", axum::routing::post(handle));
    tokio::spawn(async move { axum::serve(listener, handler).await });
    let env = [("BOTMESH_HANDLER_URL", url.as_str()), ("BOTMESH_DEMO_WEBHOOK", "true")];
    let env = env.map(|(key, value)| (key.to_owned(), value.to_owned())).to_vec();
    let options = Options { env, ..Options::nodes(3) };
    let cluster = Cluster::start_prepared(&options, Arena::enter().await, |_| {}).await;
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let sums = async || {
        let mut sums = Series::new();
        for node in &cluster.nodes {
            let response = client.get(node.base() + "/metrics").send().await.unwrap();
            for (name, value) in parse(&response.text().await.unwrap()) {
                *sums.entry(name).or_default() += value;
            }
        }
        sums
    };
    let demo = Demo::new(cluster.public());
    for node in 0..3 {
        let id = format!("m{node}");
        demo.post(node, &id, &id, "hi").await;
        demo.answer_to(node, &id, &id, PATIENCE).await;
        assert!(demo.post((node + 1) % 3, &id, &id, "hi").await, "it is a duplicate");
        let path = format!("{}/scanner-{node}", cluster.nodes[node].public_base());
        client.get(path).send().await.unwrap();
    }
    let replies = [
        (r#"messages_received_total{provider="demo"}"#, 3.0),
        (r#"replies_sent_total{provider="demo"}"#, 3.0),
        (r#"reply_latency_seconds_count{provider="demo"}"#, 3.0),
        (r#"public_http_responses_total{status="404"}"#, 3.0),
    ];
    until(&sums, &replies).await;
    demo.post(0, "f", "ann", "fail").await;
    demo.post(1, "h", "bob", "hang").await;
    let dead_letters = [
        ("messages_dead_lettered_total", 1.0),
        ("dead_letters_stored", 1.0),
        ("dead_letters_total", 3.0),
        ("messages_pending", 1.0),
    ];
    until(&sums, &dead_letters).await;
    let dead = client.get(cluster.nodes[0].base() + "/bot/dead").bearer_auth(&cluster.secret);
    let dead: serde_json::Value = dead.send().await.unwrap().json().await.unwrap();
    assert_eq!(dead["messages"][0]["attempts"], 1, "{dead}");
    assert!(sums().await.keys().all(|name| !name.contains("scanner")));
}
