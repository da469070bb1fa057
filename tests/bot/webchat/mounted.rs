//! The chat page below a path of another program (guarantee L9).

use botmesh::bot::{Bot, Route};
use botmesh::provider::webchat::Webchat;
use tokio::net::TcpListener;

use super::{Driver, connected, reply, say};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn l9_the_chat_page_works_where_a_program_mounts_it() {
    let test = "l9_the_chat_page_works_where_a_program_mounts_it";
    let Some(driver) = Driver::start(test).await else { return };
    let bot = Bot::builder()
        .provider(Webchat)
        .on(Route::Any, async |ctx| Ok(ctx.reply(format!("echo: {}", ctx.text())).await?))
        .build()
        .await
        .unwrap();
    bot.start().await.unwrap();
    let app: axum::Router = axum::Router::new().nest("/bot", bot.router());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/bot?chat=ann", listener.local_addr().unwrap());
    tokio::spawn(async move { axum::serve(listener, app).await });
    let page = driver.browser().await;
    page.goto(&url).await.unwrap();
    connected(&page).await;
    say(&page, "hello").await;
    assert_eq!(reply(&page, 1).await, "echo: hello");
    page.close().await.unwrap();
    bot.stop().await.unwrap();
}
