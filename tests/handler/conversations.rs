//! Conversations, which the handler runs again from their start after each wait.

use botmesh::content::{Contact, File, Location, MediaKind, Received};
use serde_json::{Value, json};

use crate::rig::{Rig, Turn, response};

fn ask(text: &str) -> Value {
    json!({"op": "ask", "content": text})
}

async fn answer(turn: &Turn, question: Value) -> Value {
    let mut result = turn.op(question).await;
    assert_eq!(result["status"], "answered");
    result["value"].take()
}

#[tokio::test]
async fn hp9_a_conversation_repeats_nothing_across_waits_restarts_and_outages() {
    let mut rig = Rig::new(Value::Null).started().await;
    let (ann, bob) = (rig.user("ann"), rig.user("bob"));
    let save = json!({"op": "once_begin", "name": "save"});
    let post = json!({"op": "post", "chat": "x:bob", "content": "news"});
    let entering = json!({"state": {"visits": 1}, "enter": {"name": "form", "input": [7]}});
    rig.turn_for(&ann, "start").await.end(entering).await;
    let turn = rig.turn().await;
    let start = |turn: &Turn| {
        let mut fields = ["id", "messages", "state", "conversation"].map(|f| turn.json[f].clone());
        fields[3]["caught_up"].take();
        fields
    };
    let first = start(&turn);
    assert_eq!(
        (&first[2], &first[3]["name"], &first[3]["input"]),
        (&json!({"visits": 1}), &json!("form"), &json!([7]))
    );
    turn.say("hello").await;
    turn.suspends(ask("name?")).await;
    ann.hears("hello").await.hears("name?").await;

    let turn = rig.turn_for(&ann, "Ann").await;
    turn.say("hello").await;
    assert_eq!(answer(&turn, ask("name?")).await, "Ann");
    assert_eq!(turn.op(save.clone()).await["status"], "run");
    turn.op(json!({"op": "once_end", "value": 42})).await;
    turn.op(post.clone()).await;
    turn.suspends(ask("city?")).await;
    ann.hears("city?").await;

    let catch_up = async |turn: &Turn| {
        assert_eq!(start(turn), first);
        turn.say("hello").await;
        assert_eq!(answer(turn, ask("name?")).await, "Ann");
        assert_eq!(turn.op(save.clone()).await, json!({"status": "recorded", "value": 42}));
        turn.op(post.clone()).await;
    };
    rig.restart_node().await;
    ann.says("Graz").await;
    // The handler is unavailable and crashes, both before and after it has received the answer.
    let mut faults = vec![None, Some(503), None];
    let turn = loop {
        let turn = rig.turn().await;
        catch_up(&turn).await;
        let (status, body) = crate::rig::send(turn.post(&ask("city?"))).await;
        if status == 409 {
            turn.end(json!({})).await;
            continue;
        }
        assert_eq!(body["result"]["value"], "Graz");
        match faults.pop() {
            Some(Some(status)) => turn.respond(response(status, "", "")).await,
            Some(None) => drop(turn),
            None => break turn,
        }
    };
    turn.fails(json!({"op": "react", "emoji": "👍"}), "invalid").await;
    turn.end(json!({"say": "done", "state": {"visits": 1, "name": "Ann"}})).await;
    ann.hears("done").await;
    assert_eq!(rig.state_of(&ann).await, json!({"visits": 1, "name": "Ann"}));
    bob.hears("news").await;
    assert_eq!(rig.state_of(&bob).await, Value::Null);
}

/// Sends the earlier operations of a conversation, and checks their results.
async fn replay(turn: &Turn, earlier: &[(Value, Value)]) {
    for (op, expected) in earlier {
        let result = turn.op(op.clone()).await;
        assert_eq!(result.get("value").unwrap_or(&result), expected, "{op}");
    }
}

