//! How an empty directory becomes a member (guarantees K1, K2).
//!
//! *Join*: ask the given addresses in turn until one takes this node in; the answer names the group
//! and the id. The nonce of the request was on disk before it was first sent, so asking again, also
//! after a crash, is one join.
//!
//! *Expect*: symmetric replicas must not found two groups, whatever starts first and whoever is cut
//! off. Nobody founds before it has seen every one of the expected nodes, in this very round, each
//! without a group; then only the first by name founds, and the others join it. One that meets an
//! existing group joins that. The peer list must name exactly the expected nodes: with more, two
//! halves could each see "enough".

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;
use uuid::Uuid;

use super::options::Start;
use super::shared::{NodeState, Phase};
use crate::env;
use crate::raft::admin::messages::{JoinAnswer, JoinRequest, Problem};
use crate::raft::admin::status::Status;
use crate::raft::error::NodeError;
use crate::raft::member::{Leader, Member};
use crate::raft::membership::claim_outcome::Outcome;
use crate::raft::membership::{claim, claim_outcome, levels};
use crate::raft::storage::data_dir::{Identity, KnownPeer};
use crate::raft::transport::peers::TrafficClass;
use crate::raft::transport::request_error::RequestError;
use crate::types::{NodeId, excerpt};

/// Between two rounds of asking.
const ROUND: Duration = Duration::from_millis(250);
/// Between two looks for lost members.
const FIND_AGAIN: Duration = Duration::from_millis(500);
/// How often the same reason is logged.
const LOG_EVERY: Duration = Duration::from_secs(4);
/// Nodes that start together wait for each other, so a shorter wait is not worth a warning.
const WARN_AFTER: Duration = Duration::from_secs(10);
/// How long one question may take.
const ASK_WITHIN: Duration = Duration::from_secs(2);
/// How long a join may take on the other side: an entry and a membership change.
const JOIN_WITHIN: Duration = Duration::from_secs(15);

/// What an operator can do if the peers wait to join, too.
const LOST_MAJORITY_ADVICE: &str = "; if a majority of the nodes has lost its data, run `botmesh \
    recover` on a node whose data is intact, or `botmesh restore` with a backup";

/// Checks `--bootstrap-expect`.
pub(crate) fn check_expected(count: usize, peers: &[String], own: &str) -> Result<(), String> {
    let mut distinct: Vec<&String> = peers.iter().collect();
    distinct.sort();
    distinct.dedup();
    if count == 0 || distinct.len() != count || peers.len() != count {
        return Err(format!(
            "--bootstrap-expect {count} needs exactly {count} distinct addresses in --peers, but \
             got {}",
            distinct.len()
        ));
    }
    if !peers.iter().any(|peer| peer == own) {
        return Err(format!("--peers must include this node's own address {own}"));
    }
    Ok(())
}

/// Asks these addresses to be taken in, until one does.
pub(crate) async fn join(
    inner: Arc<NodeState>,
    addresses: Vec<String>,
    replaces: Option<NodeId>,
) -> Result<(), NodeError> {
    let mut waiting = Waiting::default();
    loop {
        let mut why = Vec::new();
        for address in &addresses {
            match ask_to_join(&inner, address, replaces, None).await {
                Ok(answer) => return enter(&inner, answer).await,
                Err(NotTaken::Copy(why)) => {
                    return Err(claim_outcome::refused(&inner.dir()?, why).await);
                }
                Err(NotTaken::Yet(error) | NotTaken::Unknown(error)) => {
                    why.push(format!("{address}: {error}"));
                }
            }
        }
        wait(&inner, "waiting to join", &why.join("; "), &mut waiting).await;
    }
}

/// When a node began to wait for its cluster, and when it last logged the reason.
#[derive(Default)]
struct Waiting {
    since: Option<Instant>,
    logged: Option<Instant>,
}

