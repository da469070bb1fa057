//! The command line with an HTTP handler: its settings, and the command that `up`, `run` and `chat` manage.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use support::api::Api;
use support::cluster::Arena;
use support::demo::Demo;
use support::ports::{free_address, free_ports};
use support::programs::have;
use tempfile::TempDir;

const SOON: Duration = Duration::from_secs(60);
const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/handler/cli_handler.py");
const SECRET: &str = "whsec_MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=";

fn temp_dir() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

/// Returns a command that runs in `dir`, with arguments that are separated by spaces.
fn botmesh(dir: &Path, arguments: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_botmesh"));
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("BOTMESH_")) {
        command.env_remove(name);
    }
    command.args(arguments.split_whitespace()).current_dir(dir).stdin(Stdio::null());
    command
}

/// Runs a command to its end. Returns its exit code, stdout and stderr.
fn finish(command: &mut Command, input: &str) -> (i32, String, String) {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
}

async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + SOON;
    while !holds() {
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

fn is_running(pid: i32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
}

fn signal(pid: i32, signal: Signal) {
    kill_process(Pid::from_raw(pid).unwrap(), signal).unwrap();
}

/// A running `up` or `run`, whose output is in a file.
struct Running<'a> {
    child: Child,
    dir: &'a Path,
    public: u16,
    cluster: u16,
}

impl<'a> Running<'a> {
    /// Starts `botmesh ARGUMENTS`, followed by the test handler's command if `with_command` is set.
    fn start(dir: &'a Path, ports: (u16, u16), arguments: &str, with_command: bool) -> Self {
        let (public, cluster) = ports;
        let addresses = format!("--public 127.0.0.1:{public} --cluster 127.0.0.1:{cluster}");
        let mut command = botmesh(dir, &format!("{arguments} {addresses}"));
        if with_command {
            command.args(["--", "python3", SCRIPT]);
        }
        let output = File::create(dir.join("output")).unwrap();
        let child = command.stdout(output.try_clone().unwrap()).stderr(output).spawn().unwrap();
        Self { child, dir, public, cluster }
    }

    fn output(&self) -> String {
        fs::read_to_string(self.dir.join("output")).unwrap()
    }

    async fn prints(&self, text: &str) {
        until(text, || self.output().contains(text)).await;
    }

    fn demo(&self, node: u16) -> Demo {
        Demo::new(Api::new(vec![format!("http://127.0.0.1:{}", self.public + node)], ""))
    }

    /// Sends a message to a node's demo webhook, and returns the first reply.
    async fn ask(&self, node: u16, id: &str, chat: &str, text: &str) -> String {
        let demo = self.demo(node);
        assert!(!demo.post(0, id, chat, text).await, "message {id} is not a duplicate");
        demo.answer_to(0, id, chat, SOON).await.text
    }

    /// Returns the process ids of the handler and its child.
    async fn handler_pids(&self, id: &str) -> Vec<i32> {
        let pids = self.ask(0, id, "pids", "pids").await;
        pids.split(' ').map(|pid| pid.parse().unwrap()).collect()
    }

    /// Runs a subcommand against the first node, and returns its output.
    fn operate(&self, arguments: &str) -> String {
        let arguments = format!("{arguments} --cluster 127.0.0.1:{}", self.cluster);
        let (code, output, errors) = finish(&mut botmesh(self.dir, &arguments), "");
        assert_eq!(code, 0, "{arguments}: {errors}");
        output
    }

    fn signal(&self, which: Signal) {
        signal(self.child.id().try_into().unwrap(), which);
    }

    async fn exit(&mut self) -> ExitStatus {
        until("the exit", || self.child.try_wait().unwrap().is_some()).await;
        self.child.wait().unwrap()
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("{}", self.output());
        }
    }
}

fn client() -> reqwest::Client {
    reqwest::Client::builder().no_proxy().build().unwrap()
}

async fn get(port: u16, path: &str) -> (u16, String) {
    let response = client().get(format!("http://127.0.0.1:{port}{path}")).send().await.unwrap();
    (response.status().as_u16(), response.text().await.unwrap())
}

