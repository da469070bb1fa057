//! Reports whether the nodes' handlers and providers work. `/readyz` only reports whether a node accepts messages.
//!
//! | request | response |
//! |---|---|
//! | `GET /cluster/health` | `{nodes}`: the health of each reachable node that runs a bot |
//! | `GET /deployz` | 200 if a deploy may continue after this node, otherwise 503; needs no secret |

pub(crate) mod rules;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use futures_util::future::join_all;
use serde_json::Value;

use super::cluster::Probe;
use crate::raft::admin::query::QueryError;
use crate::raft::{Node, Status};
use rules::{ClusterHealth, MemberHealth, NodeHealth};

pub(crate) const PATH: &str = "/cluster/health";
/// Older nodes ignore the parameter, and report only whether their handler is reachable.
pub(crate) const NODE_PATH: &str = "/cluster/program?probe";
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// The source of this node's health.
#[async_trait]
pub(crate) trait OwnHealth: std::fmt::Debug + Send + Sync {
    /// Probes the providers, and returns the node's health, or `None` for a witness.
    async fn probed(&self) -> Option<NodeHealth>;
}

/// Collects the health of all nodes. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct HealthChecks {
    pub(crate) node: Node,
    pub(crate) own: Arc<dyn OwnHealth>,
}

impl HealthChecks {
    pub(crate) fn router(&self, readiness: Arc<dyn Probe>) -> Router {
        let cluster = async |State(checks): State<Self>| {
            Json(checks.gather(&checks.node.status_probed().await).await)
        };
        let deployed = move |State(checks): State<Self>| async move {
            match checks.is_deployed(&*readiness).await {
                Ok(()) => (StatusCode::OK, "working\n".to_owned()),
                Err(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("not working: {why}\n")),
            }
        };
        let routes = Router::new().route(PATH, get(cluster)).route("/deployz", get(deployed));
        routes.with_state(self.clone())
    }

    pub(crate) async fn gather(&self, status: &Status) -> ClusterHealth {
        let mut queries = Vec::new();
        for node in &status.nodes {
            queries.push(async move {
                let health = if Some(node.id) == status.node_id {
                    self.own.probed().await?
                } else if node.reachable {
                    self.query(&node.address).await?
                } else {
                    return None;
                };
                Some(MemberHealth { id: node.id, name: node.name.clone(), health })
            });
        }
        ClusterHealth { nodes: join_all(queries).await.into_iter().flatten().collect() }
    }

    async fn query(&self, address: &str) -> Option<NodeHealth> {
        match self.node.query::<Value>(address, NODE_PATH, QUERY_TIMEOUT).await {
            Ok(program) => NodeHealth::of_program(&program),
            Err(QueryError::Unsupported) => Some(NodeHealth::default()),
            Err(why) => Some(NodeHealth::unknown(why)),
        }
    }

    /// The errors omit the reasons, which can quote a handler's exception, because the caller is not authenticated.
    async fn is_deployed(&self, readiness: &dyn Probe) -> Result<(), String> {
        readiness.ready()?;
        let Some(own) = self.own.probed().await else { return Ok(()) };
        let fails = |part: &str| Err(format!("{part} fails; `status` shows the reason"));
        if own.replica.handler.is_some() {
            return fails("the handler");
        }
        own.doubt().map_or(Ok(()), Err)?;
        if own.replica.providers.is_empty() {
            return Ok(());
        }
        let status = self.node.status_probed().await;
        let cluster = self.gather(&status).await;
        match status.node_id {
            Some(id) if cluster.is_deployed(id).is_ok() => Ok(()),
            _ => fails("a provider"),
        }
    }
}
