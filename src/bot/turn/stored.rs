//! Reads and writes a checkpoint together with its pages and its entry in the list of held conversations.

use super::scope::Scope;
use super::state::{End, Exit};
use crate::bot::conversation::checkpoint::{self, Checkpoint};
use crate::bot::conversation::log::json_of;
use crate::bot::conversation::pages;
use crate::bot::error::{EnterError, RuntimeError};
use crate::store::row_kinds::{HOLDS, PAGES};
use crate::store::{Consistency, Expect, Op};

/// Notes that the checkpoint's pages are stored, so that the turn does not write them again.
pub(super) fn found_pages(scope: &Scope, stored: &Checkpoint) {
    scope.waits.lock().pages.extend(stored.pages.iter().map(|name| (name.clone(), true)));
}

/// Moves the pages into the checkpoint's log. If one is missing, they all stay listed.
pub(super) async fn load_pages(
    scope: &Scope,
    stored: &mut Checkpoint,
    how: Consistency<'_>,
) -> Result<(), RuntimeError> {
    found_pages(scope, stored);
    let mut rows = Vec::new();
    for name in &stored.pages {
        rows.push(scope.read(&PAGES.item(scope.chat(), name), how).await?.unwrap_or_default());
    }
    if let Some(log) = stored.log.as_mut().filter(|_| !rows.is_empty()) {
        pages::join(log, &rows);
        stored.pages.retain(|_| log.overflowed);
    }
    Ok(())
}

/// Returns the checkpoint as it is stored now, which may be after an early commit of this turn.
pub(super) async fn reload(scope: &Scope) -> Exit<Option<Checkpoint>> {
    let row = scope.read(&checkpoint::row(scope.chat()), Consistency::Linearizable).await?;
    let Some(mut stored) = row.and_then(|row| Checkpoint::decode(&row).ok()) else {
        return Ok(None);
    };
    load_pages(scope, &mut stored, Consistency::Linearizable).await?;
    Ok(Some(stored))
}

/// Returns the writes that store a checkpoint. Its own row comes first.
pub(super) fn put(
    scope: &Scope,
    mut stored: Checkpoint,
    has_pages: bool,
    ttl_ms: Option<u64>,
) -> Result<Vec<Op>, String> {
    let (chat, mut ops) = (scope.chat(), Vec::new());
    for (name, page) in stored.log.iter_mut().filter(|_| has_pages).flat_map(pages::split) {
        if !*scope.waits.lock().pages.entry(name.clone()).or_default() {
            let (row, value) = (PAGES.item(chat, &name), json_of(&page));
            ops.push(Op::Put { row, value, expect: Expect::Any, ttl_ms: None });
        }
        stored.pages.push(name);
    }
    let (row, value) = (checkpoint::row(chat), stored.encode()?);
    ops.insert(0, Op::Put { row, value, expect: scope.expect(), ttl_ms });
    ops.extend(obsolete(scope, Some(&stored)));
    Ok(ops)
}

/// Returns the deletions of the rows that the chat's `next` checkpoint does not need.
pub(super) fn obsolete(scope: &Scope, next: Option<&Checkpoint>) -> Vec<Op> {
    let (mut found, mut rows) = (scope.waits.lock(), Vec::new());
    for (name, is_certain) in &mut found.pages {
        if next.is_none_or(|next| !next.pages.contains(name)) {
            *is_certain = false;
            rows.push(PAGES.item(scope.chat(), name));
        }
    }
    if found.held_since_ms.is_some() && next.is_none_or(|next| next.held.is_none()) {
        rows.push(HOLDS.of(scope.chat()));
    }
    rows.into_iter().map(|row| Op::Delete { row, expect: Expect::Any }).collect()
}

/// Ends the turn with a changed checkpoint of a conversation that is not in memory.
pub(super) fn rewrite(scope: &Scope, stored: Checkpoint) -> End {
    let flow = stored.flow.clone();
    match put(scope, stored, true, None) {
        Ok(ops) => {
            ops.into_iter().for_each(|op| scope.write_at_end(op));
            End::Stopped(None)
        }
        Err(why) => {
            let (chat, source) = (scope.chat().to_string(), EnterError::State { flow, why });
            End::Failed(RuntimeError::Enter { chat, source })
        }
    }
}
