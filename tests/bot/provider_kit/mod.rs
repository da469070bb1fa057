//! A provider for an invented platform, built from the public API alone.

mod acme;
mod planted;
mod server;

use std::time::Duration;

use axum::http::HeaderMap;
use botmesh::bot::{Bot, Coordination, Route};
use botmesh::markup;
use botmesh::provider::api_client::{ApiClient, Method, Payload};
use botmesh::provider::{FileError, SendError, conformance};
use botmesh::testing::MemoryHub;
use botmesh::types::ChatKey;
use serde_json::json;
use tokio::net::TcpListener;

use acme::Acme;
use server::{Server, TOKEN};

const TIMEOUT: Duration = Duration::from_secs(60);

fn lobby() -> ChatKey {
    ChatKey::new("acme", "lobby")
}

#[test]
fn pk1_the_guide_shows_the_tested_provider() {
    let guide = include_str!("../../../docs/guide/writing-a-provider.md");
    let (_purpose, code) = include_str!("acme.rs").split_once("\n\n").unwrap();
    assert!(guide.contains(code), "copy tests/bot/provider_kit/acme.rs into the guide");
}

#[tokio::test]
async fn pk1_an_outside_provider_passes_the_conformance_suite() {
    let server = Server::start().await;
    let acme = Acme::new(&server.url, TOKEN);
    conformance::provider(&acme, &[]).await;
    conformance::content(&acme, &lobby(), async || server.chat.borrow().shown()).await;
}

#[tokio::test]
async fn pk1_a_bot_answers_through_an_outside_provider() {
    let (hub, server) = (MemoryHub::new(), Server::start().await);
    let store = hub.store(MemoryHub::default_prefix());
    let bot = Bot::builder()
        .coordination(Coordination::new(store.coordinator(Default::default())))
        .store(store)
        .provider(Acme::new(&server.url, TOKEN))
        .on(Route::Any, async |ctx| {
            let message = ctx.message();
            let text = message.choice().map_or(message.text.clone(), |choice| choice.id);
            ctx.reply(markup!("**Got** {}", text)).await?;
            Ok(())
        });
    let bot = bot.build().await.unwrap();
    bot.start().await.unwrap();
    let hello = json!({ "id": "1", "chat": "lobby", "text": "<i>hello" });
    let tap = json!({ "id": "2", "chat": "lobby", "text": "Yes", "button": "accept" });
    server.chat.send_modify(|chat| chat.updates.extend([hello.clone(), json!(7), hello, tap]));
    let mut changes = server.chat.subscribe();
    let answered = changes.wait_for(|chat| chat.shown().concat().contains("accept"));
    let shown = tokio::time::timeout(TIMEOUT, answered).await.unwrap().unwrap().shown();
    assert_eq!(shown.len(), 2, "{shown:?}");
    assert!(shown[0].contains("<strong>Got</strong> &lt;i&gt;hello"), "{shown:?}");
    bot.stop().await.unwrap();
}

#[tokio::test]
async fn pk1_the_client_encodes_bodies_and_limits_downloads() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let echo = async |headers: HeaderMap, body: String| {
        let content_type = headers.get("content-type").map_or("none", |it| it.to_str().unwrap());
        ([("x-type", content_type.to_owned())], format!("<{body}>"))
    };
    let app = axum::Router::new().fallback(echo);
    let server = tokio::spawn(async move { axum::serve(listener, app).await });
    let (client, value) = (ApiClient::new(), json!({ "a": 1 }));
    let form = Payload::UrlEncoded(&[("a b", "1&2=+ü"), ("c", "")]);
    for (payload, content_type, body) in [
        (Payload::Nothing, "none", "<>"),
        (Payload::Json(&value), "application/json", r#"<{"a":1}>"#),
        (form, "application/x-www-form-urlencoded", "<a%20b=1%262%3D%2B%C3%BC&c=>"),
        (Payload::Raw { content_type: "text/csv", bytes: "a;b".into() }, "text/csv", "<a;b>"),
    ] {
        let response = client.call(Method::PUT, &url, &[], payload, TIMEOUT).await.unwrap();
        assert_eq!(response.header("X-Type"), Some(content_type));
        assert_eq!(response.body, body);
    }
    assert_eq!(client.load(&url, &[], 2).await.unwrap(), "<>");
    assert_eq!(client.load(&url, &[], 1).await, Err(FileError::TooLarge { max: 1 }));
    server.abort();
}

#[tokio::test]
async fn pk1_the_client_tells_an_unsent_request_from_a_lost_response() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/secret", listener.local_addr().unwrap());
    let client = ApiClient::new();
    let call = client.call(Method::POST, &url, &[], Payload::Nothing, TIMEOUT);
    let hang_up = async { listener.accept().await.unwrap().0.readable().await.unwrap() };
    let lost = SendError::from(tokio::join!(call, hang_up).0.unwrap_err());
    assert!(matches!(lost, SendError::OutcomeUnknown { .. }), "{lost}");
    let headers = [("authorization", "Bearer secret\n")];
    let call = client.call(Method::POST, &url, &headers, Payload::Nothing, TIMEOUT);
    let unsent = SendError::from(call.await.unwrap_err());
    assert!(matches!(unsent, SendError::Transport { .. }), "{unsent}");
    assert!(!format!("{lost} {unsent}").contains("secret"));
}
