//! The data of a chat's page: the stored state of the chat, and what the nodes are doing for it (guarantee CN2).
//!
//! Every value is picked by name, so that no message text, state or call result can reach the response.

use axum::Json;
use axum::extract::{RawQuery, State};
use serde::Serialize;
use serde_json::{Value, json};

use super::diagnosis::{ChatFacts, Conversation, Queued, diagnose};
use super::problems::{held_replies, hold_cause};
use super::reports::Reports;
use super::state::{Console, Params};
use super::stored::Stored;
use crate::bot::ConversationStatus;
use crate::bot::calls::failure::Effect;
use crate::bot::calls::record::{self, Outcome};
use crate::bot::conversation::checkpoint::{self, Checkpoint};
use crate::bot::conversation::log::Awaited;
use crate::group::fetch;
use crate::http::operate::Problem;
use crate::store::GroupStore;
use crate::store::row_kinds::{CALLS, CHAT_STATE, DEADLINES, HANDOFFS};
use crate::types::{ChatKey, Incarnation, hidden};

/// The entries of each list.
const LISTED_MAX: usize = 20;
const CALLS_MAX: usize = 100;
const LEFTOVERS_MAX: usize = 100;
const OUTBOX_BYTES_MAX: usize = 256 << 10;

#[derive(Serialize)]
struct ShownCall {
    name: String,
    state: &'static str,
    node: Option<String>,
    running_ms: Option<u64>,
}

/// `GET /console/chat`.
pub(super) async fn show(
    State(console): State<Console>,
    RawQuery(query): RawQuery,
) -> Result<Json<Value>, Problem> {
    let (chat, prefix) = (Params::parse(query).chat()?, console.namespace()?);
    let reports = Reports::gather(&console, Some(&prefix), Some(&chat)).await;
    let stored = Stored { node: &console.node, prefix: &prefix };
    let facts = read_facts(stored, &chat, &reports).await;
    let (calls, unsent) = (calls(stored, &chat, &reports).await, unsent(stored, &chat).await);
    let key = chat.canonical();
    let mut shown = json!(facts);
    shown["diagnosis"] = json!(diagnose(&chat, &facts, &reports));
    shown["calls"] = json!(calls);
    shown["leftovers"] = json!(stored.leftovers_of(&chat, LEFTOVERS_MAX).await);
    shown["unsent"] = json!(unsent);
    shown["unsent_reason"] = json!(held_replies(&reports).first().map(|held| hold_cause(held).1));
    shown["events"] = json!(reports.events());
    shown["gaps"] = json!(reports.gaps());
    shown["hash"] = hidden(&key).into();
    shown["chat"] = key.into();
    Ok(Json(shown))
}

async fn read_facts(stored: Stored<'_>, chat: &ChatKey, reports: &Reports) -> ChatFacts {
    let key = chat.canonical();
    let (queue, outbox, now_ms) = stored.look(|machine| {
        let queue = machine.chat_queue(stored.prefix, &key, LISTED_MAX);
        (queue, machine.outbox_progress(stored.prefix, &chat.room()), machine.now_ms())
    });
    let row = stored.row(checkpoint::row(chat)).await;
    let has_state = stored.row(CHAT_STATE.of(chat)).await.is_some();
    let is_known = has_state || queue.is_some() || outbox.is_some() || row.is_some();
    let (queue_length, tickets) = queue.unwrap_or_default();
    let queue = tickets.into_iter().map(|one| Queued {
        ticket: one.ticket,
        is_running: one.is_granted,
        failed_attempts: one.attempts.unwrap_or(0),
        replica: one.owner.and_then(|owner| replica_name(reports, owner)),
    });
    let queue = queue.collect();
    let mut dead_letters = Vec::new();
    for letter in stored.dead_letters_of(chat, LISTED_MAX) {
        dead_letters.push(stored.with_cause(letter).await);
    }
    let (undelivered, has_all_undelivered) = stored.undelivered_of(chat).await;
    let conversation = match row {
        Some(row) => Some(conversation(stored, chat, &row.value).await),
        None => None,
    };
    ChatFacts {
        now_ms,
        is_known,
        conversation,
        timer_ms: stored.json(DEADLINES.of(chat)).await,
        is_handed_off: stored.row(HANDOFFS.of(chat)).await.is_some(),
        queue_length,
        queue,
        unsent_count: outbox.map_or(0, |(sent, last)| last.saturating_sub(sent)),
        dead_letters,
        undelivered,
        has_all_undelivered,
    }
}

