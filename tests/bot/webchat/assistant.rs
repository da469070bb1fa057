//! Streamed answers, uploads and embedding in a browser.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::response::Html;
use botmesh::bot::{Bot, Coordination, Flow, FlowId, Route};
use botmesh::coordinator::CoordinatorOptions;
use botmesh::group::MemoryHub;
use botmesh::provider::ChatAccess;
use botmesh::provider::webchat::{ChatPage, Webchat};
use botmesh::{Convo, Next, Result, steps};
use fantoccini::key::Key;
use fantoccini::{Client, Locator};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::{Mutex, mpsc};

use super::{Driver, PATIENCE, connected, group_with_lease, node_of, reply, say, shown, texts};

steps! { enum At { Confirm } }
const REFUND: FlowId<()> = FlowId::new("refund");

async fn refund(_: At, c: &mut Convo<()>) -> Result<Next<At>> {
    c.ask("Refund?").confirm().await?;
    c.say("Noted.").await?;
    c.end()
}

async fn serve(app: axum::Router) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move { axum::serve(listener, app).await });
    port
}

/// Starts a bot that answers "ask" with what the returned channel sends.
async fn assistant(page: ChatPage) -> (Bot, mpsc::UnboundedSender<String>) {
    let (model, tokens) = mpsc::unbounded_channel::<String>();
    let tokens = Arc::new(Mutex::new(tokens));
    let store = MemoryHub::new().store(MemoryHub::default_prefix());
    let bot = Bot::builder()
        .provider(Webchat::with_access(ChatAccess::Signed))
        .chat_page(page)
        .coordination(Coordination::new(store.coordinator(CoordinatorOptions::default())))
        .store(store)
        .flow(Flow::new(REFUND, refund).persistent())
        .on("refund", async |ctx| Ok(ctx.enter(REFUND, ()).await?))
        .on("ask", async move |ctx| {
            let tokens = futures_util::stream::unfold(tokens.clone(), |tokens| async move {
                let token = tokens.lock().await.recv().await?;
                Some((Ok::<_, Infallible>(token), tokens))
            });
            ctx.stream("answer", async |_| Ok::<_, Infallible>(tokens)).await?;
            Ok(())
        })
        .on(Route::Any, async |ctx| {
            let file = ctx.media(1_024).await.map(|bytes| format!("{} bytes", bytes.len()));
            Ok(ctx.reply(file.unwrap_or_else(|_| format!("echo: {}", ctx.text()))).await?)
        });
    let bot = bot.build().await.unwrap();
    bot.start().await.unwrap();
    (bot, model)
}

/// Evaluates an expression, in which `q` and `all` select elements.
async fn eval(page: &Client, expression: &str) -> Value {
    let script = format!(
        "const q = (css) => document.querySelector(css), \
         all = (css) => [...document.querySelectorAll(css)]; return {expression};"
    );
    page.execute(&script, vec![]).await.unwrap()
}

async fn holds(page: &Client, condition: &str) -> bool {
    eval(page, &format!("Boolean({condition})")).await == true
}

