//! Two nodes in processes of their own and the node of this process, one group.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::api::Api;
use super::{Fault, process};
use crate::cli::client::Client;
use crate::config::HostPort;
use crate::coordinator::{Coordinator, CoordinatorOptions, GroupCoordinator, RemoteCoordinator};
use crate::group::Group;
use crate::http::{descriptors, listen};
use crate::raft::storage::state::StateOptions;
use crate::raft::{Node, NodeOptions, Secret, Start, Status};
use crate::remote::RemoteGroup;
use crate::task;
use crate::tls::{Mode, Tls};
use crate::types::{Prefix, ProcessToken};

/// How long a node may take to load, fetch or save a large state.
const LARGE_STATE: Duration = Duration::from_secs(15 * 60);
/// How long the group may take for any one change.
const PATIENCE: Duration = Duration::from_secs(20);

/// Who is to lead.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Who {
    /// The node of this process.
    Here,
    /// One of the others.
    There,
}

/// What an idle group does, a second.
pub(crate) struct Idle {
    /// Requests that reached the node of this process.
    pub(crate) requests: f64,
    /// Log entries.
    pub(crate) entries: f64,
}

/// The group. Dropping it kills the processes.
pub(crate) struct Cluster {
    program: PathBuf,
    address: String,
    tls: Tls,
    secret: Secret,
    node: Node,
    requests: Arc<AtomicU64>,
    others: Vec<Other>,
    // Dropped after the processes that write into it.
    root: Root,
}

/// The directory of all nodes; removed when it is dropped.
struct Root(PathBuf);

impl Drop for Root {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

struct Other {
    child: Child,
    cluster: String,
}

impl Drop for Other {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Cluster {
    /// The links between its nodes are encrypted unless `tls` is off.
    pub(crate) async fn start(program: &Path, tls: Mode) -> Result<Self, Fault> {
        descriptors::raise()?;
        let name = format!("botmesh-bench-{}", ProcessToken::random());
        let root = Root(std::env::temp_dir().join(name));
        fs::create_dir_all(&root.0)?;
        let secret = Secret::random();
        crate::cli::secret::write(&root.0.join("secret"), secret.reveal())?;
        // Not `require`: the JSON API is asked in plain.
        let mode = if tls == Mode::Off { Mode::Off } else { Mode::Prefer };
        let tls = Tls::of_secrets(mode, &[secret.reveal()], &["127.0.0.1"])?;
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?.to_string();
        let options = NodeOptions {
            start: Start::Bootstrap,
            tls: tls.clone(),
            ..NodeOptions::new("n1", root.0.join("n1"), &address, secret.clone())
        };
        let node = Node::open(options).await?;
        let requests = Arc::new(AtomicU64::new(0));
        let app = node.router::<()>().layer(from_fn_with_state(requests.clone(), count_request));
        let (slots, limits) = (descriptors::Doors::new().cluster, listen::Limits::default());
        let never = CancellationToken::new();
        task::spawn(listen::serve_with(tls.clone(), slots, listener, app, limits, never));
        node.joined(PATIENCE).await?;
        let (program, others) = (program.to_owned(), Vec::new());
        let mut cluster = Self { program, address, tls, secret, node, requests, others, root };
        cluster.add().await?;
        cluster.add().await?;
        cluster.voters().await?;
        Ok(cluster)
    }

    /// Has one more node join, and waits until it serves.
    pub(crate) async fn add(&mut self) -> Result<(), Fault> {
        self.spawn(self.others.len(), free_address()?).await
    }

    /// Kills the first of the other nodes, starts it again, and waits until it serves.
    pub(crate) async fn restart(&mut self) -> Result<(), Fault> {
        let address = self.others.remove(0).cluster.clone();
        self.spawn(0, address).await
    }