/// Returns the name of a session's node, or of its replica if that is a remote bot.
fn replica_name(reports: &Reports, session: Incarnation) -> Option<String> {
    let status = &reports.own.status;
    let session = status.sessions.iter().find(|one| one.incarnation == session.0)?;
    let node = status.nodes.iter().find(|node| node.id == session.node_id);
    Some(node.map_or(&session.replica, |node| &node.name).clone())
}

async fn conversation(stored: Stored<'_>, chat: &ChatKey, row: &[u8]) -> Conversation {
    let named = |flow: String| Conversation { name: flow.clone(), flow, ..Conversation::default() };
    let Ok(checkpoint) = Checkpoint::decode(row) else {
        return named("(unreadable)".to_owned());
    };
    // A stub is written once, so its step is out of date.
    if checkpoint.stub.is_some() {
        return named(checkpoint.flow);
    }
    let waits_for = match checkpoint.awaited() {
        Some(Awaited::Sleep) => Some("the end of a sleep".to_owned()),
        Some(Awaited::Signal(name)) => Some(format!("the signal \"{name}\"")),
        _ => checkpoint.waits.map(|_| "the user's answer".to_owned()),
    };
    let store = GroupStore::new(stored.node.as_group(), stored.prefix.clone());
    match ConversationStatus::read(&store, chat, checkpoint).await {
        Ok(ConversationStatus { name, flow, step, held, signals, .. }) => {
            Conversation { name, flow, step: Some(step), waits_for, held, signals }
        }
        Err(_) => named("(unreadable)".to_owned()),
    }
}

/// Returns the latest stored calls, followed by the running ones.
async fn calls(stored: Stored<'_>, chat: &ChatKey, reports: &Reports) -> Vec<ShownCall> {
    let row = stored.row(CALLS.of(chat)).await;
    let records = row.and_then(|row| record::decode(&row.value).ok()).unwrap_or_default();
    let running = reports.available().flat_map(|(node, report)| {
        report.calls.iter().map(move |call| ShownCall {
            name: call.name.clone(),
            state: "running",
            node: Some(node.to_owned()),
            running_ms: Some(call.running_ms),
        })
    });
    let running: Vec<ShownCall> = running.collect();
    let recorded = records.into_iter().filter_map(|record| {
        let is_declined = record.error.is_some_and(|error| error.effect == Effect::Nothing);
        let state = match record.outcome {
            Outcome::Begun if running.iter().any(|call| call.name == record.name) => return None,
            Outcome::Begun => "outcome unknown",
            Outcome::Done { .. } if is_declined => "failed",
            Outcome::Done { .. } => "done",
            Outcome::Failed { .. } => "failed",
            Outcome::Updated(_) => return None,
        };
        Some(ShownCall { name: record.name, state, node: None, running_ms: None })
    });
    let mut calls: Vec<ShownCall> = recorded.collect();
    calls.drain(..calls.len().saturating_sub(CALLS_MAX));
    calls.extend(running);
    calls
}

/// Returns the ids of the first unsent replies. The participants of a group chat share them.
async fn unsent(stored: Stored<'_>, chat: &ChatKey) -> Vec<String> {
    let (prefix, room) = (stored.prefix, chat.room());
    let entries = fetch(stored.node, |machine| {
        let (sent, _) = machine.outbox_progress(prefix, &room).unwrap_or_default();
        machine.fetch_outbox_within(prefix, &room, sent, LISTED_MAX, OUTBOX_BYTES_MAX)
    });
    entries.await.into_iter().filter(|entry| entry.unsent).map(|entry| entry.id).collect()
}
