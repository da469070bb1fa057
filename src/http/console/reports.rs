//! Collects from every node what is not replicated: its version and disk, and what its bot is doing.
//!
//! A node that is unreachable or older contributes only its name and the reason (guarantee CN3).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use axum::Json;
use axum::extract::{RawQuery, State};
use futures_util::future::join_all;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::events::LoggedEvent;
use super::state::{Console, Params};
use crate::bot::Bot;
use crate::bot::admin::replica_report::ReplicaReport;
use crate::http::health::rules::NodeHealth;
use crate::http::operate::Problem;
use crate::raft::NodeStatus;
use crate::raft::admin::query::QueryError;
use crate::raft::admin::report::StatusReport;
use crate::types::{ChatKey, NodeId, Prefix};

pub(super) const PATH: &str = "/console/node";
/// A frozen node delays a page by this time.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
const LISTED_MAX: usize = 50;
/// The times after which a recorded call and a streamed answer are listed as problems.
const STUCK_MS: u64 = 10_000;
const STREAM_STUCK_MS: u64 = 120_000;

/// Nodes of different versions exchange this as JSON, so a new field needs a default.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct NodeReport {
    node_id: Option<NodeId>,
    program: Value,
    pub(super) applied: u64,
    pub(super) committed: u64,
    pub(super) disk_free_bytes: Option<u64>,
    pub(super) is_disk_full: bool,
    /// Why the node is not ready.
    pub(super) unready: Option<String>,
    pub(super) is_draining: bool,
    pub(super) backup_error: Option<String>,
    /// The namespace of the node's bot, which the remaining fields describe.
    namespace: Option<String>,
    pub(super) replica: ReplicaReport,
    /// The longest-running calls first, and streamed answers last.
    pub(super) calls: Vec<Call>,
    events: Vec<LoggedEvent>,
    /// By the number of minutes before now.
    pub(super) activity: BTreeMap<u64, Minute>,
}

/// A recorded call that is running.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Call {
    pub(super) chat: Option<String>,
    pub(super) name: String,
    pub(super) running_ms: u64,
    pub(super) is_stream: bool,
}

impl Call {
    pub(super) fn is_stuck(&self) -> bool {
        self.running_ms >= if self.is_stream { STREAM_STUCK_MS } else { STUCK_MS }
    }
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Minute {
    messages: u64,
    /// The highest 99th percentile of any ten seconds on any node.
    p99_ms: f64,
}

impl Minute {
    pub(super) fn add(&mut self, other: Self) {
        self.messages += other.messages;
        self.p99_ms = self.p99_ms.max(other.p99_ms);
    }
}

/// A member and its report.
pub(super) struct Member {
    pub(super) status: NodeStatus,
    /// The body of its `GET /cluster/program`, or null.
    pub(super) program: Value,
    pub(super) report: Result<NodeReport, QueryError>,
}

impl Member {
    pub(super) fn health(&self) -> crate::bot::ReplicaHealth {
        NodeHealth::of_program(&self.program).unwrap_or_default().replica
    }
}

/// An entry of an event list.
#[derive(Debug, Serialize)]
pub(super) struct ShownEvent {
    at_ms: u64,
    node: String,
    chat: Option<String>,
    what: String,
    is_error: bool,
}

/// This node's status, and all members, sorted by name.
pub(super) struct Reports {
    pub(super) own: StatusReport,
    pub(super) members: Vec<Member>,
}

/// `GET /console/node`.
pub(super) async fn show(
    State(console): State<Console>,
    RawQuery(query): RawQuery,
) -> Result<Json<NodeReport>, Problem> {
    let params = Params::parse(query);
    let chat = params.get("key").map(|_| params.chat()).transpose()?;
    Ok(Json(own_report(&console, &console.node.report(), chat.as_ref())))
}

fn own_report(console: &Console, own: &StatusReport, chat: Option<&ChatKey>) -> NodeReport {
    let mut report = NodeReport {
        node_id: own.status.node_id,
        program: (console.describe)(),
        applied: own.status.applied,
        committed: own.status.committed,
        disk_free_bytes: own.disk_free_bytes,
        is_disk_full: console.node.is_disk_full(),
        unready: console.node.unready_reason(),
        backup_error: console.backups.as_ref().and_then(|schedule| schedule.error()),
        ..NodeReport::default()
    };
    let Ok(operated) = console.operated.bot() else { return report };
    let (bot, key) = (&operated.bot, chat.map(ChatKey::canonical));
    report.namespace = Some(operated.prefix.to_string());
    report.is_draining = bot.draining().is_some();
    report.replica = bot.handle().replica_report(chat);
    report.calls = running_calls(bot, key.as_deref());
    report.events =
        console.events.matching(|event| !event.is_error && (key.is_none() || event.chat == key));
    report.events.drain(..report.events.len().saturating_sub(LISTED_MAX));
    if chat.is_none() {
        for slot in bot.activity() {
            let minute = Minute { messages: slot.messages, p99_ms: slot.p99_ms };
            report.activity.entry(slot.ago_s / 60).or_default().add(minute);
        }
    }
    report
}

fn running_calls(bot: &Bot, chat: Option<&str>) -> Vec<Call> {
    let mut calls = bot.running_calls();
    calls.retain(|call| chat.is_none() || call.chat.as_deref() == chat);
    calls.sort_by_key(|call| (call.is_stream, Reverse(call.running_for)));
    let shown = calls.into_iter().take(LISTED_MAX).map(|call| Call {
        chat: call.chat,
        name: call.name,
        is_stream: call.is_stream,
        running_ms: call.running_for.as_millis() as u64,
    });
    shown.collect()
}

impl Reports {
    /// Queries all members at once. Their bots' reports are limited to `namespace`, and to `chat` if it is set.
    pub(super) async fn gather(
        console: &Console,
        namespace: Option<&Prefix>,
        chat: Option<&ChatKey>,
    ) -> Self {
        let own = console.node.report();
        let path = chat.map_or(PATH.to_owned(), |chat| {
            format!("{PATH}?key={}", utf8_percent_encode(&chat.canonical(), NON_ALPHANUMERIC))
        });
        let members = own.status.nodes.iter().map(|status| {
            let is_own = Some(status.id) == own.status.node_id;
            let report = is_own.then(|| own_report(console, &own, chat));
            query(console, status.clone(), report, &path)
        });
        let mut members = join_all(members).await;
        members.sort_by_key(|member| name_order(&member.status.name));
        for report in members.iter_mut().filter_map(|member| member.report.as_mut().ok()) {
            if report.namespace.as_deref() != namespace.map(Prefix::as_str) {
                (report.replica, report.calls, report.events, report.activity) = Default::default();
            }
        }
        Self { own, members }
    }

