//! The operations that take one request.

use botmesh::content::{File, MediaKind, Received};
use botmesh::provider::Gesture;
use reqwest::Method;
use serde_json::{Value, json};

use crate::rig::{Rig, response, send, until};

#[tokio::test]
async fn hp5_replies_posts_gestures_and_reminders() {
    let mut rig = Rig::new(Value::Null).started().await;
    let (ann, bob) = (rig.user("ann"), rig.user("bob"));
    ann.says("hi").await;
    for attempt in 1..=2 {
        let turn = rig.turn().await;
        turn.op(json!({"op": "typing"})).await;
        turn.op(json!({"op": "react", "emoji": "👍"})).await;
        turn.say("early").await;
        turn.op(json!({"op": "post", "chat": "x:bob", "content": "news"})).await;
        if attempt == 1 {
            ann.hears("early").await;
            turn.respond(response(500, "", "")).await;
        } else {
            turn.end(json!({"say": "done"})).await;
        }
    }
    ann.hears("done").await;
    bob.hears("news").await;
    let gestures = [Gesture::Typing, Gesture::React("👍".to_owned())];
    until("the gestures", || gestures.iter().all(|one| rig.channel.gestures.lock().contains(one)))
        .await;

    let turn = rig.turn_for(&bob, "remind me").await;
    turn.op(json!({"op": "remind", "key": "a", "after_ms": 0, "content": "now"})).await;
    turn.op(
        json!({"op": "remind", "key": "b", "at": "2999-01-01T00:00:00+01:00", "content": "far"}),
    )
    .await;
    turn.op(json!({"op": "remind", "key": "c", "after_ms": 3_600_000.5, "content": "later"})).await;
    turn.op(json!({"op": "cancel_reminder", "key": "c"})).await;
    turn.end(json!({})).await;
    bob.hears("now").await;
    let handle = rig.node().bot.handle();
    assert!(handle.cancel_reminder_in("b", bob.chat()).await.unwrap());
    assert!(!handle.cancel_reminder_in("c", bob.chat()).await.unwrap());
}

#[tokio::test]
async fn hp5_history_files_and_handoff() {
    let mut rig = Rig::new(json!({"botmesh": 1, "keep_history": 10})).started().await;
    let (ann, bob) = (rig.user("ann"), rig.user("bob"));
    let turn = rig.turn_for(&ann, "stock?").await;
    for kind in ["tool_call", "tool_result"] {
        turn.op(json!({"op": "add_to_history", "kind": kind, "id": "t", "data": kind})).await;
    }
    turn.op(json!({"op": "add_to_history", "kind": "note", "data": [1]})).await;
    turn.end(json!({"say": "three"})).await;
    ann.hears("three").await;

    ann.sends(Received::File(File::new(MediaKind::Document, "bytes")), "caption").await;
    let turn = rig.turn().await;
    let mut history = turn.op(json!({"op": "history"})).await;
    for entry in history.as_array_mut().unwrap() {
        assert!(entry.as_object_mut().unwrap().remove("at_ms").unwrap().is_u64());
    }
    let expected = json!([
        {"role": "user", "text": "stock?"},
        {"role": "assistant", "text": "", "kind": "tool_call", "id": "t", "data": "tool_call"},
        {"role": "tool", "text": "", "kind": "tool_result", "id": "t", "data": "tool_result"},
        {"role": "system", "text": "", "kind": "note", "data": [1]},
        {"role": "assistant", "text": "three"},
    ]);
    assert_eq!(history, expected);
    let message = &turn.json["messages"][0];
    assert_eq!(message["file"], json!({"kind": "document", "id": "bytes"}));
    let id = message["id"].as_str().unwrap();
    assert_eq!(turn.file(id).await, (200, "bytes".to_owned()));
    assert_eq!(turn.file(&format!("{id}?bytes_max=4")).await.0, 422);
    assert_eq!(turn.file(&format!("{id}?bytes_max=x")).await.0, 400);
    assert_eq!(turn.file("another%2Fid").await.0, 400);
    turn.op(json!({"op": "hand_to_person"})).await;
    turn.end(json!({})).await;

    let turn = rig.turn_for(&ann, "hello?").await;
    assert_eq!(turn.json["with_person"], true);
    turn.end(json!({})).await;
    let turn = rig.turn_for(&bob, "done").await;
    turn.op(json!({"op": "hand_back", "chat": "x:ann"})).await;
    turn.end(json!({})).await;
    assert_eq!(rig.turn_for(&ann, "hello!").await.json.get("with_person"), None);
}

#[tokio::test]
async fn hp5_a_retry_does_not_repeat_a_swap() {
    let mut rig = Rig::new(Value::Null).started().await;
    let (ann, bob) = (rig.user("ann"), rig.user("bob"));
    let get = || json!({"op": "shared_get", "name": "n"});
    let swap = |old: Value, new: Value| json!({"op": "shared_swap", "name": "n", "expected": old, "value": new});
    let first = rig.turn_for(&ann, "add").await;
    assert_eq!(first.op(get()).await, Value::Null);
    let rival = rig.turn_for(&bob, "add").await;
    assert_eq!(rival.op(swap(Value::Null, json!(1.0))).await, true);
    rival.end(json!({})).await;
    assert_eq!(first.op(swap(Value::Null, json!(1))).await, false);
    assert_eq!(first.op(get()).await, 1.0);
    assert_eq!(first.op(swap(json!(1), json!(2))).await, true, "1 equals 1.0");
    drop(first);

    let retry = rig.turn().await;
    assert_eq!(retry.op(get()).await, Value::Null);
    assert_eq!(retry.op(swap(Value::Null, json!(1))).await, false);
    assert_eq!(retry.op(get()).await, 1.0);
    assert_eq!(retry.op(swap(json!(1), json!(2))).await, true);
    retry.end(json!({})).await;
    assert_eq!(rig.turn_for(&bob, "read").await.op(get()).await, 2);
}

