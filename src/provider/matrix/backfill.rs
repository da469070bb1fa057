//! Reads the events that `/sync` has omitted from a room's history.
//!
//! A gap is read forward, and each page is committed with the position after it, so a gap can have
//! any size. If the bot joined the room during the gap, reading starts at the invitation instead.
//! The events before the join are read backward, because only that makes a homeserver fetch them
//! from other servers.

use serde_json::{Value, json};

use super::api::{ApiError, room_path};
use super::cursor::Gap;
use super::event::{is_join, membership, previous_membership};
use super::sync::{Session, SyncError};
use crate::provider::api_client::encode;
use crate::provider::{BadItem, Batch};

const PAGE_EVENTS: usize = 100;
/// How many pages are searched for the bot's join, and then for its invitation.
const SEARCH_PAGES_MAX: usize = 20;

struct Page {
    events: Vec<Value>,
    /// The token for the next page, if there may be one.
    end: Option<String>,
}

impl Session<'_> {
    /// Delivers the messages in the room's gap, up to the current sync position.
    pub(super) async fn backfill(&mut self, room: &str) -> Result<(), SyncError> {
        while let Some(gap) = self.cursor.room(room).gap.clone() {
            let (batch, rest) = if gap.is_joined {
                self.next_page(room, gap).await?
            } else {
                self.find_start(room, gap).await?
            };
            let pending = self.cursor.room(room);
            (pending.gap, pending.failures) = (rest, 0);
            if batch != Batch::default() {
                self.commit(batch).await?;
            }
        }
        Ok(())
    }

    async fn next_page(&mut self, room: &str, gap: Gap) -> Result<(Batch, Option<Gap>), ApiError> {
        let query = format!("dir=f&limit={PAGE_EVENTS}&to={}", encode(&gap.to));
        let page = self.page(room, &gap.from, &query).await?;
        self.note_changes(room, &page.events);
        let batch = self.unpack(room, &page.events).await?;
        // The sync position has advanced if this gap had to wait for a retry.
        let since = self.cursor.since.as_ref().filter(|since| **since != gap.to);
        let rest = match page.end {
            Some(from) => Some(Gap { from, ..gap }),
            None => since.map(|since| Gap::new(&gap.to, since)),
        };
        Ok((batch, rest))
    }

    /// Moves the gap's start to the bot's join, and returns the messages since the invitation.
    async fn find_start(&mut self, room: &str, gap: Gap) -> Result<(Batch, Option<Gap>), ApiError> {
        let mut gap = Gap { is_joined: true, ..gap };
        let mut batch = Batch::default();
        if let Some((join, before)) = self.find_join(room, &gap).await? {
            if previous_membership(&join) == Some("invite") {
                batch = self.since_invitation(room, &before).await?;
            }
            gap.from = before;
        }
        Ok((batch, Some(gap)))
    }

    /// Returns the bot's last join in the gap, and the token just before it.
    async fn find_join(&self, room: &str, gap: &Gap) -> Result<Option<(Value, String)>, ApiError> {
        let filter = json!({ "types": ["m.room.member"], "senders": [self.user] }).to_string();
        let query = format!("dir=b&limit=1&to={}&filter={}", encode(&gap.from), encode(&filter));
        let mut from = gap.to.clone();
        for _ in 0..SEARCH_PAGES_MAX {
            let Page { events, end: Some(end) } = self.page(room, &from, &query).await? else {
                break;
            };
            let is_own_join =
                |event: &Value| membership(event, self.user).is_some() && is_join(event);
            match events.into_iter().find(is_own_join) {
                Some(join) => return Ok(Some((join, end))),
                None => from = end,
            }
        }
        Ok(None)
    }

    async fn since_invitation(&mut self, room: &str, join: &str) -> Result<Batch, ApiError> {
        let query = format!("dir=b&limit={PAGE_EVENTS}");
        let (mut from, mut events) = (join.to_owned(), Vec::new());
        for _ in 0..SEARCH_PAGES_MAX {
            let page = self.page(room, &from, &query).await?;
            for event in page.events {
                if membership(&event, self.user).is_some() {
                    events.reverse();
                    return self.unpack(room, &events).await;
                }
                events.push(event);
            }
            let Some(end) = page.end else { break };
            from = end;
        }
        // Without the invitation, these events cannot be told apart from older history.
        let mut batch = Batch::default();
        if events.iter().any(|event| event["type"] == "m.room.message") {
            let why = "the invitation is not in the room's recent history, so the bot handles only \
                       the messages that were sent after it joined";
            batch.bad.push(BadItem { at: format!("room {room}"), why: why.to_owned() });
        }
        Ok(batch)
    }

    async fn page(&self, room: &str, from: &str, query: &str) -> Result<Page, ApiError> {
        let path = format!("{}?{query}&from={}", room_path(room, &["messages"]), encode(from));
        let mut response = self.matrix.get(&path).await?;
        // An empty page is not the end: the homeserver omits the events that the bot may not see.
        let end = response["end"].as_str().filter(|end| !end.is_empty() && *end != from);
        let end = end.map(str::to_owned);
        match response["chunk"].take() {
            Value::Array(events) => Ok(Page { events, end }),
            _ => Err(ApiError::missing("chunk")),
        }
    }
}
