//! Reads dead letters, leftovers and undelivered replies from this node's copy of the state, without a quorum.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::bot::admin::reasons;
use crate::bot::conversation::operator::Leftover;
use crate::bot::services::dead_causes::{self, DeadCause};
use crate::bot::{CallSummary, Undelivered};
use crate::group::{fetch, look};
use crate::machine::{self, DeadLetter, Machine, Row};
use crate::raft::Node;
use crate::store::row_kinds::{LEFTOVERS, RowKind, UNDELIVERED, name_of};
use crate::store::{DeadLetterQuery, RowKey};
use crate::types::{ChatKey, Prefix, Revision, TicketId};

const HOUR_MS: u64 = 3_600_000;
/// The undelivered replies that are read to find those of one chat. Their keys do not name the chat.
const UNDELIVERED_READ_MAX: usize = 200;

/// A namespace on this node.
#[derive(Clone, Copy)]
pub(super) struct Stored<'a> {
    pub(super) node: &'a Node,
    pub(super) prefix: &'a Prefix,
}

#[derive(Debug, Serialize)]
pub(super) struct DeadMessage {
    pub(super) ticket: TicketId,
    pub(super) chat: String,
    pub(super) attempts: u32,
    pub(super) at_ms: Option<u64>,
    pub(super) error: Option<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct DeadReply {
    pub(super) id: String,
    pub(super) chat: String,
    pub(super) at_ms: u64,
    pub(super) why: String,
}

/// A leftover without its texts, values and results.
#[derive(Debug, Serialize)]
pub(super) struct ShownLeftover {
    pub(super) chat: String,
    name: String,
    pub(super) at_ms: u64,
    why: String,
    pub(super) calls: Vec<CallSummary>,
    pub(super) signals: Vec<String>,
    pub(super) messages: usize,
}

impl Stored<'_> {
    pub(super) fn look<T>(self, read: impl FnOnce(&Machine) -> T) -> T {
        look(self.node, read)
    }

    pub(super) fn key(self, row: RowKey) -> machine::RowKey {
        machine::RowKey { table: row.table, prefix: self.prefix.clone(), key: row.key }
    }

    pub(super) async fn row(self, row: RowKey) -> Option<Row> {
        let key = self.key(row);
        fetch(self.node, |machine| machine.fetch_row(&key)).await
    }

    pub(super) async fn json<T: DeserializeOwned>(self, row: RowKey) -> Option<T> {
        serde_json::from_slice(&self.row(row).await?.value).ok()
    }

    /// Returns the keys of up to `limit` rows of a kind that follow `after`. Neither includes the kind's prefix.
    pub(super) fn keys(self, kind: RowKind, after: &str, limit: usize) -> Vec<(String, Revision)> {
        let (after, stem) = (self.key(kind.row(after)), kind.prefix());
        let keys = self.look(|machine| machine.row_keys(&after, stem, limit)).into_iter();
        keys.map(|(mut key, revision)| (key.split_off(stem.len()), revision)).collect()
    }

    pub(super) async fn leftover(self, key: &str) -> Option<ShownLeftover> {
        let found: Leftover = self.json(LEFTOVERS.row(key)).await?;
        Some(ShownLeftover {
            chat: found.chat,
            name: found.name,
            at_ms: found.at_ms,
            why: reasons::without_error(&found.why).to_owned(),
            calls: found.calls.into_iter().map(CallSummary::of).collect(),
            signals: found.signals.into_iter().map(|signal| signal.name).collect(),
            messages: found.messages.len(),
        })
    }

    /// Returns up to `limit` of a chat's leftovers, newest first.
    pub(super) async fn leftovers_of(self, chat: &ChatKey, limit: usize) -> Vec<ShownLeftover> {
        let (stem, mut found) = (name_of(chat) + ":", Vec::new());
        for (key, _) in self.keys(LEFTOVERS, &stem, limit) {
            if key.starts_with(&stem) {
                found.extend(self.leftover(&key).await);
            }
        }
        found.sort_by_key(|leftover| std::cmp::Reverse(leftover.at_ms));
        found
    }

    /// Returns the last `limit` dead letters, oldest first.
    pub(super) fn newest_dead_letters(self, limit: usize) -> Vec<DeadLetter> {
        self.look(|machine| machine.fetch_newest_dead_letters(self.prefix, limit, false)).wait()
    }

    /// Returns a chat's last `limit` dead letters, oldest first.
    pub(super) fn dead_letters_of(self, chat: &ChatKey, limit: usize) -> Vec<DeadLetter> {
        let mut query = DeadLetterQuery { chat: Some(chat.canonical()), ..Default::default() };
        let mut letters = Vec::new();
        loop {
            let page = self.look(|machine| machine.fetch_dead_letters(self.prefix, &query)).wait();
            let Some(last) = page.last() else { return letters };
            query.after = Some(last.ticket);
            letters.extend(page);
            letters.drain(..letters.len().saturating_sub(limit));
        }
    }

    pub(super) async fn with_cause(self, letter: DeadLetter) -> DeadMessage {
        let cause = self.json::<DeadCause>(dead_causes::row(letter.ticket)).await;
        let (chat, counted) = (letter.record.chat, letter.record.attempts);
        let attempts = cause.as_ref().map_or(counted, |cause| cause.attempts(counted));
        let (at_ms, error) = cause.map(|cause| (cause.at_ms, cause.error)).unzip();
        DeadMessage { ticket: letter.ticket, chat, attempts, at_ms, error }
    }

    /// Returns the keys of up to `limit` replies that became undelivered within the last `hours`, oldest first.
    pub(super) fn undelivered_keys(self, hours: u64, limit: usize) -> Vec<(String, Revision)> {
        let since_ms = self.look(Machine::now_ms).saturating_sub(hours * HOUR_MS);
        self.keys(UNDELIVERED, &format!("{since_ms:016}"), limit)
    }

    pub(super) async fn undelivered(self, key: &str) -> Option<DeadReply> {
        let reply: Undelivered = self.json(UNDELIVERED.row(key)).await?;
        let (chat, why) = (reply.chat.to_string(), reply.reason());
        Some(DeadReply { id: reply.id, chat, at_ms: reply.at_ms, why })
    }

    /// Returns a chat's undelivered replies, oldest first, and whether all stored replies were examined.
    pub(super) async fn undelivered_of(self, chat: &ChatKey) -> (Vec<DeadReply>, bool) {
        let (mut keys, mut is_complete) = (Vec::new(), true);
        // The longest period that has few enough replies.
        for hours in [31 * 24, 7 * 24, 24, 6, 1] {
            keys = self.undelivered_keys(hours, UNDELIVERED_READ_MAX + 1);
            if keys.len() <= UNDELIVERED_READ_MAX {
                break;
            }
            is_complete = false;
        }
        let (chat, mut replies) = (chat.canonical(), Vec::new());
        for (key, _) in keys {
            replies.extend(self.undelivered(&key).await.filter(|reply| reply.chat == chat));
        }
        (replies, is_complete)
    }
}
