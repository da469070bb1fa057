//! The chat page after a 429.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::extract::Request;
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn};
use axum::response::IntoResponse;
use botmesh::bot::{Bot, Route};
use botmesh::provider::webchat::Webchat;
use fantoccini::{Client, Locator};
use support::cluster::{Cluster, Options};

use super::{Driver, PATIENCE, connected, reply, say};

async fn shows(page: &Client, text: &str) {
    let notice = format!("//p[@id='limit'][contains(., '{text}')]");
    page.wait().at_most(PATIENCE).for_element(Locator::XPath(&notice)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pl7_the_page_shows_which_limit_it_is_waiting_for() {
    let Some(driver) = Driver::start("pl7_the_page_shows_which_limit").await else { return };
    let args = "--webchat=signed --chat-rate-limit=1/h --webchat-identity-limit=1/h --trusted-proxies=direct";
    let args = args.split(' ').map(str::to_owned).collect();
    let cluster = Cluster::start(Options { args, ..Options::nodes(1) }).await;
    let page = driver.browser().await;
    page.goto(&cluster.nodes[0].public_base()).await.unwrap();
    connected(&page).await;
    say(&page, "one").await;
    say(&page, "two").await;
    shows(&page, "you are sending messages too quickly").await;
    page.execute("localStorage.clear()", vec![]).await.unwrap();
    page.refresh().await.unwrap();
    shows(&page, "too many chats were started").await;
    page.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pl7_the_page_waits_as_long_as_a_proxy_specifies_and_then_sends_in_order() {
    let Some(driver) = Driver::start("pl7_the_page_waits").await else { return };
    let bot = Bot::builder().provider(Webchat);
    let bot = bot.on(Route::Any, async |ctx| Ok(ctx.reply(ctx.text().to_owned()).await?));
    let bot = bot.build().await.unwrap();
    bot.start().await.unwrap();
    let (is_open, posts) = (Arc::new(AtomicBool::new(false)), Arc::new(Mutex::new(Vec::new())));
    let (open, times) = (is_open.clone(), posts.clone());
    let proxy = from_fn(move |request: Request, next: Next| {
        let is_post = request.method() == "POST";
        times.lock().unwrap().extend(is_post.then(Instant::now));
        let passes = !is_post || open.load(Ordering::SeqCst);
        async move {
            let limit = (StatusCode::TOO_MANY_REQUESTS, [("retry-after", "2")], "<html>");
            if passes { next.run(request).await } else { limit.into_response() }
        }
    });
    let app: axum::Router = bot.router().layer(proxy);
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move { axum::serve(listener, app).await });
    let page = driver.browser().await;
    page.goto(&url).await.unwrap();
    connected(&page).await;
    say(&page, "one").await;
    say(&page, "two").await;
    shows(&page, "too many requests. Retrying in 2 s").await;
    is_open.store(true, Ordering::SeqCst);
    assert_eq!(reply(&page, 2).await, "two");
    let posts = posts.lock().unwrap().clone();
    assert!(posts[1] - posts[0] > Duration::from_millis(1_900));
    page.close().await.unwrap();
}
