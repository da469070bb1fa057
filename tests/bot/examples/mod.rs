//! The examples run, and do what they are there to show. Those that need an outside service get a fake of it,
//! by the variables that their users set.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use botmesh::provider::Secret;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use support::{bot_api, discord_api, graph_api, mail, matrix_api, slack_api, smtp};

mod crashes;
mod transports;

// The bots of the guide, for the tests that are a part of them.
#[allow(dead_code, reason = "its `main` is the program")]
#[path = "../../../examples/first_bot.rs"]
mod first_bot;
#[allow(dead_code, reason = "its `main` is the program")]
#[path = "../../../examples/restaurant.rs"]
mod restaurant;

/// The program of an example.
fn program(name: &str) -> PathBuf {
    // target/<profile>/deps/examples-… → target/<profile>/examples/…
    let own = std::env::current_exe().unwrap();
    let program = own.parent().unwrap().parent().unwrap().join("examples").join(name);
    assert!(program.exists(), "{}: `cargo build --examples` makes it", program.display());
    program
}

/// Runs an example to its end; what it printed.
fn run(name: &str) -> String {
    let mut child =
        Command::new(program(name)).stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
    let until = Instant::now() + Duration::from_secs(60);
    while child.try_wait().unwrap().is_none() {
        if Instant::now() > until {
            child.kill().unwrap();
            let said = child.wait_with_output().unwrap();
            panic!("{name} did not end; it said {}", String::from_utf8_lossy(&said.stdout));
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    let done = child.wait_with_output().unwrap();
    let said = String::from_utf8(done.stdout).unwrap();
    assert!(done.status.success(), "{name}: {}; it said\n{said}", done.status);
    said
}

/// It says all of these, in this order.
fn says(name: &str, wanted: &[&str]) {
    let said = run(name);
    let mut rest = said.as_str();
    for line in wanted {
        let at = rest.find(line).unwrap_or_else(|| panic!("{name} does not say {line:?}:\n{said}"));
        rest = &rest[at + line.len()..];
    }
}

#[test]
fn echo_answers() {
    says("echo", &["echo: hello", "IS ANYBODY THERE", "echo: bye"]);
}

#[test]
fn order_flow_goes_on_after_a_death() {
    says("order_flow", &["Where to?", "crashes", "Confirm?", "3 × tea to 221b Baker Street"]);
}

#[test]
fn handover_continues_tells_and_stays_silent() {
    says(
        "handover",
        &["Which city?", "crashes", "Which street?", "On the way to Ringstraße 1, Graz."],
    );
}

#[test]
fn three_nodes_carry_on_without_one() {
    says("three_nodes", &["What is your name?", "And your age?", "lost", "A number", "Ann, 20"]);
}

#[test]
fn l9_a_bot_mounts_in_an_axum_application() {
    says("mount_in_axum", &["this is the shop", r#""duplicate":false"#, "echo: hello"]);
}

#[test]
fn scheduler_runs_each_occurrence_once_and_what_failed_again() {
    says("scheduler", &["attempt 2", "What are your plans for today?", "Noted."]);
}

#[test]
fn webhook_understands_what_another_program_posts() {
    says(
        "webhook",
        &["POST  401", "POST  200", "\"taken\":1,\"duplicates\":1", "to \"1\": \"echo: hello\""],
    );
}

#[test]
fn webchat_goes_on_after_the_last_reply_that_was_shown() {
    says("webchat", &["/chat", "bot> echo: hello", "bot> echo: still there?"]);
}

/// A node of an example's bot, alone in its group; ends with the test.
struct Node {
    child: Child,
    /// The address of its webhooks.
    public: String,
    _dir: tempfile::TempDir,
}

impl Node {
    fn start(example: &str, variables: &[(&str, &str)]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut child = Command::new(program(example))
            .args(["run", "--bootstrap", "--name", "n1", "--public", "127.0.0.1:0"])
            .args(["--cluster", "127.0.0.1:0", "--dir"])
            .arg(dir.path())
            .envs(variables.iter().copied())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map_while(Result::ok);
        let address =
            |line: String| Some(line.split_once("public ")?.1.split_once(',')?.0.to_owned());
        let public = lines.find_map(address).expect("it says where it serves");
        Self { child, public, _dir: dir }
    }

    /// Posts until it is taken: the bot may not have its session yet.
    fn post(&self, path: &str, body: &str, signature: &str) -> u16 {
        let url = format!("{}/webhooks/{path}", self.public);
        let client = reqwest::Client::builder().no_proxy().build().unwrap();
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let mut status = 0;
        until("the bot takes webhooks", || {
            let request = client.post(&url).header("x-hub-signature-256", signature);
            let answer = runtime.block_on(async { request.body(body.to_owned()).send().await });
            status = answer.unwrap().status().as_u16();
            status != 503
        });
        status
    }

    /// Stops it as its operator would.
    fn stop(mut self) {
        kill_process(Pid::from_child(&self.child), Signal::TERM).unwrap();
        assert!(self.child.wait().unwrap().success());
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let until = Instant::now() + Duration::from_secs(120);
    while !holds() {
        assert!(Instant::now() < until, "{what}: not within two minutes");
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn telegram_answers() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let api = runtime.block_on(bot_api::BotApi::start());
    let variables = [("TELEGRAM_API", &*api.url), ("TELEGRAM_TOKEN", bot_api::TOKEN)];
    let node = Node::start("telegram", &variables);
    api.says(7, "/start");
    api.says(7, "hello");
    until("both are answered", || api.sent_to(7).len() == 2);
    assert_eq!(api.sent_to(7), ["Say something.", "You said: hello"]);
    node.stop();
}

#[test]
fn discord_answers() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let api = runtime.block_on(discord_api::DiscordApi::start());
    let variables = [("DISCORD_API", &*api.url), ("DISCORD_TOKEN", discord_api::TOKEN)];
    let node = Node::start("discord", &variables);
    until("it listens", || api.connections().0 == 1);
    api.says(7, "hello");
    until("it is answered", || !api.sent_to(&discord_api::channel(7)).is_empty());
    assert_eq!(api.sent_to(&discord_api::channel(7)), ["You said: hello"]);
    let asked = api.asks(7, 2, &json!({ "id": "5", "name": "order" }));
    until("the command is answered", || !api.interaction(&asked).answers.is_empty());
    assert_eq!(api.interaction(&asked).answers, ["Ordered."]);
    node.stop();
}

#[test]
fn slack_answers() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let api = runtime.block_on(slack_api::SlackApi::start());
    let variables = [
        ("SLACK_API", &*api.url),
        ("SLACK_BOT_TOKEN", slack_api::TOKEN),
        ("SLACK_APP_TOKEN", slack_api::APP_TOKEN),
    ];
    let node = Node::start("slack", &variables);
    until("it listens", || api.connections() == 1);
    api.says("C1", "U1", "lunch, anyone?");
    api.says("C1", "U1", &format!("<@{}> hello", slack_api::BOT));
    until("the mention is answered", || !api.sent_to("C1").is_empty());
    assert_eq!(api.sent_to("C1"), ["You said: hello"]);
    node.stop();
}

#[test]
fn matrix_answers() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let api = runtime.block_on(matrix_api::MatrixApi::start());
    let room = api.room("a");
    let variables = [("MATRIX_HOMESERVER", &*api.url), ("MATRIX_TOKEN", matrix_api::TOKEN)];
    let node = Node::start("matrix", &variables);
    until("it has skipped the history", || !api.requests("since=").is_empty());
    api.says(&room, "!help");
    api.says(&room, "hello");
    until("both are answered", || api.shown(&room).len() == 2);
    assert_eq!(api.shown(&room), ["Say something.", "You said: hello"]);
    node.stop();
}

#[test]
fn email_answers_in_the_thread() {
    if !support::programs::have(&["dovecot"]) {
        return;
    }
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (inbox, outbox) =
        runtime.block_on(async { (mail::Dovecot::start(false).await, smtp::Smtp::start().await) });
    let imap = format!("plain://shop:secret@127.0.0.1:{}", inbox.port);
    let smtp = format!("plain://{}", outbox.address);
    let variables =
        [("EMAIL_ADDRESS", "bot@shop.example"), ("EMAIL_IMAP", &*imap), ("EMAIL_SMTP", &*smtp)];
    let node = Node::start("email", &variables);
    // What arrived before it looked for the first time is not answered. So people write until one is.
    let mut people = 0;
    let mut wrote = Instant::now() - Duration::from_secs(1);
    until("one of them is answered", || {
        if wrote.elapsed() >= Duration::from_secs(1) {
            people += 1;
            let (from, id) = (format!("u{people}@example.net"), format!("{people}@example.net"));
            inbox.deliver(smtp::mail(&from, &id, "Tea", "How much is it?"));
            wrote = Instant::now();
        }
        !outbox.taken().is_empty()
    });
    let answer = outbox.taken().remove(0);
    assert_eq!(smtp::field(&answer.raw, "Subject").unwrap(), "Re: Tea");
    assert!(smtp::field(&answer.raw, "In-Reply-To").unwrap().ends_with("@example.net>"));
    assert_eq!(smtp::text(&answer.raw).trim(), "You wrote \"How much is it?\" about \"Tea\".");
    node.stop();
}

/// What Meta posts, and its signature.
fn signed(body: &Value) -> (String, String) {
    let body = body.to_string();
    let signature = format!("sha256={}", Secret::new("app secret").sign(body.as_bytes()));
    (body, signature)
}

#[test]
fn whatsapp_answers_what_is_signed() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let graph = runtime.block_on(graph_api::GraphApi::start());
    let node = Node::start(
        "whatsapp",
        &[
            ("META_API", &*graph.url),
            ("META_APP_SECRET", "app secret"),
            ("META_VERIFY_TOKEN", "verify token"),
            ("WHATSAPP_NUMBER_ID", "1055"),
            ("WHATSAPP_TOKEN", "access token"),
        ],
    );
    let text = json!({
        "id": "wamid.1", "from": "491701234567", "timestamp": "1700000000",
        "type": "text", "text": { "body": "hello" },
    });
    let value = json!({ "metadata": { "phone_number_id": "1055" }, "messages": [text] });
    let entry = json!({ "id": "account", "changes": [{ "field": "messages", "value": value }] });
    let posted = json!({ "object": "whatsapp_business_account", "entry": [entry] });
    let (body, signature) = signed(&posted);
    assert_eq!(node.post("whatsapp", &body, "sha256=00"), 401);
    assert_eq!(node.post("whatsapp", &body, &signature), 200);
    until("it is answered", || !graph.calls().is_empty());
    assert_eq!(graph.texts(), ["You said: hello"]);
    node.stop();
}

#[test]
fn messenger_and_instagram_share_a_bot() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let graph = runtime.block_on(graph_api::GraphApi::start());
    let node = Node::start(
        "messenger",
        &[
            ("META_API", &*graph.url),
            ("META_APP_SECRET", "app secret"),
            ("META_VERIFY_TOKEN", "verify token"),
            ("PAGE_ID", "page-1"),
            ("PAGE_TOKEN", "page token"),
            ("INSTAGRAM_ID", "ig-1"),
            ("INSTAGRAM_TOKEN", "instagram token"),
        ],
    );
    for (provider, object, account) in
        [("messenger", "page", "page-1"), ("instagram", "instagram", "ig-1")]
    {
        let event = json!({
            "sender": { "id": "ann" }, "recipient": { "id": account },
            "timestamp": 1_700_000_000_000_u64, "message": { "mid": "m.1", "text": "hello" },
        });
        let posted =
            json!({ "object": object, "entry": [{ "id": account, "messaging": [event] }] });
        let (body, signature) = signed(&posted);
        assert_eq!(node.post(provider, &body, &signature), 200);
    }
    until("both are answered", || graph.calls().len() == 2);
    let mut said: Vec<(String, String)> = graph
        .calls()
        .into_iter()
        .map(|call| (call.account, call.body["message"]["text"].as_str().unwrap().to_owned()))
        .collect();
    said.sort();
    let said: Vec<(&str, &str)> = said.iter().map(|(a, b)| (a.as_str(), b.as_str())).collect();
    assert_eq!(
        said,
        [("ig-1", "instagram received: hello"), ("page-1", "messenger received: hello")]
    );
    node.stop();
}

/// One bot, two platforms, both from the configuration file.
#[test]
fn the_restaurant_answers_on_telegram_and_whatsapp() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (api, graph) = runtime
        .block_on(async { (bot_api::BotApi::start().await, graph_api::GraphApi::start().await) });
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("botmesh.toml");
    let providers = format!(
        "[providers.telegram]\ntoken = {:?}\nbase_url = {:?}\n[providers.whatsapp]\napp_secret = \"app secret\"\n\
         verify_token = \"v\"\naccount = \"1055\"\naccess_token = \"token\"\nbase_url = {:?}\n",
        bot_api::TOKEN,
        api.url,
        graph.url
    );
    std::fs::write(&file, providers).unwrap();
    let file = file.display().to_string();
    let node =
        Node::start("restaurant", &[("BOTMESH_CONFIG", &file), ("STAFF_CHAT", "telegram:9")]);
    api.says(7, "Book");
    until("Telegram shows days as buttons", || !api.calls().is_empty());
    let asked = &api.calls()[0].1;
    assert_eq!(asked["text"], "Which day?");
    assert_eq!(asked["reply_markup"]["inline_keyboard"].as_array().unwrap().len(), 3, "{asked}");
    let message = json!({
        "id": "wamid.1", "from": "491", "timestamp": "1700000000", "type": "text",
        "text": { "body": "a person, please" },
    });
    let value = json!({
        "messaging_product": "whatsapp", "metadata": { "phone_number_id": "1055" },
        "contacts": [{ "wa_id": "491", "profile": { "name": "Ann" } }], "messages": [message],
    });
    let change = json!({ "field": "messages", "value": value });
    let entry = json!({ "id": "waba", "changes": [change] });
    let (body, signature) =
        signed(&json!({ "object": "whatsapp_business_account", "entry": [entry] }));
    assert_eq!(node.post("whatsapp", &body, &signature), 200);
    until("WhatsApp shows two buttons", || !graph.calls().is_empty());
    let shown = &graph.calls()[0].body;
    assert_eq!(shown["interactive"]["action"]["buttons"][0]["reply"]["title"], "Book", "{shown}");
    node.stop();
}

#[test]
fn the_getting_started_guide_matches_its_example() {
    let guide = include_str!("../../../docs/guide/getting-started.md");
    let code = include_str!("../../../examples/first_bot.rs");
    let blocks: Vec<&str> =
        guide.split("```rust\n").skip(1).map(|rest| rest.split("```").next().unwrap()).collect();
    assert!(blocks.len() >= 3, "the page was not read");
    for block in blocks {
        assert!(
            code.contains(block),
            "examples/first_bot.rs does not contain this block:\n{block}"
        );
    }
}
