//! Which messages go first when a platform's rate limit is reached (guarantee Z1).
//!
//! The priority is stored in the outbox entry, so every replica that takes over the outbox uses the same order.

use super::record::{KIND_POST, OWN_KINDS};
use crate::provider::Priority;
use crate::store::OutboxEntry;
use crate::types::Message;

/// The id prefixes of posts that usually go to many chats at once.
const BULK: [&str; 3] = ["remind-", "broadcast-", "job-"];
/// The id prefix of the post that tells a user that their message failed.
pub(crate) const OF_FAILURE: &str = "failed-";

/// Returns the priority of what a turn sends. The turn handles `message`, or a timeout if `is_timer` is set.
pub(crate) fn of_turn(message: &Message, is_timer: bool) -> Priority {
    if is_timer {
        Priority::Post
    } else if message.kind == KIND_POST {
        of_post(&message.id)
    } else if message.kind.starts_with(OWN_KINDS) {
        Priority::Post
    } else {
        Priority::Reply
    }
}

fn of_post(id: &str) -> Priority {
    if BULK.iter().any(|prefix| id.starts_with(prefix)) {
        Priority::Bulk
    } else if id.starts_with(OF_FAILURE) {
        Priority::Reply
    } else {
        Priority::Post
    }
}

/// Returns the priority of an outbox with these unsent entries. A chat's messages are sent in order, so the most urgent
/// entry promotes the entries before it.
pub(super) fn of_outbox(entries: &[OutboxEntry], is_all: bool) -> Priority {
    // A reply may follow the entries that were read.
    let mut best = if is_all { Priority::Bulk } else { Priority::Post };
    for entry in entries {
        // Earlier releases store no priority, but their posts can be recognized by id.
        let by_id = || entry.id.ends_with("/post").then(|| of_post(&entry.in_reply_to));
        match Priority::stored_in(&entry.body).or_else(by_id) {
            None | Some(Priority::Reply) => return Priority::Reply,
            Some(priority) => best = best.min(priority),
        }
    }
    best
}
