//! `backup verify` and scheduled backups, against real nodes and disks.

mod schedule;
mod verify;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use support::cluster::Cluster;
use support::demo::Demo;

const TIMEOUT: Duration = Duration::from_secs(90);

/// The exit code and output of a command.
#[derive(Debug)]
pub(crate) struct Exit {
    pub(crate) code: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl Exit {
    pub(crate) fn of(command: &mut Command) -> Self {
        let output = command.stdin(Stdio::null()).output().unwrap();
        let [stdout, stderr] =
            [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        Self { code: output.status.code().unwrap(), stdout, stderr }
    }

    pub(crate) fn json(&self) -> serde_json::Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|_| panic!("not JSON: {self:?}"))
    }
}

/// Returns a command that runs the binary in `dir`.
pub(crate) fn botmesh(dir: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_botmesh"));
    command.current_dir(dir).args(args);
    command
}

/// Returns the sorted names in a directory.
pub(crate) fn names_in(dir: &Path) -> Vec<String> {
    let names = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name());
    let mut names: Vec<String> = names.map(|name| name.into_string().unwrap()).collect();
    names.sort();
    names
}

async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !holds().await {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Sends a message to the first node, and waits for the reply.
async fn chat(cluster: &Cluster, id: &str, text: &str) {
    let demo = Demo::new(cluster.public());
    demo.post(0, id, "ann", text).await;
    demo.answer_to(0, id, "ann", TIMEOUT).await;
}

/// Has the demo bot store a file, and returns the first node's copy.
async fn store_file(cluster: &Cluster) -> PathBuf {
    chat(cluster, "menu", "/menu").await;
    let dir = cluster.nodes[0].dir.join("blobs/p-demo");
    dir.join(&names_in(&dir)[0])
}
