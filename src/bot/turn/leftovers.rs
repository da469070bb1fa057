//! Stores the calls, signals and messages that a conversation could not use, for the operator (guarantee CH4).

use super::scope::Scope;
use super::state::Exit;
use super::stored;
use crate::bot::calls::record::Record;
use crate::bot::conversation::checkpoint::Checkpoint;
use crate::bot::conversation::log::{Log, Outcome, json_of};
use crate::bot::conversation::operator::{Leftover, StartedCall};
use crate::store::row_kinds::{LEFTOVERS, digest};
use crate::store::{Expect, Op};
use crate::types::excerpt;

const TTL_MS: u64 = 30 * 24 * 3_600_000;
/// The size of each list in a leftover. A longer list loses its oldest items.
const LIST_BYTES_MAX: usize = 330 * 1024;

fn limit<T: serde::Serialize>(list: &mut Vec<T>) {
    let mut bytes = 0;
    let excess = list.iter().rposition(|item| {
        bytes += json_of(item).len();
        bytes > LIST_BYTES_MAX
    });
    list.drain(..excess.map_or(0, |last| last + 1));
}

/// Returns the write of a leftover, unless it is empty. Every attempt at the turn's message writes the same row.
fn put(scope: &Scope, item: &str, why: &str, mut leftover: Leftover) -> Option<Op> {
    let Leftover { calls, signals, messages, .. } = &mut leftover;
    if (calls.is_empty() && signals.is_empty() && messages.is_empty())
        || !scope.services().has_durable_steps()
    {
        return None;
    }
    for large in messages.iter_mut().filter(|one| json_of(one).len() > LIST_BYTES_MAX) {
        (large.text, large.extra) = (excerpt(large.text.clone()), serde_json::Value::Null);
    }
    limit(calls);
    limit(signals);
    limit(messages);
    (leftover.name, leftover.conversation) = scope.found_conversation().unwrap_or_default();
    (leftover.chat, leftover.why) = (scope.chat().to_string(), excerpt(why.to_owned()));
    leftover.at_ms = scope.services().store.now_ms();
    let row = LEFTOVERS.item(scope.chat(), digest(&format!("{} {item}", scope.origin())));
    Some(Op::Put { row, value: json_of(&leftover), expect: Expect::Any, ttl_ms: Some(TTL_MS) })
}

/// Returns the write for the calls of a persistent step that its final run has not asked for.
pub(super) fn of_unused_calls(scope: &Scope, mut records: Vec<Record>) -> Option<Op> {
    records.retain(|record| record.after.is_some());
    let leftover = Leftover { calls: StartedCall::list(&records), ..Leftover::default() };
    put(scope, "calls", "the step finished without asking for these calls", leftover)
}

/// Returns the writes for the signals and messages that the turn could not use.
pub(super) fn of_inputs(scope: &Scope) -> Vec<Op> {
    let discarded = scope.waits.lock().discarded.clone();
    let writes = discarded.into_iter().filter_map(|(signal, why)| {
        put(
            scope,
            &signal.id.clone(),
            &why,
            Leftover { signals: vec![signal], ..Leftover::default() },
        )
    });
    let unused = scope.waits.lock().unused.clone();
    let of_messages =
        |(why, messages)| put(scope, why, why, Leftover { messages, ..Leftover::default() });
    writes.chain(unused.into_iter().filter_map(of_messages)).collect()
}

/// Returns the started calls, the signals and the answers of a checkpoint's step.
pub(super) fn of(scope: &Scope, stored: &Checkpoint) -> Leftover {
    let answers = stored.log.iter().flat_map(|log| &log.outcomes).filter_map(Outcome::message);
    Leftover {
        calls: StartedCall::list(&scope.calls.records_of(&stored.owner())),
        signals: stored.log.iter().flat_map(Log::all_signals).cloned().collect(),
        messages: answers
            .chain(stored.held.iter().flat_map(|hold| &hold.answer))
            .cloned()
            .collect(),
        ..Leftover::default()
    }
}

/// Stores the leftovers of the chat's conversation, which is about to end without finishing its step.
///
/// They get their own commit, because another conversation can replace the checkpoint before the turn ends.
pub(super) async fn abandon(scope: &Scope, why: &str) -> Exit<()> {
    if !scope.services().has_durable_steps() {
        return Ok(());
    }
    let Some(stored) = stored::reload(scope).await? else { return Ok(()) };
    let leftover = of(scope, &stored);
    scope.waits.lock().signals.retain(|pending| !leftover.signals.contains(pending));
    let write = put(scope, "abandoned", why, leftover);
    scope.write_now(write.as_slice()).await.map_err(|source| scope.commit_error(source))?;
    scope.calls.accounts_for(&stored.owner());
    Ok(())
}
