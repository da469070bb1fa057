//! Lists conversations and leftovers, and sends commands to conversations (guarantees CH3, CH4).

use std::time::Duration;

use super::PeopleError;
use crate::bot::calls::record;
use crate::bot::conversation::checkpoint::{self, Checkpoint};
use crate::bot::conversation::log::{Log, Signal};
use crate::bot::conversation::operator::{
    Command, CommandResult, HeldEntry, Leftover, StartedCall,
};
use crate::bot::conversation::pages;
use crate::bot::delivery::record::admit;
use crate::store::row_kinds::{CALLS, COMMAND_RESULTS, CONVERSATIONS, HOLDS, LEFTOVERS, PAGES};
use crate::store::{Authority, Consistency, Feature, Op, Row, RowKey, Store, StoreError};
use crate::types::ChatKey;

const PAGE_ROWS: usize = 100;
const POLL_MIN: Duration = Duration::from_millis(2);
const POLL_MAX: Duration = Duration::from_millis(100);

/// Some items of a list, and the position after which it continues.
pub(crate) type Page<T> = (Vec<T>, Option<String>);

/// Returns the next rows whose keys start with `stem`.
pub(super) async fn scan(
    store: &dyn Store,
    stem: &RowKey,
    after: Option<&str>,
) -> Result<Page<(RowKey, Row)>, StoreError> {
    let mut rows = store.scan(stem.table, after.or(Some(&stem.key)), PAGE_ROWS).await?;
    rows.retain(|(row, _)| row.key.starts_with(&stem.key));
    let next = rows.get(PAGE_ROWS - 1).map(|(row, _)| row.key.clone());
    Ok((rows, next))
}

/// Returns a chat's checkpoint, unless it has none that can be decoded.
pub(crate) async fn read(
    store: &dyn Store,
    chat: &ChatKey,
    how: Consistency<'_>,
) -> Result<Option<Checkpoint>, StoreError> {
    let row = store.read(&checkpoint::row(chat), how).await?;
    Ok(row.and_then(|row| Checkpoint::decode(&row.value).ok()))
}

/// Returns a page of all open conversations.
pub(crate) async fn open(
    store: &dyn Store,
    after: Option<&str>,
) -> Result<Page<(ChatKey, Checkpoint)>, StoreError> {
    let (rows, next) = scan(store, &CONVERSATIONS.row(""), after).await?;
    let decode =
        |(key, row): (RowKey, Row)| key.key.parse().ok().zip(Checkpoint::decode(&row.value).ok());
    Ok((rows.into_iter().filter_map(decode).collect(), next))
}

/// Returns a page of the held conversations.
pub(crate) async fn held(
    store: &dyn Store,
    after: Option<&str>,
) -> Result<Page<(ChatKey, Checkpoint)>, StoreError> {
    let ((rows, next), mut held) = (scan(store, &HOLDS.row(""), after).await?, Vec::new());
    for (_, row) in rows {
        let Ok(HeldEntry { chat, .. }) = serde_json::from_slice(&row.value) else { continue };
        let stored = read(store, &chat, Consistency::Local).await?;
        held.extend(stored.filter(|stored| stored.held.is_some()).map(|stored| (chat, stored)));
    }
    Ok((held, next))
}

/// Returns the calls that the current step has started and the signals that it has received. Needs no quorum.
pub(crate) async fn calls_and_signals(
    store: &dyn Store,
    chat: &ChatKey,
    mut stored: Checkpoint,
) -> Result<(Vec<StartedCall>, Vec<Signal>), StoreError> {
    let (row, owner) = (store.read(&CALLS.of(chat), Consistency::Local).await?, stored.owner());
    let mut records = row.and_then(|row| record::decode(&row.value).ok()).unwrap_or_default();
    records.retain(|record| record.owner == owner);
    let mut rows = Vec::new();
    for name in &stored.pages {
        let page = store.read(&PAGES.item(chat, name), Consistency::Local).await?;
        rows.extend(page.map(|page| page.value));
    }
    stored.log.iter_mut().for_each(|log| pages::join(log, &rows));
    let signals = stored.log.iter().flat_map(Log::all_signals).cloned().collect();
    Ok((StartedCall::list(&records), signals))
}

/// Returns a page of the leftovers of one chat or of all chats, each with its id.
pub(crate) async fn leftovers(
    store: &dyn Store,
    chat: Option<&ChatKey>,
    after: Option<&str>,
) -> Result<Page<(String, Leftover)>, StoreError> {
    let stem = chat.map_or_else(|| LEFTOVERS.row(""), |chat| LEFTOVERS.item(chat, ""));
    let (rows, next) = scan(store, &stem, after).await?;
    let decode = |(mut key, row): (RowKey, Row)| {
        Some((
            key.key.split_off(LEFTOVERS.prefix().len()),
            serde_json::from_slice(&row.value).ok()?,
        ))
    };
    Ok((rows.into_iter().filter_map(decode).collect(), next))
}

/// Queues a command behind the chat's messages. Returns `None` if it has no result in time; it may still run later.
pub(crate) async fn execute(
    store: &dyn Store,
    chat: &ChatKey,
    command: &Command,
    within: Duration,
) -> Result<Option<CommandResult>, PeopleError> {
    // A release without deadlines would pass the command to a handler.
    if !store.supports(Feature::DurableSteps) {
        return Err(PeopleError::OldReplicas);
    }
    let message = admit(&command.message(chat.clone()))
        .map_err(|error| PeopleError::Chat { chat: chat.to_string(), why: error.to_string() })?;
    let row = COMMAND_RESULTS.row(&message.id);
    store.commit(Authority::Nobody, vec![Op::Post(message)]).await?;
    let (deadline, mut pause) = (tokio::time::Instant::now() + within, POLL_MIN);
    while tokio::time::Instant::now() < deadline {
        tokio::time::sleep(pause).await;
        if let Some(found) = store.read(&row, Consistency::Local).await? {
            return serde_json::from_slice(&found.value).map_err(|error| {
                StoreError::Undecodable { key: row.key, why: error.to_string() }.into()
            });
        }
        pause = (pause * 2).min(POLL_MAX);
    }
    Ok(None)
}
