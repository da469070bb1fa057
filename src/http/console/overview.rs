//! The data of the console's front page. An open console polls it, so it reads nothing that grows with the chats.

use std::collections::BTreeMap;

use axum::extract::{RawQuery, State};
use axum::{Extension, Json};
use serde_json::{Value, json};

use super::pass::Access;
use super::problems::{self, Finding, count};
use super::reports::{Call, Member, Minute, Reports};
use super::state::{Console, Params};
use super::stored::Stored;
use crate::http::operate::Problem;
use crate::raft::admin::query::QueryError;
use crate::store::row_kinds::{DEAD_CAUSES, UNDELIVERED};

const BUSIEST_CHATS_MAX: usize = 12;
/// Finding the busiest chats reads every ticket, so it is skipped if there are more.
const TICKETS_READ_MAX: u64 = 50_000;
/// The number of rows on the first page of `GET /bot/dead`.
const DEAD_ROWS_MAX: usize = 1_000;
/// How long an eviction of dead letters is listed as a problem.
const EVICTION_SHOWN_MS: u64 = 24 * 3_600_000;

/// `GET /console/overview`.
pub(super) async fn show(
    State(console): State<Console>,
    access: Option<Extension<Access>>,
) -> Json<Value> {
    let namespace = console.namespace().ok();
    let reports = Reports::gather(&console, namespace.as_ref(), None).await;
    let stored = namespace.as_ref().map(|prefix| Stored { node: &console.node, prefix });
    let status = &reports.own.status;
    let committed = reports.available().map(|(_, report)| report.committed).max().unwrap_or(0);
    let mut activity: BTreeMap<u64, Minute> = BTreeMap::new();
    for (ago, minute) in reports.available().flat_map(|(_, report)| &report.activity) {
        activity.entry(*ago).or_default().add(*minute);
    }
    let mut problems = all_problems(&reports, stored).await;
    let census =
        namespace.as_ref().and_then(|prefix| console.census().of(prefix)).unwrap_or_default();
    problems.extend(problems::conversations(&census));
    Json(json!({
        "problems": problems,
        "gaps": reports.gaps(),
        "cluster_id": status.cluster_id,
        "viewed_from": status.name,
        "term": status.term,
        "leader": status.leader,
        "failure_tolerance": status.failure_tolerance,
        "nodes": reports.members.iter().map(|one| node(one, committed)).collect::<Vec<_>>(),
        "sessions": status.sessions,
        "leads": status.leads,
        "turns": status.turns,
        "chats": stored.and_then(busiest_chats),
        "conversations": *census,
        "activity": activity,
        "events": reports.events(),
        "dead_version": stored.map(dead_version),
        "has_bot": console.operated.bot().is_ok(),
        "can_kill": console.may_kill,
        "read_only": matches!(access, Some(Extension(Access::ReadOnly))),
    }))
}

/// `GET /console/state`.
pub(super) async fn show_local(
    State(console): State<Console>,
    RawQuery(query): RawQuery,
) -> Result<Json<Value>, Problem> {
    let after = Params::parse(query).get("after").and_then(|number| number.parse().ok());
    let operated = console.operated.bot()?;
    let stored = Stored { node: &console.node, prefix: &operated.prefix };
    Ok(Json(json!({
        "events": console.events.matching(|event| event.number > after.unwrap_or(0)),
        "chats": busiest_chats(stored).unwrap_or_default(),
        "activity": operated.bot.activity(),
        "can_kill": console.may_kill,
    })))
}

