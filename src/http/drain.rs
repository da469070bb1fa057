//! Drains a node before it is stopped: the node transfers its work to others and reports when it is
//! safe to stop.
//!
//! `POST /cluster/drain` `{node_id?, notice_ms?, undo?}` → `{node_id, name, drained, may_stop,
//! waits_for}`
//!
//! Repeating the request reports progress, so poll until `may_stop` is `true`. You can send the
//! request to any node, which forwards it to the target node.
//!
//! A node is not drained while another one is in a worse state, unless the query is `?ignore_broken`.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::extract::rejection::JsonRejection;
use axum::extract::{RawQuery, State};
use axum::http::{HeaderMap, StatusCode};
use axum::routing::post;
use axum::{Json, Router};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use super::health::HealthChecks;
use super::operate::Operated;
use crate::raft::{Node, Problem, Status};
use crate::task;
use crate::types::NodeId;

pub(crate) const PATH: &str = "/cluster/drain";
/// The option is in the query, because older nodes reject unknown fields in the body.
pub(crate) const PATH_IGNORING_BROKEN: &str = "/cluster/drain?ignore_broken";
/// What load balancers are given to notice, where nobody says how long.
const NOTICE_MS: u64 = 2_000;
const NOTICE_MS_MAX: u64 = 600_000;
/// How long another node may take to answer.
const PASS_WITHIN: Duration = Duration::from_secs(3);
/// How long the others may take to say whether they are drained as well.
const ASK_WITHIN: Duration = Duration::from_millis(500);
/// How long leadership may take.
const YIELD_WITHIN: Duration = Duration::from_secs(5);
/// How often a drained node looks whether it leads again.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// What is asked.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Asked {
    node_id: Option<NodeId>,
    /// How long it still takes messages.
    notice_ms: Option<u64>,
    /// Works as ever again.
    undo: bool,
    /// Changes nothing and says how it is.
    look: bool,
}

/// How far it is.
#[derive(Debug, Serialize, Deserialize)]
struct Answer {
    node_id: NodeId,
    name: String,
    drained: bool,
    /// It asks the others whether it may be.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    begins: bool,
    may_stop: bool,
    waits_for: Vec<String>,
}

/// The handler for drain requests. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Drains {
    node: Node,
    // A witness has none.
    operated: Option<Operated>,
    // Ends what keeps leadership away, while the node is drained.
    drained: Arc<Mutex<Option<CancellationToken>>>,
    // Calls that ask the others whether it may be.
    begins: Arc<AtomicUsize>,
    health: Arc<OnceLock<HealthChecks>>,
}

/// Counts a call as long as it lives.
struct Begins(Arc<AtomicUsize>);

impl Begins {
    fn new(count: &Arc<AtomicUsize>) -> Self {
        count.fetch_add(1, SeqCst);
        Self(count.clone())
    }
}

impl Drop for Begins {
    fn drop(&mut self) {
        self.0.fetch_sub(1, SeqCst);
    }
}

impl Drains {
    /// Creates the handler for `node` and its bot, if it has one.
    pub fn new(node: Node, operated: Option<Operated>) -> Self {
        Self {
            node,
            operated,
            drained: Arc::default(),
            begins: Arc::default(),
            health: Arc::default(),
        }
    }

    /// Makes drains depend on the health of the nodes' handlers and providers.
    pub(crate) fn set_health(&self, health: HealthChecks) {
        self.health.get_or_init(|| health);
    }

    /// Returns the router for `/cluster/drain`.
    pub fn router(&self) -> Router {
        Router::new().route(PATH, post(drain)).with_state(self.clone())
    }

    /// Hands leadership on whenever this node has it.
    fn begin(&self) {
        let mut drained = self.drained.lock();
        if drained.is_some() {
            return;
        }
        let (node, ends) = (self.node.clone(), CancellationToken::new());
        *drained = Some(ends.clone());
        task::spawn(ends.run_until_cancelled_owned(async move {
            loop {
                if node.leads() {
                    node.yield_leader(YIELD_WITHIN).await;
                }
                tokio::time::sleep(LOOK_EVERY).await;
            }
        }));
    }

    fn end(&self) {
        if let Some(ends) = self.drained.lock().take() {
            ends.cancel();
        }
    }

