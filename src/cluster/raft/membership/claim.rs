//! Whether a node that comes from another address is the member it says it is.
//!
//! Problem: a copy of a data directory names the member of the original, and its start raises the
//! boot counter as a restart does. Whoever believed the newer claim would take the copy for the member
//! and refuse the original from then on. Idea: where a member is known elsewhere, that address is
//! asked first.
//!
//! | at the known address | means |
//! |---|---|
//! | the member answers, and gives another address than the claimed one | the claim is a copy's |
//! | the member answers, and gives the claimed address | its address has two names |
//! | another node answers | the member has moved |
//! | nobody answers | it has moved: at once where its directory is certainly no copy (see [`crate::raft::storage::origin`]), else after [`GONE_AFTER`], since the original may be restarting |
//!
//! Both ends look: a node that starts on a directory that may be a copy looks for the original before
//! it says a word to anybody ([`refuse_copy`]), and the members ask before they believe one that found
//! nobody ([`check`], [`check_join`]). A process that was taken in before, and a restart at the known
//! address, are not asked about: nothing may delay a failover.

use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use uuid::Uuid;

use super::claim_outcome::{Claims, KEPT, Outcome, Outcomes, refused};
use crate::raft::admin::messages::JoinRequest;
use crate::raft::admin::status::Status;
use crate::raft::error::NodeError;
use crate::raft::member::Member;
use crate::raft::node::shared::NodeState;
use crate::raft::storage::data_dir::{DataDir, Identity};
use crate::raft::transport::peers::{Clients, TrafficClass};
use crate::raft::transport::wire::{Header, Refusal};
use crate::types::NodeId;
use crate::watch;

/// What a member says of itself with its status: its address, and `original` where its data directory
/// is certainly no copy.
const HEADER: &str = "botmesh-origin";
const ORIGINAL: &str = "original";
/// How long the known address of a member may be silent before one that may be a copy is believed:
/// longer than a restart takes.
const GONE_AFTER: Duration = Duration::from_secs(5);
/// Between two questions to a silent address.
const ASK_AGAIN: Duration = Duration::from_millis(100);
/// How long one question may take.
const ASK_WITHIN: Duration = Duration::from_secs(1);
/// How long a message waits for the outcome: less than its sender waits for the answer.
const MESSAGE_WAITS: Duration = Duration::from_millis(100);

impl Claims {
    /// The outcome for this member at this address, once there is one. `None` where this node stops.
    pub(crate) async fn outcome(
        &self,
        inner: &NodeState,
        member: &Arc<Member>,
        id: NodeId,
        claimed: &str,
    ) -> Option<Outcome> {
        if id == member.id() {
            // Nobody has to be asked where this node runs.
            let own = &inner.options.advertise;
            return Some(match claimed == own {
                true => Outcome::Moved,
                false => Outcome::Copy(copied(id, own)),
            });
        }
        let mut outcomes = {
            let now = member.clock.now();
            let mut open = self.open.lock();
            open.retain(|_, outcomes| {
                outcomes.borrow().as_ref().is_none_or(|(_, at)| now - *at < KEPT)
            });
            let begin = || begin(inner, member, id, claimed);
            open.entry((id, claimed.to_owned())).or_insert_with(begin).clone()
        };
        let found = outcomes.wait_for(Option::is_some).await.ok()?;
        found.as_ref().map(|(outcome, _)| outcome.clone())
    }
}

/// Starts looking into a claim.
fn begin(inner: &NodeState, member: &Arc<Member>, id: NodeId, claimed: &str) -> Outcomes {
    let (sender, outcomes) = watch::channel(None);
    let (clients, member, claimed) = (inner.clients.clone(), member.clone(), claimed.to_owned());
    let stop = inner.stop.clone();
    inner.tasks.spawn(async move {
        let looked = look(&clients, &member, id, &claimed);
        if let Some(outcome) = stop.run_until_cancelled(looked).await {
            sender.send_replace(Some((outcome, member.clock.now())));
        }
    });
    outcomes
}

