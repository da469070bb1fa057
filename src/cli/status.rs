//! `status`: a table of the cluster, and the route at which each node describes its own program.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::RawQuery;
use axum::routing::get;
use axum::{Json, Router};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use super::client::{Client, columns, pretty};
use super::cluster_health::client_for;
use super::failure::Failure;
use super::frame::Program;
use super::node_args::CallArgs;
use super::output::escape_line;
use super::{stored_files, upgrade};
use crate::config::Settings;
use crate::http::console::Describer;
use crate::http::health::OwnHealth;
use crate::http::health::rules::NodeHealth;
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
    #[serde(default, skip_serializing_if = "Option::is_none")]
    health: Option<NodeHealth>,
}

impl Description {
    fn kind(&self) -> &'static str {
        let is_down = self.health.as_ref().is_some_and(|health| health.replica.handler.is_some());
        match self.handler_reachable {
            _ if self.witness => "witness",
            None if is_down => "bot (down)",
            None => "bot",
            Some(true) if !is_down => "handler",
            Some(_) => "handler (down)",
        }
    }
}

/// Returns the route that describes this node's program.
pub(crate) fn router(program: &Program, witness: bool) -> Router {
    let (describe, health) = (describer(program, witness), program.bot_health(witness));
    let show = move |RawQuery(query): RawQuery| async move {
        let mut description = describe();
        if query.as_deref() == Some("probe") {
            description["health"] = serde_json::json!(health.probed().await);
        }
        Json(description)
    };
    Router::new().route(PATH, get(show))
}

/// Returns a function that describes this node's program as JSON.
pub(crate) fn describer(program: &Program, witness: bool) -> Describer {
    let description = Description {
        name: program.name.clone(),
        version: program.version.clone(),
        botmesh_version: env!("CARGO_PKG_VERSION").to_owned(),
        witness,
        health: None,
        handler_reachable: None,
    };
    let (handler, health) = (program.handler.clone(), program.bot_health(witness));
    Arc::new(move || {
        let handler_reachable = handler.as_ref().map(|handler| handler.http.is_reachable());
        let health = health.current();
        serde_json::json!(Description { handler_reachable, health, ..description.clone() })
    })
}

/// `botmesh status`.
pub(crate) async fn show(settings: &Settings, args: &CallArgs) -> Result<String, Failure> {
    let client = Client::new(settings)?;
    let (status, mut value) = client.status().await?;
    let described = describe(&client, &status).await;
    if args.json {
        for (index, node) in status.nodes.iter().enumerate() {
            if let Some(health) = described.get(&node.id).and_then(|one| one.health.as_ref()) {
                value["nodes"][index]["health"] = serde_json::json!(health);
            }
        }
        return Ok(pretty(&value));
    }
    let table = table(&status, &described);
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
        let client = client_for(client, status, node)?;
        let response = tokio::time::timeout(DESCRIBE_TIMEOUT, client.get(PATH)).await.ok()?.ok()?;
        let health = NodeHealth::of_program(&response);
        Some((node.id, Description { health, ..Description::deserialize(&response).ok()? }))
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
    text += &summary(status, described);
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

/// Returns the failure tolerance, followed by the faults of handlers, providers and services.
fn summary(status: &Status, described: &BTreeMap<NodeId, Description>) -> String {
    let (mut bots, mut broken, mut faults) = (0, 0, String::new());
    for node in &status.nodes {
        let health = described.get(&node.id).and_then(|one| one.health.as_ref());
        let Some(health) = health else { continue };
        bots += 1;
        broken += usize::from(!health.replica.is_working());
        for fault in health.faults().into_iter().chain(health.outages()) {
            faults += &format!("{}: {}\n", node.name, escape_line(&fault));
        }
    }
    match status.stands() {
        Some(stands) if broken > 0 => {
            format!(
                "\nthe bot is broken on {broken} of {bots} nodes; the quorum {stands}\n{faults}"
            )
        }
        Some(stands) => format!("\n{stands}\n{faults}"),
        None => faults,
    }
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
