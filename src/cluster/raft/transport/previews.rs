//! Sends the previews of this node's bots to all other nodes, outside the log.
//!
//! Each peer has its own feed and at most one batch in flight, so a slow or dead peer delays no other.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::State;
use futures_util::future::{join, join_all};

use super::peers::TrafficClass;
use super::rpc::{RpcRequest, RpcResult, answer};
use crate::group::previews::{Failures, Previews, Source, Update};
use crate::raft::member::Member;
use crate::raft::node::shared::NodeState;
use crate::types::NodeId;

pub(crate) const PATH: &str = "/raft/previews";
const TIMEOUT: Duration = Duration::from_secs(2);
/// The pause after a failed request, and the one for a peer whose version has no previews.
const RETRY: Duration = Duration::from_millis(250);
const RETRY_OLD_PEER: Duration = Duration::from_secs(5);
/// How often the members are checked for a change.
const MEMBERS_CHECK: Duration = Duration::from_secs(1);

/// `POST /raft/previews`.
pub(crate) async fn receive(State(inner): State<Arc<NodeState>>, body: Bytes) -> RpcResult {
    let asked = RpcRequest::<Vec<Update>>::open(&inner, &body).await?;
    let missing = inner.wakeups.previews().accept(asked.question, Source::Node);
    Ok(answer(&asked.member, &asked.from, &missing))
}

/// Runs for as long as the node does.
pub(crate) async fn relay(previews: Previews, member: Arc<Member>) {
    previews.used().await;
    let peers = || member.known_peers().iter().map(|peer| peer.node_id).collect::<Vec<_>>();
    loop {
        let known = peers();
        let sends = join_all(known.iter().map(|peer| send_to(*peer, &previews, &member)));
        let changed = async {
            while peers() == known {
                tokio::time::sleep(MEMBERS_CHECK).await;
            }
        };
        tokio::select! {
            biased;
            () = changed => {}
            // A single node has nothing to send.
            _ = join(sends, std::future::pending::<()>()) => {}
        }
    }
}

async fn send_to(peer: NodeId, previews: &Previews, member: &Member) {
    let (mut feed, mut failures) = (previews.feed(Source::Node), Failures::default());
    loop {
        let batch = feed.next().await;
        let address = member.address_of(peer).unwrap_or_default();
        let (lane, to) = (TrafficClass::Forward, (peer, address.as_str()));
        match member.peers.call::<_, Vec<usize>>(lane, to, PATH, &batch, TIMEOUT).await {
            Ok(missing) => feed.resend(&missing),
            Err(error) => {
                let (pause, fix) = match error.is_unknown_route() {
                    true => (RETRY_OLD_PEER, "it is upgraded"),
                    false => (RETRY, "it responds again"),
                };
                if let Some(times) = failures.count() {
                    warn!(
                        peer, %error, times,
                        "failed to send previews to a node; its chat pages show only complete \
                         answers until {fix}"
                    );
                }
                // It is unknown what the peer has.
                feed = previews.feed(Source::Node);
                tokio::time::sleep(pause).await;
            }
        }
    }
}
