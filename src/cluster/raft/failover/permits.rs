//! Grants permits and proposes takeovers while this node is the leader, and forwards permit requests otherwise.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::State;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::linearizable_read::LinearizerOption;
use openraft::{Instant, ServerState};

use crate::clock::BootInstant;
use crate::group::{PermitAnswer, PermitLedger, Unavailable};
use crate::machine::{Command, Reply};
use crate::raft::member::{Leader, Member, another_leads};
use crate::raft::node::shared::NodeState;
use crate::raft::transport::peers::TrafficClass;
use crate::raft::transport::rpc::{RpcRequest, RpcResult, answer};
use crate::types::{Incarnation, NodeId};

pub(crate) const PATH: &str = "/raft/permit";

/// How long the leader tries to confirm a request, or to commit one attempt at a takeover.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A request waits for the next regular heartbeat if the session's wait is at least this many heartbeat intervals.
const PIGGYBACK_BEATS: u32 = 6;

/// The wait that is assumed for a session that has not recorded one.
const ASSUMED_WAIT_MS: u64 = 400;

/// How long a node asks a new leader that Raft has not accepted yet. After that, a node with a stalled disk is taken over.
const NEW_LEADER_GRACE: Duration = Duration::from_secs(3);

/// Requests a permit from the leader.
pub(crate) async fn request(
    member: &Member,
    session: Incarnation,
    deadline: BootInstant,
) -> Result<PermitAnswer, Unavailable> {
    let within = deadline - member.clock.now();
    let ask = |id: NodeId, address: String| async move {
        let asked = member.peers.call(TrafficClass::Beat, (id, &address), PATH, &session, within);
        let answer: Result<Option<PermitAnswer>, _> = asked.await;
        answer.inspect_err(|error| debug!(%error, "failed to request a permit")).ok()?
    };
    let granted = async {
        match (member.leader(), member.new_leader(NEW_LEADER_GRACE)) {
            (Leader::Here, _) => grant(member, session).await,
            (Leader::At(id, address), new) if new.is_none_or(|new| new == id) => {
                tokio::select! {
                    biased;
                    answer = ask(id, address) => answer,
                    () = another_leads(member, Some(id)) => None,
                }
            }
            // The new leader is already counting this node's silence, while this node is still storing the new term.
            (_, Some(new)) => ask(new, member.address_of(new)?).await,
            (_, None) => None,
        }
    };
    tokio::select! {
        biased;
        granted = granted => granted.ok_or_else(|| member.no_quorum()),
        () = member.clock.sleep_until(deadline) => Err(Unavailable::Timeout { waited: within }),
    }
}

/// Handles a request that another node has forwarded.
pub(crate) async fn serve(State(inner): State<Arc<NodeState>>, body: Bytes) -> RpcResult {
    let asked = RpcRequest::<Incarnation>::open(&inner, &body).await?;
    let granted = tokio::time::timeout(TIMEOUT, grant(&asked.member, asked.question)).await;
    Ok(answer(&asked.member, &asked.from, &granted.unwrap_or(None)))
}

/// Returns the term in which this node believes that it is the leader.
fn leading_term(member: &Member) -> Option<u64> {
    let metrics = member.raft.server_metrics();
    let metrics = metrics.borrow_watched();
    (metrics.state == ServerState::Leader).then_some(metrics.vote.leader_id.term)
}

/// Uses the ledger of a term. Returns `None` if this node has been the leader of a later term.
fn with_ledger<T>(member: &Member, term: u64, f: impl FnOnce(&mut PermitLedger) -> T) -> Option<T> {
    let mut ledger = member.permits.lock();
    if ledger.term < term {
        *ledger = PermitLedger::new(term);
    }
    (ledger.term == term).then(|| f(&mut ledger))
}

