//! Tracks the replies that this replica has yet to send, for the gauges and for the warning about failing replies.
//!
//! A failed send is retried for up to a day. Single failures are normal, so the warning comes only once a reply is
//! certain to be [`LATE`], and at most once per provider in [`WARN_EVERY`]: an outage affects all chats at once.
//!
//! Stored replies have no timestamp, so an age counts from when this replica first read the reply.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use foldhash::HashMap;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::bot::recent_failures::without_quotes;
use crate::clock::BootInstant;
use crate::provider::{Delivery, SendError};
use crate::store::OutboxEntry;
use crate::types::ChatKey;

/// How long a reply may fail, or a send may go unanswered, without a warning.
pub(crate) const LATE: Duration = Duration::from_secs(10);
const WARN_EVERY: Duration = Duration::from_secs(30);
const REASON_CHARS_MAX: usize = 400;
/// Shorter texts and ids occur in ordinary words and status codes, and are not redacted.
const REDACT_BYTES_MIN: usize = 6;

/// The replies that one replica has yet to send through one provider. See
/// [`Bot::reply_backlog`](crate::Bot::reply_backlog).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplyBacklog {
    /// The provider's id.
    pub provider: String,
    /// The number of replies that have not been sent yet. At most 64 are counted per chat, and the
    /// count reflects that chat's last send attempt.
    pub unsent: u64,
    /// The number of replies that have failed and are being retried. Each one blocks the later
    /// replies in its chat.
    pub failing: u64,
    /// How long the oldest unsent reply has waited at this replica.
    pub oldest: Duration,
}

/// Why a room's first reply has not been sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Hold {
    /// The reply is queued to stay within a rate limit.
    Queued,
    /// The platform has responded with a rate limit.
    RateLimited,
    /// The platform rejects the account.
    Rejected,
    /// The send has failed in another way.
    #[serde(other)]
    Failing,
}

impl Hold {
    pub(crate) fn after(error: &SendError) -> Self {
        match error {
            SendError::RateLimited { .. } => Self::RateLimited,
            SendError::Misconfigured { .. } => Self::Rejected,
            _ => Self::Failing,
        }
    }
}

/// The rooms of one provider whose replies are held for the same kind of reason.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct HeldReplies {
    pub(crate) provider: String,
    pub(crate) hold: Hold,
    pub(crate) rooms: u64,
    /// The room that has waited longest, and how long.
    pub(crate) room: String,
    pub(crate) waited_ms: u64,
    /// The error of one of the rooms.
    pub(crate) reason: Option<String>,
}

#[derive(Default)]
pub(crate) struct Backlog(Mutex<State>);

#[derive(Default)]
struct State {
    next_key: u64,
    rooms: HashMap<u64, Room>,
    /// The last warning, by provider.
    warned: HashMap<String, BootInstant>,
}

struct Room {
    provider: String,
    /// The room's key, and why its first reply is held.
    hold: Option<(String, Hold)>,
    /// The number of each unsent reply, and when it was first read.
    unsent: VecDeque<(u64, BootInstant)>,
    /// Since when the first of them has been failing, and the latest reason.
    failure: Option<(BootInstant, String)>,
}

impl Backlog {
    /// Tracks one room until the result is dropped.
    pub(crate) fn track(&self, provider: &str) -> TrackedRoom<'_> {
        let room = Room {
            provider: provider.to_owned(),
            unsent: VecDeque::new(),
            failure: None,
            hold: None,
        };
        let mut state = self.0.lock();
        state.next_key += 1;
        let key = state.next_key;
        state.rooms.insert(key, room);
        TrackedRoom { backlog: self, key }
    }

    /// Returns one entry for each of `providers`, sorted by id.
    pub(crate) fn totals<'a>(
        &self,
        providers: impl Iterator<Item = &'a String>,
        now: BootInstant,
    ) -> Vec<ReplyBacklog> {
        let empty = |id: &String| ReplyBacklog { provider: id.clone(), ..ReplyBacklog::default() };
        let mut totals: BTreeMap<_, _> = providers.map(|id| (id, empty(id))).collect();
        for room in self.0.lock().rooms.values() {
            let Some(total) = totals.get_mut(&room.provider) else { continue };
            total.unsent += room.unsent.len() as u64;
            total.failing += u64::from(room.failure.is_some());
            let age = room.unsent.front().map(|(_, since)| now - *since);
            total.oldest = total.oldest.max(age.unwrap_or_default());
        }
        totals.into_values().collect()
    }

    /// Returns why replies are held, in all rooms or in `only` one.
    pub(crate) fn held(&self, only: Option<&str>, now: BootInstant) -> Vec<HeldReplies> {
        let (state, mut groups) = (self.0.lock(), BTreeMap::new());
        for room in state.rooms.values() {
            let Some((key, hold)) = &room.hold else { continue };
            if only.is_some_and(|only| only != key) {
                continue;
            }
            let group = groups.entry((&room.provider, *hold)).or_insert_with(|| HeldReplies {
                provider: room.provider.clone(),
                hold: *hold,
                rooms: 0,
                room: key.clone(),
                waited_ms: 0,
                reason: None,
            });
            group.rooms += 1;
            let waited = room.unsent.front().map(|(_, since)| now - *since).unwrap_or_default();
            if waited.as_millis() as u64 > group.waited_ms {
                (group.room, group.waited_ms) = (key.clone(), waited.as_millis() as u64);
            }
            if group.reason.is_none() {
                group.reason = room.failure.as_ref().map(|(_, reason)| reason.clone());
            }
        }
        groups.into_values().collect()
    }
}

