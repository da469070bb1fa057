//! Recorded calls and streams, through operations and through JSON lines.

use serde_json::{Value, json};

use crate::rig::{LINES, Rig, Turn, response, soon};

fn begin(op: &str, name: &str) -> Value {
    json!({"op": format!("{op}_begin"), "name": name})
}

fn delta(text: &str) -> Value {
    json!({"op": "stream_delta", "text": text})
}

async fn run(turn: &Turn, op: Value) -> Value {
    let mut result = turn.op(op).await;
    assert_eq!(result["status"], "run");
    result["key"].take()
}

#[tokio::test]
async fn hp8_a_recorded_call_survives_a_crash_of_the_handler_and_of_the_node() {
    let mut rig = Rig::new(Value::Null).started().await;
    let ann = rig.user("ann");
    let pay = |cents: u32| json!({"op": "once_begin", "name": "pay", "about": cents});
    let mail = json!({"op": "once_begin", "name": "mail", "at_most_once": true});
    let turn = rig.turn_for(&ann, "hi").await;
    let key = run(&turn, pay(5)).await;
    turn.fails(json!({"op": "say", "content": "nested"}), "invalid").await;
    assert_eq!(turn.op(json!({"op": "is_stopped"})).await, false);
    assert_eq!(turn.op(json!({"op": "once_end", "error": "declined"})).await, Value::Null);
    assert_eq!(run(&turn, pay(5)).await, key);
    drop(turn);

    let turn = rig.turn().await;
    assert_eq!(run(&turn, pay(5)).await, key);
    turn.op(json!({"op": "once_end", "value": {"receipt": 7}})).await;
    assert_ne!(run(&turn, mail.clone()).await, key);
    rig.restart_node().await;

    let turn = rig.turn().await;
    assert_eq!(turn.op(pay(5)).await, json!({"status": "recorded", "value": {"receipt": 7}}));
    assert_eq!(turn.op(mail).await, json!({"status": "unknown"}));
    run(&turn, begin("once", "open")).await;
    turn.end(json!({"say": "too early"})).await;
    rig.event("responded before it sent `once_end`").await;

    let turn = rig.turn().await;
    let error = turn.fails(pay(6), "failed").await;
    assert!(error["message"].as_str().unwrap().contains("different input"), "{error}");
    turn.end(json!({"say": "paid"})).await;
    ann.hears("paid").await;
}

#[tokio::test]
async fn hp8_only_a_finished_stream_is_recorded() {
    let mut rig = Rig::new(Value::Null).started().await;
    let ann = rig.user("ann");
    let turn = rig.turn_for(&ann, "hi").await;
    let key = run(&turn, begin("stream", "answer")).await;
    assert_eq!(turn.op(delta("half")).await, json!({"stopped": false}));
    ann.sees_preview("half").await;
    drop(turn);

    let turn = rig.turn().await;
    assert_eq!(run(&turn, begin("stream", "answer")).await, key);
    turn.op(delta("**who")).await;
    turn.op(delta("le**")).await;
    let recorded =
        json!({"status": "recorded", "text": "**whole**", "data": [1], "stopped": false});
    assert_eq!(turn.op(json!({"op": "stream_end", "data": [1]})).await, recorded);
    ann.hears("whole").await;
    turn.respond(response(503, "", "")).await;

    let turn = rig.turn().await;
    assert_eq!(turn.op(begin("stream", "answer")).await, recorded);
    run(&turn, json!({"op": "stream_begin", "name": "plain", "plain": true})).await;
    turn.op(delta("*as typed*")).await;
    turn.op(json!({"op": "stream_end"})).await;
    turn.end(json!({})).await;
    ann.hears("*as typed*").await;
}

#[tokio::test]
async fn hp8_a_stream_that_fails_sends_nothing() {
    let mut rig = Rig::new(Value::Null).started().await;
    let ann = rig.user("ann");
    let turn = rig.turn_for(&ann, "hi").await;
    run(&turn, begin("stream", "empty")).await;
    turn.fails(json!({"op": "stream_end"}), "failed").await;
    run(&turn, begin("stream", "tool call")).await;
    assert_eq!(turn.op(json!({"op": "stream_end", "data": null})).await["text"], "");
    run(&turn, begin("stream", "broken")).await;
    turn.op(delta("half")).await;
    assert_eq!(turn.op(json!({"op": "stream_end", "error": "reset"})).await, Value::Null);
    run(&turn, begin("stream", "long")).await;
    turn.op(delta(&"x".repeat(65 << 10))).await;
    assert_eq!(turn.fails(delta("x"), "failed").await["retry"], false);

    run(&turn, json!({"op": "stream_begin", "name": "stalled", "idle_timeout_ms": 50})).await;
    let poll = json!({"op": "stream_delta", "poll": true});
    let error = soon("the idle timeout", async {
        loop {
            if let (422, body) = crate::rig::send(turn.post(&poll)).await {
                break body.to_string();
            }
        }
    });
    assert!(error.await.contains("made no progress"));
    turn.end(json!({"say": "sorry"})).await;
    ann.hears("sorry").await;
}

#[tokio::test]
async fn hp8_a_stop_reaches_the_handler_and_keeps_the_text() {
    let mut rig = Rig::new(json!({"botmesh": 1, "stop_on": ["stop"]})).started().await;
    let ann = rig.user("ann");
    let turn = rig.turn_for(&ann, "hi").await;
    run(&turn, begin("stream", "answer")).await;
    turn.op(delta("so far")).await;
    ann.sees_preview("so far").await.says("Stop!").await.hears("so far").await;
    assert_eq!(turn.op(delta(" and more")).await, json!({"stopped": true}));
    let stopped = json!({"status": "recorded", "text": "so far", "data": null, "stopped": true});
    assert_eq!(turn.op(json!({"op": "stream_end", "data": 1})).await, stopped);
    assert_eq!(turn.op(json!({"op": "is_stopped"})).await, true);
    turn.end(json!({})).await;

    let mut turn = rig.turn_for(&ann, "again").await;
    assert_eq!(turn.text(), "again");
    turn.write(format!("{LINES}{{\"delta\":\"lines\"}}\n")).await;
    ann.sees_preview("lines").await.presses_stop().await.hears("lines").await;
    assert!(turn.is_closed_by_node().await);
    assert_eq!(rig.state_of(&ann).await, Value::Null);
}

#[tokio::test]
async fn hp8_json_lines_stream_an_answer_once() {
    let mut rig = Rig::new(Value::Null).started().await;
    let ann = rig.user("ann");
    let mut turn = rig.turn_for(&ann, "hi").await;
    turn.write(format!("{LINES}{{\"say\":\"wait\"}}\n{{\"delta\":\"one \"}}\n{{\"del")).await;
    ann.hears("wait").await.sees_preview("one").await;
    turn.write("ta\":\"two\"}\n{\"typing\":true}\n{\"delta\":\"!\"}\n{\"say\":\"more\"}\n").await;
    ann.hears("one two!").await.hears("more").await;
    drop(turn);

    let lines = [
        json!({"say": "wait"}),
        json!({"delta": "other"}),
        json!({"say": "more"}),
        json!({"end": {"say": "bye", "state": 1}}),
    ];
    let lines = lines.map(|line| line.to_string()).join("\n");
    rig.turn().await.write(format!("{LINES}{lines}")).await;
    ann.hears("bye").await;
    assert_eq!(rig.state_of(&ann).await, 1);
}
