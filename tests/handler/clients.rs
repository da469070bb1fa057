//! The clients of `clients/`, as programs against a real group whose leader is killed.
//!
//! Each program says what it did under which fence; what several programs did for one chat must then
//! fit into one order, whatever died meanwhile.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::sync::mpsc;

use support::cluster::{Cluster, Options};
use support::session::Prefix;
use support::turnlog::{Held, faults};

/// A chat as people write it, and its key.
const CHAT: &str = "demo:José";
const KEY: &str = "demo:Jos%C3%A9";
/// How long a program may be silent.
const SILENCE: Duration = Duration::from_secs(60);

/// In which language a program is written.
#[derive(Clone, Copy, Debug)]
enum Client {
    Python,
    TypeScript,
}

impl Client {
    /// How to run its program; `None` and the reason on the output where that cannot be done here.
    fn command(self) -> Option<(&'static str, PathBuf)> {
        let clients = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients");
        match self {
            Self::Python if has("python3") => {
                Some(("python3", clients.join("python/tests/program.py")))
            }
            Self::TypeScript if has("node") && has("tsc") => {
                Some(("node", compiled(&clients.join("typescript/tests"))))
            }
            Self::Python => skipped("python3 is not installed"),
            Self::TypeScript => {
                skipped("node or tsc is not installed; Debian's node-typescript has both")
            }
        }
    }
}

fn skipped<T>(why: &str) -> Option<T> {
    println!("SKIPPED: {why}");
    None
}

fn has(program: &str) -> bool {
    let mut asked = std::process::Command::new(program);
    asked.arg("--version").stdout(Stdio::null()).status().is_ok_and(|status| status.success())
}