/// One room's part of the [`Backlog`].
pub(crate) struct TrackedRoom<'a> {
    backlog: &'a Backlog,
    key: u64,
}

impl TrackedRoom<'_> {
    fn update(&self, change: impl FnOnce(&mut Room)) {
        self.backlog.0.lock().rooms.get_mut(&self.key).map(change);
    }

    /// Records the room's first unsent replies.
    pub(crate) fn read(&self, entries: &[OutboxEntry], now: BootInstant) {
        self.update(|room| {
            let first = entries.first().map(|entry| entry.number);
            if room.unsent.front().map(|(number, _)| *number) != first {
                (room.failure, room.hold) = (None, None);
            }
            room.unsent.retain(|(number, _)| first.is_some_and(|first| *number >= first));
            let known = room.unsent.back().map(|(number, _)| *number);
            let new = entries.iter().filter(|entry| Some(entry.number) > known);
            room.unsent.extend(new.map(|entry| (entry.number, now)));
        });
    }

    /// Records that the first reply was sent or abandoned.
    pub(crate) fn sent(&self) {
        self.update(|room| {
            room.unsent.pop_front();
            (room.failure, room.hold) = (None, None);
        });
    }

    /// Records that an attempt which began at `began` has failed.
    pub(crate) fn failed(&self, began: BootInstant, reason: &str, delivery: &Delivery) {
        let reason = redacted(reason, delivery);
        self.update(|room| {
            let since = room.failure.as_ref().map_or(began, |(since, _)| *since);
            room.failure = Some((since, reason));
        });
    }

    /// Records why the first reply is held. A retry that is merely queued retains the reason for which it failed.
    pub(crate) fn held(&self, chat: &ChatKey, hold: Hold) {
        self.update(|room| {
            if hold != Hold::Queued || room.hold.is_none() {
                room.hold = Some((chat.room(), hold));
            }
        });
    }

    /// Warns if the first reply has failed and will be late, given that its next attempt comes after `wait`.
    pub(crate) fn warn_if_late(&self, now: BootInstant, wait: Duration) {
        let mut state = self.backlog.0.lock();
        let Some(Room { provider, failure: Some((since, reason)), .. }) =
            state.rooms.get(&self.key)
        else {
            return;
        };
        let failing_for = now - *since;
        let is_recent = state.warned.get(provider).is_some_and(|at| now - *at < WARN_EVERY);
        if is_recent || failing_for.saturating_add(wait) < LATE {
            return;
        }
        let is_failing = |room: &&Room| room.provider == *provider && room.failure.is_some();
        let chats = state.rooms.values().filter(is_failing).count();
        let (provider, reason) = (provider.clone(), reason.clone());
        state.warned.insert(provider.clone(), now);
        drop(state);
        tracing::warn!(
            %provider, %reason, chats, failing_for_s = failing_for.as_secs(),
            "replies cannot be sent and are being retried"
        );
    }
}

impl Drop for TrackedRoom<'_> {
    fn drop(&mut self) {
        self.backlog.0.lock().rooms.remove(&self.key);
    }
}

/// A platform's error may quote the reply or its recipient, and may have any length.
fn redacted(reason: &str, delivery: &Delivery) -> String {
    let chat = &delivery.chat;
    let private = [delivery.text.as_str(), chat.participant.as_deref().unwrap_or_default()];
    // Some platforms' chats are `account/user`.
    let private = private.into_iter().chain(chat.chat.split('/'));
    let reason = private
        .filter(|text| text.len() >= REDACT_BYTES_MIN)
        .fold(reason.to_owned(), |reason, text| reason.replace(text, "[redacted]"));
    let is_long = delivery.text.len() >= REDACT_BYTES_MIN;
    let reason = if is_long { without_quotes(&reason, &delivery.text) } else { reason };
    let printable = reason.chars().map(|c| if c.is_control() { ' ' } else { c });
    printable.take(REASON_CHARS_MAX).collect()
}
