//! Permit requests, which renew a session's right to act many times per second.
//!
//! They do not use the main connection, where they would wait behind large responses and be lost with its node. Each
//! is a separate HTTP request to the connected node. If that node does not respond promptly, the request also goes to
//! the other nodes, and the first answer counts. Any node can relay it, because the leader makes the decision.
//!
//! An answer from another node also shows that the connected node is at fault, rather than this process or its link.
//! The [connection](super::connection) then moves without waiting for its own timeout.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use reqwest::header::AUTHORIZATION;

use super::state::RemoteState;
use super::wire;
use crate::clock::{BootInstant, Clock};
use crate::group::{PermitAnswer, Unavailable};
use crate::tls::client::requests;
use crate::types::Incarnation;
use crate::{codec, task};

/// How long the connected node may take before the other nodes are asked too.
const HEDGE_AFTER: Duration = Duration::from_millis(50);

/// A permit request that another node answered before the connected node did.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bypass {
    /// The index of the other node's address.
    pub(super) node: usize,
    /// When the request was sent to the other node.
    pub(super) sent: BootInstant,
}

/// Requests a permit through whichever node answers first.
pub(super) async fn request(
    state: &Arc<RemoteState>,
    session: Incarnation,
    deadline: BootInstant,
) -> Result<PermitAnswer, Unavailable> {
    // A task finishes its request even if another one wins, because canceling it would close its connection.
    let ask = |node: usize| {
        let state = state.clone();
        task::spawn(async move { (node, ask_node(&state, node, session, deadline).await) })
    };
    let connected = state.connected_node();
    let mut pending: FuturesUnordered<_> = connected.into_iter().map(ask).collect();
    let mut failure = Unavailable::NotServing { why: "no node responded".to_owned() };
    match tokio::time::timeout(HEDGE_AFTER, pending.next()).await {
        Ok(Some(Ok((_, Ok(answer))))) => return Ok(answer),
        Ok(Some(Ok((_, Err(why))))) => failure = why,
        Ok(Some(Err(_)) | None) | Err(_) => {}
    }
    let sent = state.clock.now();
    pending.extend((0..state.addresses.len()).filter(|node| Some(*node) != connected).map(ask));
    while let Some(finished) = pending.next().await {
        match finished {
            Ok((node, Ok(answer))) => {
                if Some(node) != connected {
                    state.bypass.send_replace(Some(Bypass { node, sent }));
                }
                return Ok(answer);
            }
            Ok((_, Err(why))) => failure = why,
            // The runtime is shutting down.
            Err(_) => {}
        }
    }
    Err(failure)
}

async fn ask_node(
    state: &RemoteState,
    node: usize,
    session: Incarnation,
    deadline: BootInstant,
) -> Result<PermitAnswer, Unavailable> {
    let address = &state.addresses[node];
    let failed = |why: String| Unavailable::NotServing {
        why: format!("the permit request to {address} failed: {why}"),
    };
    let left = deadline - state.clock.now();
    let url = format!("http://{address}{}/permits/{}/{}", wire::PATH, session.0, left.as_millis());
    let request = requests().post(url).header(AUTHORIZATION, state.secret.bearer()).timeout(left);
    let response = state.pooled.send(request).await.map_err(|error| failed(error.cause()))?;
    let status = response.status();
    let body = response.bytes().await.map_err(|error| failed(error.to_string()))?;
    if !status.is_success() {
        return Err(failed(status.to_string()));
    }
    codec::decode(&body).map_err(|error| failed(error.to_string()))
}