#[tokio::test]
async fn hp9_every_kind_of_answer_is_parsed_by_the_node() {
    let mut rig = Rig::new(Value::Null).started().await;
    let ann = rig.user("ann");
    let question = |expect: &str| json!({"op": "ask", "content": expect, "expect": expect, "otherwise": "again"});
    let choice = json!({"op": "ask", "content": "choice", "choices": ["Tea", {"id": "c", "title": "Coffee"}]});
    let file = Received::File(File::new(MediaKind::Photo, "bytes"));
    let cases = [
        (question("number"), "2.5", Received::Text, json!(2.5)),
        (question("number"), "4 people", Received::Text, json!(4)),
        (question("integer"), "-3", Received::Text, json!(-3)),
        (question("date"), "2027-04-03", Received::Text, json!("2027-04-03")),
        (question("time"), "7:30pm", Received::Text, json!("19:30:00")),
        (question("confirm"), "yes", Received::Text, json!(true)),
        (choice, "coffee", Received::Text, json!(1)),
        (
            question("location"),
            "",
            Received::Location(Location::at(1.5, 2.5)),
            json!({"latitude": 1.5, "longitude": 2.5}),
        ),
        (
            question("contact"),
            "",
            Received::Contact(Contact::new("Bo", "+1")),
            json!({"name": "Bo", "phone": "+1"}),
        ),
        (question("file"), "", file, json!({"kind": "photo", "id": "bytes"})),
    ];
    let (mut turn, mut earlier) = (rig.enter(&ann, "types").await, Vec::new());
    for (op, text, received, value) in cases {
        replay(&turn, &earlier).await;
        turn.suspends(op.clone()).await;
        ann.hears(op["content"].as_str().unwrap()).await;
        if op["expect"] == "integer" {
            ann.says("2.5").await.hears("again").await;
        }
        ann.sends(received, text).await;
        earlier.push((op, value));
        turn = rig.turn().await;
    }
    let (last, value) = earlier.pop().unwrap();
    replay(&turn, &earlier).await;
    let result = turn.op(last).await;
    assert_eq!(result["value"], value);
    assert_eq!(
        turn.file(result["message"]["id"].as_str().unwrap()).await,
        (200, "bytes".to_owned())
    );

    turn.end(json!({"enter": {"name": "limits"}})).await;
    let limited = json!({"op": "ask", "content": "n?", "expect": "number", "attempts": 1});
    let quick = json!({"op": "ask", "content": "quick?", "timeout_ms": 20});
    let turn = rig.turn().await;
    assert_eq!(turn.json["conversation"]["name"], "limits");
    turn.suspends(limited.clone()).await;
    ann.hears("n?").await;
    let turn = rig.turn_for(&ann, "many").await;
    let earlier = [
        (limited, json!({"status": "exhausted"})),
        (quick.clone(), json!({"status": "timed_out"})),
    ];
    replay(&turn, &earlier[..1]).await;
    turn.suspends(quick).await;
    let turn = rig.turn().await;
    replay(&turn, &earlier).await;
    turn.end(json!({"say": "bye"})).await;
    ann.hears("quick?").await.hears("bye").await;
}

#[tokio::test]
async fn hp9_sleeps_and_signals_resume_a_conversation_and_its_state_is_merged() {
    let mut rig = Rig::new(Value::Null).started().await;
    let (ann, bob) = (rig.user("ann"), rig.user("bob"));
    let sleep = json!({"op": "sleep", "ms": 10});
    let brief = json!({"op": "wait_for", "name": "never", "within_ms": 10});
    let wait = json!({"op": "wait_for", "name": "go"});
    let earlier =
        [(sleep, Value::Null), (brief, json!({"status": "timed_out"})), (wait, json!("yes"))];
    let entering =
        json!({"state": {"kept": 1, "removed": 1, "both": 1}, "enter": {"name": "wait"}});
    rig.turn_for(&ann, "start").await.end(entering).await;
    // The short sleep ends within the first request.
    for done in 1..earlier.len() {
        let turn = rig.turn().await;
        replay(&turn, &earlier[..done]).await;
        turn.suspends(earlier[done].0.clone()).await;
    }
    let meanwhile = rig.turn_for(&ann, "meanwhile").await;
    assert_eq!(meanwhile.json["conversation"], Value::Null);
    meanwhile
        .end(json!({"say": "ok", "state": {"kept": 2, "removed": 1, "both": 2, "new": 2}}))
        .await;
    ann.hears("ok").await;

    let approval = rig.turn_for(&bob, "approve").await;
    approval.op(json!({"op": "signal", "chat": "x:ann", "name": "go", "value": "yes"})).await;
    let turn = rig.turn().await;
    approval.end(json!({})).await;
    replay(&turn, &earlier).await;
    turn.end(json!({"state": {"kept": 1.0, "both": 3}})).await;
    assert_eq!(rig.state_of(&ann).await, json!({"kept": 2, "both": 3, "new": 2}));
}

