//! The `/sync` loop, which commits each response's messages together with the position after them.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::account::{Matrix, room_and_thread};
use super::api::{ApiError, CLIENT, required};
use super::cursor::{Cursor, Gap};
use super::event::{is_join, membership};
use super::rooms::{ENCRYPTION, RoomCache, TOMBSTONE};
use crate::provider::api_client::{Method, Payload, encode};
use crate::provider::{BadItem, Batch, Closed, DeliverError, Link, Notice, ProviderError};
use crate::types::VALUE_BYTES_MAX;

/// How long the homeserver may wait for events.
const POLL: Duration = Duration::from_secs(30);
/// How much longer than that a response may take.
const GRACE: Duration = Duration::from_secs(20);
/// The homeserver can need minutes for a first response, or for one after a long outage.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(300);
/// The number of events per room in one response. A room with more events has a gap.
const TIMELINE_LIMIT: u32 = 50;
const BACKOFF_MIN: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(10);
const ROOM_BACKOFF_MAX: Duration = Duration::from_secs(300);
/// The delay before settings that were rejected are tried again.
const RECHECK: Duration = Duration::from_secs(30);
/// After this many rejections in a row, the stored position is considered invalid.
const REJECTIONS_MAX: u32 = 4;
/// The attempts of a room's work, which take about a day.
const ATTEMPTS_MAX: u32 = 300;
/// The attempts of a rejected join. An invitation can arrive before the room's server allows the join.
const JOIN_ATTEMPTS_MAX: u32 = 10;
const COMMIT_MESSAGES_MAX: usize = 100;
/// How often a position is stored if nothing else has changed.
const IDLE_COMMIT: Duration = Duration::from_secs(60);

const NOT_A_HOMESERVER: &str = "`homeserver` is not the URL of a Matrix homeserver; use the \
    base_url that https://YOUR.DOMAIN/.well-known/matrix/client returns";

#[derive(Debug, thiserror::Error)]
pub(super) enum SyncError {
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error(transparent)]
    Deliver(#[from] DeliverError),
}

/// The receiving side of the provider, which exists while this replica holds the leader lease.
pub(super) struct Session<'a> {
    pub(super) matrix: &'a Matrix,
    pub(super) link: &'a Link,
    /// The bot's user id.
    pub(super) user: &'a str,
    /// Never ahead of the messages that have been committed.
    pub(super) cursor: Cursor,
    pub(super) cache: RoomCache,
    /// The cursor as it was last stored, and when.
    stored: (Vec<u8>, Instant),
}

fn backoff(failures: u32, max: Duration) -> Duration {
    max.min(BACKOFF_MIN * 2_u32.pow(failures.min(16)))
}

pub(super) fn events(section: &Value) -> &[Value] {
    section["events"].as_array().map_or(&[], Vec::as_slice)
}

/// Receives messages until the leader lease is lost or an operator has to fix something.
pub(super) async fn run(matrix: &Matrix, link: &Link) -> Result<Closed, ProviderError> {
    let mut failures = 0;
    loop {
        let (error, is_wrong_url) = match matrix.whoami().await {
            Ok(user) => (receive(matrix, link, user, &mut failures).await, false),
            Err(error) => {
                let is_wrong_url = matches!(
                    error,
                    ApiError::Unexpected { status: 200..500, .. }
                        | ApiError::Rejected { status: 404, .. }
                );
                (error.into(), is_wrong_url)
            }
        };
        link.connected(&matrix.id, false);
        let wait = match error {
            SyncError::Deliver(DeliverError::Deposed) => return Ok(Closed::ByPeer),
            SyncError::Deliver(DeliverError::Unavailable { retry_after, .. })
            | SyncError::Api(ApiError::RateLimited(retry_after)) => retry_after,
            SyncError::Deliver(error) => {
                return Err(ProviderError { provider: matrix.id.clone(), why: error.to_string() });
            }
            SyncError::Api(error) => {
                match error.account_problem().or(is_wrong_url.then_some(NOT_A_HOMESERVER)) {
                    // Each return causes an error event, so a replica returns only once.
                    Some(_) if matrix.shared.has_reported.swap(true, Ordering::Relaxed) => RECHECK,
                    Some(problem) => return Ok(Closed::Refused(problem)),
                    None => {
                        tracing::warn!(provider = %matrix.id, homeserver = %matrix.homeserver, %error, "failed to reach the Matrix homeserver; retrying. If it does not use TLS, start its URL with http://");
                        backoff(failures, BACKOFF_MAX)
                    }
                }
            }
        };
        failures = failures.saturating_add(1);
        tokio::time::sleep(wait).await;
    }
}