    /// Refuses where nobody would be left to take over. Of two that ask at the same time at least one hears of the
    /// other, since each says that it begins before it asks. The higher id gives up then; the lower one asks again.
    async fn check(&self, status: &Status, own: NodeId) -> Result<(), Problem> {
        status.goes_on_without(own).map_err(|why| {
            let why = format!("cannot drain {}: {why}; restore the other nodes first", status.name);
            // In a rolling deploy they are on their way.
            Problem::new(StatusCode::SERVICE_UNAVAILABLE, "would_lose_quorum", why).later(1000)
        })?;
        let others = status.nodes.iter().filter(|node| node.id != own && node.reachable);
        let asked = others.map(async |node| {
            let look = Asked { node_id: Some(node.id), look: true, ..Asked::default() };
            let answer = self.node.ask_member::<_, Answer>(node.id, PATH, &look, ASK_WITHIN).await;
            match answer {
                Ok(answer) if answer.drained || (answer.begins && answer.node_id < own) => {
                    let name = answer.name;
                    let why = format!(
                        "{name} is already drained, and only one node can be drained at a time; \
                         restart it first, or cancel its drain with `botmesh drain {name} \
                         --undo`"
                    );
                    Err(Problem::new(StatusCode::CONFLICT, "another_is_drained", why))
                }
                // It may have asked before this one began, and then it goes on.
                Ok(answer) if answer.begins => {
                    let why = format!(
                        "a drain of {} is starting at the same time; retry the request",
                        answer.name
                    );
                    let status = StatusCode::SERVICE_UNAVAILABLE;
                    Err(Problem::new(status, "another_is_drained", why).later(500))
                }
                // An older program, which cannot be drained.
                Ok(_) | Err(Problem { status: 404, .. }) => Ok(()),
                Err(_) => {
                    let why = format!(
                        "failed to check whether {} is drained; retry the request",
                        node.name
                    );
                    let status = StatusCode::SERVICE_UNAVAILABLE;
                    Err(Problem::new(status, "no_answer", why).later(500))
                }
            }
        });
        futures_util::future::join_all(asked).await.into_iter().collect()
    }

    /// What this node still does.
    fn answer(&self, status: &Status, own: NodeId) -> Answer {
        // In this order: one that has just begun is drained before it no longer counts as beginning.
        let begins = self.begins.load(SeqCst) > 0;
        let drained = self.drained.lock().is_some();
        let mut waits_for = Vec::new();
        let bot = self.operated.as_ref().and_then(|operated| operated.bot().ok());
        if let Some(draining) = bot.and_then(|asked| asked.bot.draining()) {
            if draining.takes_messages {
                waits_for.push("load balancers to notice that it is not ready".to_owned());
            }
            match draining.at_work {
                0 => {}
                1 => waits_for.push("1 message in flight".to_owned()),
                many => waits_for.push(format!("{many} messages in flight")),
            }
            let transports = draining.transports.iter();
            waits_for
                .extend(transports.map(|id| format!("provider {id} to move to another replica")));
        }
        if drained && self.node.leads() {
            waits_for.push("a new leader".to_owned());
        }
        let is_dispensable =
            || status.goes_on_without(own).and_then(|()| self.node.files_allow_stop(status, own));
        if drained && let Err(why) = is_dispensable() {
            waits_for.push(format!("the other nodes: {why}"));
        }
        let (name, may_stop) = (status.name.clone(), drained && waits_for.is_empty());
        Answer { node_id: own, name, drained, begins, may_stop, waits_for }
    }
}

async fn drain(
    State(drains): State<Drains>,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
    body: Result<Json<Asked>, JsonRejection>,
) -> Result<Json<Answer>, Problem> {
    let bad = |why: String| Problem::new(StatusCode::BAD_REQUEST, "bad_request", why);
    let Json(asked) = body.map_err(|rejection| bad(rejection.body_text()))?;
    let notice_ms = asked.notice_ms.unwrap_or(NOTICE_MS);
    if notice_ms > NOTICE_MS_MAX {
        return Err(bad(format!("notice_ms is {notice_ms}, but the maximum is {NOTICE_MS_MAX}")));
    }
    let status = drains.node.status_probed().await;
    let unavailable = StatusCode::SERVICE_UNAVAILABLE;
    let own = status.node_id.ok_or_else(|| {
        Problem::new(unavailable, "not_serving", "this node has not joined a cluster yet")
            .later(500)
    })?;
    // The first node checks, because the target may run an older version.
    let is_exempt = asked.undo || asked.look || query.as_deref() == Some("ignore_broken");
    if !is_exempt && let Some(health) = drains.health.get() {
        health.gather(&status).await.allows_stop(asked.node_id.unwrap_or(own)).map_err(|why| {
            let why = format!("the node is still needed: {why}");
            Problem::new(unavailable, "another_is_broken", why).later(1000)
        })?;
    }
    if let Some(id) = asked.node_id.filter(|id| *id != own) {
        if headers.contains_key(crate::raft::HOP) {
            let why = format!(
                "node {own} is running at the address of node {id}; check the cluster status"
            );
            return Err(Problem::new(StatusCode::CONFLICT, "another_node", why));
        }
        let forwarded = drains.node.ask_member(id, PATH_IGNORING_BROKEN, &asked, PASS_WITHIN);
        return forwarded.await.map(Json);
    }
    let bot = match &drains.operated {
        None => None,
        Some(operated) => Some(
            &operated
                .bot()
                .map_err(|_| {
                    Problem::new(unavailable, "starting", "the bot is starting; retry in a moment")
                        .later(500)
                })?
                .bot,
        ),
    };
    if asked.undo {
        drains.end();
        bot.inspect(|bot| bot.end_drain());
    } else if !asked.look {
        let begins = Begins::new(&drains.begins);
        if drains.drained.lock().is_none() {
            drains.check(&status, own).await?;
        }
        drains.begin();
        drop(begins);
        bot.inspect(|bot| bot.drain(Duration::from_millis(notice_ms)));
    }
    Ok(Json(drains.answer(&status, own)))
}