async fn all_problems(reports: &Reports, stored: Option<Stored<'_>>) -> Vec<Finding> {
    let mut found = Vec::from_iter(problems::outage(reports));
    found.extend(problems::full_disks(reports));
    found.extend(problems::nodes(reports));
    found.extend(problems::handlers_down(reports));
    found.extend(problems::providers_down(reports).into_values());
    found.extend(problems::replies(reports));
    found.extend(problems::other_faults(reports));
    found.extend(problems::running_calls(reports, Call::is_stuck));
    found.extend(problems::failing_backups(reports));
    let Some(stored) = stored else { return found };
    found.extend(problems::failing_messages(reports, |ticket| {
        stored.look(|machine| machine.is_journaled(stored.prefix, ticket))
    }));
    let (letters, evictions, now_ms) = stored.look(|machine| {
        (
            machine.dead_letter_count(stored.prefix),
            machine.evictions(stored.prefix),
            machine.now_ms(),
        )
    });
    if evictions.count > 0 && now_ms.saturating_sub(evictions.last_ms) < EVICTION_SHOWN_MS {
        let evicted = count(evictions.count, "dead letter was", "dead letters were");
        let text =
            format!("{evicted} deleted because there were too many; retry or drop the others");
        found.push(Finding::new("dead_letters_evicted", text));
    }
    let messages = count(letters, "message is a dead letter", "messages are dead letters");
    if let Some(letter) = stored.newest_dead_letters(1).pop() {
        let letter = stored.with_cause(letter).await;
        let error = letter.error.map(|error| format!("; the latest error: {error}"));
        let text = messages + &error.unwrap_or_default();
        found.push(Finding::new("dead_letter", text).about(Some(&letter.chat)));
    }
    let keys = stored.undelivered_keys(1, DEAD_ROWS_MAX);
    if let Some((key, _)) = keys.last()
        && let Some(reply) = stored.undelivered(key).await
    {
        let at_least = if keys.len() == DEAD_ROWS_MAX { "At least " } else { "" };
        let replies = count(keys.len() as u64, "reply was", "replies were");
        let text = format!("{at_least}{replies} not delivered in the last hour: {}", reply.why);
        found.push(Finding::new("undelivered", text).about(Some(&reply.chat)));
    }
    found
}

fn node(member: &Member, committed: u64) -> Value {
    let (status, report) = (&member.status, member.report.as_ref().ok());
    let state = match &member.report {
        Err(QueryError::Failed(_)) => "unreachable",
        Err(QueryError::Unsupported) => "older version",
        Ok(report) if report.is_disk_full => "disk full",
        Ok(report) if report.unready.is_some() => "not ready",
        Ok(report) if report.is_draining => "drained",
        Ok(_) if member.health().handler.is_some() => "handler down",
        Ok(_) if !member.health().providers.is_empty() => "provider failing",
        Ok(_) => "up",
    };
    json!({
        "id": status.id,
        "name": status.name,
        "address": status.address,
        "role": status.role,
        "witness": member.program["witness"],
        "version": member.program["version"],
        "botmesh_version": member.program["botmesh_version"],
        "state": state,
        "lag": report.map(|report| committed.saturating_sub(report.applied)),
        "disk_free_bytes": report.and_then(|report| report.disk_free_bytes),
    })
}

fn busiest_chats(stored: Stored<'_>) -> Option<Vec<Value>> {
    let chats = stored.look(|machine| {
        let (held, waiting) = machine.turn_counts();
        (held + waiting <= TICKETS_READ_MAX)
            .then(|| machine.busiest_turns(stored.prefix, BUSIEST_CHATS_MAX))
    })?;
    let shown =
        |(chat, holder, waiting)| json!({ "chat": chat, "holder": holder, "waiting": waiting });
    Some(chats.into_iter().map(shown).collect())
}

/// Returns a text that changes when the first page of `GET /bot/dead` does, so that the page need not poll that route.
fn dead_version(stored: Stored<'_>) -> String {
    let letters = stored.newest_dead_letters(1);
    let count = stored.look(|machine| machine.dead_letter_count(stored.prefix));
    let tickets = letters.iter().map(|letter| letter.ticket.0).chain([count]);
    let rows = [UNDELIVERED, DEAD_CAUSES].map(|kind| stored.keys(kind, "", 2 * DEAD_ROWS_MAX));
    let revisions = rows.iter().flatten().map(|(_, revision)| revision.0);
    let mix = |sum: u64, number: u64| sum.wrapping_mul(1_000_003).wrapping_add(number);
    format!("{:x}", tickets.chain(revisions).fold(0, mix))
}
