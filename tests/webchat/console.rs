//! The console in a real browser: a node is killed from it, and it shows that.

use std::collections::HashMap;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::Html;
use axum::routing::get;
use axum::{Json, Router};
use fantoccini::actions::{InputSource, KeyAction, KeyActions};
use fantoccini::key::Key;
use fantoccini::{Client, Locator};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::{Driver, PATIENCE};
use support::bot_api::{BotApi, TOKEN};
use support::cluster::{Arena, Cluster, Options, example};
use support::demo::Demo;

/// Waits until an element's text holds this.
async fn shows(page: &Client, element: &str, wanted: &str) -> String {
    let until = Instant::now() + PATIENCE;
    loop {
        let script = format!("return document.querySelector('{element}').textContent;");
        let text = page.execute(&script, vec![]).await.unwrap();
        let text = text.as_str().unwrap_or_default().to_owned();
        if text.contains(wanted) {
            return text;
        }
        assert!(Instant::now() < until, "{element} does not show {wanted:?}: {text:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// The one-time link to the first node's console.
fn link(cluster: &Cluster) -> String {
    let asked = Command::new(env!("CARGO_BIN_EXE_botmesh"))
        .args(["console", "--cluster", &cluster.nodes[0].cluster.to_string(), "--secret-file"])
        .arg(cluster.root().join("secret"))
        .output()
        .unwrap();
    String::from_utf8(asked.stdout).unwrap().trim().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l2_the_console_shows_a_group_and_kills_a_node_on_demand() {
    let test = "l2_the_console_shows_a_group_and_kills_a_node_on_demand";
    let Some(driver) = Driver::start(test).await else { return };
    let mut options = Options::nodes(3).lease("2s").program(example("poisonous"));
    // As `up` starts them; here the test starts a node again.
    options.args.push("--under-up".to_owned());
    let mut cluster = Cluster::start_prepared(&options, Arena::enter().await, |_| {}).await;
    let link = link(&cluster);
    let page = driver.browser().await;
    page.goto(&link).await.unwrap();
    let nodes = shows(&page, "#nodes", "n3").await;
    assert!(nodes.contains("n1") && nodes.contains("leader"), "{nodes}");
    shows(&page, "#state", "tolerates 1 more failure").await;

    // The link is spent, and without what it was changed for there is nothing to see.
    let client = reqwest::Client::builder().redirect(reqwest::redirect::Policy::none()).build();
    let client = client.unwrap();
    let again = client.get(&link).send().await.unwrap();
    assert!(again.status() == 200 && !again.headers().contains_key("set-cookie"), "{again:?}");
    let base = cluster.nodes[0].base();
    for path in ["/console/state", "/bot/dead", "/cluster/status"] {
        assert_eq!(client.get(format!("{base}{path}")).send().await.unwrap().status(), 401);
    }
    // Another site can make the browser post, but not with the page's header.
    let cookie = page.get_named_cookie("botmesh_console").await.unwrap();
    let cookie = format!("{}={}", cookie.name(), cookie.value());
    let posted =
        client.post(format!("{base}/cluster/yield-leader")).header("cookie", &cookie).body("{}");
    assert_eq!(posted.send().await.unwrap().status(), 401);
    // It may not read what was said.
    let kept = client.get(format!("{base}/bot/chat?key=demo:ann&all=1")).header("cookie", &cookie);
    assert_eq!(kept.send().await.unwrap().status(), 401);

    let demo = Demo::new(cluster.public());
    for n in 0..4 {
        demo.post(0, &format!("m{n}"), "busy", "slow").await;
    }
    shows(&page, "#chats", "demo:busy").await;
    shows(&page, "#work", "messages/s in the last minute").await;
    // The screenshot in the README.
    page.set_window_size(1_240, 760).await.unwrap();
    let picture = page.screenshot().await.unwrap();
    std::fs::write(concat!(env!("CARGO_TARGET_TMPDIR"), "/console.png"), picture).unwrap();
    let kill = page.find(Locator::Css("button[aria-label='Kill n3']")).await.unwrap();
    kill.click().await.unwrap();
    cluster.nodes[2].wait_ended(PATIENCE).await;
    shows(&page, "#events", "n3 is unreachable").await;
    shows(&page, "#nodes", "unreachable").await;
    shows(&page, "#state", "tolerates 0 more failures").await;
    cluster.restart(2).await;
    shows(&page, "#events", "n3 is up").await;
    // On a phone the page is no wider than the screen.
    page.set_window_size(390, 800).await.unwrap();
    let fits = "return document.documentElement.scrollWidth <= window.innerWidth;";
    assert_eq!(page.execute(fits, vec![]).await.unwrap(), true);
    page.close().await.unwrap();
}

async fn press(page: &Client, key: Key) {
    let (keys, value) = (KeyActions::new("keys".to_owned()), key.into());
    page.perform_actions(keys.then(KeyAction::Down { value }).then(KeyAction::Up { value }))
        .await
        .unwrap();
}

/// Presses Tab until this button in the row of this chat has the focus.
async fn tab_to(page: &Client, button: &str, chat: &str) {
    let script = "const it = document.activeElement; return [it.textContent, it.closest('tr')?.cells[0].textContent];";
    for _ in 0..50 {
        press(page, Key::Tab).await;
        if page.execute(script, vec![]).await.unwrap() == json!([button, chat]) {
            return;
        }
    }
    panic!("Tab does not reach {button:?} of {chat}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l2_dead_letters_are_dropped_and_sent_again_by_keyboard() {
    let test = "l2_dead_letters_are_dropped_and_sent_again_by_keyboard";
    let Some(driver) = Driver::start(test).await else { return };
    let (api, dir) = (BotApi::start().await, tempfile::tempdir().unwrap());
    let file = dir.path().join("botmesh.toml");
    let provider = format!("[providers.telegram]\ntoken = {TOKEN:?}\nbase_url = {:?}\n", api.url);
    std::fs::write(&file, provider).unwrap();
    let mut options = Options::nodes(1);
    options.env.push(("BOTMESH_CONFIG".to_owned(), file.display().to_string()));
    let cluster = Cluster::start(options).await;
    let page = driver.browser().await;
    page.goto(&link(&cluster)).await.unwrap();
    let refuse = async |chat| {
        api.fail_next(400, "Bad Request: chat not found", json!({}));
        api.says(chat, "hi");
        shows(&page, "#dead", &format!("telegram:{chat}")).await;
    };
    refuse(7).await;
    tab_to(&page, "Discard", "telegram:7").await;
    // The table changes under the focus.
    refuse(8).await;
    press(&page, Key::Enter).await;
    tab_to(&page, "Retry", "telegram:8").await;
    press(&page, Key::Enter).await;
    shows(&page, "#dead", "No dead letters").await;
    let until = Instant::now() + PATIENCE;
    while api.sent_to(8) != ["echo: hi"] {
        assert!(Instant::now() < until, "{:?}", api.sent_to(8));
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(api.sent_to(7), [""; 0]);
    page.close().await.unwrap();
}

/// A node that reaches no other, as the test has it.
#[derive(Default)]
struct Alone {
    fails: bool,
    /// Number, time and text of each event.
    events: Vec<(u64, u64, &'static str)>,
}

type Node = Arc<Mutex<Alone>>;

async fn status(State(node): State<Node>) -> (StatusCode, Json<Value>) {
    if node.lock().fails {
        let answer = json!({ "message": "out of order" });
        return (StatusCode::SERVICE_UNAVAILABLE, Json(answer));
    }
    let own = json!({
        "id": 1, "name": "n1", "role": "follower", "address": "here", "reachable": true,
    });
    let status = json!({
        "name": "n1", "cluster_id": "g", "term": 3, "leader": null, "committed": 7, "applied": 7,
        "nodes": [own], "sessions": [], "leads": [],
    });
    (StatusCode::OK, Json(status))
}

async fn state(State(node): State<Node>, Query(asked): Query<HashMap<String, u64>>) -> Json<Value> {
    let mut events = node.lock().events.clone();
    events.retain(|(number, ..)| *number > asked["after"]);
    let events: Vec<Value> = events
        .into_iter()
        .map(|(number, at_ms, what)| json!({ "number": number, "at_ms": at_ms, "what": what }))
        .collect();
    Json(json!({ "events": events, "chats": [], "activity": [], "can_kill": false }))
}

/// What the page lists, the newest first.
async fn listed(page: &Client) -> Vec<String> {
    let script = "return [...document.querySelectorAll('#events li')].map((item) => \
                  item.childNodes[1].textContent);";
    serde_json::from_value(page.execute(script, vec![]).await.unwrap()).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l2_the_console_shows_a_node_without_its_group_and_no_event_twice() {
    let test = "l2_the_console_shows_a_node_without_its_group_and_no_event_twice";
    let Some(driver) = Driver::start(test).await else { return };
    let node = Node::default();
    node.lock().events = vec![(1, 1_000, "one"), (2, 2_000, "two")];
    let app = Router::new()
        .route("/console", get(Html(include_str!("../../src/http/console/page.html"))))
        .route("/cluster/status", get(status))
        .route("/console/state", get(state))
        // Only a majority could answer.
        .route("/bot/dead", get(std::future::pending::<&'static str>))
        .with_state(node.clone());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/console", listener.local_addr().unwrap());
    tokio::spawn(async move { axum::serve(listener, app).await });
    let page = driver.browser().await;
    page.goto(&url).await.unwrap();
    shows(&page, "#state", "no leader").await;
    shows(&page, "#events", "two").await;

    // After a failure it goes on where it was.
    node.lock().fails = true;
    shows(&page, "#state", "out of order").await;
    node.lock().events.push((3, 3_000, "three"));
    node.lock().fails = false;
    shows(&page, "#events", "three").await;
    assert_eq!(listed(&page).await, ["three", "two", "one"]);

    // A node that was started again counts from one.
    node.lock().events = vec![(1, 4_000, "four"), (2, 5_000, "five"), (3, 6_000, "six")];
    shows(&page, "#events", "six").await;
    assert_eq!(listed(&page).await, ["six", "five", "four", "three", "two", "one"]);
    page.close().await.unwrap();
}
