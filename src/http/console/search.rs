//! Finds chats by key or hash, and a chat's reminders (guarantee CN6).
//!
//! Problem: neither has an index, and a cluster may store millions of keys.
//! Idea: a request examines a limited number of keys and returns a cursor, from which the page continues. Keys are
//! copied in small slices and compared on a blocking thread, so applies wait for one slice at most.

use std::collections::BTreeSet;

use axum::Json;
use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use serde_json::{Value, json};

use super::state::{Console, Params};
use super::stored::Stored;
use crate::http::operate::Problem;
use crate::store::row_kinds::{
    CALLS, CHAT_STATE, CONVERSATIONS, REMINDERS, VISITOR_MESSAGES, name_of,
};
use crate::types::{ChatKey, Prefix, hidden};

const SLICE_KEYS: usize = 1_000;
const SLICES_PER_REQUEST: usize = 50;
/// The queues that are examined. They are not ordered, so they are read at once.
const QUEUES_MAX: usize = 20_000;
const DEAD_LETTERS_MAX: usize = 1_000;
const RESULTS_MAX: usize = 50;
const QUERY_BYTES_MAX: usize = 1_024;
/// The ordered sources of chat keys, as a cursor names them.
const SOURCES: [&str; 3] = ["outbox", "conversation", "state"];

/// What an operator has typed.
struct Pattern {
    /// In lowercase.
    part: String,
    /// The start of a hash as the log shows it, if the text may be one.
    hash: Option<String>,
}

impl Pattern {
    fn new(text: &str) -> Self {
        let part = text.to_lowercase();
        let digits = part.trim_start_matches('#').trim_end_matches('…');
        // 64 digits are the output of `sha256sum`.
        let has_length =
            matches!(digits.len(), 8 | 64) || part.starts_with('#') && digits.len() >= 4;
        let is_hash = has_length && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
        Self { hash: is_hash.then(|| format!("#{}", &digits[..digits.len().min(8)])), part }
    }

    fn matches(&self, key: &str) -> bool {
        let contains = |key: &str| key.to_lowercase().contains(&self.part);
        contains(key)
            || key.contains('%') && contains(&percent_decode_str(key).decode_utf8_lossy())
            || self.hash.as_ref().is_some_and(|hash| hidden(key).starts_with(hash))
    }
}

fn bad_request(why: &str) -> Problem {
    Problem(StatusCode::BAD_REQUEST, "bad_request", why.to_owned())
}

/// Runs a scan on a blocking thread, after the scans that were requested earlier.
async fn scan<T: Send + 'static>(
    console: &Console,
    prefix: Prefix,
    run: impl FnOnce(Stored<'_>) -> T + Send + 'static,
) -> Result<T, Problem> {
    let (permit, node) = (console.scans.clone().acquire_owned().await, console.node.clone());
    let scanning = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        run(Stored { node: &node, prefix: &prefix })
    });
    scanning.await.map_err(|error| {
        Problem(
            StatusCode::SERVICE_UNAVAILABLE,
            "unavailable",
            format!("the search failed: {error}"),
        )
    })
}

/// `GET /console/search`.
pub(super) async fn chats(
    State(console): State<Console>,
    RawQuery(query): RawQuery,
) -> Result<Json<Value>, Problem> {
    let params = Params::parse(query);
    let text = params.get("q").unwrap_or_default().trim();
    if text.is_empty() || text.len() > QUERY_BYTES_MAX {
        return Err(bad_request(
            "`q` must be a chat key, a part of one or a hash, of 1 to 1,024 bytes",
        ));
    }
    let cursor = params.get("after").map(|cursor| {
        let (source, after) = cursor.split_once('/').unwrap_or_default();
        let source = SOURCES.iter().position(|name| *name == source);
        let invalid = || bad_request("invalid `after`; pass the `next` value of the last response");
        source.map(|source| (source, after.to_owned())).ok_or_else(invalid)
    });
    let (pattern, cursor) = (Pattern::new(text), cursor.transpose()?);
    let exact = text.parse::<ChatKey>().ok().map(|chat| chat.canonical());
    let find = move |stored: Stored<'_>| find_chats(stored, &pattern, cursor);
    let mut page = scan(&console, console.namespace()?, find).await?;
    page["exact"] = json!(exact);
    Ok(Json(page))
}

