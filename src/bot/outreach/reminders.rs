//! Reminders: a content, a chat and a time, under a key of the caller's.
//!
//! One row is found by its time and says all; another is found by the key, and says the time. Both are
//! written and deleted in one commit.

use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

use super::bell;
use crate::bot::delivery::record;
use crate::bot::handle::{BotHandle, PostError, unread};
use crate::content::Content;
use crate::store::{
    Authority, CommitError, Consistency, Expect, Op, Row, RowKey, Store, StoreError, Table,
};
use crate::types::{ChatKey, hidden};

/// By time: 16 digits of milliseconds, then the key.
const BY_TIME: &str = "botmesh.remind/";
/// By key.
const BY_KEY: &str = "botmesh.reminder/";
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
}

fn by_key(key: &str) -> RowKey {
    RowKey::new(Table::Kv, format!("{BY_KEY}{key}"))
}

fn by_time(due: &str, key: &str) -> RowKey {
    RowKey::new(Table::Kv, format!("{BY_TIME}{due}/{key}"))
}

/// Sets, moves (`Some`) or cancels (`None`) the reminder of a key; whether there was one.
pub(crate) async fn set(
    handle: &BotHandle,
    by: Authority<'_>,
    key: &str,
    reminder: Option<(u64, &ChatKey, Content)>,
) -> Result<bool, PostError> {
    let store = &handle.services.store;
    for _ in 0..TRIES_MAX {
        let known = store.read(&by_key(key), Consistency::Linearizable).await.map_err(unread)?;
        let expect = known.as_ref().map_or(Expect::Absent, |row| Expect::Revision(row.revision));
        let mut ops = Vec::new();
        if let Some(known) = &known {
            let old = by_time(&String::from_utf8_lossy(&known.value), key);
            ops.push(Op::Delete { row: old, expect: Expect::Any });
        }
        match &reminder {
            Some((at_ms, chat, content)) => {
                let due = format!("{at_ms:016}");
                let said = Reminder { chat: (*chat).clone(), content: content.clone() };
                // Strings, numbers and the JSON of a native form always serialise.
                let value = serde_json::to_vec(&said).unwrap_or_default();
                let (row, ttl_ms) = (by_time(&due, key), None);
                ops.push(Op::Put { row, value, expect: Expect::Any, ttl_ms });
                ops.push(Op::Put { row: by_key(key), value: due.into_bytes(), expect, ttl_ms });
                ops.push(bell::ring());
            }
            None if known.is_none() => return Ok(false),
            None => ops.push(Op::Delete { row: by_key(key), expect }),
        }
        match store.commit(by.clone(), ops).await {
            Err(CommitError::Superseded { .. }) => {}
            done => return Ok(done.map(|_| known.is_some())?),
        }
    }
    let why = "too many concurrent changes to this reminder; retry later".to_owned();
    Err(CommitError::Unavailable { why }.into())
}

/// The reminders of a chat: both rows of each, and what the first holds.
pub(crate) async fn of(
    store: &dyn Store,
    chat: &ChatKey,
) -> Result<Vec<([RowKey; 2], Row)>, StoreError> {
    let (mut found, mut after) = (Vec::new(), BY_TIME.to_owned());
    loop {
        let page = store.scan(Table::Kv, Some(&after), PAGE).await?;
        let last = page.len() < PAGE;
        for (row, content) in page {
            let Some((_, key)) = row.key.strip_prefix(BY_TIME).and_then(|at| at.split_once('/'))
            else {
                return Ok(found);
            };
            let reminder = serde_json::from_slice::<Reminder>(&content.value);
            after.clone_from(&row.key);
            if reminder.is_ok_and(|reminder| reminder.chat == *chat) {
                found.push(([by_key(key), row], content));
            }
        }
        if last {
            return Ok(found);
        }
    }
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
    let posted = serde_json::from_slice(&content.value).ok().map(|Reminder { chat, content }| {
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
        done => done,
    };
    match done {
        // Another replica was faster, or it was moved: the next look finds what is left.
        Ok(_) | Err(CommitError::Superseded { .. }) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