async fn look(clients: &Clients, member: &Member, id: NodeId, claimed: &str) -> Outcome {
    let began = member.clock.now();
    let cluster = member.peers.cluster;
    loop {
        let known = member.address_of(id).filter(|known| known != claimed);
        let Some(known) = known else { return Outcome::Moved };
        let here = ask(clients, cluster, id, claimed).await;
        let gone = match ask(clients, cluster, id, &known).await {
            Found::Member { address, .. } if address.as_deref() != Some(claimed) => {
                warn!(
                    id,
                    %known,
                    claimed,
                    "rejected a node that runs on a copy of a member's data directory"
                );
                return Outcome::Copy(copied(id, &known));
            }
            Found::Member { .. } | Found::Other => true,
            // A directory in its old place is no copy, but the member may have moved away from it: so the
            // known address was asked first.
            Found::Nobody if matches!(here, Found::Member { original: true, .. }) => true,
            // Its address may be cut off from here, and it still speaks.
            Found::Nobody => {
                let silent = !member.peers.heard_within(id, GONE_AFTER);
                silent && member.clock.now() - began >= GONE_AFTER
            }
        };
        if gone {
            info!(id, %known, claimed, "a member has moved to a new address");
            if matches!(here, Found::Member { .. }) {
                // Whoever asked may have given up, and asks again later.
                member.peers.note_address(id, claimed);
            }
            return Outcome::Moved;
        }
        tokio::time::sleep(ASK_AGAIN).await;
    }
}

/// Why a copy is refused, and what to do instead.
pub(crate) fn copied(id: NodeId, original: &str) -> String {
    format!(
        "node {id} is running at {original}, so this data directory is a copy of one that is in \
         use. The copy lacks newer commits and will not be used. To create another cluster, start \
         with an empty directory. To move the node, stop it before you copy its directory"
    )
}

/// Who answers at an address.
enum Found {
    /// The member that was looked for; where it says it is, if its program says so.
    Member { address: Option<String>, original: bool },
    /// Another.
    Other,
    /// Nobody, or one that does not say who it is: it may be starting.
    Nobody,
}

async fn ask(clients: &Clients, cluster: Uuid, id: NodeId, address: &str) -> Found {
    let Some((status, said)) = status(clients, address).await else { return Found::Nobody };
    let Some(status) = status else { return Found::Other };
    match (status.cluster_id, status.node_id) {
        (Some(group), Some(node)) if group == cluster.to_string() && node == id => {
            let mut said = said.as_deref().unwrap_or_default().split(' ');
            let address = said.next().filter(|address| !address.is_empty()).map(str::to_owned);
            Found::Member { address, original: said.next() == Some(ORIGINAL) }
        }
        (Some(_), Some(_)) => Found::Other,
        _ => Found::Nobody,
    }
}

/// The status of whoever answers at an address, and what it says in [`HEADER`]; without a status where
/// it has another secret.
async fn status(clients: &Clients, address: &str) -> Option<(Option<Status>, Option<String>)> {
    let url = format!("http://{address}/cluster/status");
    let request = clients.requests().get(url).timeout(ASK_WITHIN);
    let response = clients.send(TrafficClass::Forward, request).await.ok()?;
    if response.status() == StatusCode::UNAUTHORIZED {
        return Some((None, None));
    }
    let said = response.headers().get(HEADER).and_then(|said| said.to_str().ok());
    let said = said.map(str::to_owned);
    Some((Some(response.json().await.ok()?), said))
}

/// Which member of a group answers at an address, and where it says it is.
pub(crate) async fn member_at(
    inner: &NodeState,
    cluster: Uuid,
    address: &str,
) -> Option<(NodeId, String)> {
    let (status, said) = status(&inner.clients, address).await?;
    let status = status.filter(|status| status.cluster_id == Some(cluster.to_string()))?;
    let said = said.and_then(|said| said.split(' ').next().map(str::to_owned));
    Some((status.node_id?, said.unwrap_or_else(|| address.to_owned())))
}

/// What this node says of itself with its status.
pub(crate) fn header(inner: &NodeState) -> HeaderMap {
    let original = inner.dir().is_ok_and(|dir| dir.origin().is_original());
    let said = match original {
        true => format!("{} {ORIGINAL}", inner.options.advertise),
        false => inner.options.advertise.clone(),
    };
    let said = HeaderValue::from_str(&said).ok();
    said.map(|said| HeaderMap::from_iter([(HeaderName::from_static(HEADER), said)]))
        .unwrap_or_default()
}