/// Says why it waits, now and then, and waits for the next round.
async fn wait(inner: &NodeState, what: &str, why: &str, waiting: &mut Waiting) {
    let advice = if why.contains(Problem::NOT_JOINED) { LOST_MAJORITY_ADVICE } else { "" };
    let now = Instant::now();
    if waiting.logged.is_none_or(|at| now - at >= LOG_EVERY) {
        waiting.logged = Some(now);
        if now - *waiting.since.get_or_insert(now) < WARN_AFTER {
            info!(name = inner.options.name, "{what}: {why}{advice}");
        } else {
            warn!(name = inner.options.name, "{what}: {why}{advice}");
        }
    }
    inner.phase.send_replace(Phase::Seeking(format!("{what}: {why}{advice}")));
    tokio::time::sleep(ROUND).await;
}

/// Why a node was not taken in.
enum NotTaken {
    /// Its directory is a copy of one that is in use; in words.
    Copy(String),
    /// It names an id that it does not have there.
    Unknown(String),
    /// Anything else, which may pass.
    Yet(String),
}

impl From<String> for NotTaken {
    fn from(why: String) -> Self {
        Self::Yet(why)
    }
}

/// One join request. With an id it is a member's that has moved: where the group has let it go, it is not
/// taken in as another.
async fn ask_to_join(
    inner: &NodeState,
    address: &str,
    replaces: Option<NodeId>,
    node_id: Option<NodeId>,
) -> Result<JoinAnswer, NotTaken> {
    let dir = inner.dir().map_err(|error| error.to_string())?;
    let request = JoinRequest {
        name: inner.options.name.clone(),
        address: inner.options.advertise.clone(),
        nonce: dir.boot().join_nonce,
        node_id,
        replaces,
        wait_ms: None,
    };
    let request = inner
        .clients
        .requests()
        .post(format!("http://{address}/cluster/join"))
        .header(levels::HEADER, inner.options.command_level)
        .timeout(JOIN_WITHIN)
        .json(&request);
    let response = inner.clients.send(TrafficClass::Forward, request).await.map_err(why)?;
    let status = response.status();
    let body = response.bytes().await.map_err(why)?;
    if status.is_success() {
        return serde_json::from_slice(&body).map_err(|error| error.to_string().into());
    }
    // An older peer quotes its own peers, and so possibly this node.
    let problem = serde_json::from_slice::<Problem>(&body);
    let problem = problem.map(|problem| Problem { message: excerpt(problem.message), ..problem });
    Err(match problem {
        Ok(problem) if problem.error == Problem::COPIED => NotTaken::Copy(problem.message),
        Ok(problem) if problem.error == Problem::ID_NOT_FREE => NotTaken::Unknown(problem.message),
        Ok(problem) => problem.message.into(),
        Err(_) => format!("status {status}").into(),
    })
}

/// Becomes the member the group said.
async fn enter(inner: &Arc<NodeState>, answer: JoinAnswer) -> Result<(), NodeError> {
    let cluster_id = Uuid::parse_str(&answer.cluster_id)
        .map_err(|error| NodeError::NotJoined { why: format!("invalid cluster id: {error}") })?;
    let others = answer.nodes.into_iter().filter(|node| node.id != answer.node_id);
    let peers = others
        .map(|node| KnownPeer { node_id: node.id, name: node.name, address: node.address })
        .collect();
    let name = inner.options.name.clone();
    inner.become_member(Identity { cluster_id, node_id: answer.node_id, name, peers }).await
}

/// Why there is no answer, in words.
fn why(lost: impl Into<RequestError>) -> String {
    lost.into().why().to_owned()
}

/// What another expected replica says.
enum Seen {
    /// It has no group yet; its name.
    Waiting(String),
    /// It belongs to this group.
    Grouped(Uuid),
    /// Nothing.
    Silent(String),
}