    async fn spawn(&mut self, index: usize, cluster: String) -> Result<(), Fault> {
        let name = format!("n{}", index + 2);
        let log_path = self.dir().join(format!("{name}.log"));
        let log = File::create(&log_path)?;
        let tls = if self.tls.mode() == Mode::Off { "off" } else { "prefer" };
        // Not `run`: in somebody's own binary that would start their bot, with its accounts.
        let child = Command::new(&self.program)
            .args(["bench", "member", "--name", &name, "--public", "127.0.0.1:0"])
            .args(["--cluster", &cluster, "--join", &self.address, "--log", "warn", "--tls", tls])
            .arg("--dir")
            .arg(self.dir().join(&name))
            .arg("--secret-file")
            .arg(self.dir().join("secret"))
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        self.others.insert(index, Other { child, cluster });
        let client = self.client_of(&self.others[index].cluster)?;
        let until = Instant::now() + LARGE_STATE;
        while !client.is_ready().await {
            if self.others[index].child.try_wait()?.is_some() || Instant::now() >= until {
                let logged = fs::read_to_string(log_path)?;
                return Err(format!("{name} did not start\n{logged}").into());
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }

    /// Waits until the other nodes have written a save point that began after this call.
    pub(crate) async fn saved(&self) {
        let until = Instant::now() + LARGE_STATE;
        let written = async || {
            while self.pids().any(process::is_saving) && Instant::now() < until {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        written().await;
        tokio::time::sleep(StateOptions::default().cut_every + Duration::from_secs(1)).await;
        written().await;
    }

    /// An operator's way to the first of the other nodes.
    pub(crate) fn client(&self) -> Result<Client, Fault> {
        self.client_of(&self.others[0].cluster)
    }

    fn client_of(&self, address: &str) -> Result<Client, Fault> {
        Ok(Client::with(HostPort::parse(address)?, self.secret.clone(), self.tls.clone()))
    }

    /// The processes of the other nodes.
    pub(crate) fn pids(&self) -> impl Iterator<Item = u32> {
        self.others.iter().map(|other| other.child.id())
    }

    /// A node in another process: the leader, if that is one.
    fn elsewhere(&self) -> String {
        let status = self.node.status();
        let leader = status.leader.filter(|_| status.leader != status.node_id);
        let leader = status.nodes.into_iter().find(|node| Some(node.id) == leader);
        leader.map_or_else(|| self.others[0].cluster.clone(), |node| node.address)
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.root.0
    }

    pub(crate) fn group(&self) -> Arc<dyn Group> {
        self.node.as_group()
    }

    /// A fresh, open coordinator on the node of this process.
    pub(crate) async fn coordinator(&self) -> Result<Arc<dyn Coordinator>, Fault> {
        let prefix = Prefix::new("bench")?;
        let coordinator =
            GroupCoordinator::new(self.group(), prefix, CoordinatorOptions::default());
        tokio::time::timeout(PATIENCE, coordinator.open()).await??;
        Ok(Arc::new(coordinator))
    }

    /// A fresh, open coordinator on a connection to a node in another process.
    pub(crate) async fn remote_coordinator(&self) -> Result<Arc<dyn Coordinator>, Fault> {
        let (secret, tls) = (self.secret.clone(), self.tls.clone());
        let group = RemoteGroup::connect_with([self.elsewhere()], secret, tls).await?;
        let prefix = Prefix::new("bench")?;
        let options = CoordinatorOptions::default();
        let coordinator = RemoteCoordinator::new(group.as_group(), prefix, options);
        tokio::time::timeout(PATIENCE, coordinator.open()).await??;
        Ok(Arc::new(coordinator))
    }

    async fn settled(&self, done: impl Fn(&Status) -> bool) -> Result<(), Fault> {
        let until = Instant::now() + PATIENCE;
        while Instant::now() < until {
            let status = self.node.status();
            if status.leader.is_some() && done(&status) {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let logs = ["n2.log", "n3.log"]
            .map(|log| fs::read_to_string(self.dir().join(log)).unwrap_or_default());
        Err(format!("the cluster did not stabilize: {:?}\n{}", self.node.status(), logs.join("\n"))
            .into())
    }

    async fn voters(&self) -> Result<(), Fault> {
        use crate::raft::Role::{Follower, Leader};
        let votes = |status: &Status| {
            status.nodes.iter().filter(|node| matches!(node.role, Leader | Follower)).count() == 3
        };
        self.settled(votes).await
    }

    /// Moves Raft leadership and waits until it is there.
    pub(crate) async fn lead(&self, who: Who) -> Result<(), Fault> {
        let until = Instant::now() + PATIENCE;
        while Instant::now() < until {
            let status = self.node.status();
            let here = status.leader.is_some() && status.leader == status.node_id;
            if status.leader.is_some() && here == (who == Who::Here) {
                return Ok(());
            }
            if here {
                self.node.yield_leader(PATIENCE).await;
            } else if status.leader.is_some() {
                // It may have lost the lead meanwhile; then the next look says so.
                let _ = self.yield_to_this_node(&status).await;
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        Err("failed to transfer leadership to the node that the benchmark needs".into())
    }

    async fn yield_to_this_node(&self, status: &Status) -> Result<(), Fault> {
        let leader = status.nodes.iter().find(|node| Some(node.id) == status.leader);
        let leader = leader.ok_or("no leader")?;
        let url = format!("http://{}/cluster/yield-leader", leader.address);
        let request = client()?.post(url).header("authorization", self.secret.bearer());
        request.json(&json!({ "to": status.node_id })).send().await?.error_for_status()?;
        Ok(())
    }

    /// Counts what an idle group does.
    pub(crate) async fn idle(&self, length: Duration) -> Idle {
        let (requests, applied) = (self.requests.load(Relaxed), self.node.status().applied);
        tokio::time::sleep(length).await;
        let seconds = length.as_secs_f64();
        Idle {
            requests: (self.requests.load(Relaxed) - requests) as f64 / seconds,
            entries: (self.node.status().applied - applied) as f64 / seconds,
        }
    }

    /// The last entry the node of this process has applied.
    pub(crate) fn applied(&self) -> u64 {
        self.node.status().applied
    }

    /// Resident memory of the other nodes, in MiB.
    pub(crate) fn resident_mib(&self) -> Result<Vec<f64>, Fault> {
        self.pids().map(process::resident_mib).collect()
    }

    /// The coordination API of a node in another process.
    pub(crate) async fn api(&self) -> Result<Api, Fault> {
        Api::connect(&self.elsewhere(), &self.secret.bearer()).await
    }

    pub(crate) async fn stop(&mut self) {
        self.others.clear();
        self.node.shutdown().await;
    }
}

fn client() -> Result<reqwest::Client, Fault> {
    Ok(reqwest::Client::builder().no_proxy().tcp_nodelay(true).timeout(PATIENCE).build()?)
}

/// A port below the range of outgoing connections that is free now.
fn free_address() -> Result<String, Fault> {
    for _ in 0..100 {
        let port: u16 = rand::random_range(14_000..32_000);
        if std::net::TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return Ok(format!("127.0.0.1:{port}"));
        }
    }
    Err("cannot find a free loopback port between 14000 and 32000".into())
}

async fn count_request(
    State(seen): State<Arc<AtomicU64>>,
    request: Request,
    next: Next,
) -> Response {
    seen.fetch_add(1, Relaxed);
    next.run(request).await
}
