//! Copies the rows that a replay reads from one store to another, for a deploy check (guarantee CH14).

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::{Deserialize, Serialize};

use super::conversations::{Page, scan};
use crate::bot::error::BoxError;
use crate::store::row_cursor::RowCursor;
use crate::store::row_kinds::{
    CALLS, CHAT_STATE, CONVERSATIONS, HISTORY, PAGES, SHARED_STATE, USER_STATE,
};
use crate::store::{Authority, Consistency, Expect, Op, Row, RowKey, Store, StoreError, Table};
use crate::types::ChatKey;

const ATTEMPTS: u32 = 20;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CopiedRow {
    table: Table,
    key: String,
    /// In Base64.
    value: String,
}

impl CopiedRow {
    fn new((RowKey { table, key }, row): (RowKey, Row)) -> Self {
        Self { table, key, value: BASE64.encode(row.value) }
    }
}

/// Returns a chat's checkpoint together with the rows that belong to that checkpoint.
pub(crate) async fn of_chat(
    store: &dyn Store,
    chat: &ChatKey,
) -> Result<Vec<CopiedRow>, StoreError> {
    let checkpoint = CONVERSATIONS.of(chat);
    for _ in 0..ATTEMPTS {
        let (before, mut rows) = (store.read(&checkpoint, Consistency::Local).await?, Vec::new());
        for key in [CALLS, CHAT_STATE, USER_STATE, HISTORY].map(|kind| kind.of(chat)) {
            rows.extend(store.read(&key, Consistency::Local).await?.map(|row| (key, row)));
        }
        let mut pages = RowCursor::default().below(&PAGES.of(chat), ":");
        while let Some(page) = pages.next(store).await? {
            rows.push(page);
        }
        if store.read(&checkpoint, Consistency::Local).await? == before {
            rows.extend(before.map(|row| (checkpoint, row)));
            return Ok(rows.into_iter().map(CopiedRow::new).collect());
        }
    }
    Err(StoreError::Unavailable { why: "the conversation keeps changing; retry later".to_owned() })
}

/// Returns a page of the bot's shared state.
pub(crate) async fn shared(
    store: &dyn Store,
    after: Option<&str>,
) -> Result<Page<CopiedRow>, StoreError> {
    let (rows, next) = scan(store, &SHARED_STATE.row(""), after).await?;
    Ok((rows.into_iter().map(CopiedRow::new).collect(), next))
}

/// Writes rows to a private store.
pub(crate) async fn load(store: &dyn Store, rows: &[CopiedRow]) -> Result<(), BoxError> {
    for CopiedRow { table, key, value } in rows {
        let (row, value) = (RowKey::new(*table, key), BASE64.decode(value)?);
        let put = Op::Put { row, value, expect: Expect::Any, ttl_ms: None };
        store.commit(Authority::Nobody, vec![put]).await?;
    }
    Ok(())
}
