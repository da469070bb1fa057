//! A real Synapse and its users, which `user.py` runs.

use std::process::Stdio;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::sync::Mutex;

/// The longest call sends hundreds of messages.
const CALL_TIMEOUT: Duration = Duration::from_secs(400);

pub(crate) struct Synapse {
    pub(crate) url: String,
    pipes: Mutex<(ChildStdin, Lines<BufReader<ChildStdout>>)>,
    _users: Child,
    _dir: tempfile::TempDir,
}

impl Synapse {
    /// Starts the server, or returns `None` if `tests/install` has not installed it.
    pub(crate) fn start() -> Option<Self> {
        let venv = std::env::current_exe().unwrap().ancestors().nth(3)?.join("synapse/bin");
        if !venv.join("synapse_homeserver").exists() {
            println!("SKIPPED: synapse is not installed");
            return None;
        }
        let (dir, port) = (tempfile::tempdir().unwrap(), support::ports::free_ports(1));
        let mut users = Command::new(venv.join("python"))
            .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/bot/matrix/user.py"))
            .arg(dir.path())
            .arg(port.to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let responses = BufReader::new(users.stdout.take().unwrap()).lines();
        let pipes = Mutex::new((users.stdin.take().unwrap(), responses));
        Some(Self { url: format!("http://127.0.0.1:{port}"), pipes, _users: users, _dir: dir })
    }

    /// Calls a function of `user.py`, given an array of its name and its arguments.
    pub(crate) async fn call(&self, call: Value) -> Value {
        let (calls, responses) = &mut *self.pipes.lock().await;
        calls.write_all(format!("{call}\n").as_bytes()).await.unwrap();
        let line = tokio::time::timeout(CALL_TIMEOUT, responses.next_line()).await;
        let Ok(Ok(Some(line))) = line else { panic!("{call} failed: {line:?}") };
        serde_json::from_str(&line).unwrap()
    }

    /// Calls a function that returns an id or a token.
    pub(crate) async fn string(&self, call: Value) -> String {
        self.call(call).await.as_str().unwrap().to_owned()
    }

    /// Returns the bot's events in the room, as Ann's client reads them.
    pub(crate) async fn sent(&self, room: &str) -> Vec<Value> {
        serde_json::from_value(self.call(json!(["history", "ann", room, "bot"])).await).unwrap()
    }

    /// Returns the text of each of the bot's messages in the room.
    pub(crate) async fn texts(&self, room: &str) -> Vec<String> {
        let sent = self.sent(room).await;
        sent.iter().filter_map(|event| Some(event["content"]["body"].as_str()?.into())).collect()
    }
}
