//! The request for a turn, and the responses that a handler can give.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use botmesh::content::{Button, Change, Contact, Content, Location, Received, Row, Section};
use botmesh::handler::{HandlerSetupError, HttpHandler};
use hmac::{Hmac, Mac};
use serde_json::{Value, json};

use crate::rig::{LINES, Rig, SECRET, response, send, until};

#[tokio::test]
async fn hp1_a_request_is_signed_and_its_response_is_stored() {
    let mut rig = Rig::new(Value::Null).started().await;
    let ann = rig.user("ann");
    ann.says_as("m1", "hi").await;
    let turn = rig.turn().await;
    let expected = json!({
        "version": 1, "minor": 1, "id": "x:ann/m1", "attempt": 1, "chat": "x:ann", "state": null,
        "messages": [{"id": "m1", "text": "hi", "kind": "text"}],
        "conversation": null, "turn": turn.json["turn"],
    });
    assert_eq!(turn.json, expected);
    let key = BASE64.decode(SECRET.strip_prefix("whsec_").unwrap()).unwrap();
    let signed = format!("{}.{}.", turn.headers["webhook-id"], turn.headers["webhook-timestamp"]);
    let mac = Hmac::<sha2::Sha256>::new_from_slice(&key).unwrap().chain_update(signed);
    let signature = BASE64.encode(mac.chain_update(&turn.body).finalize().into_bytes());
    assert_eq!(turn.headers["webhook-signature"], format!("v1,{signature}"));
    turn.end(json!({"say": ["one", "two"], "state": {"n": 1}})).await;
    ann.hears("one").await.hears("two").await;

    rig.restart_node().await;
    assert_eq!(rig.state_of(&ann).await, json!({"n": 1}));
    assert_eq!(rig.state_of(&ann).await, json!({"n": 1}), "an absent state is unchanged");
    assert_eq!(rig.state_of(&rig.user("bob")).await, Value::Null);
    rig.turn_for(&ann, "reset").await.end(json!({"state": null})).await;
    assert_eq!(rig.state_of(&ann).await, Value::Null);

    for (received, field, json) in [
        (
            Received::Location(Location::at(1.5, 2.5)),
            "location",
            json!({"latitude": 1.5, "longitude": 2.5}),
        ),
        (
            Received::Contact(Contact::new("Bo", "+1")),
            "contact",
            json!({"name": "Bo", "phone": "+1"}),
        ),
    ] {
        ann.sends(received, "").await;
        let turn = rig.turn().await;
        assert_eq!(turn.json["messages"][0][field], json);
        turn.end(json!({})).await;
    }
}

#[tokio::test]
async fn hp1_a_plain_turn_reuses_its_connection_and_adds_no_log_entry() {
    const TURNS: u64 = 40;
    let mut rig = Rig::new(Value::Null).started().await;
    let (ann, mut peers) = (rig.user("ann"), HashSet::new());
    let before = rig.hub.applied();
    for n in 0..TURNS {
        let turn = rig.turn_for(&ann, "next").await;
        assert_eq!(turn.json["state"].as_u64(), n.checked_sub(1));
        peers.insert(turn.peer());
        turn.end(json!({"state": n})).await;
    }
    // One entry admits a message, and one ends its turn. The rest are renewals of the session.
    let entries = rig.hub.applied() - before;
    assert!(entries < 2 * TURNS + TURNS / 2, "{entries} entries");
    assert!(peers.len() < 10, "{} connections", peers.len());
}

