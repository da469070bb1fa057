//! A user's program on real processes: its identity, its options, its routes, and what it may not set.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use rustix::process::Signal;
use serde_json::{Value, json};
use support::cluster::{Arena, example};

use crate::cli::{SOON, Up, failure, program, signal_pid, wait_until};

fn configured(case: &str) -> Command {
    let mut command = program(&example("configured"));
    command.env("CASE", case);
    command
}

fn start(program: Command, flags: &[&str]) -> Up {
    let (root, ports) = Up::prepare();
    let mut up = Up::spawn_program(program, root, ports, &[&["--nodes", "1"], flags].concat());
    up.wait_for("ready");
    up
}

fn stdout(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn http() -> reqwest::Client {
    reqwest::Client::builder().no_proxy().timeout(SOON).build().unwrap()
}

fn url(up: &Up, path: &str) -> String {
    format!("http://127.0.0.1:{}{path}", up.ports.0)
}

/// Posts a message to the chat page's webhook, and retries while the node restarts.
async fn send(up: &Up, chat: &str, text: &str) {
    let body = json!({ "id": text, "chat": chat, "text": text });
    let accepted = async {
        loop {
            let response = http().post(url(up, "/webhooks/webchat")).json(&body).send().await;
            if response.is_ok_and(|response| response.status().is_success()) {
                return;
            }
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(SOON, accepted).await.expect("the message is accepted");
}

async fn expect_reply(up: &Up, chat: &str, text: &str) {
    let events = url(up, &format!("/webchat/events?chat={chat}"));
    let (mut stream, mut seen) = (http().get(events).send().await.unwrap(), String::new());
    while !seen.contains(text) {
        let Ok(Some(chunk)) = stream.chunk().await else { panic!("no {text:?} in {seen}") };
        seen += &String::from_utf8_lossy(&chunk);
    }
}

/// Checks the step timeout and the handover fallback that the program sets in code.
async fn expect_options_to_apply(up: &Up) {
    send(up, "ann", "ask").await;
    expect_reply(up, "ann", "Which pizza?").await;
    send(up, "bob", "slow").await;
    expect_reply(up, "bob", "the handler was canceled").await;
    let old = up.pid(1);
    signal_pid(old, Signal::TERM);
    wait_until("a restart", || (up.pid(1) != old).then_some(()));
    send(up, "ann", "margherita").await;
    expect_reply(up, "ann", "the custom fallback ran").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn l10_an_app_applies_its_options_and_serves_its_routes() {
    let _arena = Arena::enter().await;
    let up = start(configured("app"), &[]);
    assert!(!up.log(1).contains("ignoring an option"), "{}", up.log(1));
    let response = http().post(url(&up, "/alert")).body("the oven is off").send().await.unwrap();
    assert_eq!(response.status(), 200);
    expect_reply(&up, "staff", "the oven is off").await;
    expect_options_to_apply(&up).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn l10_run_applies_the_authors_options_and_warns_about_the_rest() {
    let _arena = Arena::enter().await;
    let up = start(configured("run"), &[]);
    for option in ["BotBuilder::store", "Coordination::new", "Durability::Off", "`turn_wait`"] {
        let warns = |line: &str| line.contains("WARN") && line.contains(option);
        assert!(up.log(1).lines().any(warns), "{option} in {}", up.log(1));
    }
    expect_options_to_apply(&up).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn l10_a_setting_overrides_a_timeout_in_code() {
    let _arena = Arena::enter().await;
    // The former name of `--step-timeout`, with the value that is also Botmesh's default.
    let up = start(configured("app"), &["--settle", "1m"]);
    send(&up, "bob", "slow").await;
    expect_reply(&up, "bob", "the handler finished").await;
}

#[test]
fn l10_a_conflict_is_a_startup_error() {
    for (case, parts) in [
        ("store", ["BotBuilder::store", "remove the call"]),
        ("coordination", ["BotBuilder::coordination", "App::coordination"]),
        ("coordinator", ["Coordination::new", "App::coordination"]),
        ("durability", ["Durability::Off", "remove"]),
        ("zero", ["`step_timeout` is zero", "greater than zero"]),
        ("page", ["App::routes", "GET /chat"]),
        ("webhook", ["App::routes", "GET /webhooks/webchat"]),
    ] {
        let (dir, _) = Up::prepare();
        let mut node = configured(case);
        node.args(["run", "--bootstrap", "--name", "n1", "--log", "off", "--dir"]).arg(dir.path());
        node.args(["--public", "127.0.0.1:0", "--cluster", "127.0.0.1:0"]);
        let mut node = node.stderr(Stdio::piped()).spawn().unwrap();
        let exited = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            wait_until("the node to exit", || node.try_wait().unwrap())
        }));
        let _ = node.kill();
        let output = node.wait_with_output().unwrap();
        assert!(exited.is_ok(), "{case}: {output:?}");
        let (code, error) = failure(&output);
        assert!(code == 2 && parts.iter().all(|part| error.contains(part)), "{case}: {error}");
        assert_eq!(error.lines().count(), 1, "{case}: {error}");
    }
}

#[test]
fn l10_help_and_version_describe_the_users_program() {
    let botmesh = format!("(botmesh {})", env!("CARGO_PKG_VERSION"));
    assert_eq!(stdout(configured("app").arg("--version")), format!("pizzeria 1.2.3 {botmesh}\n"));
    assert_eq!(stdout(configured("run").arg("--version")), format!("configured {botmesh}\n"));
    assert!(stdout(configured("app").arg("--help")).starts_with("Takes pizza orders\n"));
    for case in ["app", "run"] {
        for arguments in [&["--help"][..], &["up", "--help"], &["run", "--help"]] {
            let help = stdout(configured(case).args(arguments));
            let mut words = help.split(|c: char| !c.is_alphabetic());
            assert!(
                help.contains("Usage: configured") && !words.any(|word| word == "demo"),
                "{help}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn l10_the_commands_that_up_prints_work() {
    if Command::new("curl").arg("--version").output().is_err() {
        return println!("SKIPPED: curl is not installed");
    }
    let _arena = Arena::enter().await;
    for (program, flags, name, reply) in [
        (configured("app"), &[][..], "pizzeria", "received hello"),
        (crate::cli::botmesh(), &[], "botmesh", "What would you like?"),
        (crate::cli::botmesh(), &["--no-demo-webhook"], "botmesh", "What would you like?"),
    ] {
        let up = start(program, flags);
        let heading = format!("{name}: 1 node on this machine");
        assert!(up.printed.iter().any(|line| line.starts_with(&heading)), "{:?}", up.printed);
        let printed = |label: &str| {
            let line = up.printed.iter().find_map(|line| line.trim().strip_prefix(label)).unwrap();
            let mut shell = crate::cli::program("sh".as_ref());
            shell.arg("-c").arg(format!("exec {line}")).env("no_proxy", "*");
            shell
        };
        stdout(&mut printed("webhook "));
        wait_until("the reply", || {
            // The chat page's stream does not end by itself; it sends a heartbeat every few seconds.
            let mut curl = printed("replies ");
            let mut curl = curl.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
            let lines = BufReader::new(curl.stdout.take().unwrap()).lines().map_while(Result::ok);
            let found = lines.take(12).find(|line| line.contains(reply));
            let _ = curl.kill();
            curl.wait().unwrap();
            found
        });
        let status = stdout(&mut printed("status "));
        assert!(status.contains(&format!("botmesh {}", env!("CARGO_PKG_VERSION"))), "{status}");
        assert_eq!(status.contains("1.2.3"), name == "pizzeria", "{status}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn n1_up_keeps_its_data_out_of_git() {
    let _arena = Arena::enter().await;
    let up = start(crate::cli::botmesh(), &[]);
    let dir = up.root.path().join("data");
    fs::write(dir.join("main.rs"), "").unwrap();
    let git = |arguments: &[&str]| Command::new("git").args(arguments).current_dir(&dir).output();
    if git(&["init", "--quiet"]).is_err() {
        return println!("SKIPPED: git is not installed");
    }
    assert_eq!(
        String::from_utf8(git(&["status", "--porcelain"]).unwrap().stdout).unwrap(),
        "?? main.rs\n"
    );

    fs::write(dir.join(".gitignore"), "mine\n").unwrap();
    up.signal(Signal::TERM);
    let _up = up.again(&["--nodes", "1"]);
    assert_eq!(fs::read_to_string(dir.join(".gitignore")).unwrap(), "mine\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn l7_chat_show_escapes_control_and_bidirectional_characters() {
    let _arena = Arena::enter().await;
    let up = start(crate::cli::botmesh(), &[]);
    let (text, demo) = ("a\u{9b}2J\u{202e}b\u{7f}\u{2066}\u{1b}c", up.demo());
    demo.post(0, "1", "ann", "order").await;
    demo.answer_to(0, "1", "ann", SOON).await;
    demo.post(0, "2", "ann", text).await;
    demo.answer_to(0, "2", "ann", SOON).await;
    let shown =
        String::from_utf8(up.ask(1, &["chat", "show", "demo:ann", "--all"]).stdout).unwrap();
    assert!(shown.is_ascii() && !shown.contains(['\u{7f}', '\u{1b}']), "{shown:?}");
    let parsed = serde_json::from_str::<Value>(&shown).unwrap().to_string();
    assert!(parsed.contains("a\u{9b}2J\u{202e}b\u{7f}\u{2066}"), "the JSON is unchanged: {shown}");
}

/// Ends a process when the test ends.
struct Running(std::process::Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn l7_status_shows_witnesses_and_the_page_lists_https_peers() {
    let _arena = Arena::enter().await;
    let up = start(crate::cli::botmesh(), &[]);
    let join = |name: &str, flags: &[&str]| {
        let mut node = crate::cli::botmesh();
        node.args(["join", &up.cluster(1), "--name", name, "--cluster", "127.0.0.1:0"]).args(flags);
        node.arg("--dir").arg(up.root.path().join(name));
        node.arg("--secret-file").arg(up.root.path().join("data/secret"));
        Running(node.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap())
    };
    let public = format!("127.0.0.1:{}", up.ports.0 + 1);
    let peers = "https://a.invalid/,b.invalid:443,https://c.invalid:8443,d.invalid:80";
    let _nodes =
        [join("w", &["--witness"]), join("b", &["--public", &public, "--public-peers", peers])];
    wait_until("all three nodes in the status", || {
        let status = String::from_utf8(up.ask(1, &["status"]).stdout).unwrap();
        let shows = |name: &str, kind: &str| {
            let mut rows = status.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
            let end = [kind, "botmesh", env!("CARGO_PKG_VERSION")];
            rows.any(|row| row.get(1) == Some(&name) && row.ends_with(&end))
        };
        (shows("n1", "bot") && shows("w", "witness") && shows("b", "bot")).then_some(())
    });
    let nodes = http().get(format!("http://{public}/webchat/nodes")).send().await.unwrap();
    assert_eq!(
        nodes.json::<Value>().await.unwrap()["nodes"],
        json!([
            "https://a.invalid:443",
            "https://b.invalid:443",
            "https://c.invalid:8443",
            "http://d.invalid:80"
        ])
    );
}