async fn look_at(inner: &NodeState, address: &str) -> Seen {
    let request = inner
        .clients
        .requests()
        .get(format!("http://{address}/cluster/status"))
        .timeout(ASK_WITHIN);
    let answered = async {
        let response = inner.clients.send(TrafficClass::Forward, request).await.map_err(why)?;
        let status = response.status();
        if !status.is_success() {
            return Err(format!("status {status}"));
        }
        response.json::<Status>().await.map_err(why)
    };
    match answered.await {
        Ok(Status { cluster_id: Some(id), .. }) => match Uuid::parse_str(&id) {
            Ok(id) => Seen::Grouped(id),
            Err(error) => Seen::Silent(format!("invalid cluster id: {error}")),
        },
        Ok(Status { name, .. }) => Seen::Waiting(name),
        Err(why) => Seen::Silent(why),
    }
}

/// Symmetric start: see the module's head.
pub(crate) async fn expect(inner: Arc<NodeState>, peers: Vec<String>) -> Result<(), NodeError> {
    let own = &inner.options.advertise;
    let mut waiting = Waiting::default();
    loop {
        let others: Vec<&String> = peers.iter().filter(|peer| *peer != own).collect();
        let looks = others.iter().map(|address| look_at(&inner, address));
        let seen = futures_util::future::join_all(looks).await;
        let mut names = BTreeMap::from([(inner.options.name.clone(), own.clone())]);
        let mut silent = Vec::new();
        let mut grouped = Vec::new();
        for (address, seen) in others.into_iter().zip(seen) {
            match seen {
                Seen::Grouped(_) => grouped.push(address.clone()),
                Seen::Silent(why) => silent.push(format!("{address} ({why})")),
                Seen::Waiting(name) => {
                    if let Some(same) = names.insert(name.clone(), address.clone()) {
                        let why = format!(
                            "{same} and {address} are both named {name}; give each replica a \
                             unique name"
                        );
                        return Err(NodeError::NotJoined { why });
                    }
                }
            }
        }
        let mut why = silent.join(", ");
        for address in grouped {
            match ask_to_join(&inner, &address, None, None).await {
                Ok(answer) => return enter(&inner, answer).await,
                Err(NotTaken::Copy(error) | NotTaken::Unknown(error) | NotTaken::Yet(error)) => {
                    why = format!("{address}: {error}");
                }
            }
        }
        let first = names.first_key_value().map(|(name, _)| name.clone());
        if names.len() == peers.len() && first.as_ref() == Some(&inner.options.name) {
            return inner.found().await;
        }
        let what =
            format!("no cluster yet, {} of {} expected nodes seen", names.len(), peers.len());
        if why.is_empty() {
            why = format!("waiting for {} to bootstrap the cluster", first.unwrap_or_default());
        }
        wait(&inner, &what, &why, &mut waiting).await;
    }
}

/// A member needs no words how to begin, but the addresses in them may lead to the other members.
pub(crate) fn use_addresses(inner: &Arc<NodeState>, own: Uuid) {
    let spawn = |task: BoxFuture<'static, ()>| {
        inner.tasks.spawn(inner.stop.clone().run_until_cancelled_owned(task));
    };
    let addresses = match inner.options.start.clone() {
        Start::Join(addresses) => {
            spawn(Box::pin(compare_join_flag(inner.clone(), own, addresses.clone())));
            addresses
        }
        Start::Expect { peers, .. } => peers,
        Start::Member | Start::Bootstrap => return,
    };
    spawn(Box::pin(find_members(inner.clone(), addresses)));
}

/// A member that restarts ignores its join flag (guarantee N2); where the flag leads to another group,
/// that is more likely a mistake than a leftover, and said once.
async fn compare_join_flag(inner: Arc<NodeState>, own: Uuid, addresses: Vec<String>) {
    for address in addresses {
        if let Seen::Grouped(other) = look_at(&inner, &address).await
            && other != own
        {
            warn!(
                name = inner.options.name,
                "ignoring --join {address}: that node belongs to cluster {other}, but this data \
                 directory belongs to cluster {own}; to join the other cluster, start with an \
                 empty directory"
            );
            return;
        }
    }
}

