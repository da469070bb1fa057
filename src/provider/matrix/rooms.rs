//! Invitations, upgraded and encrypted rooms, and the members of each room.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use serde_json::{Value, json};

use super::api::{ApiError, CLIENT, ID_BYTES_MAX, TIMEOUT, room_path};
use super::event::{self, Context, membership};
use super::send::{AUTOMATED, transaction_id};
use super::sync::{Session, SyncError};
use crate::provider::Batch;
use crate::provider::api_client::{Method, encode};

pub(super) const ENCRYPTION: &str = "m.room.encryption";
pub(super) const TOMBSTONE: &str = "m.room.tombstone";
/// The prefix of the rows that record which encrypted rooms have been announced.
pub(super) const ENCRYPTED: &str = "encrypted:";
const ENCRYPTED_TTL: Duration = Duration::from_secs(365 * 24 * 3_600);
/// The number of members, and of encrypted rooms, at which their cache is cleared.
const CACHED_MAX: usize = 200_000;

/// The display names of a room's joined members, by user id.
pub(super) type Members = HashMap<String, Option<String>>;

#[derive(Default)]
pub(super) struct RoomCache {
    members: HashMap<String, Members>,
    /// The number of members that were added since the cache was cleared.
    added: usize,
    announced: HashSet<String>,
}

impl RoomCache {
    pub(super) fn forget(&mut self, room: &str) {
        self.members.remove(room);
    }

    fn apply(&mut self, room: &str, event: &Value) {
        let Some((members, user)) = self.members.get_mut(room).zip(event["state_key"].as_str())
        else {
            return;
        };
        match membership(event, user) {
            Some("join") => {
                let name = event["content"]["displayname"].as_str().map(str::to_owned);
                self.added += usize::from(members.insert(user.to_owned(), name).is_none());
            }
            Some(_) => _ = members.remove(user),
            None => {}
        }
    }
}

impl Session<'_> {
    pub(super) fn note_invitation(&mut self, room: &str, state: &[Value]) {
        let invitation = state.iter().find(|event| membership(event, self.user) == Some("invite"));
        let sender = invitation.and_then(|event| event["sender"].as_str()).unwrap_or_default();
        self.plan_join(room, sender);
    }

    fn plan_join(&mut self, room: &str, inviter: &str) {
        if self.matrix.accepts_invitation_from(inviter) {
            let server = inviter.split_once(':').map_or("", |(_, server)| server);
            let pending = self.cursor.room(room);
            (pending.join_via, pending.failures, pending.retry_at) = (Some(server.into()), 0, None);
        } else {
            tracing::info!(provider = %self.matrix.id, "ignoring an invitation or a room upgrade from a user who is not in `invitations_from`");
        }
    }

    pub(super) async fn join(&self, room: &str, via: &str) -> Result<(), ApiError> {
        // Before Matrix 1.12, the parameter was named `server_name`.
        let path = format!("{CLIENT}/join/{}?via={1}&server_name={1}", encode(room), encode(via));
        self.matrix.call(Method::POST, &path, &json!({}), TIMEOUT).await.map(drop)
    }

    /// Plans the work for a room that is encrypted, or that an upgrade has replaced.
    pub(super) fn note_changes(&mut self, room: &str, events: &[Value]) {
        for event in events {
            let is_state = |kind: &str| event["type"] == kind && event["state_key"] == "";
            let is_encrypted = event["type"] == "m.room.encrypted" || is_state(ENCRYPTION);
            if is_encrypted && !self.cache.announced.contains(room) {
                self.cursor.room(room).encrypted = true;
            }
            if is_state(TOMBSTONE)
                && let Some(successor) = event["content"]["replacement_room"].as_str()
                && successor.starts_with('!')
                && successor.len() <= ID_BYTES_MAX
            {
                self.plan_join(successor, event["sender"].as_str().unwrap_or_default());
            }
        }
    }

    /// Notifies the room's members and the operator, unless a replica has done that before.
    pub(super) async fn announce_encryption(&mut self, room: &str) -> Result<(), SyncError> {
        let (matrix, row) = (self.matrix, format!("{ENCRYPTED}{room}"));
        if self.link.kept(&matrix.id, &row).await?.is_none() {
            let text = &*matrix.encryption_notice;
            let notice =
                json!({ "msgtype": "m.notice", "body": text, "m.mentions": {}, AUTOMATED: true });
            let transaction = transaction_id(&[room, "encrypted"]);
            let told = match matrix.send_event(room, "m.room.message", &transaction, &notice).await
            {
                Ok(_) => "its members have been notified".to_owned(),
                Err(error) if error.is_permanent() => format!("it cannot post there ({error})"),
                Err(error) => return Err(error.into()),
            };
            self.link.keep(&matrix.id, vec![(row, b"true".to_vec())], ENCRYPTED_TTL).await?;
            let why = format!(
                "the bot cannot read this room because it is encrypted, and {told}; invite the bot \
                 to a room without encryption"
            );
            self.report(format!("room {room}"), why);
        }
        if self.cache.announced.len() >= CACHED_MAX {
            self.cache.announced.clear();
        }
        self.cache.announced.insert(room.to_owned());
        Ok(())
    }

    /// Converts a room's events to messages. After an error, the same events can be passed again.
    pub(super) async fn unpack(&mut self, room: &str, events: &[Value]) -> Result<Batch, ApiError> {
        let mut batch = Batch::default();
        for event in events {
            self.cache.apply(room, event);
            if event["sender"] == self.user {
                continue;
            }
            if let Some(kind) = event::unsupported(event) {
                batch.unknown.push(kind.to_owned());
                continue;
            }
            self.load_members(room).await?;
            let members = self.cache.members.get(room);
            let context = Context { matrix: self.matrix, user: self.user, room, members };
            let mut message = match context.message(event) {
                Ok(message) => message,
                Err(bad) => {
                    batch.bad.push(bad);
                    continue;
                }
            };
            // Not every client mentions the author of the message that it replies to.
            if let Some(parent) = message.extra["in_reply_to"].as_str()
                && message.is_in_group()
                && !message.mentions_bot()
            {
                let parent = self.matrix.event(room, parent).await?;
                message = message.with_mention(parent.is_some_and(|to| to["sender"] == self.user));
            }
            batch.messages.push(message);
        }
        Ok(batch)
    }

    async fn load_members(&mut self, room: &str) -> Result<(), ApiError> {
        if self.cache.members.contains_key(room) {
            return Ok(());
        }
        let response = match self.matrix.get(&room_path(room, &["joined_members"])).await {
            // The bot has been removed from the room.
            Err(error) if error.is_permanent() => return Ok(()),
            response => response?,
        };
        let joined = response["joined"].as_object().ok_or_else(|| ApiError::missing("joined"))?;
        if self.cache.added >= CACHED_MAX {
            (self.cache.members, self.cache.added) = Default::default();
        }
        let name = |profile: &Value| profile["display_name"].as_str().map(str::to_owned);
        let members = joined.iter().map(|(user, profile)| (user.clone(), name(profile)));
        self.cache.added += joined.len();
        self.cache.members.insert(room.to_owned(), members.collect());
        Ok(())
    }
}
