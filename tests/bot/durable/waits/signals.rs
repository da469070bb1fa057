//! Signals, from a handle and over HTTP.

use axum::Router;
use axum::body::Body;
use axum::http::Request;
use botmesh::bot::{BotBuilder, Convo, Flow, Next, Result, Route, SignalError};
use botmesh::provider::DeliverError;
use botmesh::testing::{MemoryHub, ScriptedProvider};
use botmesh::types::{ChatKey, Message};
use serde_json::{Value, json};
use tower::ServiceExt;

use super::{At, FLOW, Rig, SECOND, ann, bot_with, idle};

async fn refund(_: At, c: &mut Convo<()>) -> Result<Next<At>> {
    let amount = c.ask("Amount?").await?;
    let approved = c.wait_for::<bool>("approved").within(60 * SECOND).await?;
    let account = c.ask(format!("{approved:?}. Account?")).await?;
    c.say(format!("{amount} {approved:?} {account}")).await?;
    c.end()
}

fn bot() -> BotBuilder {
    bot_with(Flow::new(FLOW, refund))
}

fn declaring() -> BotBuilder {
    bot_with(Flow::new(FLOW, refund).signal::<bool>("approved"))
}

impl Rig {
    async fn signal(&self, name: &str, value: Value) -> Result<(), SignalError> {
        let sent = self.bot().handle().signal(&ann(), name, value).await;
        idle().await;
        sent
    }

    async fn waiting(bot: BotBuilder) -> Self {
        let mut rig = Self::start(bot).await;
        rig.say("start", &["Amount?"]).await;
        rig.say("20", &[]).await;
        rig
    }
}