/// Continues from the stored position, and returns the first error that a retry of the same
/// request cannot fix.
async fn receive(matrix: &Matrix, link: &Link, user: &str, failures: &mut u32) -> SyncError {
    let stored = match link.cursor(&matrix.id).await {
        Ok(stored) => stored.unwrap_or_default(),
        Err(error) => return error.into(),
    };
    let cursor = serde_json::from_slice(&stored).ok().filter(|found: &Cursor| found.user == user);
    let cursor = cursor.unwrap_or_else(|| Cursor { user: user.to_owned(), ..Cursor::default() });
    let (cache, stored) = (RoomCache::default(), (stored, Instant::now()));
    let mut session = Session { matrix, link, user, cursor, cache, stored };
    let (mut is_connected, mut rejections) = (false, 0);
    loop {
        // Many large events can exceed the limit on a response's size, so a retry asks for fewer.
        let limit = if *failures > 0 { 1 } else { TIMELINE_LIMIT };
        let error = match session.round(is_connected, limit).await {
            Ok(()) => {
                (is_connected, rejections, *failures) = (true, 0, 0);
                continue;
            }
            Err(SyncError::Api(error)) if error.account_problem().is_none() => error,
            Err(error) => return error,
        };
        if let ApiError::RateLimited(wait) = error {
            tokio::time::sleep(wait).await;
            continue;
        }
        is_connected = false;
        link.connected(&matrix.id, false);
        tracing::warn!(provider = %matrix.id, %error, "failed to sync with the Matrix homeserver; retrying");
        let is_rejected = matches!(error, ApiError::Rejected { status: 400, .. });
        rejections = if is_rejected { rejections + 1 } else { 0 };
        if rejections >= REJECTIONS_MAX && session.cursor.since.take().is_some() {
            let why = format!(
                "the homeserver rejects it ({error}), probably because its database was replaced; \
                 the bot continues with the messages that arrive from now on"
            );
            session.report("the stored sync position".to_owned(), why);
        }
        tokio::time::sleep(backoff(*failures, BACKOFF_MAX)).await;
        *failures = failures.saturating_add(1);
    }
}

