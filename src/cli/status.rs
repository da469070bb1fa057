//! `status`: a table of the cluster, and the route at which each node describes its own program.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::routing::get;
use axum::{Json, Router};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use super::client::{Client, columns, pretty};
use super::failure::Failure;
use super::frame::Program;
use super::node_args::CallArgs;
use super::{stored_files, upgrade};
use crate::config::{HostPort, Settings};
use crate::http::console::Describer;
use crate::raft::{NodeStatus, Role, Status};
use crate::types::NodeId;

const PATH: &str = "/cluster/program";
/// The table is still useful without a node's description, so a slow node must not delay it.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The program that a node runs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Description {
    name: String,
    version: Option<String>,
    botmesh_version: String,
    witness: bool,
    /// Whether the node's HTTP handler is reachable, or `None` if it has no such handler.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    handler_reachable: Option<bool>,
}

impl Description {
    fn kind(&self) -> &'static str {
        match self.handler_reachable {
            _ if self.witness => "witness",
            None => "bot",
            Some(true) => "handler",
            Some(false) => "handler (down)",
        }
    }
}

/// Returns the route that describes this node's program.
pub(crate) fn router(program: &Program, witness: bool) -> Router {
    let describe = describer(program, witness);
    Router::new().route(PATH, get(move || async move { Json(describe()) }))
}

/// Returns a function that describes this node's program as JSON.
pub(crate) fn describer(program: &Program, witness: bool) -> Describer {
    let description = Description {
        name: program.name.clone(),
        version: program.version.clone(),
        botmesh_version: env!("CARGO_PKG_VERSION").to_owned(),
        witness,
        handler_reachable: None,
    };
    let handler = program.handler.clone();
    Arc::new(move || {
        let handler_reachable = handler.as_ref().map(|handler| handler.http.is_reachable());
        serde_json::json!(Description { handler_reachable, ..description.clone() })
    })
}

/// `botmesh status`.
pub(crate) async fn show(settings: &Settings, args: &CallArgs) -> Result<String, Failure> {
    let client = Client::new(settings)?;
    let (status, value) = client.status().await?;
    if args.json {
        return Ok(pretty(&value));
    }
    let table = table(&status, &describe(&client, &status).await);
    let table = table + &upgrade::pending(&value).map(|line| line + "\n").unwrap_or_default();
    Ok(table + &takeover_line(&value) + &stored_files::status_lines(&value))
}

/// Lists the sessions that can be taken over, each with its current wait.
fn takeover_line(status: &serde_json::Value) -> String {
    let waits = BTreeMap::<u64, u64>::deserialize(&status["takeover_waits_ms"]).unwrap_or_default();
    let describe = |(session, ms): (&u64, &u64)| {
        format!("{:.1} s (incarnation {session})", *ms as f64 / 1000.0)
    };
    match waits.iter().map(describe).collect::<Vec<_>>().join(", ") {
        waits if waits.is_empty() => waits,
        waits => format!("takeover waits: {waits}\n"),
    }
}

/// Requests the description of each reachable node. Older versions and embedded nodes have none.
pub(crate) async fn describe(client: &Client, status: &Status) -> BTreeMap<NodeId, Description> {
    let describe = async |node: &NodeStatus| {
        let client = if Some(node.id) == status.node_id {
            client.clone()
        } else {
            client.at(HostPort::parse(&node.address).ok().filter(|_| node.reachable)?)
        };
        let response = tokio::time::timeout(DESCRIBE_TIMEOUT, client.get(PATH)).await.ok()?.ok()?;
        Some((node.id, Description::deserialize(&response).ok()?))
    };
    join_all(status.nodes.iter().map(describe)).await.into_iter().flatten().collect()
}

