//! `/cluster/*`: join, leave, replace, yield-leader, snapshot and status, as JSON (guarantees K1, N4).
//!
//! Any node may be asked; what only the leader can do is passed on to it once. A status is always
//! the asked node's own view.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::rejection::JsonRejection;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::IntoResponse;
use axum::routing::{get, post};
use axum::{Json, Router};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::death_report;
use super::messages::{
    DeathAnswer, DeathReport, JoinAnswer, JoinRequest, LeaveAnswer, LeaveRequest, Problem,
    ReplaceAnswer, ReplaceRequest, SnapshotAnswer, YieldAnswer, YieldRequest,
};
use super::report::StatusReport;
use super::status::{ASK, NodeStatus};
use super::upgrade::{self, FINALIZE_PATH, FinalizeAnswer, FinalizeRequest};
use crate::group::file_records;
use crate::machine::Machine;
use crate::raft::backup::MISSING_HEADER;
use crate::raft::backup::capture::{Capture, CaptureError};
use crate::raft::blobs::report::FileReport;
use crate::raft::member::{Leader, Member};
use crate::raft::membership::change::{Applicant, MembershipError};
use crate::raft::membership::{change, claim, levels, replace};
use crate::raft::node::Node;
use crate::raft::node::shared::{NodeState, Phase};
use crate::raft::transport::peers::TrafficClass;
use crate::raft::transport::raft_network::chunks;
use crate::raft::transport::request_error::RequestError;
use crate::raft::types::{Peer, Role};
use crate::supervise::DEATH_PATH;
use crate::types::{NameError, NodeId, ProcessToken, check_name};

/// Marks a request that was passed on already.
#[doc(hidden)]
pub const HOP: &str = "botmesh-hop";
/// How long a leader may take for what was passed on to it.
const PASS_WITHIN: Duration = Duration::from_secs(20);
/// How long a report of a death waits to be committed: an election, and a little more. Whoever
/// reports tells all nodes, and again.
const DECLARE_WITHIN: Duration = Duration::from_secs(2);
/// How long a leave waits until the other members hold the stored files.
const FILES_WITHIN: Duration = Duration::from_secs(8);
/// The longest a join is waited for.
const WAIT_MS_MAX: u64 = 10 * 60_000;

/// The routes for people and programs.
pub(crate) fn routes() -> Router<Arc<NodeState>> {
    Router::new()
        .route("/cluster/status", get(status))
        .route("/cluster/files", get(files))
        .route("/cluster/join", post(join))
        .route("/cluster/leave", post(leave))
        .route("/cluster/replace", post(replace_dead))
        .route("/cluster/yield-leader", post(yield_leader))
        .route(FINALIZE_PATH, post(finalize_upgrade))
        .route("/cluster/snapshot", post(snapshot))
        .route("/cluster/backup", get(backup))
        .route(DEATH_PATH, post(declare_dead))
        .layer(DefaultBodyLimit::max(64 << 10))
}

pub(crate) async fn status(State(inner): State<Arc<NodeState>>) -> (HeaderMap, Json<StatusReport>) {
    (claim::header(&inner), Json(inner.report(inner.status_probed().await)))
}

/// Has every member check its stored files, and reports the result.
async fn files(State(inner): State<Arc<NodeState>>) -> Result<Json<FileReport>, Problem> {
    inner.member()?;
    Ok(Json(inner.checked_files(&inner.status_probed().await).await))
}