async fn until(page: &Client, condition: &str) {
    let deadline = Instant::now() + PATIENCE;
    while !holds(page, condition).await {
        let is_late = Instant::now() > deadline;
        assert!(!is_late, "{condition}: {}", eval(page, "document.body.innerText").await);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn type_into(page: &Client, css: &str, keys: &str) {
    page.find(Locator::Css(css)).await.unwrap().send_keys(keys).await.unwrap();
}

fn phone(touch: bool) -> Value {
    let metrics = json!({ "width": 360, "height": 640, "pixelRatio": 1, "touch": touch });
    json!({ "mobileEmulation": { "deviceMetrics": metrics } })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ap9_the_page_works_at_phone_width() {
    let Some(driver) = Driver::start("ap9_the_page_works_at_phone_width").await else { return };
    let (bot, model) = assistant(ChatPage::new().title("Kettle Shop").uploads(16)).await;
    let page = driver.browser_with(phone(false)).await;
    page.goto(&format!("http://127.0.0.1:{}/", serve(bot.router()).await)).await.unwrap();
    connected(&page).await;
    assert_eq!(page.title().await.unwrap(), "Kettle Shop");

    // Enter sends, unless Shift is held or it ends a composition.
    type_into(&page, "#text", &format!("one{}{}{}two", Key::Shift, Key::Enter, Key::Null)).await;
    let composing = "new KeyboardEvent('keydown', { key: 'Enter', isComposing: true })";
    eval(&page, &format!("q('#text').dispatchEvent({composing})")).await;
    assert_eq!(eval(&page, "q('#text').value").await, "one\ntwo");
    type_into(&page, "#text", &Key::Enter).await;
    assert_eq!(reply(&page, 1).await, "echo: one\ntwo");

    let folder = tempfile::tempdir().unwrap();
    for (name, bytes, shows) in [
        ("large.txt", 17, "q('#problem').textContent.includes('too large')"),
        ("small.txt", 16, "q('#attached').textContent.includes('small.txt')"),
    ] {
        let path = folder.path().join(name);
        std::fs::write(&path, "x".repeat(bytes)).unwrap();
        type_into(&page, "#file", path.to_str().unwrap()).await;
        until(&page, shows).await;
    }
    say(&page, "receipt").await;
    assert_eq!(reply(&page, 2).await, "16 bytes");

    // A typed answer disables the question's buttons.
    say(&page, "refund").await;
    until(&page, "all('.choices button:enabled').length === 2").await;
    say(&page, "no").await;
    assert_eq!(reply(&page, 4).await, "Noted.");
    until(&page, "all('.choices button:disabled').length === 2").await;

    say(&page, "ask").await;
    let wide = "wide_".repeat(30);
    let markdown = format!(
        "<img src=x onerror=\"document.title='injected'\">\n\n[a](javascript:alert(1)) \
         ![b](https://x.example/b.png)\n\n```\n{wide}\n```\n\n| a | b |\n|---|---|\n| {wide} | c |\n\nمرحبا\n\n"
    );
    model.send(markdown + "**Half").unwrap();
    let half = "q('[aria-busy] strong')?.textContent === 'Half'";
    until(&page, half).await;
    for condition in [
        "document.title === 'Kettle Shop' && !q('#log img, #log [href^=javascript]')",
        "innerWidth === 360 && q('#scroll').scrollWidth <= 360",
        "all('pre, table').filter((one) => one.scrollWidth > one.clientWidth).length === 2",
        "q('[aria-busy] p:dir(rtl)').textContent === 'مرحبا'",
        "!q('#announce').textContent.includes('Half') && !q('#log').closest('[aria-live]')",
    ] {
        assert!(holds(&page, condition).await, "{condition}");
    }

    // Both sides come from the server after a reload, also in mid-answer.
    say(&page, "later").await;
    until(&page, "!q('[data-state=sending]')").await;
    let bubbles = "all('#log > li').map((item) => item.textContent)";
    let before = eval(&page, bubbles).await;
    eval(&page, "sessionStorage.clear()").await;
    page.refresh().await.unwrap();
    until(&page, half).await;
    assert_eq!(eval(&page, bubbles).await, before);
    assert!(holds(&page, "all('.choices button:disabled').length === 2").await);

    // New text does not move a reader who has scrolled up.
    until(&page, "q('#scroll').scrollTop > 0").await;
    eval(&page, "(q('#scroll').scrollTop = 0, window.bubble = q('[aria-busy]'), null)").await;
    model.send(format!("**{}End", " and more\n\n".repeat(5))).unwrap();
    until(&page, "bubble.textContent.includes('End') && !q('#latest').hidden").await;
    assert_eq!(eval(&page, "q('#scroll').scrollTop").await, 0);

    page.find(Locator::Css("#stop")).await.unwrap().click().await.unwrap();
    until(&page, "q('#log > :last-child').textContent.includes('echo: later')").await;
    let stopped = "bubble === all('#log > li').at(-3) && bubble.dataset.number === '5' \
                   && q('#stop').hidden && q('#announce').textContent.includes('End')";
    assert!(holds(&page, stopped).await);
    page.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ap2_after_a_kill_or_a_hang_another_node_finishes_the_same_bubble() {
    let test = "ap2_after_a_kill_or_a_hang_another_node_finishes_the_same_bubble";
    let Some(driver) = Driver::start(test).await else { return };
    // A short lease can expire on a busy machine. A stop between two attempts would then keep no text.
    let mut cluster = group_with_lease("10s").await;
    let page = driver.browser().await;
    let home = cluster.nodes[0].public_base();
    page.goto(&format!("{home}/chat?chat=ann")).await.unwrap();
    connected(&page).await;
    say(&page, "/stream").await;
    // The answer starts with the id of the process that writes it. That is usually the page's own node.
    until(&page, "q('[aria-busy] strong')").await;
    let writer = "(window.bubble = q('[aria-busy]')).querySelector('strong').textContent";
    let pid: u32 = eval(&page, writer).await.as_str().unwrap().parse().unwrap();
    let killed = cluster.nodes.iter().position(|node| node.pid() == pid).unwrap();
    cluster.nodes[killed].kill();
    let is_replaced =
        format!("Number(bubble.querySelector('strong')?.textContent ?? {pid}) !== {pid}");
    until(&page, &format!("bubble.isConnected && {is_replaced}")).await;
    assert_ne!(node_of(&page).await, cluster.nodes[killed].public_base());

    // On a slow machine, the answer may be complete by now.
    eval(&page, "q('#stop').click()").await;
    until(&page, "bubble.dataset.number === '1' && all('#log > li').length === 2").await;

    // The page leaves a node that hangs. Its clock is held back, so that no missed ping or timeout is the reason.
    cluster.restart(killed).await;
    cluster.wait_settled().await;
    let current = connected(&page).await;
    let hung = cluster.nodes.iter().find(|node| node.public_base() == current).unwrap();
    let slowed = "(window.wait = setTimeout, setTimeout = (run, ms) => wait(run, ms < 5000 ? ms : 1e6), \
                  window.now = Date.now, Date.now = () => Math.min(now(), heard + 10000), null)";
    eval(&page, slowed).await;
    hung.signal(rustix::process::Signal::STOP);
    say(&page, "hello").await;
    until(&page, "q('#log > :last-child').textContent === 'Bot: echo: hello'").await;
    assert_ne!(node_of(&page).await, current);
    page.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ap8_an_embedded_page_keeps_its_chat_without_storage_of_its_own() {
    let test = "ap8_an_embedded_page_keeps_its_chat_without_storage_of_its_own";
    let Some(driver) = Driver::start(test).await else { return };
    let (bot, _model) = assistant(ChatPage::new()).await;
    let script = format!("http://127.0.0.1:{}/webchat/embed.js", serve(bot.router()).await);
    let html = format!(
        "<!doctype html><meta name=viewport content='width=device-width'><script src='{script}' async></script>"
    );
    let site = serve(axum::Router::new().fallback(async move || Html(html))).await;
    let mut options = phone(true);
    let blocked = json!({ "http://127.0.0.1,*": { "setting": 2 } });
    options["prefs"] = json!({ "profile.content_settings.exceptions.cookies": blocked });
    let page = driver.browser_with(options).await;
    let open = async || {
        page.goto(&format!("http://localhost:{site}/")).await.unwrap();
        until(&page, "q('#botmesh-button')").await;
        eval(&page, "q('#botmesh-button').click()").await;
        assert_eq!(eval(&page, "q('#botmesh-frame').offsetWidth").await, 360);
        page.find(Locator::Css("#botmesh-frame")).await.unwrap().enter_frame().await.unwrap();
        until(&page, "q('#state')?.dataset.state === 'open'").await;
    };
    open().await;
    let is_blocked = "(() => { try { return !localStorage } catch { return true } })()";
    assert!(holds(&page, is_blocked).await);
    eval(&page, "(q('#text').value = 'hi', q('#send').click())").await;
    assert_eq!(reply(&page, 1).await, "echo: hi");

    open().await;
    reply(&page, 1).await;
    assert_eq!(shown(&page).await, texts(&[("own", "hi"), ("reply", "echo: hi")]));
    eval(&page, "q('#close').click()").await;
    page.enter_parent_frame().await.unwrap();
    until(&page, "document.activeElement.id === 'botmesh-button' && !q('iframe').offsetWidth")
        .await;
    page.close().await.unwrap();
}
