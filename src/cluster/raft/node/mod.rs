//! A node: the handle everything above holds, and its life from an empty directory to a shutdown.
//!
//! ```text
//!   open ──► identity there? ──yes──► member ──► shutdown
//!             │ no                      ▲
//!             ├─ bootstrap ─────────────┤ founds a group of one
//!             └─ join, expect ── asks ──┘ the group allocates its id (in the background)
//! ```
//!
//! `open` returns as soon as the directory is open; [`Node::joined`] waits until the node belongs
//! to a group. The routes answer from the first moment: symmetric replicas find each other by them.

pub(crate) mod bootstrap;
pub(crate) mod compaction;
pub(crate) mod dedupe_window;
pub(crate) mod low_disk;
pub(crate) mod options;
mod outage;
#[doc(hidden)]
pub mod preflight;
pub(crate) mod raft_settings;
pub(crate) mod shared;
pub(crate) mod start;
pub(crate) mod stores;
pub(crate) mod tasks;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use axum::Router;
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use parking_lot::{Mutex, RwLock};
use serde_json::Value;
use tokio_util::sync::CancellationToken;

use super::admin::api;
use super::admin::status::{Readiness, Status};
use super::blobs::files::BlobFiles;
use super::error::NodeError;
use super::failover::permits;
use super::member::Leader;
use super::membership::{change, stopping};
use super::proposals::ProposalResult;
use super::storage::data_dir::DataDir;
use super::storage::disk_space;
use super::storage::state::Memory;
use super::transport::peers::{Clients, TrafficClass};
use super::transport::routes;
use crate::clock::{BootInstant, Clock};
use crate::group::{Blobs, Group, PermitAnswer, Unavailable, Wakeups};
use crate::machine::{Command, LEVEL_LOWEST, Machine};
use crate::raft::transport::revocation::serve_until_revoked;
use crate::task::Tasks;
use crate::types::{Incarnation, NodeId, ProcessToken};
use crate::{supervise, watch};
use options::FinalizeUpgrade;
use options::NodeOptions;
use shared::{NodeState, Phase};

/// A member of a Raft cluster. Clones are handles to the same node.
#[doc(alias("cluster"))]
#[derive(Clone, Debug)]
pub struct Node {
    pub(crate) inner: Arc<NodeState>,
}

impl Node {
    /// Opens the data directory and starts the node, without waiting for other nodes.
    ///
    /// If the directory already belongs to a member, that member restarts. Otherwise
    /// [`NodeOptions::start`] determines how the node bootstraps or joins a cluster.
    ///
    /// # Errors
    ///
    /// Fails if the options are invalid, the data directory cannot be used or Raft fails to start.
    pub async fn open(options: NodeOptions) -> Result<Self, NodeError> {
        Self::open_with(options, FinalizeUpgrade::Auto).await
    }

    /// Opens a node like [`Node::open`], and sets when upgrades are finalized.
    ///
    /// # Errors
    ///
    /// Fails for the same reasons as [`Node::open`].
    pub async fn open_with(
        options: NodeOptions,
        finalize: FinalizeUpgrade,
    ) -> Result<Self, NodeError> {
        preflight::check_options(&options)?;
        let link = supervise::attach()?;
        let process = link.as_ref().map_or_else(ProcessToken::random, |link| link.token());
        let clients = Clients::new(&options);
        let holder = format!("node {} at {}", options.name, options.advertise);
        let root = options.dir.clone();
        let open = move || DataDir::occupied(&root, &holder, process);
        let dir = disk_space::opened(&options.dir, open).await?;
        if let Some(link) = &link {
            link.start();
        }
        let inner = Arc::new(NodeState {
            clients,
            wakeups: Wakeups::new(),
            process,
            link,
            dir: Mutex::new(Some(dir.clone())),
            member: RwLock::new(None),
            beside: RwLock::new(Memory::empty()),
            cluster_id: Mutex::new(None),
            blobs: BlobFiles::new(&options.dir),
            file_ledger: Default::default(),
            phase: watch::channel(Phase::Seeking("starting".to_owned())).0,
            stop: CancellationToken::new(),
            tasks: Tasks::default(),
            options,
            finalize,
        });
        inner.begin(dir).await?;
        Ok(Self { inner })
    }

    /// Waits until this node has joined a cluster and started Raft.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::NotJoined`] if that does not happen within `within`.
    pub async fn joined(&self, within: Duration) -> Result<(), NodeError> {
        let mut phase = self.inner.phase.subscribe();
        let settled = phase.wait_for(|phase| !matches!(phase, Phase::Seeking(_)));
        let why = match tokio::time::timeout(within, settled).await {
            Ok(Ok(phase)) => match &*phase {
                Phase::Member => return Ok(()),
                Phase::Failed(why) => why.clone(),
                Phase::Seeking(_) | Phase::Stopped => "the node was shut down".to_owned(),
            },
            Ok(Err(_)) => "the node was shut down".to_owned(),
            Err(_) => match &*self.inner.phase.borrow() {
                Phase::Seeking(why) => why.clone(),
                _ => return Ok(()),
            },
        };
        Err(NodeError::NotJoined { why })
    }