#[test]
fn hc1_invalid_handler_settings_are_rejected_before_anything_starts() {
    let dir = temp_dir();
    fs::write(dir.path().join("empty"), "\n").unwrap();
    fs::write(dir.path().join("bad.toml"), "\nhandler_url = \"localhost:3000\"").unwrap();
    let (local, remote) =
        ("--handler-url http://127.0.0.1:3000", "--handler-url http://bot.invalid");
    for (arguments, parts) in [
        (format!("run --bootstrap {remote}"), ["`handler_secret` is not set", "whsec_"]),
        (format!("up {remote}"), ["`handler_secret` is not set", "BOTMESH_HANDLER_SECRET"]),
        ("chat --config bad.toml".to_owned(), ["bad.toml line 2", "http://127.0.0.1:3000"]),
        ("up --handler-url http://0.0.0.0:3000".to_owned(), ["--handler-url", "wildcard"]),
        (format!("up {local} --handler-turn-url n1"), ["`handler_turn_url`", "http://"]),
        (format!("up {local} --handler-secret-file none"), ["\"none\"", "cannot read"]),
        (format!("up {local} --handler-secret-file empty"), ["\"empty\"", "is empty"]),
        (format!("up {local} --handler-secret '{SECRET}'"), ["`handler_secret`", "quotes"]),
        (
            format!("up {local} --handler-secret {SECRET} --handler-secret-file empty"),
            ["`handler_secret` conflicts with", "`handler_secret_file`"],
        ),
        (format!("up {remote} --handler-secret {SECRET} -- true"), ["bot.invalid", "this machine"]),
        ("run --witness -- true".to_owned(), ["witness", "remove the command"]),
    ] {
        let (code, _, errors) = finish(&mut botmesh(dir.path(), &arguments), "");
        assert_eq!(code, 2, "{arguments}: {errors}");
        assert!(parts.iter().all(|part| errors.contains(part)), "{arguments}: {errors}");
        assert!(!errors.contains(SECRET), "{arguments}: {errors}");
    }
    assert!(!dir.path().join(".botmesh").exists());
}