pub(crate) fn table(status: &Status, described: &BTreeMap<NodeId, Description>) -> String {
    let or_none = |id: Option<u64>| id.map_or("-".to_owned(), |id| id.to_string());
    let mut text = format!(
        "cluster {}  term {}  leader {}\nseen by {} (node {}, {}): applied {}, committed {}\n\n",
        status.cluster_id.as_deref().unwrap_or("-"),
        status.term,
        or_none(status.leader),
        status.name,
        or_none(status.node_id),
        word(status.role),
        status.applied,
        status.committed,
    );
    let nodes = status.nodes.iter().map(|node| {
        let reachable = if node.reachable { "yes" } else { "no" };
        let role = word(node.role);
        let description = described.get(&node.id);
        let kind = description.map_or("-", Description::kind);
        let version = description.map_or("-".to_owned(), |found| match &found.version {
            Some(version) => format!("{version} (botmesh {})", found.botmesh_version),
            None => format!("botmesh {}", found.botmesh_version),
        });
        [
            node.id.to_string(),
            node.name.clone(),
            role.into(),
            reachable.into(),
            node.address.clone(),
            kind.into(),
            version,
        ]
    });
    text += &columns(&["NODE", "NAME", "ROLE", "REACHABLE", "ADDRESS", "TYPE", "VERSION"], nodes);
    if let Some(stands) = status.stands() {
        text += &format!("\n{stands}\n");
    }
    let old = status.nodes.iter().filter(|node| {
        node.level.is_some_and(|level| status.nodes.iter().any(|other| other.level > Some(level)))
    });
    for node in old {
        text += &format!("node {} runs an older version than other nodes\n", node.id);
    }
    text.push('\n');
    let sessions = status.sessions.iter().map(|session| {
        let mut valid = format!("{:.1} s", session.valid_ms as f64 / 1000.0);
        if let Some(other) = session.shared_with {
            valid += &format!("  (replica id shared with {other})");
        }
        let incarnation = session.incarnation.to_string();
        let node = or_none(Some(session.node_id).filter(|node| *node != 0));
        [session.replica.clone(), incarnation, node, valid]
    });
    text += &columns(&["REPLICA", "INCARNATION", "NODE", "VALID"], sessions);
    if !status.leads.is_empty() {
        text.push('\n');
        let leads = status.leads.iter();
        let leads =
            leads.map(|lead| [lead.name.clone(), lead.holder.to_string(), lead.fence.to_string()]);
        text += &columns(&["LEAD", "HOLDER", "FENCING TOKEN"], leads);
    }
    text + &format!("\nturns: {} held, {} waiting\n", status.turns.held, status.turns.waiting)
}

fn word(role: Role) -> &'static str {
    match role {
        Role::Leader => "leader",
        Role::Follower => "follower",
        Role::Learner => "learner",
        Role::Candidate => "candidate",
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::cli::client::find;

    #[test]
    fn n4_the_table_shows_what_the_status_says() {
        let status = json!({
            "cluster_id": "c0ffee", "node_id": 2, "name": "n2", "role": "follower", "term": 4,
            "leader": null, "applied": 17, "committed": 18, "state_marks": [],
            "nodes": [
                {"id": 1, "name": "n1", "address": "127.0.0.1:9101", "role": "leader",
                 "reachable": false, "level": 1},
                {"id": 12, "name": "n2", "address": "127.0.0.1:9102", "role": "follower",
                 "reachable": true, "level": 2}
            ],
            "sessions": [{"replica": "r", "incarnation": 5, "node_id": 2, "valid_ms": 14300,
                          "shared_with": 4}],
            "leads": [{"name": "job", "holder": 5, "fence": 9}],
            "turns": {"held": 3, "waiting": 1}
        });
        let table = super::table(&Status::deserialize(&status).unwrap(), &BTreeMap::new());
        assert!(table.contains("term 4  leader -"), "{table}");
        assert!(
            table.contains("\n1     n1    leader    no         127.0.0.1:9101  -     -\n"),
            "{table}"
        );
        assert!(table.contains("node 1 runs an older version"), "{table}");
        assert!(table.contains("replica id shared with 4"), "{table}");
        assert!(table.contains("14.3 s") && table.contains("job   5       9"), "{table}");
        assert!(table.ends_with("turns: 3 held, 1 waiting\n"), "{table}");
        let status = Status::deserialize(&status).unwrap();
        assert_eq!((find(&status, "n2").unwrap(), find(&status, "1").unwrap()), (12, 1));
        assert!(find(&status, "n9").unwrap_err().to_string().contains("n1, n2"));
    }
}
