//! Queries the health of all handlers and providers, for `can-stop`, `doctor` and `deploy wait`.

use std::time::Duration;

use futures_util::future::join_all;
use serde::Deserialize;

use super::client::Client;
use super::failure::Failure;
use crate::config::HostPort;
use crate::http::health::rules::{ClusterHealth, MemberHealth, NodeHealth};
use crate::http::health::{NODE_PATH, PATH};
use crate::raft::{NodeStatus, Status};

const TIMEOUT: Duration = Duration::from_secs(10);

/// Makes the nodes probe their providers, and returns their health.
pub(crate) async fn check(client: &Client, status: &Status) -> Result<ClusterHealth, Failure> {
    match client.get_within(PATH, TIMEOUT).await {
        Ok(response) => ClusterHealth::deserialize(&response)
            .map_err(|error| Failure::Other(format!("unexpected response: {error}"))),
        // An older node does not have the route.
        Err(Failure::Refused(_)) => {
            let nodes = join_all(status.nodes.iter().map(|node| query(client, status, node))).await;
            Ok(ClusterHealth { nodes: nodes.into_iter().flatten().collect() })
        }
        Err(error) => Err(error),
    }
}

/// Returns a client for a member, unless the member is unreachable.
pub(crate) fn client_for(client: &Client, status: &Status, node: &NodeStatus) -> Option<Client> {
    if Some(node.id) == status.node_id {
        return Some(client.clone());
    }
    Some(client.at(HostPort::parse(&node.address).ok().filter(|_| node.reachable)?))
}

async fn query(client: &Client, status: &Status, node: &NodeStatus) -> Option<MemberHealth> {
    let health = match client_for(client, status, node)?.get(NODE_PATH).await {
        Ok(program) => NodeHealth::of_program(&program)?,
        Err(Failure::Refused(_)) => NodeHealth::default(),
        Err(why) => NodeHealth::unknown(why),
    };
    Some(MemberHealth { id: node.id, name: node.name.clone(), health })
}
