//! Turns the nodes' reports into sentences that name a problem and its cause (guarantee CN1).
//!
//! The overview lists all of them. A chat's diagnosis picks the first that concerns the chat.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::census::Summary;
use super::reports::{Call, Reports};
use crate::bot::recent_failures::Failure;
use crate::bot::services::backlog::{HeldReplies, Hold, LATE};
use crate::raft::admin::query::QueryError;
use crate::types::TicketId;

/// The chats that are listed for one kind of problem.
const CHATS_MAX: usize = 3;
const HANDLER_DOWN: &str = "handler_down";
const PROVIDER_FAILING: &str = "provider_failing";

/// A problem or a diagnosis.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Finding {
    /// A stable name for programs.
    pub(super) code: &'static str,
    pub(super) text: String,
    /// A chat that is affected.
    pub(super) chat: Option<String>,
}

impl Finding {
    pub(super) fn new(code: &'static str, text: impl Into<String>) -> Self {
        let mut text: String = text.into();
        if !text.ends_with(['.', '!', '?', '…']) {
            text.push('.');
        }
        Self { code, text, chat: None }
    }

    pub(super) fn about(self, chat: Option<&str>) -> Self {
        Self { chat: chat.map(str::to_owned), ..self }
    }
}

pub(super) fn duration(ms: u64) -> String {
    match ms / 1_000 {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7_200 => format!("{} min", seconds / 60),
        seconds @ 7_200..172_800 => format!("{} h", seconds / 3_600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

pub(super) fn count(number: u64, one: &str, many: &str) -> String {
    format!("{number} {}", if number == 1 { one } else { many })
}

/// Returns the nodes whose disks are full.
pub(super) fn full_disks(reports: &Reports) -> Vec<Finding> {
    let full = reports.available().filter(|(_, report)| report.is_disk_full);
    let finding = full.map(|(name, report)| {
        let free = report.disk_free_bytes.unwrap_or_default() >> 20;
        let text = format!(
            "The disk of {name} is nearly full ({free} MiB free), so that node accepts no messages \
             until you free some space"
        );
        Finding::new("disk_full", text)
    });
    finding.collect()
}

/// Returns the reason that the whole cluster cannot commit, if it cannot.
pub(super) fn outage(reports: &Reports) -> Option<Finding> {
    // A node with a full disk may have lost track of a healthy cluster.
    let is_serving = reports.available().any(|(_, report)| report.unready.is_none());
    if is_serving {
        return None;
    }
    let full = reports.available().filter(|(_, report)| report.is_disk_full);
    let full: Vec<&str> = full.map(|(name, _)| name).collect();
    if reports.own.can_commit && full.len() < reports.members.len() {
        return None;
    }
    Some(if full.is_empty() {
        let text = "No messages are handled, because the cluster has no leader with a quorum";
        Finding::new("no_quorum", text)
    } else {
        let text = format!(
            "No messages are handled, because the disk is nearly full on {}; free some space",
            full.join(", ")
        );
        Finding::new("disk_full", text)
    })
}

/// Returns the nodes that are unreachable or do not serve for a reason other than their disk.
pub(super) fn nodes(reports: &Reports) -> Vec<Finding> {
    let has_outage = outage(reports).is_some();
    let mut found = Vec::new();
    for member in &reports.members {
        let name = &member.status.name;
        match &member.report {
            Err(QueryError::Failed(why)) => {
                let text = format!("{name} is unreachable from {}: {why}", reports.own.status.name);
                found.push(Finding::new("node_unreachable", text));
            }
            Ok(report) if !report.is_disk_full && !has_outage => {
                let text = report.unready.as_ref().map(|why| format!("{name} is not ready: {why}"));
                found.extend(text.map(|text| Finding::new("node_not_ready", text)));
            }
            Ok(_) | Err(QueryError::Unsupported) => {}
        }
    }
    if reports.own.files.own.lost > 0 {
        let files = count(reports.own.files.own.lost, "stored file is", "stored files are");
        let text = format!("{files} missing from every node; `doctor` lists them");
        found.push(Finding::new("files_lost", text));
    }
    found
}

/// Returns the faults of handlers, providers and the author's services, on all nodes or only on `node`.
fn faults(reports: &Reports, node: Option<&str>) -> Vec<Finding> {
    let mut groups: BTreeMap<(&'static str, String), (String, Vec<&str>)> = BTreeMap::new();
    for member in &reports.members {
        let name = member.status.name.as_str();
        if node.is_some_and(|node| node != name) {
            continue;
        }
        let health = member.health();
        let mut add = |code, what, why| {
            groups.entry((code, what)).or_insert((why, Vec::new())).1.push(name);
        };
        if let Some(why) = health.handler {
            add(HANDLER_DOWN, "The handler does not work".to_owned(), why);
        }
        for (id, why) in health.providers {
            add(PROVIDER_FAILING, format!("Provider {id} fails"), why);
        }
        for (service, why) in health.services {
            add("service_down", format!("Service {service} is down"), why);
        }
    }
    let findings = groups.into_iter().map(|((code, what), (why, names))| {
        Finding::new(code, format!("{what} on {}: {why}", names.join(", ")))
    });
    findings.collect()
}

/// Returns the nodes whose handler does not work.
pub(super) fn handlers_down(reports: &Reports) -> Option<Finding> {
    faults(reports, None).into_iter().find(|fault| fault.code == HANDLER_DOWN)
}

/// Returns the faults of providers and services.
pub(super) fn other_faults(reports: &Reports) -> impl Iterator<Item = Finding> {
    faults(reports, None).into_iter().filter(|fault| fault.code != HANDLER_DOWN)
}

/// Returns the fault that makes a message wait on `node`, or on any node if the message has none.
pub(super) fn blocking_fault(reports: &Reports, node: Option<&str>) -> Option<Finding> {
    faults(reports, node).into_iter().find(|fault| fault.code != PROVIDER_FAILING)
}

/// Returns the nodes whose latest scheduled backup has failed.
pub(super) fn failing_backups(reports: &Reports) -> Vec<Finding> {
    let findings = reports.available().filter_map(|(name, report)| {
        let error = report.backup_error.as_ref()?;
        Some(Finding::new("backup_failing", format!("On {name}, {error}")))
    });
    findings.collect()
}

/// Returns the providers that have failed and that no node has connected since, by id.
pub(super) fn providers_down(reports: &Reports) -> BTreeMap<&str, Finding> {
    let all = || reports.available().flat_map(|(_, report)| &report.replica.providers);
    let up: BTreeSet<&str> = all().filter(|one| one.is_up).map(|one| one.id.as_str()).collect();
    let down: BTreeSet<&str> =
        all().map(|one| one.id.as_str()).filter(|id| !up.contains(id)).collect();
    let finding = |id: &str| {
        let error = all().filter(|one| one.id == id).filter_map(|one| one.error.as_ref()).max();
        let text = match error {
            Some((_, why)) => format!("The bot receives no messages from {id}: {why}"),
            // A node without a report may hold the connection.
            None if reports.members.iter().any(|member| member.report.is_err()) => return None,
            None => format!("No node is connected to {id}; the nodes' logs may give the reason"),
        };
        Some(Finding::new("provider_down", text))
    };
    down.into_iter().filter_map(|id| Some((id, finding(id)?))).collect()
}

/// Merges the nodes' held replies by provider and kind of reason.
pub(super) fn held_replies(reports: &Reports) -> Vec<HeldReplies> {
    let mut groups: BTreeMap<(&str, Hold), HeldReplies> = BTreeMap::new();
    for held in reports.available().flat_map(|(_, report)| &report.replica.held) {
        let empty = || HeldReplies { rooms: 0, ..held.clone() };
        let group = groups.entry((&held.provider, held.hold)).or_insert_with(empty);
        group.rooms += held.rooms;
        group.reason = group.reason.take().or_else(|| held.reason.clone());
        if held.waited_ms > group.waited_ms {
            (group.room, group.waited_ms) = (held.room.clone(), held.waited_ms);
        }
    }
    groups.into_values().collect()
}

/// Returns the code and the cause of held replies, as the end of a sentence.
pub(super) fn hold_cause(held: &HeldReplies) -> (&'static str, String) {
    let provider = &held.provider;
    let reason = held.reason.as_deref().map(|why| why.strip_prefix("not sent: ").unwrap_or(why));
    let reason = reason.map(|why| format!(" ({why})")).unwrap_or_default();
    match held.hold {
        Hold::Queued => ("rate_limited", format!("the rate limit of {provider} is exhausted")),
        Hold::RateLimited => {
            ("rate_limited", format!("{provider} is rate limiting the bot{reason}"))
        }
        Hold::Rejected => {
            ("account_rejected", format!("{provider} rejects the bot's token or account{reason}"))
        }
        Hold::Failing => ("send_failing", format!("sending to {provider} fails{reason}")),
    }
}

/// Returns the reasons for which replies are not being sent.
pub(super) fn replies(reports: &Reports) -> Vec<Finding> {
    // A short wait for the bot's own rate limit is normal.
    let is_problem =
        |held: &HeldReplies| held.hold != Hold::Queued || held.waited_ms >= LATE.as_millis() as u64;
    let findings = held_replies(reports).into_iter().filter(is_problem).map(|held| {
        let (chats, waited) = (count(held.rooms, "chat", "chats"), duration(held.waited_ms));
        let (code, cause) = hold_cause(&held);
        let text =
            format!("Replies to {chats} have been waiting for up to {waited} because {cause}");
        Finding::new(code, text).about(Some(&held.room))
    });
    findings.collect()
}

/// Returns the recorded calls that are `wanted`, longest first.
pub(super) fn running_calls(reports: &Reports, wanted: fn(&Call) -> bool) -> Vec<Finding> {
    let calls = reports.available().flat_map(|(node, r)| r.calls.iter().map(move |c| (node, c)));
    let mut calls: Vec<_> = calls.filter(|(_, call)| wanted(call)).collect();
    calls.sort_by_key(|(_, call)| Reverse(call.running_ms));
    let findings = calls.into_iter().map(|(node, call)| {
        let code = if call.is_stuck() { "call_stuck" } else { "handling" };
        let (name, time) = (&call.name, duration(call.running_ms));
        let text = format!(
            "The recorded call \"{name}\" has been running on {node} for {time} without returning"
        );
        Finding::new(code, text).about(call.chat.as_deref())
    });
    first_few(findings.collect())
}

/// Returns the latest failure of each message that is still being retried, newest first.
pub(super) fn failing_messages(
    reports: &Reports,
    is_pending: impl Fn(TicketId) -> bool,
) -> Vec<Finding> {
    let failures = reports.available().flat_map(|(_, report)| &report.replica.failures);
    let mut failures: Vec<&Failure> =
        failures.filter(|failure| failure.ticket.is_some_and(&is_pending)).collect();
    failures.sort_by_key(|failure| Reverse(failure.at_ms));
    let mut seen = BTreeSet::new();
    failures.retain(|failure| seen.insert(failure.ticket));
    let findings = failures.into_iter().map(|Failure { attempt, error, chat, .. }| {
        let text = format!("A message is being retried because, on attempt {attempt}, {error}");
        Finding::new("handler_failing", text).about(chat.as_deref())
    });
    first_few(findings.collect())
}

/// Returns the held conversations, and the leftovers that have a call or a signal.
pub(super) fn conversations(census: &Summary) -> Vec<Finding> {
    let mut found = Vec::new();
    for ((name, difference), (held, chat)) in &census.groups {
        let chats = count(*held, "chat", "chats");
        let text = format!("Conversation {name} is held in {chats}: {difference}");
        found.push(Finding::new("conversation_held", text).about(Some(chat)));
    }
    let [calls, signals, _] = census.items.map(|items| items as u64);
    if calls + signals > 0 {
        let text = format!(
            "Conversations have left {} and {} behind; `conversation leftovers` lists them",
            count(calls, "started call", "started calls"),
            count(signals, "signal", "signals")
        );
        let chat = census.leftovers.first().map(|first| first.chat.as_str());
        found.push(Finding::new("leftovers", text).about(chat));
    }
    found
}

fn first_few(mut findings: Vec<Finding>) -> Vec<Finding> {
    if let Some(next) = findings.get(CHATS_MAX) {
        let more = count((findings.len() - CHATS_MAX) as u64, "more chat has", "more chats have");
        let summary = Finding::new(next.code, format!("At least {more} a problem of this kind"));
        findings.truncate(CHATS_MAX);
        findings.push(summary);
    }
    findings
}