    /// Returns the router for `/raft/*` and `/cluster/*`. Every request must carry the cluster
    /// secret.
    pub fn router<S: Clone + Send + Sync + 'static>(&self) -> Router<S> {
        let guard = from_fn_with_state(self.inner.clone(), demand_secret);
        routes::routes().merge(api::routes()).layer(guard).with_state(self.inner.clone())
    }

    /// Tells a node at this address something, in the group's name.
    #[doc(hidden)]
    pub async fn tell(&self, address: &str, path: &str, what: &Value, within: Duration) {
        let request = self.inner.clients.requests().post(format!("http://{address}{path}"));
        let told = self
            .inner
            .clients
            .send(TrafficClass::Forward, request.json(what).timeout(within))
            .await;
        if let Err(error) = told {
            debug!(address, path, error = error.why(), "the node did not respond");
        }
    }

    /// Returns the node as the trait object that stores and coordinators are built from.
    pub fn as_group(&self) -> Arc<dyn Group> {
        Arc::new(self.clone())
    }

    /// Returns the path of the data directory.
    #[doc(hidden)]
    pub fn dir(&self) -> &std::path::Path {
        &self.inner.options.dir
    }

    /// Returns the status of this node and its view of the cluster.
    pub fn status(&self) -> Status {
        self.inner.status()
    }

    /// Returns whether this node is ready to serve requests.
    pub fn readiness(&self) -> Readiness {
        match self.inner.member() {
            Ok(member) => Readiness {
                caught_up: member.caught_up() && self.inner.file_obstacle().is_none(),
                quorum: member.unavailable_reason().is_none()
                    && self.inner.write_obstacle().is_none(),
            },
            Err(_) => Readiness { caught_up: false, quorum: false },
        }
    }

    /// Waits until this node halts on a log entry or snapshot that its version does not understand,
    /// and returns a message with the cause and the fix.
    ///
    /// A halted node no longer participates in the cluster. It skips no entries, so a newer version
    /// can resume from the same directory.
    pub async fn halted(&self) -> String {
        let Ok(member) = self.inner.member() else { return std::future::pending().await };
        let mut halted = member.state.watch_halted();
        drop(member);
        match halted.wait_for(Option::is_some).await {
            Ok(why) => why.clone().unwrap_or_default(),
            // Shut down before.
            Err(_) => std::future::pending().await,
        }
    }

    /// Returns the number of commands waiting to be proposed.
    pub fn commands_waiting(&self) -> usize {
        self.inner.member().map_or(0, |member| member.proposals.waiting())
    }

    /// Returns the number of takeovers that this node has committed as the leader since it started.
    pub fn takeovers(&self) -> u64 {
        self.inner.member().map_or(0, |member| member.takeovers.load(Ordering::Relaxed))
    }

    /// Transfers leadership to another voter if this node is the leader, and returns the leader
    /// after the attempt.
    pub async fn yield_leader(&self, within: Duration) -> Option<NodeId> {
        let member = self.inner.member().ok()?;
        change::yield_leader(&member, None, within).await.ok().map(|yielded| yielded.to)
    }

    /// Notifies the other members that this node is about to stop, and waits until the cluster can
    /// continue without it. If stopping would cost the cluster its quorum, the votes of unavailable
    /// nodes are first reassigned. This node keeps serving requests.
    ///
    /// [`Node::shutdown`] calls this method. If you have other work to finish before shutdown, call
    /// this method first, because the process may be killed before that work finishes.
    pub async fn prepare_stop(&self) {
        if self.inner.options.demote_on_stop
            && let Ok(member) = self.inner.member()
        {
            stopping::prepare(&member).await;
        }
    }

    /// Returns `true` if another member that is also stopping still has a session. That member's
    /// bot needs a quorum to finish its work, and the quorum may depend on this node.
    pub fn is_needed_for_a_stop(&self) -> bool {
        let Ok(member) = self.inner.member() else { return false };
        let status = self.status();
        let reachable = |id| status.nodes.iter().any(|node| node.id == id && node.reachable);
        let stops = |id| id != member.id() && member.peers.liveness.is_stopping(id);
        status.sessions.iter().any(|session| stops(session.node_id) && reachable(session.node_id))
    }

    /// Shuts the node down gracefully: transfers leadership, stops Raft and unlocks the data
    /// directory.
    pub async fn shutdown(&self) {
        self.prepare_stop().await;
        if let Ok(member) = self.inner.member()
            && member.leader() == Leader::Here
            && let Err(error) =
                change::yield_leader(&member, None, member.timing.election_max * 3).await
        {
            debug!(%error, "failed to transfer leadership");
        }
        self.inner.halt().await;
    }

    /// Stops the node as a crash would, without transferring leadership or notifying other nodes.
    #[cfg(feature = "test-util")]
    pub async fn crash(&self) {
        self.inner.halt().await;
    }
}

