//! The console in a real browser. `tests/operator/console.rs` tests its routes.

use std::process::Command;
use std::time::{Duration, Instant};

use fantoccini::actions::{InputSource, KeyAction, KeyActions};
use fantoccini::key::Key;
use fantoccini::{Client, Locator};
use serde_json::json;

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
fn link(cluster: &Cluster, flags: &[&str]) -> String {
    let asked = Command::new(env!("CARGO_BIN_EXE_botmesh"))
        .args(["console", "--cluster", &cluster.nodes[0].cluster.to_string(), "--secret-file"])
        .arg(cluster.root().join("secret"))
        .args(flags)
        .output()
        .unwrap();
    String::from_utf8(asked.stdout).unwrap().trim().to_owned()
}

/// Clicks in one step, because the page may replace an element at any time.
async fn click(page: &Client, element: &str) {
    let script = "const it = document.querySelector(arguments[0]); it?.click(); return it != null;";
    assert_eq!(page.execute(script, vec![element.into()]).await.unwrap(), true, "no {element}");
}

async fn count(page: &Client, elements: &str) -> usize {
    page.find_all(Locator::Css(elements)).await.unwrap().len()
}

/// Saves screenshots at desktop and phone width, and checks that nothing is cut off on the phone.
async fn check_layout(page: &Client, name: &str) {
    for (width, height, suffix) in [(390, 1_500, "-phone"), (1_240, 1_100, "")] {
        page.set_window_size(width, height).await.unwrap();
        let fits = "return [...document.querySelectorAll('main button, main td, input')]\
                    .every((it) => it.getBoundingClientRect().right <= innerWidth)\
                    && document.documentElement.scrollWidth <= innerWidth;";
        assert_eq!(page.execute(fits, vec![]).await.unwrap(), true, "{name} at {width} px");
        let path = format!("{}/{name}{suffix}.png", env!("CARGO_TARGET_TMPDIR"));
        std::fs::write(path, page.screenshot().await.unwrap()).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l2_cn7_the_console_explains_a_chat_and_kills_a_node_on_demand() {
    let test = "l2_cn7_the_console_explains_a_chat_and_kills_a_node_on_demand";
    let Some(driver) = Driver::start(test).await else { return };
    let mut options = Options::nodes(3).lease("60s").program(example("poisonous"));
    // As `up` starts them; here the test starts a node again.
    options.args.push("--under-up".to_owned());
    // Printing the backtrace of a handler's panic blocks a node for seconds.
    options.env.push(("RUST_BACKTRACE".to_owned(), "0".to_owned()));
    let mut cluster = Cluster::start_prepared(&options, Arena::enter().await, |_| {}).await;
    let link = link(&cluster, &[]);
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
    demo.post(1, "m4", "ann", "/lookup private words").await;
    demo.post(2, "m5", "bob", "/divide private words").await;
    demo.post(2, "m6", "<i>eve</i> & 100%", "/book").await;
    shows(&page, "#problems", "the CRM has no entry").await;
    shows(&page, "#dead", "division by zero").await;
    shows(&page, "#messages-chart", "30 min").await;
    // `console.png` is the screenshot in the documentation.
    check_layout(&page, "console").await;

    let query = page.find(Locator::Css("#query")).await.unwrap();
    query.send_keys(&format!("<I>eve{}", Key::Enter)).await.unwrap();
    shows(&page, "#progress", "1 chat matches").await;
    click(&page, "#results a").await;
    shows(&page, "#diagnosis", "flow booking is waiting for the user").await;
    page.refresh().await.unwrap();
    shows(&page, "#timers", "departure").await;
    shows(&page, "#calls", "reserve").await;
    check_layout(&page, "console-chat").await;
    assert!(!shows(&page, "body", "").await.contains("private"));
    assert_eq!(count(&page, "main i").await, 0);

    // The page polls as soon as its tab becomes visible, but not if it becomes hidden.
    let polls = "const done = arguments[0], original = fetch;
        const setHidden = (value) => {
            Object.defineProperty(document, 'hidden', { value, configurable: true });
            document.dispatchEvent(new Event('visibilitychange'));
        };
        window.fetch = (path, options) => {
            if (path === '/console/overview') done(document.hidden);
            return original(path, options);
        };
        setHidden(true);
        setTimeout(() => setHidden(false), 500);";
    assert_eq!(page.execute_async(polls, vec![]).await.unwrap(), false);

    click(&page, "h1 a").await;
    shows(&page, "#nodes", "Kill").await;
    click(&page, "button[aria-label=\"Kill n2\"]").await;
    shows(&page, "#question", "Kill the process of n2?").await;
    page.find(Locator::Css("#cancel")).await.unwrap().click().await.unwrap();
    click(&page, "button[aria-label=\"Kill n3\"]").await;
    shows(&page, "#question", "Kill the process of n3?").await;
    page.find(Locator::Css("#proceed")).await.unwrap().click().await.unwrap();
    cluster.nodes[2].wait_ended(PATIENCE).await;
    shows(&page, "#events", "n3 is unreachable").await;
    shows(&page, "#problems", "n3 is unreachable").await;
    shows(&page, "#state", "tolerates 0 more failures").await;
    assert!(cluster.nodes[1].ended().is_none(), "that kill was canceled");

    page.goto(&self::link(&cluster, &["--read-only"])).await.unwrap();
    shows(&page, "#dead", "division by zero").await;
    assert_eq!(count(&page, "#overview-view button, #read-only[hidden]").await, 0);

    // Without its node, the page marks what it shows as old.
    cluster.nodes[0].kill();
    shows(&page, "#state", "this node is unreachable").await;
    assert_eq!(count(&page, "body.stale").await, 1);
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
    page.goto(&link(&cluster, &[])).await.unwrap();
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
    shows(&page, "#question", "Discard this reply in telegram:7?").await;
    press(&page, Key::Tab).await;
    press(&page, Key::Enter).await;
    let until = Instant::now() + PATIENCE;
    while shows(&page, "#dead", "").await.contains("telegram:7") {
        assert!(Instant::now() < until, "the reply was not discarded");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ot5_the_console_ends_a_stuck_turn() {
    let Some(driver) = Driver::start("ot5_the_console_ends_a_stuck_turn").await else { return };
    let cluster = Cluster::start(Options::nodes(1).program(example("poisonous"))).await;
    Demo::new(cluster.public()).post(0, "m", "ann", "/charge").await;
    let page = driver.browser().await;
    page.goto(&(link(&cluster, &[]) + "#chat=demo:ann")).await.unwrap();
    shows(&page, "#queue", "End turn").await;
    click(&page, "#queue button").await;
    shows(&page, "#question", "dead letter").await;
    click(&page, "#proceed").await;
    shows(&page, "#chat-dead", "operator").await;
    shows(&page, "#queue", "No messages are waiting").await;
    page.close().await.unwrap();
}