#[tokio::test]
async fn hp1_every_kind_of_content_arrives() {
    let mut rig = Rig::new(Value::Null).started().await;
    let ann = rig.user("ann");
    let rows = [Row::from("A"), Row::new("b", "B").description("d")];
    let cases = [
        (json!({"markdown": "**bold**"}), Content::markdown("**bold**")),
        (
            json!({"text": "t", "buttons": ["A", {"id": "b", "title": "B"}, {"title": "L", "url": "https://a.example/"}]}),
            Content::text("t")
                .buttons([Button::from("A"), Button::new("b", "B")])
                .link("L", "https://a.example/"),
        ),
        (
            json!({"text": "t", "list": {"opener": "O", "sections": [{"rows": ["A", {"id": "b", "title": "B", "description": "d"}]}]}}),
            Content::text("t").list("O", [Section::new("", rows)]),
        ),
        (
            json!({"text": "c", "media": {"kind": "photo", "url": "https://a.example/p.png"}}),
            Content::photo("https://a.example/p.png").caption("c"),
        ),
        (
            json!({"location": {"latitude": 1, "longitude": 2, "name": "N", "address": "A"}}),
            Content::location(1.0, 2.0).place("N", "A"),
        ),
        (json!({"contact": {"name": "Bo", "phone": "+1"}}), Content::contact("Bo", "+1")),
        (
            json!({"text": "t", "template": {"name": "n", "language": "en", "parameters": ["p"]}}),
            Content::template("n", "en").parameters(["p"]).caption("t"),
        ),
        (
            json!({"text": "t", "native": {"platform": "x", "json": {"a": 1}}}),
            Content::native("x", json!({"a": 1})).caption("t"),
        ),
        (
            json!({"text": "t", "quote": "m1", "tag": "g"}),
            Content::text("t").quoting("m1").tagged("g"),
        ),
    ];
    for (json, content) in cases {
        rig.turn_for(&ann, "show").await.end(json!({ "say": json })).await;
        let shown = ann.content_of(&ann.hears_any().await);
        assert_eq!(serde_json::to_value(shown).unwrap(), serde_json::to_value(content).unwrap());
    }
    let file = json!({"media": {"kind": "document", "base64": "aGVsbG8=", "name": "a.txt"}});
    let edit = json!({"text": "new", "tag": "g", "change": "replace"});
    rig.turn_for(&ann, "show").await.end(json!({"say": [file, edit]})).await;
    let media = ann.content_of(&ann.hears_any().await).media.unwrap();
    assert_eq!((media.file_name().as_str(), media.file.unwrap().bytes), ("a.txt", 5));
    assert_eq!(ann.content_of(&ann.hears_any().await).change, Some(Change::Replace));
}