/// Runs a conversation that asks `questions`, until it has asked one that is new. Returns the answers that it received.
async fn run_until_asked(
    rig: &mut Rig,
    greeting: &str,
    questions: &[&str],
    asked: impl Fn() -> bool,
) -> Vec<Value> {
    let mut answers = Vec::new();
    loop {
        let turn = tokio::select! {
            turn = rig.turn() => turn,
            () = crate::rig::until("the question", &asked) => return answers,
        };
        answers.clear();
        turn.say(greeting).await;
        for question in questions {
            match crate::rig::send(turn.post(&ask(question))).await {
                (200, mut body) => answers.push(body["result"]["value"].take()),
                _ => break,
            }
        }
        turn.end(json!({})).await;
    }
}

#[tokio::test]
async fn hp10_a_deploy_never_gives_an_answer_to_another_question() {
    let mut rig = Rig::new(Value::Null).started().await;
    let ann = rig.user("ann");
    let has_heard = |count: usize| {
        let ann = ann.clone();
        move || ann.heard().len() >= count
    };
    rig.turn_for(&ann, "start").await.end(json!({"enter": {"name": "form"}})).await;
    run_until_asked(&mut rig, "hello", &["name?"], has_heard(2)).await;
    ann.says("Ann").await;
    let answers =
        run_until_asked(&mut rig, "a new greeting", &["name?", "city?"], has_heard(3)).await;
    assert_eq!(answers, ["Ann"]);
    assert!(!rig.has_event("Restarted"));

    ann.says("Graz").await;
    let deployed = ["name?", "age?", "city?"];
    let answers = run_until_asked(&mut rig, "hello", &deployed, has_heard(4)).await;
    assert_eq!(answers, ["Ann"]);
    rig.event("AnswersDropped").await;
    ann.says("30").await;
    assert_eq!(run_until_asked(&mut rig, "hello", &deployed, has_heard(5)).await, ["Ann", "30"]);
    assert_eq!(ann.heard_texts(), ["hello", "name?", "city?", "age?", "city?"]);
    assert!(!rig.has_event("DeadLetter"));
}

#[tokio::test]
async fn hp10_a_conversation_that_ends_before_its_last_answer_is_replayed_without_it() {
    let mut rig = Rig::new(Value::Null).without_retries().started().await;
    let ann = rig.user("ann");
    rig.enter(&ann, "form").await.suspends(ask("name?")).await;
    ann.hears("name?").await;
    rig.turn_for(&ann, "Ann").await.end(json!({"say": "leak", "state": 1})).await;
    // The runtime's replay finds the difference, and a third run takes the new path.
    rig.turn().await.end(json!({"say": "leak"})).await;
    rig.turn().await.end(json!({"say": "closed"})).await;
    ann.hears("closed").await;
    rig.event("AnswersDropped").await;
    assert_eq!(rig.state_of(&ann).await, Value::Null);
}