fn find_chats(stored: Stored<'_>, pattern: &Pattern, cursor: Option<(usize, String)>) -> Value {
    let (mut found, mut examined) = (BTreeSet::new(), 0);
    // Returns `true` once the page is full.
    let mut examine = |key: &str| {
        examined += 1;
        let key = key.strip_suffix(CALLS.prefix()).unwrap_or(key);
        if !key.starts_with(VISITOR_MESSAGES.prefix())
            && pattern.matches(key)
            && key.parse::<ChatKey>().is_ok()
        {
            found.insert(key.to_owned());
        }
        found.len() >= RESULTS_MAX
    };
    let mut is_full = false;
    if cursor.is_none() {
        let recent = stored.look(|machine| machine.recent_chats(stored.prefix, QUEUES_MAX));
        let dead = stored
            .newest_dead_letters(DEAD_LETTERS_MAX)
            .into_iter()
            .map(|letter| letter.record.chat);
        is_full = dead.chain(recent).any(|key| examine(&key));
    }
    let (mut source, mut after) = cursor.unwrap_or_default();
    for _ in 0..SLICES_PER_REQUEST {
        if is_full || source == SOURCES.len() {
            break;
        }
        let keys = slice(stored, source, &after);
        let is_last = keys.len() < SLICE_KEYS;
        for key in keys {
            is_full = examine(&key);
            after = key;
            if is_full {
                break;
            }
        }
        if is_last && !is_full {
            (source, after) = (source + 1, String::new());
        }
    }
    let chats: Vec<Value> =
        found.iter().map(|chat| json!({ "chat": chat, "hash": hidden(chat) })).collect();
    let next = SOURCES.get(source).map(|source| format!("{source}/{after}"));
    json!({ "chats": chats, "examined": examined, "next": next })
}

fn slice(stored: Stored<'_>, source: usize, after: &str) -> Vec<String> {
    let kind = match source {
        0 => return stored.look(|machine| machine.outbox_rooms(stored.prefix, after, SLICE_KEYS)),
        1 => CONVERSATIONS,
        _ => CHAT_STATE,
    };
    stored.keys(kind, after, SLICE_KEYS).into_iter().map(|(key, _)| key).collect()
}

/// `GET /console/reminders`.
pub(super) async fn reminders(
    State(console): State<Console>,
    RawQuery(query): RawQuery,
) -> Result<Json<Value>, Problem> {
    let params = Params::parse(query);
    let (chat, after) = (params.chat()?, params.get("after").unwrap_or_default().to_owned());
    let find = move |stored: Stored<'_>| find_reminders(stored, &chat, after);
    Ok(Json(scan(&console, console.namespace()?, find).await?))
}

fn find_reminders(stored: Stored<'_>, chat: &ChatKey, mut after: String) -> Value {
    #[derive(Deserialize)]
    struct Reminder {
        chat: ChatKey,
        key: Option<String>,
    }
    let (name, mut found, mut reads) = (name_of(chat), Vec::new(), 0);
    for _ in 0..SLICES_PER_REQUEST {
        let keys = stored.keys(REMINDERS, &after, SLICE_KEYS);
        let is_last = keys.len() < SLICE_KEYS;
        for (key, _) in keys {
            after = key;
            let (due, slot) = after.split_once('/').unwrap_or_default();
            // The slot of a reminder from an earlier release does not name the chat.
            if !slot.ends_with(&name) && slot.starts_with("botmesh.chat/") {
                continue;
            }
            let key = stored.key(REMINDERS.row(&after));
            let row = stored.look(|machine| machine.fetch_row(&key)).wait();
            let reminder = row.and_then(|row| serde_json::from_slice::<Reminder>(&row.value).ok());
            if let Some(reminder) = reminder.filter(|reminder| reminder.chat == *chat) {
                let key = reminder.key.as_deref().unwrap_or(slot);
                found.push(json!({ "key": key, "due_ms": due.parse::<u64>().ok() }));
            }
            reads += 1;
            if found.len() == RESULTS_MAX || reads == SLICE_KEYS {
                return json!({ "reminders": found, "next": after });
            }
        }
        if is_last {
            return json!({ "reminders": found, "next": null });
        }
    }
    json!({ "reminders": found, "next": after })
}
