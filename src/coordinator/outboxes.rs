//! Tells a replica which outboxes are its session's to send.
//!
//! Events may be missed. That one is ready is therefore told again and again. That one was adopted is kept until
//! it is taken: where the store cannot tell, it decides whether a reply may go out twice (guarantee G3).

use super::error::CoordinatorEvent;
use super::shared::{CoordinatorState, EVENTS_KEPT};
use crate::group::read_session;
use crate::types::Incarnation;

/// How often a session waits at its opening for those who read its events.
const ADOPTION_WAITS_MAX: u32 = 100_000;

/// Outboxes named again at each renewal: an event that its reader was too slow for is made good.
const OUTBOXES_NAMED_MAX: usize = 1_000;

/// Tells of an outbox that another session has left.
pub(super) fn adopt(shared: &CoordinatorState, chat: String) {
    shared.adopted.lock().push(chat.clone());
    shared.tell(CoordinatorEvent::OutboxAdopted { chat });
}

/// The outboxes a session has from its first moment: each is left by one that ended. To be called before anybody can
/// send under that session.
pub(super) fn inherit(shared: &CoordinatorState, session: Incarnation) -> Vec<String> {
    let chats = read_session(&*shared.group, |reads| reads.outboxes(session));
    // What an earlier session had adopted is among these, or another's.
    shared.adopted.lock().clone_from(&chats);
    chats
}

/// Tells of those. There may be more than events are kept, so it goes at the pace of whoever reads them; but not for
/// ever, for somebody may not.
pub(super) async fn tell_inherited(shared: &CoordinatorState, chats: Vec<String>) {
    let mut waits = ADOPTION_WAITS_MAX;
    for chat in chats {
        while waits > 0 && shared.events.len() > EVENTS_KEPT / 2 {
            waits -= 1;
            tokio::task::yield_now().await;
        }
        shared.tell(CoordinatorEvent::OutboxAdopted { chat: chat.clone() });
        shared.tell(CoordinatorEvent::OutboxReady { chat });
    }
}

/// Tells of outboxes that wait to be sent, from the `from`-th on. Returns where to go on.
pub(super) fn name_again(shared: &CoordinatorState, session: Incarnation, from: usize) -> usize {
    let all = read_session(&*shared.group, |reads| reads.outboxes(session));
    let from = if from < all.len() { from } else { 0 };
    let next = all.len().min(from + OUTBOXES_NAMED_MAX);
    for chat in all.into_iter().take(next).skip(from) {
        shared.tell(CoordinatorEvent::OutboxReady { chat });
    }
    next
}
