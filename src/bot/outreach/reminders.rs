//! Reminders: a content, a chat and a time, under a key of the caller's that is scoped to the chat.
//!
//! [`crate::bot::people::reminder_rows`] describes how they are stored.

use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

use crate::bot::delivery::record;
use crate::bot::handle::{BotHandle, PostError, unread};
use crate::bot::people::reminder_rows::{
    Pending, by_key, cancellation, creation, in_all_chats, pending, scoped_slot,
};
use crate::bot::work_metrics::TimerKind;
use crate::content::Content;
use crate::provider::DeliverError;
use crate::store::row_kinds::REMINDERS;
use crate::store::{Authority, CommitError, Consistency, Expect, Feature, Op, Row, RowKey, Table};
use crate::types::{ChatKey, hidden};

/// By time: 16 digits of milliseconds, then the key.
const BY_TIME: &str = REMINDERS.prefix();
/// Reminders said in one go.
const PAGE: usize = 256;
/// Others may set the same key at the same time.
const TRIES_MAX: u32 = 16;

/// The latest time of a reminder: it has 16 digits.
const LATEST_MS: u64 = 9_999_999_999_999_999;

/// When a reminder is due, as its row says it.
pub(crate) fn due_ms(at: SystemTime) -> u64 {
    let at_ms = at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis();
    u64::try_from(at_ms).unwrap_or(u64::MAX).min(LATEST_MS)
}

#[derive(Serialize, Deserialize)]
struct Reminder {
    chat: ChatKey,
    content: Content,
    /// The author's key, if the slot is not the key itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key: Option<String>,
}

/// Sets, moves (`Some`) or cancels (`None`) a chat's reminder. Returns whether the chat had one with this key.
pub(crate) async fn set(
    handle: &BotHandle,
    by: Authority<'_>,
    (key, chat): (&str, &ChatKey),
    reminder: Option<(u64, Content)>,
) -> Result<bool, PostError> {
    let store = &*handle.services.store;
    chat.check().map_err(|error| {
        let (id, why) = (chat.to_string(), error.to_string());
        PostError::Invalid(DeliverError::Invalid { id, why })
    })?;
    for attempt in 0..TRIES_MAX {
        let Pending { cancellation: mut ops, has_plain_slot } = pending(store, key, chat).await?;
        let had_one = !ops.is_empty();
        if let Some((at_ms, content)) = &reminder {
            // Many chats may compete for the plain slot.
            let is_plain =
                has_plain_slot && attempt < TRIES_MAX / 2 && !store.supports(Feature::Version9);
            let slot = if is_plain { key.to_owned() } else { scoped_slot(key, chat) };
            let key = (!is_plain).then(|| key.to_owned());
            let stored = Reminder { chat: chat.clone(), content: content.clone(), key };
            // Strings, numbers and the JSON of a native form always serialise.
            let value = serde_json::to_vec(&stored).unwrap_or_default();
            ops.extend(creation(&format!("{at_ms:016}"), &slot, value));
        } else if !had_one {
            return Ok(false);
        }
        match store.commit(by.clone(), ops).await {
            Err(CommitError::Superseded { .. }) => {}
            done => return Ok(done.map(|_| had_one)?),
        }
    }
    Err(contended())
}

/// Cancels the reminders with this key in all chats. Returns whether there was one.
pub(crate) async fn cancel_everywhere(handle: &BotHandle, key: &str) -> Result<bool, PostError> {
    let (store, mut had_one) = (&*handle.services.store, false);
    // A pass that cancels nothing counts as an attempt. Each pass starts with the reminders that are left.
    let mut attempts = 0;
    while attempts < TRIES_MAX {
        let (mut rows, mut ops) = (in_all_chats(key), Vec::new());
        while ops.len() < PAGE
            && let Some((row, found)) = rows.next(store).await?
        {
            ops.extend(cancellation(row, &found));
        }
        if ops.is_empty() {
            return Ok(had_one);
        }
        let is_last = ops.len() < PAGE;
        match store.commit(Authority::Nobody, ops).await {
            Ok(_) if is_last => return Ok(true),
            Ok(_) => (had_one, attempts) = (true, 0),
            Err(CommitError::Superseded { .. }) => attempts += 1,
            Err(error) => return Err(error.into()),
        }
    }
    Err(contended())
}

fn contended() -> PostError {
    let why = "too many concurrent changes to this reminder; retry later".to_owned();
    CommitError::Unavailable { why }.into()
}

/// Says what is due; how long until the next is.
pub(crate) async fn say_due(handle: &BotHandle) -> Result<Option<Duration>, PostError> {
    let store = &handle.services.store;
    loop {
        let page = store.scan(Table::Kv, Some(BY_TIME), PAGE).await.map_err(unread)?;
        let now_ms = store.now_ms();
        for (row, content) in &page {
            let Some((due, key)) = row.key.strip_prefix(BY_TIME).and_then(|at| at.split_once('/'))
            else {
                return Ok(None);
            };
            let wait = due.parse::<u64>().unwrap_or_default().saturating_sub(now_ms);
            if wait > 0 {
                return Ok(Some(Duration::from_millis(wait)));
            }
            say(handle, (row, content), due, key).await?;
            // An in-memory store never waits, so this loop would otherwise keep its thread from handling users.
            tokio::task::coop::consume_budget().await;
        }
        if page.len() < PAGE {
            return Ok(None);
        }
    }
}

/// Says a reminder and forgets it, in one commit: one that is cancelled or moved before is not said, and no
/// other replica says it.
async fn say(
    handle: &BotHandle,
    (row, content): (&RowKey, &Row),
    due: &str,
    key: &str,
) -> Result<(), PostError> {
    let store = &handle.services.store;
    let known = store.read(&by_key(key), Consistency::Linearizable).await.map_err(unread)?;
    let mut forget =
        vec![Op::Delete { row: row.clone(), expect: Expect::Revision(content.revision) }];
    if let Some(known) = known.filter(|known| known.value == due.as_bytes()) {
        forget.push(Op::Delete { row: by_key(key), expect: Expect::Revision(known.revision) });
    }
    let posted =
        serde_json::from_slice(&content.value).ok().map(|Reminder { chat, content, .. }| {
            let post = record::post(format!("remind-{due}-{key}"), chat.clone(), &content);
            (chat, record::admit(&post))
        });
    let mut ops = forget.clone();
    let chat = match posted {
        Some((chat, Ok(admit))) => {
            ops.push(Op::Post(admit));
            chat.to_string()
        }
        Some((chat, Err(error))) => {
            tracing::error!(chat = %hidden(&chat.to_string()), key, %error, "dropping a reminder that cannot be posted");
            chat.to_string()
        }
        None => String::new(),
    };
    let done = match store.commit(Authority::Nobody, ops).await {
        Err(error @ CommitError::TooLarge { .. }) => {
            tracing::error!(chat = %hidden(&chat), key, %error, "dropping a reminder that cannot be posted");
            store.commit(Authority::Nobody, forget).await
        }
        done => done.inspect(|_| handle.services.metrics.timers.inc(TimerKind::Reminder)),
    };
    match done {
        // Another replica was faster, or it was moved: the next look finds what is left.
        Ok(_) | Err(CommitError::Superseded { .. }) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