#[tokio::test]
async fn hp6_an_invalid_operation_names_its_field_and_changes_nothing() {
    let mut rig = Rig::new(Value::Null).started().await;
    let ann = rig.user("ann");
    let turn = rig.turn_for(&ann, "hi").await;
    for (op, field) in [
        (json!({}), "op"),
        (json!({"op": "shout"}), "op"),
        (json!({"op": "say"}), "content"),
        (json!({"op": "say", "content": "a", "chat": "x:bob"}), "chat"),
        (json!({"op": "say", "content": {"text": 1}}), "content.text"),
        (json!({"op": "post", "chat": "bob", "content": "a"}), "chat"),
        (json!({"op": "once_begin", "name": ""}), "name"),
        (json!({"op": "once_begin", "name": "a", "at_most_once": 1}), "at_most_once"),
        (json!({"op": "once_end", "value": 1}), "op"),
        (json!({"op": "stream_begin", "name": "a", "timeout_ms": 0}), "timeout_ms"),
        (json!({"op": "stream_delta", "text": "a"}), "op"),
        (json!({"op": "add_to_history", "kind": "tool_call"}), "id"),
        (json!({"op": "remind", "key": "k", "at": "tomorrow", "content": "a"}), "at"),
        (json!({"op": "remind", "key": "k", "after_ms": 1e300, "content": "a"}), "after_ms"),
        (json!({"op": "sleep", "ms": -1}), "ms"),
        (json!({"op": "shared_swap", "name": "n", "value": "x".repeat(64 << 10)}), "value"),
        (json!({"op": "ask", "content": "a", "expect": "choice"}), "choices"),
        (json!({"op": "ask", "content": "a", "attempts": 0}), "attempts"),
        (json!({"op": "ask", "content": "only in a conversation"}), "op"),
    ] {
        assert_eq!(turn.fails(op.clone(), "invalid").await["field"], field, "{op}");
    }
    let (status, body) = send(turn.request(Method::POST, "").body("{")).await;
    assert_eq!((status, &body["error"]["code"]), (400, &json!("invalid")));
    let (status, body) =
        send(turn.request(Method::POST, "").body(vec![b' '; (32 << 20) + 1])).await;
    assert_eq!((status, &body["error"]["code"]), (413, &json!("too_large")));
    turn.fails(json!({"op": "add_to_history", "kind": "note"}), "failed").await;
    turn.fails(json!({"op": "signal", "chat": "x:bob", "name": "go"}), "failed").await;

    let (client, url) = (
        reqwest::Client::builder().no_proxy().build().unwrap(),
        turn.json["turn"]["url"].as_str().unwrap(),
    );
    let say = || client.post(url).json(&json!({"op": "say", "content": "a"}));
    for request in [say(), say().bearer_auth("0".repeat(32)), client.get(format!("{url}/files/a"))]
    {
        let (status, body) = send(request).await;
        assert_eq!((status, &body["error"]["field"]), (401, &json!("Authorization")));
    }
    turn.end(json!({"say": "only this"})).await;
    ann.hears("only this").await;
}

#[tokio::test]
async fn hp14_an_endless_list_of_replies_ends_at_the_limit() {
    let mut rig = Rig::new(Value::Null).started().await;
    let lines = "{\"say\":\"again\"}\n".repeat(1_001);
    let mut turn = rig.turn_for(&rig.user("ann"), "hi").await;
    turn.write(format!("{}{lines}", crate::rig::LINES)).await;
    rig.event("the limit of 1000 replies").await;
    rig.event("DeadLetter").await;
    assert!(turn.is_closed_by_node().await);
}

#[tokio::test]
async fn hp12_the_openapi_document_is_served_and_describes_the_request() {
    let mut rig = Rig::new(Value::Null).started().await;
    let turn = rig.turn_for(&rig.user("ann"), "hi").await;
    let (status, document) = send(turn.request(Method::GET, "/openapi.json")).await;
    assert_eq!(status, 200);
    for reference in botmesh::handler::OPENAPI.split("\"$ref\": \"#").skip(1) {
        let pointer = reference.split('"').next().unwrap();
        assert!(document.pointer(pointer).is_some(), "{pointer}");
    }
    let schemas = &document["components"]["schemas"];
    for (schema, sent) in [("Turn", &turn.json), ("Message", &turn.json["messages"][0])] {
        let mut required: Vec<String> =
            serde_json::from_value(schemas[schema]["required"].clone()).unwrap();
        let mut fields: Vec<String> = sent.as_object().unwrap().keys().cloned().collect();
        required.sort();
        fields.sort();
        assert_eq!(required, fields);
    }
    let error = turn.fails(json!({"op": "say", "content": {"?": 1}}), "invalid").await;
    let mut accepted: Vec<&str> =
        error["message"].as_str().unwrap().split_once("use ").unwrap().1.split(", ").collect();
    let mut described: Vec<&String> =
        schemas["Content"]["oneOf"][1]["properties"].as_object().unwrap().keys().collect();
    accepted.sort_unstable();
    described.sort_unstable();
    assert_eq!(described, accepted);
}