/// Tells the group where this member is now, where that is not what the membership says (guarantee K4).
pub(crate) async fn announce(inner: Arc<NodeState>, member: Arc<Member>) {
    loop {
        let known = member.peer(member.id());
        let Some(known) = known else {
            // Not told of its own membership yet.
            tokio::time::sleep(ROUND).await;
            continue;
        };
        let own = (&inner.options.name, &inner.options.advertise);
        if (&known.name, &known.address) == own {
            record_origin(&inner).await;
            return;
        }
        let mut addresses: Vec<String> = match member.leader() {
            Leader::Here => vec![inner.options.advertise.clone()],
            Leader::At(_, address) => vec![address],
            Leader::Nobody => Vec::new(),
        };
        let membership = member.membership();
        let others = membership.membership().nodes().filter(|(id, _)| **id != member.id());
        addresses.extend(others.map(|(_, peer)| peer.address.clone()));
        for address in addresses {
            match ask_to_join(&inner, &address, None, Some(member.id())).await {
                Ok(_) => break,
                Err(NotTaken::Copy(why)) => return member.peers.is_copy(&why).await,
                Err(NotTaken::Unknown(error)) => {
                    // Another group may have come to that address, which never knew this node.
                    let seen = look_at(&inner, &address).await;
                    if matches!(seen, Seen::Grouped(group) if group == member.peers.cluster) {
                        error!(
                            node_id = member.id(), dir = %inner.options.dir.display(),
                            "this node was removed from the cluster and cannot rejoin with its \
                             current data; stop it and delete its data directory before joining \
                             again"
                        );
                        return;
                    }
                    debug!(%address, error, "failed to announce this node's address");
                }
                Err(NotTaken::Yet(error)) => {
                    debug!(%address, error, "failed to announce this node's address")
                }
            }
        }
        tokio::time::sleep(ROUND).await;
    }
}

/// Writes down that this directory is the original: the group knows its node here.
async fn record_origin(inner: &NodeState) {
    let Ok(dir) = inner.dir() else { return };
    let address = inner.options.advertise.clone();
    if let Ok(Err(error)) = env::off_thread(move || dir.origin().record(&address)).await {
        warn!(
            %error,
            "failed to record this node's address in the data directory; the record is used to \
             detect copies of the directory"
        );
    }
}

/// Looks for the other members at the addresses this node was started with, while nobody leads: where a
/// whole group came back at new addresses, none of its members knows where another is.
async fn find_members(inner: Arc<NodeState>, addresses: Vec<String>) {
    loop {
        tokio::time::sleep(FIND_AGAIN).await;
        let Ok(member) = inner.member() else { return };
        if member.leader() != Leader::Nobody {
            continue;
        }
        let others = addresses.iter().filter(|address| **address != inner.options.advertise);
        let found = others.map(|address| find_member(&inner, &member, address));
        futures_util::future::join_all(found).await;
    }
}

async fn find_member(inner: &NodeState, member: &Arc<Member>, address: &str) {
    let Some((id, address)) = claim::member_at(inner, member.peers.cluster, address).await else {
        return;
    };
    let known = member.address_of(id);
    if known.is_some_and(|known| known != address)
        && member.peers.claims.outcome(inner, member, id, &address).await == Some(Outcome::Moved)
    {
        member.peers.note_address(id, &address);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn k2_the_peer_list_names_exactly_the_expected_nodes() {
        let peers = |names: &[&str]| names.iter().map(|name| name.to_string()).collect::<Vec<_>>();
        assert!(check_expected(3, &peers(&["a:1", "b:1", "c:1"]), "b:1").is_ok());
        assert!(check_expected(3, &peers(&["a:1", "b:1"]), "b:1").is_err());
        assert!(check_expected(3, &peers(&["a:1", "b:1", "b:1"]), "b:1").is_err());
        assert!(check_expected(2, &peers(&["a:1", "b:1", "c:1"]), "b:1").is_err());
        assert!(check_expected(3, &peers(&["a:1", "b:1", "c:1"]), "d:1").is_err());
    }
}
