//! The manifest, whose options change without a restart of the node.

use std::sync::atomic::Ordering::SeqCst;

use serde_json::{Value, json};

use crate::rig::{Rig, response, until};

#[tokio::test]
async fn hp11_the_options_apply_from_the_first_turn() {
    let manifest = json!({
        "botmesh": 1, "gather_ms": 50, "not_gathered": ["help"], "failure_message": "sorry",
        "time_zone": "Europe/Vienna",
        "conversations": {
            "form": {"cancel_on": {"cancel": "canceled"}, "busy_message": "busy"},
            "brief": {"timeout_ms": 20, "timeout_message": "too slow"},
        },
    });
    let mut rig = Rig::new(manifest);
    rig.restart_node().await;
    let ann = rig.user("ann");
    ann.says("a").await.says("b").await.says("Help!").await.says("c").await;
    rig.start_handler().await;
    for expected in [&["a", "b"][..], &["Help!"], &["c"]] {
        let turn = rig.turn().await;
        let messages = turn.json["messages"].as_array().unwrap();
        assert_eq!(messages.iter().map(|one| &one["text"]).collect::<Vec<_>>(), expected);
        turn.end(json!({})).await;
    }
    let failure = response(500, "", r#"{"error":{"retry":false}}"#);
    rig.turn_for(&ann, "fail").await.respond(failure).await;
    ann.hears("sorry").await;

    let day = json!({"op": "ask", "content": "day?", "expect": "date"});
    rig.enter(&ann, "form").await.suspends(day.clone()).await;
    ann.hears("day?").await;
    let turn = rig.turn_for(&ann, "tomorrow").await;
    assert_eq!(turn.op(day.clone()).await["status"], "answered", "this needs the time zone");
    turn.suspends(json!({"op": "sleep", "ms": 3_600_000})).await;
    ann.says("hello?").await.hears("busy").await.says("cancel").await.hears("canceled").await;
    rig.enter(&ann, "brief").await.suspends(day).await;
    ann.hears("day?").await.hears("too slow").await;
}

#[tokio::test]
async fn hp11_a_new_revision_applies_to_the_conversation_that_its_response_enters() {
    let mut rig = Rig::new(Value::Null).started().await;
    let ann = rig.user("ann");
    let options = json!({"form": {"cancel_on": {"quit": "bye"}}});
    *rig.server.manifest.lock() = json!({"botmesh": 1, "revision": "2", "conversations": options});
    rig.enter(&ann, "form").await.suspends(json!({"op": "ask", "content": "name?"})).await;
    ann.hears("name?").await.says("quit").await.hears("bye").await;
}

#[tokio::test]
async fn hp11_messages_wait_while_the_manifest_is_invalid() {
    for (manifest, error) in [
        (json!({"botmesh": 1, "gather": 5}), "field `gather`: unknown field"),
        (json!({"botmesh": 1, "keep_history": 101}), "field `keep_history`: 101 is out of range"),
        (json!({"botmesh": 1, "time_zone": "Mars"}), "field `time_zone`: unknown time zone"),
        (json!({"botmesh": 2, "new": 1}), "supports only protocol version 1"),
    ] {
        let mut rig = Rig::new(manifest).without_retries();
        rig.restart_node().await;
        rig.start_handler().await;
        until("two fetches", || rig.server.fetches.load(SeqCst) >= 2).await;
        rig.user("ann").says("hi").await;
        rig.event(error).await;
        *rig.server.manifest.lock() = json!({"botmesh": 1});
        assert_eq!(rig.turn().await.json["attempt"], 1);
    }
}

#[tokio::test]
async fn hp11_a_handler_that_crashes_on_a_get_receives_only_one() {
    let mut rig = Rig::new(json!("crash")).started().await;
    let ann = rig.user("ann");
    rig.turn_for(&ann, "hi").await.respond(response(503, "", "")).await;
    rig.turn().await.end(json!({"say": "ok"})).await;
    ann.hears("ok").await;
    assert_eq!(rig.server.fetches.load(SeqCst), 1);
}

#[tokio::test]
async fn gm1_a_handler_can_require_a_mention_and_sees_both_flags() {
    let manifest = json!({"botmesh": 1, "require_mention": true, "not_gathered": ["/help"]});
    let mut rig = Rig::new(manifest).started().await;
    let ann = rig.participant("room", "ann");
    ann.says("chatter").await.says("/roll").await.mentions("hi").await.says("/help").await;
    for (text, mentions_bot) in [("hi", json!(true)), ("/help", Value::Null)] {
        let turn = rig.turn().await;
        let message = &turn.json["messages"][0];
        assert_eq!((&message["text"], &message["in_group"]), (&json!(text), &json!(true)));
        assert_eq!(message["mentions_bot"], mentions_bot);
        turn.end(json!({})).await;
    }
}
