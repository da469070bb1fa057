//! The log of real nodes: its JSON format, and what it warns about.

use std::fs;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use support::cluster::{Arena, Cluster, Options, example};
use support::ports::free_address;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(90);

/// Waits until `check` succeeds, and otherwise panics with its last error.
pub(crate) async fn eventually<T>(check: impl Fn() -> Result<T, String>) -> T {
    let until = Instant::now() + TIMEOUT;
    loop {
        match check() {
            Ok(found) => return found,
            Err(why) => assert!(Instant::now() < until, "{why}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Parses the complete lines of a log.
pub(crate) fn json_lines(log: &str) -> Vec<Value> {
    let parse = |line: &str| {
        let parsed: Value = serde_json::from_str(line).unwrap_or_else(|_| panic!("{line}"));
        assert!(parsed.is_object() && line.len() < 16 * 1024, "{line}");
        parsed
    };
    log.split_inclusive('\n').filter(|line| line.ends_with('\n')).map(parse).collect()
}

/// Waits for a line that contains `text`. All lines must be JSON.
pub(crate) async fn line_with(log: impl Fn() -> String, text: &str) -> Value {
    eventually(|| {
        let log = log();
        let found = json_lines(&log).into_iter().find(|line| line.to_string().contains(text));
        found.ok_or_else(|| format!("no {text:?} in:\n{log}"))
    })
    .await
}

fn botmesh() -> Command {
    Command::new(env!("CARGO_BIN_EXE_botmesh"))
}

/// A process that is killed when the test ends. Its nodes exit with it.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lg1_a_supervised_node_and_its_handler_write_only_json() {
    let _arena = Arena::enter().await;
    let mut cluster = Cluster::prepare(&Options::nodes(1));
    let node = &mut cluster.nodes[0];
    let handler = r#"printf 'a "plain"\t\377line\n{"own":true}\n'; echo '{broken' >&2; sleep 600"#;
    node.supervised = true;
    node.start(&["--bootstrap", "--log-format", "json", "--", "sh", "-c", handler]);
    let plain = line_with(|| node.printed(), "plain").await;
    assert_eq!(plain["message"], "a \"plain\"\t\u{fffd}line");
    assert_eq!(plain["target"], "handler");
    assert_eq!(line_with(|| node.printed(), r#""own""#).await, json!({"own": true}));
    line_with(|| node.printed(), "{broken").await;
    let serves = line_with(|| node.printed(), "n1 serves").await;
    assert_eq!((&serves["level"], &serves["node"]), (&json!("INFO"), &json!("n1")));
    humantime::parse_rfc3339(serves["timestamp"].as_str().unwrap()).unwrap();

    let pid = fs::read_to_string(node.dir.join("pid")).unwrap().trim().parse().unwrap();
    kill_process(Pid::from_raw(pid).unwrap(), Signal::KILL).unwrap();
    assert_eq!(line_with(|| node.printed(), "restarting it").await["level"], "WARN");
}

#[tokio::test(flavor = "multi_thread")]
async fn lg1_a_panic_and_a_print_under_up_are_json_lines() {
    let _arena = Arena::enter().await;
    let (dir, public) = (tempfile::tempdir().unwrap(), free_address());
    let terminal = dir.path().join("terminal");
    let mut up = Command::new(example("configured"));
    up.args(["up", "--nodes", "1", "--public", &public.to_string()])
        .args(["--cluster", &free_address().to_string()])
        .arg("--dir")
        .arg(dir.path())
        .envs([("BOTMESH_LOG_FORMAT", "json"), ("RUST_BACKTRACE", "0")])
        .stdout(fs::File::create(&terminal).unwrap())
        .stderr(Stdio::null());
    let _up = Running(up.spawn().unwrap());
    let shows = |text: &str| {
        let shown = fs::read_to_string(&terminal).unwrap();
        if shown.contains(text) { Ok(()) } else { Err(shown) }
    };
    eventually(|| shows("\nready\n")).await;
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let request = client.post(format!("http://{public}/webhooks/webchat"));
    request.json(&json!({"id": "1", "chat": "ann", "text": "panic"})).send().await.unwrap();

    let log = || fs::read_to_string(dir.path().join("n1/output.log")).unwrap();
    assert_eq!(line_with(log, "about to panic").await["target"], "output");
    let panic = line_with(log, r#""target":"panic""#).await;
    let message = panic["message"].as_str().unwrap();
    assert!(message.starts_with("the oven\n\"\u{9b}€") && message.ends_with("bytes omitted]"));
    assert!(panic["fields"]["location"].as_str().unwrap().contains("configured.rs"), "{panic}");
    assert!(line_with(log, "panicked for").await["fields"]["key"].is_string());
    assert!(!log().contains('\u{9b}'));
    eventually(|| shows(r#""target":"panic""#)).await;
}

#[test]
fn lg1_lg7_an_invalid_setting_is_reported_in_the_format_of_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let stderr = |arguments: &[&str]| {
        let output = botmesh().arg("run").args(arguments).current_dir(&dir).output().unwrap();
        assert_eq!(output.status.code(), Some(2), "{arguments:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    assert!(stderr(&["--log-format=xml"]).contains("use text or json"));
    fs::write(dir.path().join("json.toml"), "log_format = \"json\"\nlease = \"soon\"").unwrap();
    for (arguments, fix) in [
        (&["--config=json.toml"][..], "use a duration"),
        (&["--log-format=json", "--config=missing.toml"], "missing.toml"),
        (&["--log-format=json", "--otlp-endpoint=localhost:4318"], "use an OTLP/HTTP URL"),
        (&["--log-format=json", "--otlp-endpoint=http://a:hunter2@localhost"], "_HEADERS"),
    ] {
        let text = stderr(arguments);
        let [line] = &json_lines(&text)[..] else { panic!("{text}") };
        assert!(
            line["level"] == "ERROR" && text.contains(fix) && !text.contains("hunter2"),
            "{text}"
        );
    }
}

/// True reports about a machine that other tests keep busy.
const SLOW_MACHINE: [&str; 4] =
    ["no quorum", "no cluster yet", "a disk sync takes", "the disk is not responding"];

#[tokio::test(flavor = "multi_thread")]
async fn lg2_a_healthy_start_logs_no_warning_but_a_fault_does() {
    let _arena = Arena::enter().await;
    let mut lonely = Cluster::prepare(&Options::nodes(2));
    let peers = format!("--peers={},{}", lonely.nodes[0].cluster, lonely.nodes[1].cluster);
    lonely.nodes[0].start(&["--log-format=json", "--bootstrap-expect=2", &peers]);
    for count in [1, 3] {
        let mut options = Options::nodes(count);
        // A busy machine must not look like a failed node.
        let arguments = ["--log-format=json", "--takeover=off", "--heartbeat-interval=250ms"];
        options.args = arguments.map(str::to_owned).into();
        let mut cluster = Cluster::prepare(&options);
        let peers: Vec<_> = cluster.nodes.iter().map(|node| node.cluster.to_string()).collect();
        for node in &mut cluster.nodes {
            node.start(&["--bootstrap-expect", &count.to_string(), "--peers", &peers.join(",")]);
        }
        cluster.restart_all().await;
        let last = cluster.nodes.last_mut().unwrap();
        last.signal(Signal::TERM);
        assert!(last.wait_ended(TIMEOUT).await.success());
        cluster.restart_all().await;
        for line in cluster.nodes.iter().flat_map(|node| json_lines(&node.printed())) {
            let is_slow = SLOW_MACHINE.iter().any(|text| line.to_string().contains(text));
            assert!(line["level"] == "INFO" || is_slow, "{line}");
        }
        if let [first, second, third] = &mut cluster.nodes[..] {
            second.kill();
            third.kill();
            assert_eq!(line_with(|| first.printed(), "no quorum").await["level"], "WARN");
        }
    }
    let log = || lonely.nodes[0].printed();
    assert_eq!(line_with(log, "no cluster yet").await["level"], "INFO");
    let is_warning = |line: &str| line.contains("WARN") && line.contains("no cluster yet");
    eventually(|| log().lines().any(is_warning).then_some(()).ok_or_else(log)).await;
}