    /// Returns the name and report of each node that has responded.
    pub(super) fn available(&self) -> impl Iterator<Item = (&str, &NodeReport)> {
        let members = self.members.iter();
        members.filter_map(|one| Some((one.status.name.as_str(), one.report.as_ref().ok()?)))
    }

    /// Returns a sentence for each node or remote bot whose report is missing, and one if this node's state is old.
    pub(super) fn gaps(&self) -> Vec<String> {
        let status = &self.own.status;
        let nodes = self.members.iter().filter_map(|member| {
            Some(format!("No data from {}: {}.", member.status.name, member.report.as_ref().err()?))
        });
        let remote = status.sessions.iter().filter(|session| session.node_id == 0);
        let remote = remote.take(LISTED_MAX).map(|session| {
            format!("No data from {}: it runs outside the cluster's nodes.", session.replica)
        });
        let own = self.members.iter().find(|member| Some(member.status.id) == status.node_id);
        let is_stale = own.is_none_or(|own| own.report.as_ref().is_ok_and(|r| r.unready.is_some()));
        let stale = is_stale
            .then(|| format!("{} is not ready, so its copy of the data may be old.", status.name));
        nodes.chain(remote).chain(stale).collect()
    }

    /// Returns the latest events and failures of all nodes, newest first.
    pub(super) fn events(&self) -> Vec<ShownEvent> {
        let (mut all, mut seen) = (Vec::new(), BTreeSet::new());
        for (node, report) in self.available() {
            let shown = |at_ms, chat: &Option<String>, what: String, is_error| ShownEvent {
                at_ms,
                node: node.to_owned(),
                chat: chat.clone(),
                what,
                is_error,
            };
            // Every replica reports each dead letter.
            let events = report.events.iter().filter(|e| !seen.contains(&(&e.what, &e.chat)));
            all.extend(events.map(|e| shown(e.at_ms, &e.chat, e.what.clone(), false)));
            seen.extend(report.events.iter().map(|e| (&e.what, &e.chat)));
            all.extend(report.replica.failures.iter().map(|failure| {
                let what = match failure.attempt {
                    0 => failure.error.clone(),
                    attempt => format!("attempt {attempt}: {}", failure.error),
                };
                shown(failure.at_ms, &failure.chat, what, true)
            }));
        }
        all.sort_by_key(|event| Reverse(event.at_ms));
        all.truncate(LISTED_MAX);
        all
    }
}

async fn query(
    console: &Console,
    status: NodeStatus,
    own: Option<NodeReport>,
    path: &str,
) -> Member {
    let (node, address) = (&console.node, &status.address);
    let report = match own {
        Some(report) => Ok(report),
        None => node.query::<NodeReport>(address, path, QUERY_TIMEOUT).await,
    };
    let report = report.and_then(|report| {
        let other = || QueryError::Failed("its address does not serve this member".to_owned());
        if report.node_id == Some(status.id) { Ok(report) } else { Err(other()) }
    });
    let program = match &report {
        Ok(report) => report.program.clone(),
        Err(QueryError::Unsupported) => {
            node.query(address, "/cluster/program", QUERY_TIMEOUT).await.unwrap_or_default()
        }
        Err(QueryError::Failed(_)) => Value::Null,
    };
    Member { status, program, report }
}

/// Sorts `n2` before `n10`.
fn name_order(name: &str) -> (String, usize, String) {
    let stem = name.trim_end_matches(|c: char| c.is_ascii_digit());
    (stem.to_owned(), name.len(), name.to_owned())
}
