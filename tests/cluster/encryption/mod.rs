//! Encrypted links between real nodes, and for those who ask them (guarantee K5).

mod authority;
mod recorder;
mod refusals;

use std::fs;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use reqwest::Method;
use rustix::process::Signal;
use tokio::task::JoinHandle;

use support::api::Request;
use support::cluster::{Cluster, Options};
use support::demo::Demo;
use support::talk::Chat;

/// How long anything that is going to happen may take.
const PATIENCE: Duration = Duration::from_secs(60);
const USERS: usize = 8;

/// A group whose nodes encrypt so.
fn group(nodes: usize, tls: &str) -> Options {
    let mut options = Options::nodes(nodes);
    options.env.push(("BOTMESH_TLS".to_owned(), tls.to_owned()));
    options
}

/// Runs a verb that ends by itself; its code and all it printed.
fn ask(arguments: &[&str]) -> (i32, String) {
    let Output { status, stdout, stderr } = Command::new(env!("CARGO_BIN_EXE_botmesh"))
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&stdout).into_owned() + &String::from_utf8_lossy(&stderr);
    (status.code().expect("it ended by itself"), said)
}

/// The status of a node, as `botmesh status` gets it with this secret.
fn status(cluster: &Cluster, node: usize, secret: &Path, more: &[&str]) -> (i32, String) {
    let address = cluster.nodes[node].cluster.to_string();
    let mut arguments = vec!["status", "--cluster", &address, "--secret-file"];
    arguments.push(secret.to_str().unwrap());
    arguments.extend(more);
    ask(&arguments)
}

async fn wait_until(what: &str, mut look: impl AsyncFnMut() -> bool) {
    let until = Instant::now() + PATIENCE;
    while !look().await {
        assert!(Instant::now() < until, "{what} did not come within {PATIENCE:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Users who talk to the bot until they are told to stop.
struct Users {
    stop: Arc<AtomicBool>,
    answers: Vec<Arc<AtomicU64>>,
    tasks: Vec<JoinHandle<Chat>>,
}

impl Users {
    fn start(cluster: &Cluster) -> Self {
        let (demo, stop) = (Demo::new(cluster.public()), Arc::<AtomicBool>::default());
        let (mut answers, mut tasks) = (Vec::new(), Vec::new());
        for user in 0..USERS {
            let mut chat = Chat::new(&demo, format!("user{user}"), PATIENCE);
            let stop = stop.clone();
            answers.push(chat.answers.clone());
            tasks.push(tokio::spawn(async move {
                while !stop.load(Ordering::Relaxed) {
                    let text = format!("word {}", chat.said());
                    chat.say(user + chat.said(), &text, format!("echo: {text}")).await;
                    chat.is_answered().await;
                }
                chat
            }));
        }
        Self { stop, answers, tasks }
    }

    /// Waits until each of them has got three more answers.
    async fn go_on(&self) {
        let read = |count: &Arc<AtomicU64>| count.load(Ordering::Relaxed);
        let before: Vec<u64> = self.answers.iter().map(read).collect();
        wait_until("three more answers for each user", async || {
            self.answers.iter().zip(&before).all(|(count, before)| read(count) >= before + 3)
        })
        .await;
    }

    /// Nothing was lost, doubled or out of order; the longest that a user waited.
    async fn are_content(self) -> Duration {
        self.stop.store(true, Ordering::Relaxed);
        let mut longest = Duration::ZERO;
        for task in self.tasks {
            let mut chat = task.await.unwrap();
            assert_eq!(chat.faults().await, Vec::<String>::new());
            longest = longest.max(chat.waits.iter().max().copied().unwrap_or_default());
        }
        longest
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn k5_a_group_without_tls_moves_over_node_by_node_while_it_works() {
    let mut cluster = Cluster::start(group(3, "off")).await;
    let users = Users::start(&cluster);
    users.go_on().await;
    for tls in ["prefer", "require"] {
        for node in 0..3 {
            let moved = &mut cluster.nodes[node];
            moved.signal(Signal::TERM);
            assert!(moved.wait_ended(PATIENCE).await.success());
            moved.env = vec![("BOTMESH_TLS".to_owned(), tls.to_owned())];
            cluster.restart(node).await;
            users.go_on().await;
        }
    }
    println!("the longest that a user waited: {:?}", users.are_content().await);
    // They all see one another, and speak to nobody else.
    let secret = cluster.root().join("secret");
    for node in 0..3 {
        wait_until("all nodes reach each other", async || {
            let (code, said) = status(&cluster, node, &secret, &[]);
            code == 0 && said.matches(" yes ").count() == 3
        })
        .await;
        let (api, status) = (cluster.api(), Request::new(Method::GET, "/cluster/status"));
        let refused = api.call(node, &status).await.answer();
        assert_eq!((refused.status, refused.error()), (403, "tls_required"));
        assert!(cluster.is_ready(node).await, "its health is told to everybody");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn k5_the_secret_changes_while_the_group_works() {
    let mut cluster = Cluster::start(group(3, "prefer")).await;
    let users = Users::start(&cluster);
    users.go_on().await;
    let pids: Vec<u32> = cluster.nodes.iter().map(|node| node.pid()).collect();
    let (file, root) = (cluster.root().join("secret"), cluster.root().to_owned());
    let (old, new) = (root.join("old"), root.join("new"));
    let (old_secret, new_secret) = (cluster.secret.clone(), "the-secret-of-next-year".to_owned());
    fs::write(&old, &old_secret).unwrap();
    fs::write(&new, &new_secret).unwrap();
    let answers = |cluster: &Cluster, secret: &Path| {
        (0..3)
            .map(|node| status(cluster, node, secret, &["--tls", "require"]).0)
            .collect::<Vec<_>>()
    };
    assert_eq!((answers(&cluster, &old), answers(&cluster, &new)), (vec![0; 3], vec![6; 3]));

    // The new one is accepted, then it is the one in use, then the old one is nothing any more.
    fs::write(&file, format!("{old_secret}\n{new_secret}\n")).unwrap();
    wait_until("all accept the new secret", async || answers(&cluster, &new) == [0; 3]).await;
    users.go_on().await;
    fs::write(&file, format!("{new_secret}\n{old_secret}\n")).unwrap();
    let read_again = |cluster: &Cluster, times: usize| {
        cluster
            .nodes
            .iter()
            .all(|node| node.printed().matches("reloaded the cluster secret").count() >= times)
    };
    wait_until("all use the new secret", async || read_again(&cluster, 2)).await;
    users.go_on().await;
    fs::write(&file, &new_secret).unwrap();
    wait_until("nobody accepts the old one", async || answers(&cluster, &old) == [6; 3]).await;
    users.go_on().await;

    println!("the longest that a user waited: {:?}", users.are_content().await);
    cluster.secret = new_secret;
    cluster.wait_settled().await;
    assert_eq!(pids, cluster.nodes.iter().map(|node| node.pid()).collect::<Vec<_>>());
    // Who starts now gets in with the new one alone.
    cluster.nodes[2].kill();
    cluster.restart(2).await;
    cluster.states_are_equal().await;
}