/// Decides on a request (permit rule 2). Returns `None` if this node cannot confirm that it is the leader.
async fn grant(member: &Member, session: Incarnation) -> Option<PermitAnswer> {
    let term = leading_term(member)?;
    let noted = with_ledger(member, term, |ledger| ledger.note(session, member.clock.now()))?;
    let Some(silence) = noted else { return Some(PermitAnswer::Refused) };
    member.permit_requested.notify_one();

    let wait_ms = member.state.read(|machine| machine.takeover_wait_ms(session));
    let wait = Duration::from_millis(wait_ms.unwrap_or(ASSUMED_WAIT_MS));
    let needs_heartbeat = wait < member.timing.heartbeat * PIGGYBACK_BEATS;
    let read_index =
        LinearizerOption::new(Some(Duration::ZERO), needs_heartbeat).with_wait_timeout(TIMEOUT);
    let confirmed = member.raft.get_read_linearizer(read_index).await.ok()?;
    if confirmed.read_log_id().log_id().leader_id.term != term {
        return None;
    }
    // The ledger knows this term's takeovers, so only the entries of earlier terms must be applied.
    let mut applied = member.state.applied();
    applied.wait_for(|at| at.is_some_and(|at| at.leader_id.term >= term)).await.ok()?;
    Some(member.state.read(|machine| PermitAnswer::of(machine, session, silence)))
}

/// Takes over unresponsive sessions whenever this node is the leader.
pub(crate) async fn watch(member: Arc<Member>) {
    let mut metrics = member.raft.server_metrics();
    loop {
        let term = leading_term(&member);
        let changed = async {
            while leading_term(&member) == term {
                metrics.changed().await.ok()?;
            }
            Some(())
        };
        let leading = async {
            match term {
                Some(term) => lead(&member, term).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            changed = changed => if changed.is_none() { return },
            () = leading => {}
        }
    }
}

/// Checks for unresponsive sessions until this node has been the leader of a later term.
async fn lead(member: &Member, term: u64) {
    let mut proposed = FuturesUnordered::new();
    loop {
        let quorum_age = quorum_age(member);
        let due = member.state.read(|machine| {
            with_ledger(member, term, |ledger| ledger.due(machine, member.clock.now(), quorum_age))
        });
        let Some(due) = due else { return };
        for (session, command) in due.takeovers {
            proposed.push(take_over(member, term, session, command));
        }
        let next_check = async {
            match due.next_check {
                Some(after) => member.clock.sleep_until(member.clock.now() + after).await,
                None => member.permit_requested.notified().await,
            }
        };
        tokio::select! {
            biased;
            Some(()) = proposed.next(), if !proposed.is_empty() => {}
            () = next_check => {}
        }
    }
}

/// Returns the time since a majority last responded to this leader.
fn quorum_age(member: &Member) -> Duration {
    if member.membership().membership().voter_ids().all(|id| id == member.id()) {
        return Duration::ZERO;
    }
    let acked = member.raft.data_metrics().borrow_watched().last_quorum_acked;
    acked.map_or(Duration::MAX, |at| at.elapsed())
}

/// Proposes a takeover until its outcome is known (permit rule 3). All attempts use one lane, so the response to the last
/// attempt also settles the earlier ones.
async fn take_over(member: &Member, term: u64, session: Incarnation, command: Command) {
    let replica = member.state.read(|machine| machine.session(session)).map(|view| view.replica);
    let reply = loop {
        match member.proposals.execute(command.clone(), None, member.clock.now() + TIMEOUT).await {
            Ok(reply) => break reply,
            Err(error) => {
                debug!(%session, %error, "failed to commit a takeover; retrying");
                member.clock.sleep_until(member.clock.now() + member.timing.heartbeat).await;
            }
        }
    };
    if reply == Reply::Done {
        member.takeovers.fetch_add(1, Ordering::Relaxed);
        warn!(%session, replica, "took over the work of an unresponsive replica");
    }
    with_ledger(member, term, |ledger| ledger.resolve(session));
}
