//! Short-lived records about a chat that outlast a conversation: its latest input and the titles of its buttons.
//!
//! The rows are written with the commit that ends a turn, so they cost no log entry of their own and
//! another replica finds them.

use serde::{Deserialize, Serialize};

use super::scope::Scope;
use crate::bot::error::RuntimeError;
use crate::store::row_kinds::{BUTTON_TITLES, RECENT_INPUT, SINGLE_USE};
use crate::store::{Expect, Op, RowKey};

/// How long the latest input is retained. Telegram holds undelivered updates for as long.
const INPUT_TTL_MS: u64 = 24 * 3_600_000;
/// How long the titles of a chat's buttons are retained after their last change.
const TITLES_TTL_MS: u64 = 30 * 24 * 3_600_000;
/// The most titles that are retained for a chat.
const TITLES_MAX: usize = 200;

/// The input that a later message may repeat or continue.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct RecentInput {
    /// The latest albums, oldest first.
    pub(super) albums: Vec<Album>,
    /// When the user sent an answer that was long enough to be the start of a split text.
    pub(super) paste_at_ms: Option<u64>,
    /// The last inactive button that the user was notified about, and when.
    pub(super) notified: Option<(String, u64)>,
}

/// An album whose first item was handled.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Album {
    pub(super) id: String,
    /// The digest of the question that received the first item, or `None` if a route did.
    pub(super) prompt: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) mentions_bot: bool,
}

pub(super) async fn recent_input(scope: &Scope) -> Result<RecentInput, RuntimeError> {
    scope.read_json(&RECENT_INPUT.of(scope.chat())).await
}

pub(super) async fn store_recent_input(scope: &Scope, input: &RecentInput) {
    write_record(scope, RECENT_INPUT.of(scope.chat()), input, INPUT_TTL_MS).await;
}

/// Returns the ids and titles of the chat's latest buttons whose id is not their title.
pub(super) async fn sent_titles(scope: &Scope) -> Result<Vec<(String, String)>, RuntimeError> {
    scope.read_json(&BUTTON_TITLES.of(scope.chat())).await
}

fn tokens_row(scope: &Scope) -> RowKey {
    SINGLE_USE.item(scope.chat(), "latest")
}

/// Returns the token of the latest button with this id, if that button is single-use.
pub(super) async fn sent_token(scope: &Scope, id: &str) -> Result<Option<String>, RuntimeError> {
    let tokens: Vec<(String, String)> = scope.read_json(&tokens_row(scope)).await?;
    Ok(tokens.into_iter().find(|known| known.0 == id).map(|known| known.1))
}

/// Stores the titles and tokens of the buttons that this turn has sent, for taps that arrive without them.
pub(super) async fn store_titles(scope: &Scope) {
    let sent = scope.effects.lock().titles.clone();
    if !sent.is_empty() {
        Box::pin(add_by_id(scope, BUTTON_TITLES.of(scope.chat()), sent)).await;
    }
    let sent = scope.effects.lock().button_tokens.clone();
    if !sent.is_empty() {
        Box::pin(add_by_id(scope, tokens_row(scope), sent)).await;
    }
}

/// Adds titles or tokens to a row. One that equals its id removes the entry.
async fn add_by_id(scope: &Scope, row: RowKey, sent: Vec<(String, String)>) {
    let stored: Vec<(String, String)> = match scope.read_json(&row).await {
        Ok(stored) => stored,
        Err(error) => return scope.report(error),
    };
    let mut titles = stored.clone();
    for (id, title) in sent {
        if titles.iter().any(|known| known.0 == id && known.1 == title) {
            continue;
        }
        titles.retain(|known| known.0 != id);
        if id != title {
            titles.push((id, title));
        }
        if titles.len() > TITLES_MAX {
            titles.remove(0);
        }
    }
    if titles != stored {
        write_record(scope, row, &titles, TITLES_TTL_MS).await;
    }
}

async fn write_record(scope: &Scope, row: RowKey, value: &(impl Serialize + Sync), ttl_ms: u64) {
    // Strings and numbers always serialize.
    let value = serde_json::to_vec(value).unwrap_or_default();
    let put = Op::Put { row, value, expect: Expect::Any, ttl_ms: Some(ttl_ms) };
    if let Err(source) = scope.write_with_turn(put).await {
        scope.report(scope.commit_error(source));
    }
}
