//! A node's health, and the rules that decide whether a deploy may continue (guarantees OT1 to OT3).

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::bot::ReplicaHealth;
use crate::types::NodeId;

/// Nodes of different versions exchange this as JSON, so a new field needs a default.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NodeHealth {
    #[serde(flatten)]
    pub(crate) replica: ReplicaHealth,
    /// The bot has no session yet.
    pub(crate) starting: bool,
    /// The reason that it is not known yet whether the node works.
    pub(crate) pending: Option<String>,
}

impl NodeHealth {
    /// Reads the body of `GET /cluster/program`. Returns `None` for a witness.
    pub(crate) fn of_program(program: &Value) -> Option<Self> {
        let of_older_node = |_| {
            let mut health = Self::default();
            let is_down = program["handler_reachable"] == false;
            health.replica.handler = is_down.then(|| "it is unreachable".to_owned());
            health
        };
        (program["witness"] != true)
            .then(|| Self::deserialize(&program["health"]).unwrap_or_else(of_older_node))
    }

    pub(crate) fn unknown(why: impl std::fmt::Display) -> Self {
        Self { pending: Some(format!("its health is unknown ({why})")), ..Self::default() }
    }

    /// Describes the faults of the handler and the providers.
    pub(crate) fn faults(&self) -> Vec<String> {
        let ReplicaHealth { handler, providers, .. } = &self.replica;
        let handler = handler.iter().map(|why| format!("the handler does not work: {why}"));
        let providers = providers.iter().map(|(id, why)| format!("provider {id} fails: {why}"));
        handler.chain(providers).collect()
    }

    /// Describes the outages of the author's services.
    pub(crate) fn outages(&self) -> impl Iterator<Item = String> {
        self.replica.services.iter().map(|(name, why)| format!("service {name} is down: {why}"))
    }

    /// Returns the reason that a node without faults cannot be relied on yet.
    pub(crate) fn doubt(&self) -> Option<String> {
        self.pending.clone().or_else(|| self.starting.then(|| "the bot is starting".to_owned()))
    }

    fn handles_nothing(&self) -> bool {
        self.starting || self.replica.handler.is_some()
    }

    fn has_provider_faults_of(&self, other: &Self) -> bool {
        other.replica.providers.keys().all(|id| self.replica.providers.contains_key(id))
    }

    /// This is a strict partial order, so among any broken nodes, at least one can be stopped.
    fn is_worse_than(&self, other: &Self) -> bool {
        !other.handles_nothing()
            && (self.handles_nothing()
                || (self.has_provider_faults_of(other) && !other.has_provider_faults_of(self)))
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct MemberHealth {
    pub(crate) id: NodeId,
    pub(crate) name: String,
    #[serde(flatten)]
    pub(crate) health: NodeHealth,
}

/// The reachable nodes that run a bot. This is the body of `GET /cluster/health`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ClusterHealth {
    pub(crate) nodes: Vec<MemberHealth>,
}

impl ClusterHealth {
    pub(crate) fn of(&self, id: NodeId) -> Option<&NodeHealth> {
        self.nodes.iter().find(|node| node.id == id).map(|node| &node.health)
    }

    fn others(&self, id: NodeId) -> impl Iterator<Item = &MemberHealth> {
        self.nodes.iter().filter(move |node| node.id != id)
    }

    /// Fails if another node is, or may turn out to be, in a worse state than node `id`.
    pub(crate) fn allows_stop(&self, id: NodeId) -> Result<(), String> {
        let Some(own) = self.of(id).filter(|own| !own.handles_nothing()) else { return Ok(()) };
        let worse = self.others(id).find(|node| node.health.is_worse_than(own));
        let pending = || self.others(id).find(|node| node.health.pending.is_some());
        let Some(MemberHealth { name, health, .. }) = worse.or_else(pending) else { return Ok(()) };
        let (why, fix) = match health.faults().join("; ") {
            faults if worse.is_some() && !faults.is_empty() => (faults, "fix"),
            _ => (health.doubt().unwrap_or_default(), "wait for"),
        };
        Err(format!("on {name}, {why}; {fix} {name} first, or pass --ignore-broken"))
    }

    /// Fails unless node `id` works. A provider that also fails on all other nodes does not count, because the
    /// deploy has not caused that.
    pub(crate) fn is_deployed(&self, id: NodeId) -> Result<(), String> {
        let Some(own) = self.of(id) else { return Ok(()) };
        let is_shared = self.others(id).next().is_some()
            && self.others(id).all(|node| node.health.has_provider_faults_of(own));
        if own.replica.handler.is_some() || !(own.replica.providers.is_empty() || is_shared) {
            return Err(own.faults().join("; "));
        }
        own.doubt().map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn stoppable(programs: &[&Value]) -> Vec<NodeId> {
        let nodes = programs.iter().zip(1..).filter_map(|(program, id)| {
            Some(MemberHealth { id, name: String::new(), health: NodeHealth::of_program(program)? })
        });
        let cluster = ClusterHealth { nodes: nodes.collect() };
        (1..=3).filter(|id| cluster.allows_stop(*id).is_ok()).collect()
    }

    #[test]
    fn ot1_older_nodes_and_different_faults_leave_a_node_that_can_be_stopped() {
        let [up, down] = [true, false].map(|is_up| json!({ "handler_reachable": is_up }));
        let [a, b] = ["a", "b"].map(|id| {
            let mut health = NodeHealth::default();
            health.replica.providers.insert(id.to_owned(), "no route".to_owned());
            json!({ "health": health })
        });
        assert_eq!(stoppable(&[&up, &down, &Value::Null]), [2]);
        assert_eq!(stoppable(&[&up, &down, &json!({ "witness": true })]), [2, 3]);
        assert_eq!(stoppable(&[&a, &b, &up]), [1, 2]);
        assert_eq!(stoppable(&[&a, &b, &down]), [3]);
    }
}