#[tokio::test(start_paused = true)]
async fn ds1_a_signal_or_its_timeout_resumes_the_step_and_is_replayed() {
    for (restarts, is_sent) in [(false, true), (true, true), (true, false)] {
        let mut rig = Rig::waiting(bot()).await;
        if restarts {
            rig.deploy(bot()).await;
        }
        rig.say("hello?", &["Routed."]).await;
        let result = if is_sent { "Some(true)" } else { "None" };
        if is_sent {
            rig.signal("approved", json!(true)).await.unwrap();
        }
        rig.after(if is_sent { 0 } else { 60 }, &[&format!("{result}. Account?")]).await;
        rig.deploy(bot()).await;
        rig.say("DE1", &[&format!("20 {result} DE1")]).await;
        rig.after(70, &[]).await;
        assert_eq!(rig.errors(), [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn ds1_a_signal_during_a_handoff_is_received_when_the_handoff_ends() {
    let mut rig = Rig::waiting(bot().on(Route::WithPerson, async |_| Ok(()))).await;
    rig.bot().handle().hand_to_person(&ann()).await.unwrap();
    rig.signal("approved", json!(false)).await.unwrap();
    rig.after(100, &[]).await;
    rig.bot().handle().hand_back(&ann()).await.unwrap();
    rig.after(0, &["Some(false). Account?"]).await;
}

#[tokio::test(start_paused = true)]
async fn ds2_a_signal_before_the_wait_is_stored() {
    for restarts in [false, true] {
        let mut rig = Rig::start(bot()).await;
        rig.say("start", &["Amount?"]).await;
        if restarts {
            rig.deploy(bot()).await;
        }
        rig.signal("approved", json!(true)).await.unwrap();
        rig.deploy(bot()).await;
        rig.say("20", &["Some(true). Account?"]).await;
        assert_eq!(rig.errors(), [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn ds3_a_signal_never_reaches_a_later_conversation() {
    let slow = bot().on(Route::command("slow").anywhere(), async |_| {
        tokio::time::sleep(SECOND).await;
        Ok(())
    });
    let mut rig = Rig::start(slow).await;
    rig.say("start", &["Amount?"]).await;
    let first = rig.checkpoint().await.unwrap()["conversation"].as_str().unwrap().to_owned();
    // One signal is pending when the conversation ends, and one is queued behind the next conversation.
    let handle = rig.bot().handle();
    handle.signal(&ann(), "approved", true).key("k").conversation(&first).await.unwrap();
    for text in ["/slow", "cancel", "start", "500"] {
        rig.user().says(text).await;
    }
    rig.signal("approved", json!(true)).await.unwrap();
    tokio::time::sleep(2 * SECOND).await;
    rig.after(0, &["Amount?", "Canceled.", "Amount?"]).await;
    assert_eq!(rig.errors().iter().filter(|error| error.contains("\"approved\"")).count(), 2);

    handle.signal(&ann(), "approved", true).key("k").await.unwrap();
    let late = handle.signal(&ann(), "approved", true).conversation(first).await;
    assert!(matches!(late, Err(SignalError::NoConversation { .. })), "{late:?}");
    rig.after(60, &["None. Account?"]).await;
}

#[tokio::test(start_paused = true)]
async fn ds4_invalid_signals_get_errors_that_name_them() {
    let rig = Rig::waiting(declaring()).await;
    let deep = (0..100).fold(json!(1), |inner, _| json!([inner]));
    let stranger = ChatKey::new("x", "bob");
    let errors = [
        rig.bot().handle().signal(&stranger, "approved", true).await,
        rig.signal("approved", json!("yes")).await,
        rig.signal("approved", json!("x".repeat(20_000))).await,
        rig.signal("approved", deep).await,
        rig.bot().handle().signal(&ann(), "approved", true).key("").await,
    ];
    let errors = errors.map(|sent| sent.unwrap_err());
    assert!(errors.iter().all(|error| error.to_string().contains("\"approved\"")), "{errors:?}");
    use SignalError::{Invalid, NoConversation, TooLarge, TooMany, Unsupported, WrongType};
    assert!(matches!(
        errors,
        [NoConversation { .. }, WrongType { .. }, TooLarge { .. }, Invalid { .. }, Invalid { .. }]
    ));
    for n in 0..16 {
        rig.signal("other", json!(n)).await.unwrap();
    }
    assert!(matches!(rig.signal("other", json!(16)).await, Err(TooMany { max: 16, .. })));
    rig.signal("approved", json!(true)).await.unwrap();

    let mut old = Rig::start_on(MemoryHub::before_upgrade, bot()).await;
    old.say("start", &["Amount?"]).await;
    assert!(matches!(old.signal("approved", json!(true)).await, Err(Unsupported { .. })));
    old.say("20", &[]).await;
    assert!(old.errors()[0].contains("finish the upgrade"), "{:?}", old.errors());
}

#[tokio::test(start_paused = true)]
async fn ds4_an_undeclared_signal_of_the_wrong_type_is_reported_and_the_wait_continues() {
    let mut rig = Rig::waiting(bot()).await;
    rig.pass(30).await;
    rig.signal("approved", json!("yes")).await.unwrap();
    let [error] = &rig.errors()[..] else { panic!("{:?}", rig.errors()) };
    assert!(error.contains("\"approved\" is not a valid bool"), "{error}");
    rig.after(29, &[]).await;
    rig.after(1, &["None. Account?"]).await;
}

async fn post(app: &Router, authorization: &str, body: impl Into<Body>) -> (u16, Value) {
    let request = Request::post("/signals/approved")
        .header("authorization", authorization)
        .header("idempotency-key", "evt_1");
    let response = app.clone().oneshot(request.body(body.into()).unwrap()).await.unwrap();
    let status = response.status().as_u16();
    let body = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
    (status, serde_json::from_slice(&body).unwrap_or_default())
}

#[tokio::test(start_paused = true)]
async fn ds5_the_endpoint_needs_its_token_and_counts_a_redelivery_once() {
    let valid = || json!({ "chat": "x:ann", "value": true }).to_string();
    let mut rig = Rig::waiting(declaring()).await;
    assert_eq!(post(&rig.bot().router(), "Bearer ", valid()).await.0, 404);
    let empty = bot().provider(ScriptedProvider::new("x")).signal_token(" ").build().await;
    assert!(empty.unwrap_err().to_string().contains("signal_token"));

    rig.deploy(declaring().signal_token("s3cret")).await;
    let app = rig.bot().router();
    for authorization in ["", "Bearer ", "Bearer s3cre", "Basic s3cret", "s3cret"] {
        assert_eq!(post(&app, authorization, valid()).await.0, 401, "{authorization}");
    }
    for (body, status, name) in [
        (json!({ "chat": "x:bob", "value": true }), 404, "no_conversation"),
        (json!({ "chat": "x:ann", "value": true, "conversation": "old" }), 404, "no_conversation"),
        (json!({ "chat": "x:ann", "value": "yes" }), 422, "wrong_type"),
        (json!({ "chat": "x:ann", "value": "x".repeat(20_000) }), 413, "too_large"),
        (json!({ "chat": "x:ann", "value": "x".repeat(70_000) }), 413, "too_large"),
        (json!({ "chat": "ann", "value": true }), 400, "bad_name"),
        (json!({ "chat": "x:ann", "valeu": true }), 400, "malformed_json"),
    ] {
        let (found, error) = post(&app, "Bearer s3cret", body.to_string()).await;
        assert_eq!((found, error["error"].as_str()), (status, Some(name)));
    }
    let accepted = |duplicate: bool| (202, json!({ "duplicate": duplicate }));
    assert_eq!(post(&app, "Bearer s3cret", valid()).await, accepted(false));
    assert_eq!(post(&app, "Bearer s3cret", valid()).await, accepted(true));
    rig.after(0, &["Some(true). Account?"]).await;
    rig.say("DE1", &["20 Some(true) DE1"]).await;
    assert_eq!(post(&app, "Bearer s3cret", valid()).await, accepted(true));
    assert_eq!(rig.errors(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn the_endpoint_accepts_a_byte_order_mark() {
    let text = format!("\u{feff}{}", json!({ "chat": "x:ann", "value": true }));
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for body in [text.into_bytes(), utf16] {
        let mut rig = Rig::waiting(declaring().signal_token("s3cret")).await;
        assert_eq!(post(&rig.bot().router(), "Bearer s3cret", body).await.0, 202);
        rig.after(0, &["Some(true). Account?"]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_misspelled_signal_is_reported_with_a_hint_at_its_name() {
    let mut rig = Rig::waiting(declaring()).await;
    rig.signal("aproved", json!(true)).await.unwrap();
    rig.signal("approved", json!(true)).await.unwrap();
    rig.after(0, &["Some(true). Account?"]).await;
    rig.say("DE1", &["20 Some(true) DE1"]).await;
    let [error] = &rig.errors()[..] else { panic!("{:?}", rig.errors()) };
    assert!(error.contains("\"aproved\"") && error.contains("the signal name"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn ds6_a_provider_cannot_deliver_a_signal_or_a_deadline() {
    let mut rig = Rig::waiting(bot()).await;
    let conversation = rig.checkpoint().await.unwrap()["conversation"].take();
    let extra = json!({
        "flow": "flow", "conversation": conversation, "name": "approved", "value": true,
        "due_ms": u64::MAX,
    });
    for kind in ["botmesh.signal", "botmesh.deadline"] {
        let (kind, extra) = (kind.to_owned(), extra.clone());
        let message = Message { kind, extra, ..Message::text("m", ann(), "") };
        let delivered = rig.bot().link().deliver(vec![message]).await;
        assert!(matches!(delivered, Err(DeliverError::Invalid { .. })), "{delivered:?}");
    }
    rig.after(1, &[]).await;
}