/// 401 to whoever does not know the secret.
async fn demand_secret(
    State(inner): State<Arc<NodeState>>,
    request: Request,
    next: Next,
) -> Response {
    let given = request.headers().get(header::AUTHORIZATION).map(|value| value.as_bytes());
    if inner.options.secret.admits(given) {
        return serve_until_revoked(&inner.options.secret, request, next).await;
    }
    let body = serde_json::json!({
        "error": "unauthorized",
        "message": "send the cluster secret as `Authorization: Bearer SECRET`",
    });
    (StatusCode::UNAUTHORIZED, axum::Json(body)).into_response()
}

#[async_trait]
impl Group for Node {
    fn node_id(&self) -> NodeId {
        self.inner.member().map_or(0, |member| member.id())
    }

    fn clock(&self) -> &dyn Clock {
        &*self.inner.options.clock
    }

    async fn execute(&self, command: Command, deadline: BootInstant) -> ProposalResult {
        let member = self.inner.takes(&command, deadline).await?;
        let renewal = member.lease_renewed(&command);
        member.proposals.execute(command, renewal, deadline).await
    }

    async fn execute_by(
        &self,
        command: Command,
        latest: BootInstant,
        by: BootInstant,
    ) -> ProposalResult {
        let member = self.inner.takes(&command, by).await?;
        member.proposals.execute_by(command, latest, by).await
    }

    async fn barrier(&self, deadline: BootInstant) -> Result<(), Unavailable> {
        let member = self.inner.member()?;
        let began = member.clock.now();
        let passed = async {
            loop {
                let asking = member.clone();
                let ask = move || {
                    let member = asking.clone();
                    async move { member.read_index().await }
                };
                match member.barriers.index(ask).await {
                    Ok(index) => return member.applied(index).await,
                    Err(why @ Unavailable::NotServing { .. }) => return Err(why),
                    // An election takes less than most deadlines; the next round starts later than
                    // this barrier, so it serves as well.
                    Err(_) => tokio::time::sleep(member.timing.heartbeat / 2).await,
                }
            }
        };
        tokio::select! {
            biased;
            passed = passed => passed,
            () = member.clock.sleep_until(deadline) => Err(member
                .unavailable_reason()
                .unwrap_or(Unavailable::Timeout { waited: member.clock.now() - began })),
        }
    }

    async fn permit(
        &self,
        session: Incarnation,
        deadline: BootInstant,
    ) -> Result<PermitAnswer, Unavailable> {
        let member = self.inner.member()?;
        permits::request(&member, session, deadline).await
    }

    fn read(&self, look: &mut dyn FnMut(&Machine)) {
        match self.inner.member() {
            Ok(member) => member.state.read(look),
            Err(_) => self.inner.beside.read().read(look),
        }
    }

    fn wakeups(&self) -> &Wakeups {
        &self.inner.wakeups
    }

    fn outage(&self) -> Option<Unavailable> {
        outage::confirmed(&self.inner)
    }

    fn is_durable(&self) -> bool {
        true
    }

    fn command_level(&self) -> u32 {
        self.inner.member().map_or(LEVEL_LOWEST, |member| member.command_level())
    }

    fn process(&self) -> Option<ProcessToken> {
        Some(self.inner.process)
    }

    fn time_ms(&self) -> u64 {
        // Not the own wall clock: where that was put right, the group's time follows slowly.
        let known = self.inner.member().ok().and_then(|member| member.sessions.time_ms());
        known.unwrap_or_else(|| self.inner.options.clock.wall_ms())
    }

    fn blobs(&self) -> Option<&dyn Blobs> {
        Some(self)
    }
}

impl Node {
    /// Waits until another member detects that this node's data directory is a copy of one that is
    /// in use, and returns a message with the original's address and the fix.
    ///
    /// The node then no longer participates in the cluster, and will not start from that directory
    /// again.
    pub async fn copied(&self) -> String {
        let Ok(member) = self.inner.member() else { return std::future::pending().await };
        let mut copied = member.peers.watch_copied();
        drop(member);
        match copied.wait_for(Option::is_some).await {
            Ok(why) => why.clone().unwrap_or_default(),
            // Shut down before.
            Err(_) => std::future::pending().await,
        }
    }
}
