//! Takeovers between real processes. The lease outlasts each test, so only a takeover can move a chat.

use std::time::{Duration, Instant};

use rustix::process::Signal;
use support::bot_api::{BotApi, TOKEN};
use support::cluster::{Arena, Cluster, Options, example};
use support::demo::Demo;
use support::pulses::{self, Pulse};

pub(crate) const PATIENCE: Duration = Duration::from_secs(60);
const WAIT: &str = "botmesh_takeover_wait_seconds";

pub(crate) async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let began = Instant::now();
    while !condition().await {
        assert!(began.elapsed() < PATIENCE, "timed out waiting for {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

async fn metric(cluster: &Cluster, node: usize, name: &str) -> f64 {
    let client = reqwest::Client::builder().no_proxy().timeout(PATIENCE).build().unwrap();
    let response = client.get(format!("{}/metrics", cluster.nodes[node].base())).send().await;
    let text = response.unwrap().text().await.unwrap();
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.unwrap_or_else(|| panic!("no {name} in {text}")).parse().unwrap()
}

async fn until_armed(cluster: &Cluster) {
    for node in 0..cluster.nodes.len() {
        until("takeover to be in effect", async || metric(cluster, node, WAIT).await > 0.0).await;
    }
}

/// Starts three nodes of the `poisonous` bot with this configuration file.
async fn start(config: &str) -> Cluster {
    let options = Options::nodes(3).program(example("poisonous"));
    let prepare = |cluster: &mut Cluster| {
        let [file, pulses] = ["botmesh.toml", "pulses"].map(|name| cluster.root().join(name));
        std::fs::write(&file, format!("lease = \"10m\"\ntakeover = true\n{config}")).unwrap();
        for node in &mut cluster.nodes {
            node.env.push(("BOTMESH_CONFIG".to_owned(), file.display().to_string()));
            node.env.push(("PULSES".to_owned(), pulses.display().to_string()));
        }
    };
    Cluster::start_prepared(&options, Arena::enter().await, prepare).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tk1_tw1_tw2_a_frozen_follower_or_leader_is_taken_over_and_its_handler_never_resumes() {
    let cluster = start("").await;
    let file = cluster.root().join("pulses");
    for (chat, offset) in [("follower", 1), ("leader", 0)] {
        cluster.wait_settled().await;
        until_armed(&cluster).await;
        let frozen = (cluster.leader().await + offset) % 3;
        let (other, pid) = ((frozen + 1) % 3, cluster.nodes[frozen].pid());
        let taken_over = metric(&cluster, frozen, "botmesh_taken_over_total").await;
        let through = |node: usize| {
            Demo::new(cluster.public().through(vec![cluster.nodes[node].public_base()]))
        };

        // The handler runs until the file `pulses.hold` is deleted.
        let hold = file.with_extension("hold");
        std::fs::write(&hold, "").unwrap();
        through(frozen).post(0, "m1", chat, "pulse").await;
        let polled = |is: &dyn Fn(&Pulse) -> bool| {
            pulses::read(&file).iter().any(|pulse| pulse.chat.ends_with(chat) && is(pulse))
        };
        until("the handler to start", async || polled(&|_| true)).await;
        cluster.nodes[frozen].signal(Signal::STOP);
        until("another replica's handler", async || polled(&|pulse| pulse.pid != pid)).await;
        through(other).post(0, "m2", chat, "next").await;

        cluster.nodes[frozen].signal(Signal::CONT);
        until("the frozen replica to notice", async || {
            metric(&cluster, frozen, "botmesh_taken_over_total").await > taken_over
        })
        .await;
        std::fs::remove_file(hold).unwrap();
        through(frozen).answer_to(0, "m2", chat, PATIENCE).await;
        let replies = through(frozen).replies(0, chat).await;
        let texts: Vec<&str> = replies.iter().map(|reply| &*reply.text).collect();
        assert_eq!(texts, ["done", "echo: next"]);
    }
    assert_eq!(pulses::late(&pulses::read(&file)), []);
    let mut takeovers = 0.0;
    for node in 0..3 {
        takeovers += metric(&cluster, node, "botmesh_takeovers_total").await;
        let wrong = metric(&cluster, node, "botmesh_wrong_suspicions_total").await;
        assert!(wrong <= metric(&cluster, node, "botmesh_taken_over_total").await);
    }
    assert!(takeovers >= 2.0, "{takeovers} takeovers were counted");
}

#[test]
fn museum_a_poll_after_a_takeover_is_caught() {
    let pulse = |chat: &str, fence, before, now| Pulse {
        chat: chat.to_owned(),
        fence,
        pid: 1,
        before,
        now,
    };
    // The second poll passed its check before the takeover, and was frozen afterwards.
    let mut all = vec![pulse("a", 1, 0, 10), pulse("a", 1, 10, 90), pulse("a", 2, 0, 50)];
    all.push(pulse("b", 1, 95, 99));
    assert_eq!(pulses::late(&all), []);
    all.push(pulse("a", 1, 90, 95));
    assert_eq!(pulses::late(&all), [pulse("a", 1, 90, 95)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tw1_telegram_polling_moves_off_a_frozen_node_and_its_open_poll_loses_nothing() {
    let api = BotApi::start().await;
    let config = format!("[providers.telegram]\ntoken = {TOKEN:?}\nbase_url = {:?}\n", api.url);
    let cluster = start(&config).await;
    until_armed(&cluster).await;
    let answers = || {
        let mut answers = api.sent_to(7);
        // A reply that is in doubt is sent again.
        answers.dedup();
        answers
    };
    api.says(7, "one");
    until("the first answer", async || answers() == ["echo: one"]).await;
    until("a long poll", async || api.polls().0 > 0).await;

    let mut poller = None;
    until("the polling node", async || {
        let status = cluster.status(0).await.unwrap_or_default();
        let mut sessions = status["sessions"].as_array().into_iter().flatten();
        let holder = sessions.find(|one| one["incarnation"] == status["leads"][0]["holder"]);
        for node in 0..3 {
            let id = cluster.node_id(node).await;
            poller = poller.or(holder.filter(|holder| holder["node_id"] == id).map(|_| node));
        }
        poller.is_some()
    })
    .await;
    let frozen = &cluster.nodes[poller.unwrap()];
    frozen.signal(Signal::STOP);
    // The frozen node's poll receives this update.
    api.says(7, "two");
    until("the second answer", async || answers().len() == 2).await;
    frozen.signal(Signal::CONT);
    until("the frozen replica to notice", async || {
        metric(&cluster, poller.unwrap(), "botmesh_taken_over_total").await > 0.0
    })
    .await;
    api.says(7, "three");
    until("the third answer", async || answers().len() >= 3).await;
    assert_eq!(answers(), ["echo: one", "echo: two", "echo: three"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tw3_takeover_is_on_by_default_and_off_if_only_the_lease_is_set() {
    let settings: [&[(&str, &str)]; 5] = [
        &[("BOTMESH_LEASE", "60s")],
        &[("BOTMESH_TAKEOVER", "Off")],
        &[("BOTMESH_LEASE", "60s"), ("BOTMESH_TAKEOVER", "20s")],
        &[],
        &[("BOTMESH_HEARTBEAT_INTERVAL", "100ms")],
    ];
    let prepare = |cluster: &mut Cluster| {
        for (node, settings) in cluster.nodes.iter_mut().zip(settings) {
            node.env
                .extend(settings.iter().map(|(key, value)| (key.to_string(), value.to_string())));
        }
    };
    let cluster = Cluster::start_prepared(&Options::nodes(5), Arena::enter().await, prepare).await;
    until("the explicit wait", async || metric(&cluster, 2, WAIT).await >= 20.0).await;
    until("the default wait", async || (0.4..=15.0).contains(&metric(&cluster, 3, WAIT).await))
        .await;
    until("eight heartbeats", async || metric(&cluster, 4, WAIT).await >= 0.8).await;
    // These nodes started first, so they have had the most time to opt in.
    assert_eq!([metric(&cluster, 0, WAIT).await, metric(&cluster, 1, WAIT).await], [0.0, 0.0]);
    let logs = [0, 1, 3].map(|node| cluster.nodes[node].printed());
    assert!(logs[0].contains("takeover is off, because `lease` is set"), "{}", logs[0]);
    assert!(logs[1].contains("takeover is off, because the `takeover` setting"), "{}", logs[1]);
    assert!(!logs[2].contains("takeover is off"), "{}", logs[2]);

    let status = std::process::Command::new(env!("CARGO_BIN_EXE_botmesh"))
        .args(["status", "--cluster", &cluster.nodes[2].cluster.to_string(), "--secret-file"])
        .arg(cluster.root().join("secret"))
        .output()
        .unwrap();
    let table = String::from_utf8_lossy(&status.stdout);
    let line = table.lines().find(|line| line.starts_with("takeover waits: "));
    assert!(line.is_some_and(|line| line.contains("20.0 s")), "{table}");
}
