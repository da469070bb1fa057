//! More calls than the cluster listener has places for.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use serde_json::{Value, json};
use tower::ServiceExt;

use super::client::{Client, request};
use crate::group::MemoryHub;
use crate::http::cluster::{self, Parts, Probe};
use crate::http::coordination::Options;
use crate::http::metrics::Text;
use crate::raft::Secret;

struct Ready;

impl Probe for Ready {
    fn ready(&self) -> Result<(), String> {
        Ok(())
    }

    fn measure(&self, _: &mut Text) {}
}

#[tokio::test]
async fn m3_a_call_holds_its_place_until_it_is_answered_or_its_caller_goes() {
    let secret = Secret::random();
    let app = cluster::router(Parts {
        group: MemoryHub::new().as_group(),
        routes: Router::new(),
        probe: Arc::new(Ready),
        secret: secret.clone(),
        options: Options::default(),
        calls_max: 1,
    });
    let (client, bearer) = (Client::of(app.clone()), secret.bearer());
    let headers = [("authorization", bearer.as_str())];
    let post = async |path: &str, body: Value| client.with("POST", path, &headers, body).await;
    let lease = json!({ "lease_ms": 60_000 });
    let session = post("/v1/shop/sessions", lease.clone()).await.ok(201).number("session");
    let take = json!({ "session": session, "key": "web:ann", "wait_ms": 60_000 });
    post("/v1/shop/turns", take.clone()).await.ok(200);

    let waits = request("POST", "/v1/shop/turns", &headers, Body::from(take.to_string()));
    let waits = tokio::spawn(app.oneshot(waits));
    let scrape = async || client.call("GET", "/metrics", Value::Null).await.ok(200).text;
    while !scrape().await.contains("botmesh_tickets_waiting 1\n") {
        assert!(!waits.is_finished(), "it does not wait");
        tokio::task::yield_now().await;
    }
    let refused = post("/v1/shop/sessions", lease.clone()).await.expect(503, "overloaded");
    assert_eq!(refused.body["not_executed"], true);
    let figures = scrape().await;
    let counted = r#"{route="/v1/{prefix}/sessions",method="POST",status="503"} 1"#;
    assert!(figures.contains("botmesh_api_calls_in_flight 1\n"), "{figures}");
    assert!(figures.contains(counted), "{figures}");

    waits.abort();
    assert!(waits.await.unwrap_err().is_cancelled());
    post("/v1/shop/sessions", lease).await.ok(201);
}