/// Compiles the TypeScript client with its program, which comes back.
fn compiled(project: &Path) -> PathBuf {
    let out = Path::new(env!("CARGO_TARGET_TMPDIR")).join("client-typescript");
    std::fs::create_dir_all(&out).unwrap();
    std::fs::write(out.join("package.json"), r#"{"type":"module"}"#).unwrap();
    let mut tsc = std::process::Command::new("tsc");
    tsc.args(["--skipDefaultLibCheck", "--noEmit", "false", "--project"])
        .arg(project)
        .arg("--outDir")
        .arg(&out);
    assert!(tsc.status().unwrap().success(), "the TypeScript client does not compile");
    out.join("tests/program.js")
}

/// One running program. Dropping it kills it.
struct Program {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Program {
    fn start((runs, program): &(&str, PathBuf), arguments: &[&str]) -> Self {
        let python = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/python");
        let mut child = Command::new(runs)
            .arg(program)
            .args(arguments)
            .env("PYTHONPATH", python)
            .env("PYTHONDONTWRITEBYTECODE", "1")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        Self { child, lines }
    }

    /// The next thing it says; `None` once it has ended well.
    async fn says(&mut self) -> Option<Value> {
        let line = tokio::time::timeout(SILENCE, self.lines.next_line()).await;
        match line.expect("the program says something").unwrap() {
            Some(line) => Some(serde_json::from_str(&line).unwrap()),
            None => {
                let status = self.child.wait().await.unwrap();
                assert!(status.success(), "the program failed: {status}");
                None
            }
        }
    }
}

fn number(said: &Value, field: &str) -> u64 {
    said[field].as_u64().unwrap_or_else(|| panic!("{field} is missing in {said}"))
}

fn addresses(cluster: &Cluster) -> String {
    cluster.nodes.iter().map(|node| node.base()).collect::<Vec<_>>().join(",")
}

/// Two programs count for one chat while the leader is killed, again and again.
async fn counts_each_once(client: Client) {
    const TIMES: usize = 150;
    /// Turns between two kills. The first comes early, so that most of the work follows it.
    const BETWEEN: usize = 75;
    let Some(command) = client.command() else { return };
    let mut cluster = Cluster::start(Options::nodes(3)).await;
    let (nodes, secret, times) = (addresses(&cluster), cluster.secret.clone(), TIMES.to_string());
    let (tell, mut told) = mpsc::unbounded_channel();
    for who in 0..2 {
        let mut program = Program::start(&command, &["count", &nodes, &secret, CHAT, &times]);
        let tell = tell.clone();
        tokio::spawn(async move {
            while let Some(said) = program.says().await {
                tell.send((who, said)).unwrap();
            }
        });
    }
    drop(tell);

    let mut done: Vec<(usize, Value)> = Vec::new();
    while let Some(said) = told.recv().await {
        done.push(said);
        if done.len() % BETWEEN == 10 {
            let leader = cluster.leader().await;
            cluster.nodes[leader].kill();
            cluster.leader().await;
            cluster.restart(leader).await;
        }
    }

    assert_eq!(done.len(), 2 * TIMES, "turns were lost");
    let held = done.iter().map(|(_, said)| Held {
        chat: CHAT.to_owned(),
        ticket: number(said, "ticket"),
        fence: number(said, "fence"),
        start: number(said, "start"),
        end: number(said, "end"),
    });
    assert_eq!(faults(&held.collect::<Vec<_>>()), []);
    let fences: BTreeSet<u64> = done.iter().map(|(_, said)| number(said, "fence")).collect();
    assert_eq!(fences.len(), done.len(), "a fence was given twice");
    // In the order of the fences, each has added one to what the one before wrote, and each program
    // has done its own in the order in which it asked.
    done.sort_by_key(|(_, said)| number(said, "fence"));
    let counted: Vec<u64> = done.iter().map(|(_, said)| number(said, "counted")).collect();
    assert_eq!(counted, (1..=2 * TIMES as u64).collect::<Vec<_>>());
    for who in 0..2 {
        let own = done.iter().filter(|(by, _)| *by == who);
        let asked: Vec<u64> = own.map(|(_, said)| number(said, "number")).collect();
        assert_eq!(asked, (0..TIMES as u64).collect::<Vec<_>>());
    }
}

/// The only node that a program knows freezes while the program holds a turn. It says that the turn
/// is lost before somebody else has it.
async fn knows_its_loss_first(client: Client) {
    let Some(command) = client.command() else { return };
    let cluster = Cluster::start(Options::nodes(3)).await;
    let frozen = (cluster.leader().await + 1) % 3;
    let other = (frozen + 1) % 3;
    let only = cluster.nodes[frozen].base();
    let mut program = Program::start(&command, &["hold", &only, &cluster.secret, CHAT]);
    let fence = number(&program.says().await.unwrap(), "fence");

    let prefix = Prefix::new(cluster.api(), "clients");
    let session = prefix.open(other, 600_000).await;
    let next = prefix.take(other, session, KEY).await;
    assert_eq!((next.fence, next.ahead), (None, 1));
    cluster.nodes[frozen].signal(Signal::STOP);
    let granted = prefix.granted(other, next.ticket, SILENCE).await;
    let at = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    let at = at.tv_sec.cast_unsigned() * 1_000_000_000 + at.tv_nsec.cast_unsigned();

    assert!(granted.fence > Some(fence));
    let said = program.says().await.unwrap();
    assert_eq!(said["reason"], "expired");
    assert!(number(&said, "lost") < at, "it learned of its loss after another had the turn");
    assert_eq!(program.says().await, None);
}

/// The checks that stand beside the program: refusals, lost answers, a stop.
async fn passes_its_checks(client: Client) {
    let Some(command) = client.command() else { return };
    let cluster = Cluster::start(Options::nodes(1)).await;
    let nodes = addresses(&cluster);
    let mut program = Program::start(&command, &["check", &nodes, &cluster.secret, CHAT]);
    let mut held = Vec::new();
    while let Some(said) = program.says().await {
        held.push(said);
    }
    assert!(held.len() >= 5, "{held:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn l8_the_python_client_bears_refusals_lost_answers_and_a_stop() {
    passes_its_checks(Client::Python).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn l8_the_typescript_client_bears_refusals_lost_answers_and_a_stop() {
    passes_its_checks(Client::TypeScript).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn l8_python_programs_count_each_turn_once_while_leaders_die() {
    counts_each_once(Client::Python).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn l8_typescript_programs_count_each_turn_once_while_leaders_die() {
    counts_each_once(Client::TypeScript).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn l8_a_python_program_knows_that_its_turn_is_lost_before_another_has_it() {
    knows_its_loss_first(Client::Python).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn l8_a_typescript_program_knows_that_its_turn_is_lost_before_another_has_it() {
    knows_its_loss_first(Client::TypeScript).await;
}