/// Waits until the other members hold the files of a node that is about to leave.
async fn wait_for_files(
    inner: &Arc<NodeState>,
    member: &Member,
    id: NodeId,
) -> Result<(), Problem> {
    if member.state.read(Machine::file_rows).iter().next().is_none() {
        return Ok(());
    }
    let mut why = "the other nodes are still checking their stored files".to_owned();
    let replicated = async {
        loop {
            let status = inner.status_probed().await;
            // Nothing can be fetched from a node that is down, and removing it must remain possible.
            let responds = |node: &NodeStatus| node.reachable || member.peers.heard_within(id, ASK);
            if !status.nodes.iter().any(|node| node.id == id && responds(node)) {
                return;
            }
            match inner.checked_files(&status).await.allows_leave(&status, id) {
                Ok(()) => return,
                Err(shortfall) => why = shortfall,
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(FILES_WITHIN, replicated).await.map_err(|_| {
        let why = format!("node {id} cannot leave yet: {why}; retry the request");
        Problem::new(StatusCode::CONFLICT, "files_not_replicated", why).later(1000)
    })
}

/// A copy of the whole group as this node has it, written to its disk first.
async fn backup(State(inner): State<Arc<NodeState>>) -> Result<impl IntoResponse, Problem> {
    let failed = |error: std::io::Error| {
        let why = format!("failed to write the backup: {error}");
        Problem::new(StatusCode::INSUFFICIENT_STORAGE, "no_copy", why)
    };
    let capture = Capture::take(&inner).await.map_err(|error| match error {
        CaptureError::Unavailable(why) => why.into(),
        CaptureError::Behind => {
            let why = format!("{error}; use another node");
            Problem::new(StatusCode::GATEWAY_TIMEOUT, "not_caught_up", why).later(1000)
        }
    })?;
    let member = capture.member.clone();
    if member.disk.is_short() {
        return Err(failed(std::io::Error::other(
            "this node is low on disk space; use another node",
        )));
    }
    let path = member.incoming_snapshot().map_err(failed)?;
    let written = crate::env::off_thread(move || {
        let bytes = capture.estimate_bytes();
        if !member.disk.bears("a backup", bytes) {
            return Err(std::io::Error::other(format!(
                "the backup needs about {} MiB, more than this node has free; free some disk \
                 space or use another node",
                bytes.div_ceil(1 << 20)
            )));
        }
        let written = capture.write(&path, &|| Ok(()));
        let file = written.and_then(|missing| Ok((std::fs::File::open(&path)?, missing)));
        // What has it open reads it to its end.
        let _ = std::fs::remove_file(&path);
        file
    });
    let (file, missing) =
        written.await.map_err(std::io::Error::other).map_err(failed)?.map_err(failed)?;
    if !missing.is_empty() {
        let names = file_records::names(missing.iter());
        error!("a backup is incomplete because no reachable node has these files: {names}");
    }
    let body = Body::from_stream(chunks(tokio::fs::File::from_std(file)));
    Ok(([(MISSING_HEADER, missing.len().to_string())], body))
}

fn taken<T>(body: Result<Json<T>, JsonRejection>) -> Result<T, Problem> {
    match body {
        Ok(Json(body)) => Ok(body),
        Err(rejection) => Err(Problem {
            status: rejection.status().as_u16(),
            ..Problem::new(StatusCode::BAD_REQUEST, "bad_request", rejection.body_text())
        }),
    }
}

/// Who does what was asked: this node, or another that already did.
enum Turn<A> {
    Mine(Arc<Member>),
    Done(A),
}

/// How long a change of the membership waits for a leader before it says that there is none.
const LEADER_WITHIN: Duration = Duration::from_secs(2);

/// Passes a request on to the leader, unless that is this node.
async fn at_leader<Q: Serialize, A: DeserializeOwned>(
    inner: &NodeState,
    headers: &HeaderMap,
    path: &str,
    request: &Q,
    within: Duration,
) -> Result<Turn<A>, Problem> {
    let member = inner.member()?;
    // Between two leaders, and before a new one has heard its majority, there is none.
    let began = member.clock.now();
    while member.leader() == Leader::Nobody && member.clock.now() - began < LEADER_WITHIN {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    match member.leader() {
        Leader::Here => Ok(Turn::Mine(member)),
        Leader::Nobody => Err(member.no_quorum().into()),
        Leader::At(id, _) if headers.contains_key(HOP) => {
            let message = format!("the leader changed to node {id}");
            let status = StatusCode::SERVICE_UNAVAILABLE;
            Err(Problem::new(status, "not_leader", message).later(200))
        }
        Leader::At(_, address) => {
            let level = headers.get(levels::HEADER);
            pass(inner, &address, path, (request, level), within).await.map(Turn::Done)
        }
    }
}

async fn pass<Q: Serialize, A: DeserializeOwned>(
    inner: &NodeState,
    address: &str,
    path: &str,
    (request, level): (&Q, Option<&HeaderValue>),
    within: Duration,
) -> Result<A, Problem> {
    let lost = |why: String| {
        let message = format!("the node at {address} did not respond: {why}; retry the request");
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, "leader_lost", message).later(500)
    };
    let url = format!("http://{address}{path}");
    let passed = inner.clients.requests().post(url).header(HOP, "1").timeout(within);
    let passed = match level {
        Some(level) => passed.header(levels::HEADER, level),
        None => passed,
    };
    let response = inner.clients.send(TrafficClass::Forward, passed.json(request)).await;
    let response = response.map_err(|error| lost(error.why().to_owned()))?;
    let status = response.status();
    let body =
        response.bytes().await.map_err(|error| lost(RequestError::from(error).why().to_owned()))?;
    if status.is_success() {
        return serde_json::from_slice(&body).map_err(|error| lost(error.to_string()));
    }
    let problem = serde_json::from_slice::<Problem>(&body).map_err(|error| match status {
        StatusCode::NOT_FOUND => {
            let why = format!(
                "the node at {address} runs a version that does not support this request; \
                     upgrade it"
            );
            Problem::new(status, "unknown_path", why)
        }
        _ => lost(error.to_string()),
    })?;
    Err(Problem { status: status.as_u16(), ..problem })
}

/// A cluster address as it may be dialled.
fn check_address(address: &str) -> Result<(), Problem> {
    let port = address
        .rsplit_once(':')
        .and_then(|(host, port)| (!host.is_empty()).then(|| port.parse::<u16>().ok()).flatten());
    if port.is_some_and(|port| port > 0) && address.len() <= 256 {
        return Ok(());
    }
    let message = format!("invalid cluster address {address:?}: expected HOST:PORT");
    Err(Problem::new(StatusCode::BAD_REQUEST, "bad_address", message))
}

async fn join(
    State(inner): State<Arc<NodeState>>,
    headers: HeaderMap,
    body: Result<Json<JoinRequest>, JsonRejection>,
) -> Result<Json<JoinAnswer>, Problem> {
    let request = taken(body)?;
    check_name("node name", &request.name)
        .map_err(|error| Problem::new(StatusCode::BAD_REQUEST, "bad_name", error.to_string()))?;
    check_address(&request.address)?;
    if matches!(*inner.phase.borrow(), Phase::Seeking(_)) {
        // Without this node's own reasons, which quote the applicant's.
        let status = StatusCode::SERVICE_UNAVAILABLE;
        return Err(Problem::new(status, "not_serving", Problem::NOT_JOINED.to_owned()).later(500));
    }
    let wait_ms = request.wait_ms.unwrap_or(0).min(WAIT_MS_MAX);
    let within = PASS_WITHIN + Duration::from_millis(wait_ms);
    let member = match at_leader(&inner, &headers, "/cluster/join", &request, within).await? {
        Turn::Mine(member) => member,
        Turn::Done(answer) => return Ok(Json(answer)),
    };
    if let Err(why) = claim::check_join(&inner, &member, &request).await {
        return Err(Problem::new(StatusCode::CONFLICT, Problem::COPIED, why));
    }
    let peer = Peer {
        name: request.name,
        address: request.address,
        nonce: request.nonce.as_u128(),
        replaces: request.replaces,
    };
    let level = headers.get(levels::HEADER).and_then(levels::announced);
    let applicant = Applicant { peer, wanted: request.node_id, level };
    let id = change::admit(&member, applicant).await?;
    let note = wait_for_vote(&member, id, wait_ms).await?;
    let status = inner.status();
    let voters: Vec<NodeId> = member.membership().membership().voter_ids().collect();
    Ok(Json(JoinAnswer {
        cluster_id: member.peers.cluster.to_string(),
        node_id: id,
        role: if voters.contains(&id) { Role::Follower } else { Role::Learner },
        voters,
        nodes: status.nodes,
        note,
    }))
}

/// Waits until a member votes, or is known to stay a learner; in the latter case says why.
async fn wait_for_vote(
    member: &Member,
    id: NodeId,
    wait_ms: u64,
) -> Result<Option<String>, Problem> {
    if wait_ms == 0 {
        return Ok(None);
    }
    let decided = async {
        loop {
            // In the middle of a change the old voters still have to agree.
            let configs = member.membership();
            if configs.membership().get_joint_config().iter().all(|voters| voters.contains(&id)) {
                return None;
            }
            if change::stays_learner(member, id) {
                return Some(
                    "the node stays a learner to keep the number of voters odd; it becomes a \
                     voter when another node joins or a voter leaves"
                        .to_owned(),
                );
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_millis(wait_ms), decided).await.map_err(|_| {
        let message = format!(
            "node {id} was added but did not catch up within {wait_ms} ms; it becomes a voter \
             when it has caught up: check that it is running and that its address is reachable"
        );
        Problem::new(StatusCode::GATEWAY_TIMEOUT, "not_caught_up", message).later(1000)
    })
}

async fn leave(
    State(inner): State<Arc<NodeState>>,
    headers: HeaderMap,
    body: Result<Json<LeaveRequest>, JsonRejection>,
) -> Result<Json<LeaveAnswer>, Problem> {
    let request = taken(body)?;
    let path = "/cluster/leave";
    let member = match at_leader(&inner, &headers, path, &request, PASS_WITHIN).await? {
        Turn::Mine(member) => member,
        Turn::Done(answer) => return Ok(Json(answer)),
    };
    let id = request.node_id;
    wait_for_files(&inner, &member, id).await?;
    if id == member.id() {
        // A leader that leaves hands over first; the one that leads then lets it go.
        if member.membership().membership().voter_ids().count() == 1 {
            return Err(MembershipError::LastVoter { id }.into());
        }
        change::yield_leader(&member, None, Duration::from_secs(5)).await?;
        let began = member.clock.now();
        while member.clock.now() - began < Duration::from_secs(5) {
            if let Leader::At(_, address) = member.leader() {
                return pass(&inner, &address, path, (&request, None), PASS_WITHIN).await.map(Json);
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        return Err(member.no_quorum().into());
    }
    let left = change::leave(&member, id, request.membership).await?;
    Ok(Json(LeaveAnswer { node_id: id, voters: left.voters, warning: left.warning }))
}

async fn replace_dead(
    State(inner): State<Arc<NodeState>>,
    headers: HeaderMap,
    body: Result<Json<ReplaceRequest>, JsonRejection>,
) -> Result<Json<ReplaceAnswer>, Problem> {
    let request = taken(body)?;
    let path = "/cluster/replace";
    let member = match at_leader(&inner, &headers, path, &request, PASS_WITHIN).await? {
        Turn::Mine(member) => member,
        Turn::Done(answer) => return Ok(Json(answer)),
    };
    let ReplaceRequest { node_id, by, membership } = request;
    let replaced = replace::replace(&member, node_id, by, membership).await?;
    Ok(Json(ReplaceAnswer { node_id, by: replaced.by, voters: replaced.voters }))
}

async fn finalize_upgrade(
    State(inner): State<Arc<NodeState>>,
    headers: HeaderMap,
    body: Result<Json<FinalizeRequest>, JsonRejection>,
) -> Result<Json<FinalizeAnswer>, Problem> {
    let request = taken(body)?;
    // Checked before forwarding, because a leader that is not upgraded does not have this route.
    let plan = upgrade::plan(&inner).await?;
    if request.dry_run || plan.from == plan.to {
        return Ok(Json(plan));
    }
    match at_leader(&inner, &headers, FINALIZE_PATH, &request, PASS_WITHIN).await? {
        Turn::Mine(member) => upgrade::finalize(&member, plan).await.map(Json),
        Turn::Done(answer) => Ok(Json(answer)),
    }
}

/// How long a snapshot is waited for; a large one goes on after that.
const SNAPSHOT_WITHIN: Duration = Duration::from_secs(110);
/// A request that came while another snapshot was built is dropped, so it is made again.
const SNAPSHOT_AGAIN: Duration = Duration::from_secs(1);

/// Builds a snapshot of all that this node has applied, and says how large it is.
async fn snapshot(State(inner): State<Arc<NodeState>>) -> Result<Json<SnapshotAnswer>, Problem> {
    let member = inner.member()?;
    if member.disk.is_short() {
        let why = "this node is too low on disk space to build a snapshot; free some disk space \
                   or use another node";
        return Err(Problem::new(StatusCode::INSUFFICIENT_STORAGE, "no_room", why));
    }
    let wanted = member.data().last_applied.map_or(0, |at| at.index());
    let (began, mut asked) = (member.clock.now(), None);
    loop {
        let now = member.clock.now();
        if let Some((index, bytes)) = member.state.snapshot().filter(|(index, _)| *index >= wanted)
        {
            return Ok(Json(SnapshotAnswer { node_id: member.id(), index, bytes }));
        }
        if now - began > SNAPSHOT_WITHIN {
            let why =
                "timed out waiting for the snapshot to be written; check the node's log for errors";
            return Err(Problem::new(StatusCode::GATEWAY_TIMEOUT, "not_written", why).later(1000));
        }
        if asked.is_none_or(|asked| now - asked > SNAPSHOT_AGAIN) {
            asked = Some(now);
            if !member.begin_snapshot().await {
                return Err(member.no_quorum().into());
            }
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

impl Node {
    /// Passes what concerns another member on to its cluster listener, once.
    #[doc(hidden)]
    pub async fn ask_member<Q: Serialize, A: DeserializeOwned>(
        &self,
        id: NodeId,
        path: &str,
        request: &Q,
        within: Duration,
    ) -> Result<A, Problem> {
        let address = self.inner.member()?.address_of(id);
        let address = address.ok_or(MembershipError::UnknownNode { id })?;
        pass(&self.inner, &address, path, (request, None), within).await
    }
}

async fn yield_leader(
    State(inner): State<Arc<NodeState>>,
    headers: HeaderMap,
    body: axum::body::Bytes,
) -> Result<Json<YieldAnswer>, Problem> {
    let request: YieldRequest = if body.is_empty() {
        YieldRequest::default()
    } else {
        serde_json::from_slice(&body).map_err(|error| {
            Problem::new(StatusCode::BAD_REQUEST, "bad_request", error.to_string())
        })?
    };
    let path = "/cluster/yield-leader";
    let member = match at_leader(&inner, &headers, path, &request, PASS_WITHIN).await? {
        Turn::Mine(member) => member,
        Turn::Done(answer) => return Ok(Json(answer)),
    };
    let yielded = change::yield_leader(&member, request.to, Duration::from_secs(5)).await?;
    Ok(Json(YieldAnswer { from: yielded.from, to: yielded.to }))
}

async fn declare_dead(
    State(inner): State<Arc<NodeState>>,
    body: Result<Json<DeathReport>, JsonRejection>,
) -> Result<Json<DeathAnswer>, Problem> {
    let report = taken(body)?;
    let dead: ProcessToken = report.process.parse().map_err(|error: NameError| {
        Problem::new(StatusCode::BAD_REQUEST, "bad_process", error.to_string())
    })?;
    let member = inner.member()?;
    info!(process = %dead, "received a report that a process has exited");
    // Where it led, nothing can be committed before another does.
    member.suspicions.dead(dead);
    let sessions = member.state.read(|machine| machine.sessions_of(dead));
    death_report::declare(&member, dead, DECLARE_WITHIN).await?;
    info!(
        process = %dead,
        sessions,
        "process declared dead; its leases and locks are released"
    );
    Ok(Json(DeathAnswer { sessions }))
}
