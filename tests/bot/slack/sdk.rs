//! Checks the fake and the provider's requests against Slack's Python SDK and Bolt.

use std::process::Stdio;

use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use super::streams::Model;
use super::*;

/// Runs one check of `sdk.py` and returns its result, or `None` if the SDK is not installed.
async fn python(check: &str, input: Value) -> Option<Value> {
    let own = std::env::current_exe().unwrap();
    let python = own.ancestors().nth(3).unwrap().join("slack_sdk/bin/python");
    if !python.exists() {
        println!("SKIPPED: slack_sdk is not installed");
        return None;
    }
    let mut command = Command::new(python);
    command.args([concat!(env!("CARGO_MANIFEST_DIR"), "/tests/bot/slack/sdk.py"), check]);
    // The SDK would send even loopback requests through a proxy.
    command.env_clear().stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().unwrap();
    child.stdin.take().unwrap().write_all(input.to_string().as_bytes()).await.unwrap();
    let output = tokio::time::timeout(PATIENCE, child.wait_with_output()).await.unwrap().unwrap();
    assert!(output.status.success());
    Some(serde_json::from_slice(&output.stdout).unwrap())
}

#[tokio::test]
async fn sl10_slacks_sdk_works_with_the_fake() {
    let api = SlackApi::start().await;
    let envelope = api.emit(api.message("D1", "U1", "over the socket"));
    let buttons = json!([{ "type": "actions", "elements": [{
        "type": "button", "action_id": "a", "value": "v", "text": { "type": "plain_text", "text": "Yes" },
    }] }]);
    let posted = support::slack_api::Posted {
        place: "C1/17.1".into(),
        ts: "17.2".into(),
        body: json!({ "blocks": buttons }),
        ..Default::default()
    };
    let payloads = [
        api.event(api.message("C1", "U1", "grün")),
        api.command("C1", "U1", "/order", "a+b & c"),
        api.tap(&posted, "U1", "Yes"),
    ];
    let requests = payloads.each_ref().map(request).map(|request| {
        json!({ "headers": request.headers, "body": String::from_utf8_lossy(&request.body) })
    });
    api.fail_next("chat.delete", Fault::RateLimited(7));
    let input = json!({
        "url": api.url, "token": TOKEN, "app_token": APP_TOKEN, "secret": SIGNING_SECRET,
        "requests": requests,
    });
    let Some(result) = python("fake", input).await else { return };
    let wanted = json!({
        "user": BOT,
        "errors": [["invalid_auth", 200, null], ["ratelimited", 429, "7"]],
        "socket": "over the socket",
        "statuses": [200, 200, 200],
        "understood": [["grün", "U1", "C1"], ["a+b & c", "U1", "C1"], ["v", "U1", "C1"]],
    });
    assert_eq!(result, wanted);
    assert_eq!(api.sent_to("C1"), ["edited"]);
    assert_eq!(api.sent_to("D1/17.1"), ["one two", "a file"]);
    let uploaded = api.workspace().files.pop_first().unwrap().1;
    assert_eq!((&*uploaded.name, &uploaded.bytes[..]), ("a.txt", &b"contents"[..]));
    assert_eq!(api.workspace().reactions[0].1, "eyes");
    let acknowledged = async {
        while !api.is_acknowledged(&envelope) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(PATIENCE, acknowledged).await.unwrap();
}

#[tokio::test]
async fn sl10_slacks_sdk_accepts_each_request_of_the_provider() {
    let (world, model) = (World::new().await, Model::default());
    let routes = |bot: BotBuilder| {
        model.routes()(bot.command("react", async |ctx| Ok(ctx.react("👀").await?)))
    };
    let (api, replica) = (&world.api, world.start(world.socket_mode().agent(), routes).await);
    for content in content::samples() {
        replica.post("D1", content).await;
    }
    replica
        .post("D1/17.1", Content::document(b"text".to_vec()).caption("a file").tagged("f"))
        .await;
    world.shows("D1/17.1", &["a file"]).await;
    replica.post("D1/17.1", Content::deleting("f")).await;
    api.says("D2", "U1", "/react");
    let thread = format!("C1/{}", api.says("C1", "U1", "hi"));
    let response = model.called(&world).await;
    response.write("one");
    world.shows(&thread, &["one"]).await;
    response.write(" **two**");
    world.shows(&thread, &["one **two**"]).await;
    drop(response);
    let calls = || api.workspace().calls.clone().into_iter();
    let methods = || calls().map(|call| call.method).collect::<std::collections::BTreeSet<_>>();
    world
        .until("each method was called", || methods().len() == 14 && api.sent_to("D1").len() == 8)
        .await;
    let mut input: Vec<Value> =
        calls().map(|call| json!([call.method, call.arguments, call.is_json])).collect();
    // The check has to find these planted mistakes.
    let long =
        json!({ "type": "button", "text": { "type": "plain_text", "text": "x".repeat(76) } });
    let blocks = json!([{ "type": "actions", "elements": [long] }]);
    input.extend([
        json!(["chat.update", { "channel": "C1", "ts": "1", "text": "a", "blocks": blocks }, true]),
        json!(["chat.appendStream", { "channel": "C1", "ts": "1", "markdown": "a" }, true]),
        json!(["files.info", { "file": "F1" }, true]),
    ]);
    let Some(problems) = python("requests", input.into()).await else { return };
    let methods: Vec<&Value> =
        problems.as_array().unwrap().iter().map(|problem| &problem[0]).collect();
    assert_eq!(methods, ["chat.update", "chat.appendStream", "files.info"], "{problems:#}");
}