#[tokio::test]
async fn hc2_a_handler_replaces_the_demo_bot_and_inherits_none_of_its_data() {
    if !have(&["python3"]) {
        return;
    }
    let _arena = Arena::enter().await;
    let (dir, ports) = (temp_dir(), (free_ports(1), free_ports(1)));
    let mut demo = Running::start(dir.path(), ports, "up --nodes 1", false);
    demo.prints("\nready\n").await;
    assert_eq!(demo.ask(0, "1", "ann", "order").await, "What would you like?");
    demo.signal(Signal::INT);
    assert!(demo.exit().await.success());

    let address = free_address();
    let config = format!(
        "handler_url = \"http://{address}/bot\"\nhandler_secret_file = \"handler-secret\"\n\
         signal_token = \"a-token-for-the-signals\"\n[providers.shop]\nkind = \"webhook\"\n"
    );
    fs::write(dir.path().join("botmesh.toml"), config).unwrap();
    fs::write(dir.path().join("handler-secret"), format!("{SECRET}\n")).unwrap();
    let up = Running::start(dir.path(), ports, "up --nodes 1 --config botmesh.toml", true);
    up.prints("\nready\n").await;
    assert!(up.output().contains(&format!("handler  http://{address}/bot (python3 ")));
    assert_eq!(up.ask(0, "1", "ann", "order").await, "handled: order");
    assert_eq!(up.demo(0).replies(0, "ann").await.len(), 1);
    assert!(up.operate("status").contains(" handler  "));
    assert!(get(up.cluster, "/metrics").await.1.contains("\nbotmesh_handler_reachable 1\n"));
    assert_eq!(get(up.public, "/").await.0, 200, "the chat page is served");

    let post = |path: &str, body: Value| {
        let request = client().post(format!("http://127.0.0.1:{}{path}", up.public)).json(&body);
        request.bearer_auth("a-token-for-the-signals").send()
    };
    let replies = async |text: &str| {
        let deadline = Instant::now() + SOON;
        while !get(up.public, "/webhooks/shop/replies?chat=bob").await.1.contains(text) {
            assert!(Instant::now() < deadline, "no reply {text:?}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let message = json!({ "id": "1", "chat": "bob", "text": "wait" });
    assert_eq!(post("/webhooks/shop", message).await.unwrap().status(), 200);
    replies("waiting").await;
    let paid = json!({ "chat": "shop:bob", "value": 42 });
    assert_eq!(post("/signals/paid", paid).await.unwrap().status(), 202);
    replies("signal: 42").await;
}

#[tokio::test]
async fn hc3_a_turn_calls_back_while_its_node_drains_and_shuts_down() {
    if !have(&["python3"]) {
        return;
    }
    let _arena = Arena::enter().await;
    let (dir, ports) = (temp_dir(), (free_ports(3), free_ports(3)));
    let arguments =
        format!("up --shutdown-timeout 1m --handler-turn-url http://localhost:{}", ports.0);
    let mut up = Running::start(dir.path(), ports, &arguments, true);
    up.prints("\nready\n").await;
    let url = up.ask(2, "1", "ann", "turn url").await;
    assert_eq!(url, format!("http://localhost:{}/turn", ports.0 + 2));
    let pids = up.handler_pids("2").await;

    up.demo(0).post(0, "3", "bob", "hold").await;
    until("the turn", || dir.path().join("holding").exists()).await;
    let secret = fs::read_to_string(dir.path().join(".botmesh/secret")).unwrap();
    let drain = client().post(format!("http://127.0.0.1:{}/cluster/drain", up.cluster));
    let drain = drain.bearer_auth(secret.trim()).json(&json!({ "notice_ms": 0 }));
    let deadline = Instant::now() + SOON;
    while !get(up.cluster, "/readyz").await.1.contains("drained") {
        assert!(Instant::now() < deadline, "the node is not drained");
        drain.try_clone().unwrap().send().await.unwrap();
    }
    up.signal(Signal::INT);
    let log = dir.path().join(".botmesh/n1/output.log");
    until("the shutdown", || fs::read_to_string(&log).unwrap().contains("stopping")).await;
    fs::write(dir.path().join("release"), "").unwrap();
    assert!(up.exit().await.success());
    assert!(dir.path().join("called-back-in-attempt-1").exists());
    assert!(up.output().contains("handler | received SIGTERM"));
    until("the end of the handler and its child", || !pids.iter().copied().any(is_running)).await;
}

#[tokio::test]
async fn hc4_up_waits_for_its_command_restarts_it_and_never_leaves_it_behind() {
    if !have(&["python3"]) {
        return;
    }
    let _arena = Arena::enter().await;
    let (dir, ports) = (temp_dir(), (free_ports(1), free_ports(1)));
    let up = Running::start(dir.path(), ports, "up --nodes 1", true);
    up.prints("\nready\n").await;
    assert!(dir.path().join("listening").exists());
    assert!(up.output().starts_with("handler | starting\n"));
    let node = fs::read_to_string(dir.path().join(".botmesh/n1/pid")).unwrap();
    let arguments = fs::read_to_string(format!("/proc/{}/cmdline", node.trim())).unwrap();
    assert!(!arguments.contains("whsec_"), "{arguments}");

    let first = up.handler_pids("1").await;
    fs::write(dir.path().join("broken"), "").unwrap();
    signal(first[0], Signal::KILL);
    up.prints("restarting it in 100ms").await;
    until("the end of the handler's child", || !is_running(first[1])).await;
    up.demo(0).post(0, "2", "ann", "hello").await;
    up.prints("the handler exited (exit status: 1); restarting it in 400ms").await;
    until("the status", || up.operate("status").contains("handler (down)")).await;
    fs::remove_file(dir.path().join("broken")).unwrap();
    assert_eq!(up.demo(0).answer_to(0, "2", "ann", SOON).await.text, "handled: hello");

    let second = up.handler_pids("3").await;
    assert!(second.iter().copied().all(is_running));
    up.signal(Signal::KILL);
    until("the end of the handler and its child", || !second.iter().copied().any(is_running)).await;
}

#[test]
fn hc5_a_command_that_cannot_start_is_an_error() {
    if !have(&["python3"]) {
        return;
    }
    let dir = temp_dir();
    fs::write(dir.path().join("broken"), "").unwrap();
    let (public, cluster) = (free_address(), free_address());
    let addresses = format!("--public {public} --cluster {cluster}");
    let up = format!("up --nodes 1 {addresses}");
    for subcommand in [&up, "chat", &format!("run --bootstrap {addresses}")] {
        let (code, _, errors) = finish(botmesh(dir.path(), subcommand).args(["--", "./none"]), "");
        assert_eq!(code, 2, "{subcommand}: {errors}");
        assert!(errors.contains("cannot start the handler `./none`"), "{subcommand}: {errors}");
        let (code, _, errors) = finish(botmesh(dir.path(), subcommand).arg("python3"), "");
        assert!(code == 2 && errors.contains("put `--` before"), "{subcommand}: {errors}");
    }
    for subcommand in [&up, "chat"] {
        let mut command = botmesh(dir.path(), subcommand);
        let (code, output, errors) = finish(command.args(["--", "python3", SCRIPT]), "");
        assert_eq!(code, 1, "{subcommand}: {errors}");
        assert!(errors.contains("exited (exit status: 1) before it listened"), "{errors}");
        assert!((output + &errors).contains("handler | this version is broken"), "{errors}");
    }
    fs::write(dir.path().join("botmesh.toml"), "").unwrap();
    let (_, _, errors) = finish(botmesh(dir.path(), &up).args(["--", "./none"]), "");
    assert!(errors.contains("botmesh.toml is not read"), "{errors}");
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let arguments = format!("chat --handler-url http://{} -- true", taken.local_addr().unwrap());
    let (code, _, errors) = finish(&mut botmesh(dir.path(), &arguments), "");
    assert!(code == 3 && errors.contains("is in use"), "{errors}");
}

#[tokio::test]
async fn hc6_a_node_is_not_ready_until_its_command_listens() {
    if !have(&["python3"]) {
        return;
    }
    let _arena = Arena::enter().await;
    let (dir, ports) = (temp_dir(), (free_ports(1), free_ports(1)));
    fs::write(dir.path().join("broken"), "").unwrap();
    let arguments = format!("supervise -- {} run --bootstrap", env!("CARGO_BIN_EXE_botmesh"));
    let mut node = Running::start(dir.path(), ports, &arguments, true);
    node.prints("serves: public").await;
    let readiness = async |text: &str| {
        let deadline = Instant::now() + SOON;
        while !get(node.cluster, "/readyz").await.1.starts_with(text) {
            assert!(Instant::now() < deadline, "/readyz does not return {text:?}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    readiness("not ready: the handler's command is not listening").await;
    node.prints("restarting it in 200ms").await;
    assert!(node.operate("status").contains("leader"));
    fs::remove_file(dir.path().join("broken")).unwrap();
    readiness("ready").await;

    assert_eq!(get(node.public, "/webhooks/demo/replies?chat=ann").await.0, 404);
    let message = json!({ "id": "1", "chat": "ann", "text": "turn url" });
    let post = client().post(format!("http://127.0.0.1:{}/webhooks/webchat", node.public));
    assert_eq!(post.json(&message).send().await.unwrap().status(), 200);
    let events = client().get(format!("http://127.0.0.1:{}/webchat/events?chat=ann", node.public));
    let (mut events, mut received) = (events.timeout(SOON).send().await.unwrap(), String::new());
    while !received.contains(&format!("http://127.0.0.1:{}/turn", node.public)) {
        received += &String::from_utf8_lossy(&events.chunk().await.unwrap().unwrap());
    }
    node.signal(Signal::TERM);
    assert!(node.exit().await.success());
    assert!(node.output().contains("\nreceived SIGTERM\n"));
}

#[test]
fn hc7_chat_runs_the_handler_of_the_guide() {
    if !have(&["python3"]) {
        return;
    }
    let dir = temp_dir();
    let guide = include_str!("../../docs/guide/http-handlers.md");
    let code = guide.split_once("```python\n").unwrap().1.split_once("```").unwrap().0;
    fs::write(dir.path().join("bot.py"), code).unwrap();
    let (code, output, errors) =
        finish(&mut botmesh(dir.path(), "chat -- python3 bot.py"), "a\nb\n");
    assert_eq!((code, &*output), (0, "Message 1: a\nMessage 2: b\n"), "{errors}");
}

#[test]
fn hc7_chat_waits_for_a_slow_handler_and_reports_a_missing_one() {
    if !have(&["python3"]) {
        return;
    }
    let dir = temp_dir();
    let mut missing = botmesh(dir.path(), &format!("chat --handler-url http://{}", free_address()));
    let missing = std::thread::spawn(move || finish(&mut missing, "hello\n"));
    let mut chat = botmesh(dir.path(), "chat -- python3");
    let (code, output, errors) = finish(chat.arg(SCRIPT), "sleep\nquiz\n1\n2\nwait\n");
    assert_eq!((code, &*output), (0, "handled: sleep\nA?\nB?\n1 and 2\nwaiting\n"), "{errors}");
    let (code, _, errors) = missing.join().unwrap();
    assert!(code == 5 && errors.contains("some messages were not handled"), "{errors}");
}

#[tokio::test]
async fn hc8_the_benchmark_compares_each_handler_with_the_in_process_one() {
    let _arena = Arena::enter().await;
    let dir = temp_dir();
    let mut bench = botmesh(dir.path(), "bench handler --seconds 1 --json report.json --with");
    bench.arg(format!("other={} bench echo", env!("CARGO_BIN_EXE_botmesh")));
    let (code, _, errors) = finish(&mut bench, "");
    assert_eq!(code, 0, "{errors}");
    let report: Value =
        serde_json::from_slice(&fs::read(dir.path().join("report.json")).unwrap()).unwrap();
    let p50 = |name: &str, figure: &str| {
        let found = report["figures"][format!("{name}_{figure}")]["p50"].as_f64();
        found.unwrap_or_else(|| panic!("no {figure} of {name} in {report:#}"))
    };
    for name in ["rust", "other"] {
        // On an overloaded machine, a whole second can pass without a reply.
        let base = p50("in_process", "messages");
        if base > 0.0 {
            let ratio = p50(name, "messages") / base;
            assert!((ratio - p50(name, "relative_throughput")).abs() < 1e-9, "{report:#}");
        } else {
            assert!(report["notes"].to_string().contains("no relative throughput"), "{report:#}");
        }
        let latency = |name| p50(name, "message_to_reply_1_client");
        let added = latency(name) - latency("in_process");
        assert!((added - p50(name, "added_latency")).abs() < 1e-9, "{report:#}");
    }
}
