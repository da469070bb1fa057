//! Finds the edits in an outbox that need not be sent, so that they use no rate limit.
//!
//! An edit is obsolete if a later entry replaces or deletes the same message, or if the message already has the
//! edit's content. Programs receive every edit, because they have no rate limit and may record each one.

use super::tag_rows::TagRow;
use super::tagged;
use crate::bot::services::Services;
use crate::content::{Change, Part, Platform};
use crate::provider::{ContentBody, Delivery, Provider};
use crate::store::OutboxEntry;
use crate::types::{ChatKey, Fence};

/// A page of a room's outbox.
pub(super) struct Drafts<'a> {
    services: &'a Services,
    room: &'a ChatKey,
    entries: &'a [OutboxEntry],
    /// For each tagged entry, the participant whose tag it has, and its place.
    parts: Vec<Option<(Option<String>, Part)>>,
}

impl<'a> Drafts<'a> {
    pub(super) fn new(
        services: &'a Services,
        room: &'a ChatKey,
        entries: &'a [OutboxEntry],
    ) -> Self {
        let part = |entry: &OutboxEntry| {
            let (participant, _, content) = ContentBody::decode(&entry.body).into_parts();
            Some((participant, Part::of(&content, &entry.id)?))
        };
        let may_skip = entries.len() > 1
            && services.platforms.get(&room.channel).is_some_and(|platform| !platform.program);
        let parts = if may_skip { entries.iter().map(part).collect() } else { Vec::new() };
        Self { services, room, entries, parts }
    }

    /// Returns whether the entry at this position can be skipped. The last entry of a page never can.
    pub(super) async fn is_obsolete(&self, at: usize) -> bool {
        let Some(Some((participant, part))) = self.parts.get(at) else { return false };
        let Some((provider, platform)) = self.services.provider(&self.room.channel) else {
            return false;
        };
        if part.change != Some(Change::Replace) || at + 1 == self.entries.len() {
            return false;
        }
        let chat = ChatKey { participant: participant.clone(), ..self.room.clone() };
        // Boxed, because it is rare and would make every room's task large.
        Box::pin(self.judge((provider.as_ref(), platform), at, &chat, part)).await
    }

    async fn judge(
        &self,
        (provider, platform): (&dyn Provider, &Platform),
        at: usize,
        chat: &ChatKey,
        part: &Part,
    ) -> bool {
        let entry = &self.entries[at];
        let later = self.superseded(at, chat, part, platform);
        if later.is_none() && part.is_last() {
            return false;
        }
        let (_, text, content) = ContentBody::decode(&entry.body).into_parts();
        let delivery = Delivery {
            id: entry.id.clone(),
            chat: chat.clone(),
            in_reply_to: entry.in_reply_to.clone(),
            text,
            fence: Fence(entry.fence),
            turn_seq: entry.turn_seq,
            // Nothing is sent under it.
            deadline: self.services.clock.now(),
        };
        // After a failure, the entry is sent, and the send reports the error.
        if !matches!(provider.placeholder(&delivery).await, Ok(None)) {
            return false;
        }
        if later == Some(Later::Adjacent) {
            return true;
        }
        let mut row = TagRow::new(self.services, chat, &part.tag);
        if row.read().await.is_err() {
            return false;
        }
        // An edit that adds a message reserves its place above the replies in between.
        if later.is_some() && (0..part.count).all(|index| row.record.parts.contains_key(&index)) {
            return true;
        }
        !part.is_last() && tagged::is_shown(&row.record, part, &content)
    }

    /// Looks for a later entry that replaces or deletes the message of the entry at `at`.
    fn superseded(
        &self,
        at: usize,
        chat: &ChatKey,
        part: &Part,
        platform: &Platform,
    ) -> Option<Later> {
        let mut found = Later::Adjacent;
        for later in &self.parts[at + 1..] {
            let same_tag = later.as_ref().filter(|(participant, later)| {
                *participant == chat.participant && later.tag == part.tag
            });
            match same_tag {
                None => found = Later::AfterOthers,
                Some((_, later)) if later.reply == part.reply => {}
                // A redelivered part replaces nothing else.
                Some((_, later)) if later.index > 0 => return None,
                Some((_, later)) => {
                    return match later.change? {
                        Change::Replace => Some(found),
                        // If the deletion has no effect, the user continues to see this edit.
                        Change::Delete => platform.edits.then_some(Later::Adjacent),
                    };
                }
            }
        }
        None
    }
}

/// The position of the entry that supersedes an edit.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Later {
    /// Skipping the edit cannot change the order of the chat.
    Adjacent,
    /// Other replies are in between.
    AfterOthers,
}