#[tokio::test]
async fn hp9_streams_failed_calls_and_shared_values_have_the_same_results_in_every_run() {
    let mut rig = Rig::new(Value::Null).started().await;
    let ann = rig.user("ann");
    let (stream, call) = (
        json!({"op": "stream_begin", "name": "intro"}),
        json!({"op": "once_begin", "name": "pay"}),
    );
    let get = json!({"op": "shared_get", "name": "n"});
    let swap = |old: Value, new: u32| json!({"op": "shared_swap", "name": "n", "expected": old, "value": new});
    let turn = rig.enter(&ann, "form").await;
    turn.op(stream.clone()).await;
    turn.op(json!({"op": "stream_delta", "text": "welcome"})).await;
    let streamed = turn.op(json!({"op": "stream_end", "data": 1})).await;
    turn.op(call.clone()).await;
    turn.op(json!({"op": "once_end", "error": "declined"})).await;
    let earlier =
        [(stream, streamed), (get.clone(), Value::Null), (swap(Value::Null, 1), json!(true))];
    replay(&turn, &earlier[1..]).await;
    turn.suspends(ask("1?")).await;
    ann.hears("welcome").await.hears("1?").await;
    let other = rig.turn_for(&rig.user("bob"), "reset").await;
    assert_eq!(other.op(swap(json!(1), 5)).await, true);
    other.end(json!({})).await;

    let catch_up = async |turn: &Turn| {
        replay(turn, &earlier[..1]).await;
        let error = turn.fails(call.clone(), "failed").await;
        assert!(error["message"].as_str().unwrap().contains("declined"), "{error}");
        replay(turn, &earlier[1..]).await;
        assert_eq!(answer(turn, ask("1?")).await, "one");
    };
    let turn = rig.turn_for(&ann, "one").await;
    catch_up(&turn).await;
    turn.suspends(ask("2?")).await;
    ann.hears("2?").await;
    rig.restart_node().await;
    ann.says("two").await;
    loop {
        let turn = rig.turn().await;
        catch_up(&turn).await;
        if crate::rig::send(turn.post(&ask("2?"))).await.0 == 200 {
            assert_eq!(turn.op(get).await, 5);
            break turn.end(json!({"say": "done"})).await;
        }
    }
    ann.hears("done").await;
}

#[tokio::test]
async fn hp14_a_conversation_that_is_too_long_can_still_enter_another() {
    let mut rig = Rig::new(json!({"botmesh": 1, "keep_history": 10})).started().await;
    let ann = rig.user("ann");
    rig.turn_for(&ann, &"x".repeat(60_000)).await.end(json!({})).await;
    let (turn, history) = (rig.enter(&ann, "long").await, json!({"op": "history"}));
    for _ in 0..(32_usize << 20)
        .div_ceil(json!({"result": turn.op(history.clone()).await}).to_string().len())
        - 1
    {
        turn.op(history.clone()).await;
    }
    assert_eq!(turn.fails(history.clone(), "failed").await["retry"], false);
    turn.end(json!({"enter": {"name": "long"}})).await;
    assert!(rig.turn().await.op(history).await.is_array());
}

#[tokio::test]
async fn ch19_a_handler_replays_the_transcript_and_asks_in_its_response() {
    let mut rig = Rig::new(Value::Null).started().await;
    let ann = rig.user("ann");
    let wait = |text, replayed| json!({"wait": {"op": "ask", "content": text, "tag": text, "replayed": replayed}});
    rig.enter(&ann, "form").await.end(wait("name?", 0)).await;
    ann.hears("name?").await;
    let turn = rig.turn_for(&ann, "Ann").await;
    assert_eq!(turn.json["conversation"]["caught_up"], true);
    turn.end(wait("city?", 1)).await;
    ann.hears("city?").await;
    let turn = rig.turn_for(&ann, "Graz").await;
    let entries = turn.json["transcript"].as_array().unwrap().iter();
    let answers: Value =
        entries.map(|entry| json!([entry[0], entry[1]["result"]["value"]])).collect();
    assert_eq!(answers, json!([["name?", "Ann"], ["city?", "Graz"]]));
    turn.end(json!({"say": "done", "replayed": 2})).await;
    ann.hears("done").await;
}