impl Session<'_> {
    pub(super) fn report(&self, at: String, why: String) {
        self.link.notice(&self.matrix.id, Notice::Bad(BadItem { at, why }));
    }

    /// Syncs once, and then does the work that is due.
    async fn round(&mut self, is_connected: bool, limit: u32) -> Result<(), SyncError> {
        let response = self.request(is_connected, limit).await?;
        self.handle(&response).await?;
        self.matrix.shared.has_reported.store(false, Ordering::Relaxed);
        self.link.connected(&self.matrix.id, true);
        let now = Instant::now();
        let rooms = self.cursor.rooms.iter();
        let due = rooms.filter(|(_, pending)| pending.retry_at.is_none_or(|at| at <= now));
        for room in due.map(|(room, _)| room.clone()).collect::<Vec<_>>() {
            self.work(&room).await?;
        }
        Ok(())
    }

    async fn request(&self, is_connected: bool, limit: u32) -> Result<Value, ApiError> {
        let limit = if self.cursor.since.is_some() { limit } else { 1 };
        let nothing = json!({ "not_types": ["*"] });
        // The timeline is not filtered by type: Synapse omits a room whose newest events are all
        // filtered out, even if it has a gap.
        let filter = json!({
            "presence": nothing,
            "account_data": nothing,
            "room": {
                "account_data": nothing,
                "ephemeral": nothing,
                "state": { "types": [ENCRYPTION, TOMBSTONE], "lazy_load_members": true },
                "timeline": { "limit": limit },
            },
        });
        let now = Instant::now();
        let retries = self.cursor.rooms.values().map(|pending| pending.retry_at.unwrap_or(now));
        let wait = retries.map(|at| at.saturating_duration_since(now)).fold(POLL, Duration::min);
        let (wait, timeout) =
            if is_connected { (wait, wait + GRACE) } else { (Duration::ZERO, CATCH_UP_TIMEOUT) };
        let (wait, filter) = (wait.as_micros().div_ceil(1_000), encode(&filter.to_string()));
        let mut path = format!("{CLIENT}/sync?timeout={wait}&filter={filter}");
        if let Some(since) = &self.cursor.since {
            path += &format!("&since={}", encode(since));
        }
        self.matrix.call(Method::GET, &path, Payload::Nothing, timeout).await
    }

    async fn handle(&mut self, response: &Value) -> Result<(), SyncError> {
        let next = required(response, "next_batch")?;
        let rooms = |membership: &str| {
            let rooms = response["rooms"][membership].as_object().into_iter().flatten();
            // Such an id could be mistaken for a thread of another room.
            rooms.filter(|(room, _)| room_and_thread(room).1.is_none())
        };
        for (room, _) in rooms("leave") {
            self.cursor.rooms.remove(room);
            self.cache.forget(room);
        }
        for (room, invitation) in rooms("invite") {
            self.note_invitation(room, events(&invitation["invite_state"]));
        }
        let mut batch = Batch::default();
        let since = self.cursor.since.clone();
        // The first response contains only old messages.
        if let Some(since) = &since {
            for (room, update) in rooms("join") {
                let timeline = events(&update["timeline"]);
                self.note_changes(room, events(&update["state"]));
                self.note_changes(room, timeline);
                if self.cursor.rooms.get(room).is_some_and(|pending| pending.gap.is_some()) {
                    continue;
                }
                // The timeline of a new room also has messages from before the invitation.
                let is_new = |event| membership(event, self.user).is_some() && is_join(event);
                if update["timeline"]["limited"] != true && !timeline.iter().any(is_new) {
                    match self.unpack(room, timeline).await {
                        Ok(unpacked) => {
                            batch.messages.extend(unpacked.messages);
                            batch.bad.extend(unpacked.bad);
                            batch.unknown.extend(unpacked.unknown);
                            continue;
                        }
                        Err(error) => tracing::debug!(%error, "deferring a Matrix room's events"),
                    }
                }
                self.cursor.room(room).gap = Some(Gap::new(since, &next));
            }
        }
        self.cursor.since = Some(next);
        let is_idle = since.is_some() && batch == Batch::default() && self.cursor.rooms.is_empty();
        if is_idle && self.stored.1.elapsed() < IDLE_COMMIT {
            return Ok(());
        }
        Ok(self.commit(batch).await?)
    }

    /// Commits the messages and the cursor. After an error, the session must not continue.
    pub(super) async fn commit(&mut self, mut batch: Batch) -> Result<(), DeliverError> {
        let id = &self.matrix.id;
        loop {
            let mut bytes = 0;
            let fitting = batch.messages.iter().take(COMMIT_MESSAGES_MAX).take_while(|message| {
                bytes += message.text.len() + message.extra.to_string().len();
                bytes <= VALUE_BYTES_MAX
            });
            let count = fitting.count().max(1);
            if count >= batch.messages.len() {
                break;
            }
            // These messages are read again after a failover, and are then recognized by their ids.
            let messages = batch.messages.drain(..count).collect();
            Batch { messages, ..Batch::default() }.take_past(id, self.link, &self.stored.0).await?;
        }
        // If thousands of rooms have work, the older position stays until enough of it is done.
        let cursor = serde_json::to_vec(&self.cursor).ok();
        if let Some(cursor) = cursor.filter(|cursor| cursor.len() <= VALUE_BYTES_MAX / 2) {
            self.stored = (cursor, Instant::now());
        }
        batch.take_past(id, self.link, &self.stored.0).await.map(drop)
    }

    /// Does a room's pending work, or schedules a retry.
    async fn work(&mut self, room: &str) -> Result<(), SyncError> {
        let error = match self.try_work(room).await {
            Ok(()) => None,
            Err(SyncError::Api(error)) if error.account_problem().is_none() => Some(error),
            Err(error) => return Err(error),
        };
        let pending = self.cursor.room(room);
        let mut abandoned = None;
        if let Some(error) = error {
            pending.failures += 1;
            let attempts = match (error.is_permanent(), pending.join_via.is_some()) {
                (false, _) => ATTEMPTS_MAX,
                (true, true) => JOIN_ATTEMPTS_MAX,
                (true, false) => 1,
            };
            let wait = match error {
                ApiError::RateLimited(wait) => wait,
                _ => backoff(pending.failures, ROOM_BACKOFF_MAX),
            };
            if pending.failures < attempts {
                tracing::warn!(provider = %self.matrix.id, %error, "a request for a Matrix room failed; retrying");
                pending.retry_at = Some(Instant::now() + wait);
                return Ok(());
            }
            pending.failures = 0;
            abandoned = Some(if pending.join_via.take().is_some() {
                format!("failed to join the room ({error}); invite the bot again")
            } else if pending.gap.take().is_some() {
                format!("failed to read missed messages ({error}); ask the users to repeat them")
            } else {
                pending.encrypted = false;
                format!("failed to announce that encrypted rooms are not supported ({error})")
            });
        }
        if pending.is_done() {
            self.cursor.rooms.remove(room);
        }
        let bad = abandoned.map(|why| BadItem { at: format!("room {room}"), why });
        Ok(self.commit(Batch { bad: bad.into_iter().collect(), ..Batch::default() }).await?)
    }

    async fn try_work(&mut self, room: &str) -> Result<(), SyncError> {
        if let Some(via) = self.cursor.room(room).join_via.clone() {
            self.join(room, &via).await?;
            self.cursor.room(room).join_via = None;
        }
        self.backfill(room).await?;
        if self.cursor.room(room).encrypted {
            self.announce_encryption(room).await?;
            self.cursor.room(room).encrypted = false;
        }
        Ok(())
    }
}