/// Before a new process of a member is taken for it.
pub(crate) async fn check(
    inner: &NodeState,
    member: &Arc<Member>,
    from: &Header,
) -> Result<(), Refusal> {
    let known = member.address_of(from.from).filter(|known| *known != from.address);
    let Some(known) = known else { return Ok(()) };
    let outcome = member.peers.claims.outcome(inner, member, from.from, &from.address);
    match tokio::time::timeout(MESSAGE_WAITS, outcome).await {
        Ok(Some(Outcome::Moved)) => Ok(()),
        Ok(Some(Outcome::Copy(why))) => Err(Refusal::RestoredDirectory { why, copy: true }),
        Ok(None) | Err(_) => Err(Refusal::NotServing {
            why: format!(
                "node {} is registered at {known}; still checking whether it has moved to {}",
                from.from, from.address
            ),
        }),
    }
}

/// Says of a directory with an old boot that it is a copy, where its member runs elsewhere: its process
/// ends then. A member moved with a copy of its disk leaves such a directory behind, and both count their
/// boots from the same number. Believes nothing: a directory that is refused stays so.
pub(crate) async fn tell_copy(
    inner: &NodeState,
    member: &Member,
    from: &Header,
    refusal: Refusal,
) -> Refusal {
    let known = member.address_of(from.from).filter(|known| *known != from.address);
    let (Refusal::RestoredDirectory { copy: false, .. }, Some(known)) = (&refusal, known) else {
        return refusal;
    };
    let asked = ask(&inner.clients, member.peers.cluster, from.from, &known);
    match tokio::time::timeout(MESSAGE_WAITS, asked).await {
        Ok(Found::Member { address, .. }) if address.as_ref() != Some(&from.address) => {
            Refusal::RestoredDirectory { why: copied(from.from, &known), copy: true }
        }
        _ => refusal,
    }
}

/// Before a member is moved to another address, or replaced by a node at another address, as a join
/// asks. In words, where the member runs at the address that is known.
pub(crate) async fn check_join(
    inner: &NodeState,
    member: &Arc<Member>,
    request: &JoinRequest,
) -> Result<(), String> {
    let id = {
        let membership = member.membership();
        let membership = membership.membership();
        let nonce = request.nonce.as_u128();
        let mut nodes = membership.nodes();
        let same = nodes.find(|(id, peer)| peer.nonce == nonce && Some(**id) != request.replaces);
        let replaced = request.replaces.filter(|id| membership.get_node(id).is_some());
        same.map(|(id, _)| *id).or(replaced)
    };
    let Some(id) = id else { return Ok(()) };
    let outcome = member.peers.claims.outcome(inner, member, id, &request.address).await;
    if let Some(Outcome::Copy(why)) = outcome {
        return Err(why);
    }
    Ok(())
}

/// Refuses to start on a copy of a directory that is in use. Says nothing of itself to anybody: whoever
/// runs an older program would believe it.
pub(crate) async fn refuse_copy(
    inner: &NodeState,
    dir: &DataDir,
    own: &Identity,
) -> Result<(), NodeError> {
    let advertise = &inner.options.advertise;
    let known = dir.origin().address();
    if dir.origin().is_original() || known.as_ref() == Some(advertise) {
        return Ok(());
    }
    let (clients, group) = (&inner.clients, own.cluster_id.to_string());
    let mut found = match &known {
        Some(known) => runs_at(clients, own, known).await,
        None => None,
    };
    if found.is_none() {
        // It may have moved since it was copied.
        let asked = own.peers.iter().map(|peer| status(clients, &peer.address));
        let said = futures_util::future::join_all(asked).await;
        let said = said.into_iter().filter_map(|said| said?.0);
        let members = said.filter(|said| said.cluster_id.as_ref() == Some(&group));
        let places = members.flat_map(|said| said.nodes).filter(|node| node.id == own.node_id);
        let mut places: Vec<String> = places.map(|node| node.address).collect();
        places.sort();
        places.dedup();
        places.retain(|place| place != advertise && Some(place) != known.as_ref());
        for place in &places {
            found = runs_at(clients, own, place).await.or(found);
        }
    }
    match found {
        Some(original) => Err(refused(dir, copied(own.node_id, &original)).await),
        None => Ok(()),
    }
}

/// The address, where this very member answers there.
async fn runs_at(clients: &Clients, own: &Identity, address: &str) -> Option<String> {
    match ask(clients, own.cluster_id, own.node_id, address).await {
        Found::Member { .. } => Some(address.to_owned()),
        Found::Other | Found::Nobody => None,
    }
}