#[tokio::test]
async fn hp2_the_responses_of_real_frameworks_are_accepted() {
    let mut rig = Rig::new(Value::Null).without_retries().started().await;
    let ann = rig.user("ann");
    let chunked = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n7\r\n{\"say\":\r\n5\r\n\"ok\"}\r\n0\r\n\r\n";
    let lines = "\u{feff}{\"say\":\"ok\",\"delta\":null}\r\n\r\n{\"end\":{}}";
    for (written, heard) in [
        (
            response(
                200,
                "Content-Type: application/json; charset=utf-8\r\n",
                "\u{feff}{\"say\":\"ok\"}\r\n",
            ),
            Some("ok"),
        ),
        (
            response(
                201,
                "content-type: text/html\r\n",
                r#"{"say":{"text":"ok","buttons":null},"enter":null}"#,
            ),
            Some("ok"),
        ),
        (response(200, "", r#"{"say":"half \ud83d"}"#), Some("half \u{fffd}")),
        (response(200, "Content-Type: Application/JSONL; charset=utf-8\r\n", lines), Some("ok")),
        (chunked.to_owned(), Some("ok")),
        ("HTTP/1.0 200 OK\r\n\r\n{\"say\":\"ok\"}".to_owned(), Some("ok")),
        ("HTTP/1.0 204 No Content\r\n\r\n".to_owned(), None),
        (response(200, "", "null"), None),
        (response(200, "", ""), None),
    ] {
        let mut turn = rig.turn_for(&ann, "hi").await;
        if written.starts_with("HTTP/1.0") {
            assert!(turn.write(written).await);
            drop(turn);
        } else {
            turn.respond(written).await;
        }
        if let Some(text) = heard {
            ann.hears(text).await;
        }
    }
    assert_eq!(rig.state_of(&ann).await, Value::Null);
    assert!(!rig.has_event("DeadLetter"));
}

#[tokio::test]
async fn hp3_an_invalid_response_names_its_field_and_changes_nothing() {
    let mut rig = Rig::new(Value::Null).without_retries().started().await;
    let ann = rig.user("ann");
    let with = |second: Value| json!({"say": ["leak", second], "state": 1}).to_string();
    let deep = format!(r#"{{"state":{}1{}}}"#, "[".repeat(100), "]".repeat(100));
    for (body, error) in [
        (r#"{"say":"leak","#.to_owned(), "not valid JSON: EOF while parsing a value at line 1"),
        ("OK".to_owned(), "not valid JSON"),
        ("[]".to_owned(), "expected an object, found an array"),
        (r#"{"say":"leak","stat":1}"#.to_owned(), "field `stat`: unknown field; use say, state"),
        (r#"{"say":"leak","enter":{}}"#.to_owned(), "field `enter.name`: the field is required"),
        (with(json!(7)), "field `say[1]`: expected a string or an object, found a number"),
        (with(json!({})), "field `say[1]`: the content is empty"),
        (with(json!({"text": "a", "markdown": "b"})), "either `text` or `markdown`"),
        (with(json!({"text": "a", "buttons": [{"id": "b"}]})), "`say[1].buttons[0].title`"),
        (with(json!({"media": {"kind": "photo", "path": "a.png"}})), "`say[1].media.path`"),
        (with(json!({"media": {"kind": "gif", "url": "u"}})), "`say[1].media.kind`"),
        (with(json!({"media": {"kind": "photo", "base64": "!"}})), "`say[1].media.base64`"),
        (with(json!({"location": {"latitude": 91, "longitude": 0}})), "`say[1].location.latitude`"),
        (
            with(json!({"text": "a", "buttons": [{"id": "i".repeat(65), "title": "t"}]})),
            "failed to send `say[1]`",
        ),
        (with(json!("x".repeat((1 << 20) + 1))), "field `say[1]`: the text is 1048577 bytes"),
        (json!({"say": vec!["leak"; 1_001]}).to_string(), "field `say`: it has 1001 replies"),
        (json!({"state": "x".repeat(256 << 10)}).to_string(), "field `state`: it is 262146 bytes"),
        (deep, "field `state`: it is nested more than 64"),
    ] {
        rig.turn_for(&ann, "hi").await.respond(response(200, "", &body)).await;
        rig.event(error).await;
    }
    for (lines, error) in [
        ("{\"delta\":\"leak\"}\n", "without an `end` line"),
        ("{\"delta\":\"leak\"}\n{\"end\":{\"x\":1}}\n", "line 2: field `end.x`"),
        ("{\"end\":{\"state\":1}}\n{\"say\":\"leak\"}\n", "line 2: nothing may follow"),
        ("{\"say\":\"leak\",\"delta\":\"a\"}\n", "line 1: set exactly one of"),
    ] {
        rig.turn_for(&ann, "hi").await.write(format!("{LINES}{lines}")).await;
        rig.event(error).await;
    }
    let mut endless = rig.turn_for(&ann, "hi").await;
    endless.write("HTTP/1.0 200 OK\r\n\r\n{\"say\":\"").await;
    let block = vec![b'x'; 1 << 20];
    while endless.write(&block).await {}
    rig.event("exceeds the limit of 33554432 bytes").await;
    assert_eq!(rig.state_of(&ann).await, Value::Null);
}

#[tokio::test]
async fn hp4_an_unavailable_handler_uses_no_attempt() {
    let mut rig = Rig::new(Value::Null).without_retries();
    rig.restart_node().await;
    let ann = rig.user("ann");
    ann.says("first").await.says("second").await;
    rig.event("the service \"handler\" is unavailable").await;
    assert!(!rig.node().handler.is_reachable());
    rig.start_handler().await;
    for status in [503, 401, 403, 307] {
        let turn = rig.turn().await;
        assert_eq!((turn.text(), &turn.json["attempt"]), ("first", &json!(1)));
        turn.respond(response(status, "", r#"{"error":{"message":"not now"}}"#)).await;
    }
    rig.turn().await.end(json!({"say": "1"})).await;
    rig.turn().await.end(json!({"say": "2"})).await;
    ann.hears("1").await.hears("2").await;

    rig.stop_handler().await;
    ann.says("third").await;
    until("the outage", || !rig.node().handler.is_reachable()).await;
    rig.start_handler().await;
    rig.turn().await.end(json!({"say": "3"})).await;
    ann.hears("3").await;
    assert!(rig.node().handler.is_reachable() && !rig.has_event("DeadLetter"));
}

#[tokio::test]
async fn hp4_the_status_decides_how_a_failure_is_retried() {
    let mut rig = Rig::new(Value::Null).started().await;
    let ann = rig.user("ann");
    let turn = rig.turn_for(&ann, "hi").await;
    let (id, limited_at) = (turn.json["id"].clone(), Instant::now());
    turn.respond(response(429, "retry-after: 0.6\r\n", "")).await;
    let turn = rig.turn().await;
    assert!(limited_at.elapsed() >= Duration::from_millis(500));
    assert_eq!((&turn.json["id"], &turn.json["attempt"]), (&id, &json!(2)));
    turn.respond(response(500, "", r#"{"error":{"message":"no\nstock","retry":false}}"#)).await;
    rig.event("status 500: no stock; the message is not retried").await;
    rig.event("DeadLetter").await;

    // Reports of an outage are rate-limited, so the first redirect may have none.
    let (mut turn, began) = (rig.turn_for(&ann, "hi").await, Instant::now());
    while !rig.has_event("redirects are not followed") {
        assert!(began.elapsed() < Duration::from_secs(90), "the redirect is not reported");
        turn.respond(response(307, "location: /elsewhere\r\n", "")).await;
        turn = rig.turn().await;
    }
    assert_eq!(turn.json["attempt"], 1, "a redirect uses no attempt");
    turn.end(json!({})).await;

    // Without a length, the second response looks complete.
    for partial in ["", "HTTP/1.0 200 OK\r\n\r\n", "HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\n{}"]
    {
        rig.turn_for(&ann, "hi").await.write(partial).await;
        rig.event("the connection to the handler broke").await;
        let turn = rig.turn().await;
        assert_eq!(turn.json["attempt"], 2);
        turn.end(json!({"say": "again"})).await;
        ann.hears("again").await;
    }
}

#[tokio::test]
async fn hp7_a_lost_turn_closes_the_connection_and_revokes_the_token() {
    let mut rig = Rig::new(Value::Null).started().await;
    let (ann, late) = (rig.user("ann"), json!({"op": "say", "content": "late"}));
    let mut turn = rig.turn_for(&ann, "hi").await;
    rig.restart_node().await;
    assert!(turn.is_closed_by_node().await);
    turn.fails(late.clone(), "expired").await;
    let turn = rig.turn().await;
    let after_the_end = turn.post(&late);
    turn.end(json!({"say": "once"})).await;
    ann.hears("once").await;
    assert_eq!(send(after_the_end).await.0, 401);

    *rig.server.manifest.lock() = json!({"botmesh": 1, "timeout_ms": 1_000});
    rig.restart_node().await;
    let mut turn = rig.turn_for(&ann, "hi").await;
    turn.write("HTTP/1.0 200 OK\r\n\r\n{\"state\":1}").await;
    assert!(turn.is_closed_by_node().await, "a response that never ends times out");
    turn.fails(late, "expired").await;
    assert_eq!(rig.turn().await.json["state"], Value::Null);
    assert_eq!(ann.heard_texts(), ["once"]);
}

#[test]
fn hp13_a_handler_that_is_not_on_loopback_needs_a_secret() {
    for url in ["http://127.0.0.1:1/", "http://localhost:1/bot?a=b", "http://[::1]:1"] {
        assert!(HttpHandler::new(url, None).is_ok(), "{url}");
    }
    for url in ["http://bot.example/", "https://localhost.example/", "http://192.0.2.1/"] {
        let error = HttpHandler::new(url, None).unwrap_err();
        assert!(matches!(error, HandlerSetupError::SecretRequired { .. }), "{error}");
        assert!(HttpHandler::new(url, Some(SECRET)).is_ok(), "{url}");
    }
    for url in ["", "localhost:3000", "ftp://127.0.0.1/", "http://ann:hunter2@127.0.0.1/"] {
        let error = HttpHandler::new(url, None).unwrap_err();
        assert!(matches!(error, HandlerSetupError::Url { .. }), "{error}");
        assert!(!error.to_string().contains("hunter2"), "{error}");
    }
    for secret in ["", "hunter2", "whsec_", "whsec_hunter2!"] {
        let error = HttpHandler::new("http://127.0.0.1:1/", Some(secret)).unwrap_err();
        assert!(matches!(error, HandlerSetupError::Secret { .. }), "{error}");
        assert!(!error.to_string().contains("hunter2"), "{error}");
    }
    let handler = HttpHandler::new("http://127.0.0.1:1/", None).unwrap();
    assert!(handler.set_turn_url("http://127.0.0.1:2/turn?a=b").is_err());
}

#[tokio::test]
async fn hp14_a_turn_beyond_the_limit_of_requests_waits_without_using_an_attempt() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
    let manifest = json!({"botmesh": 1, "timeout_ms": 600_000});
    let mut rig = Rig::new(manifest).without_retries().started().await;
    let mut open = Vec::new();
    for n in 0..1_024 {
        open.push(rig.turn_for(&rig.user(&format!("user{n}")), "hi").await);
    }
    rig.user("late").says("hi").await;
    rig.event("1024 requests are in flight").await;
    open.pop().unwrap().end(json!({})).await;
    let turn = rig.turn().await;
    assert_eq!((&turn.json["chat"], &turn.json["attempt"]), (&json!("x:late"), &json!(1)));
}
