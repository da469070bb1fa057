//! Reads what a replica has to send next in a room.
//!
//! A store tells that in one read, with the replies that may have gone out already. One that cannot (a user's own, or
//! a group in the middle of an upgrade) is searched, and the coordinator's events say what is in doubt.

use std::sync::Arc;

use crate::bot::services::Services;
use crate::bot::services::send_state::Sender;
use crate::store::{OutboxEntry, Store, StoreError, UnsentReplies};
use crate::types::Incarnation;

/// Entries read at once.
const PAGE: usize = 64;

/// The first entries that were not sent.
pub(super) struct Page {
    pub(super) entries: Vec<OutboxEntry>,
    /// The numbers of those that may have gone out.
    pub(super) in_doubt: Vec<u64>,
    /// Whether the outbox ends with them.
    pub(super) is_all: bool,
}

/// No entry unless the outbox is this session's. `unmarked` is what it has sent last, if that is not recorded yet.
pub(super) async fn read(
    services: &Arc<Services>,
    room: &str,
    me: Incarnation,
    unmarked: Option<u64>,
) -> Result<Page, StoreError> {
    match services.store.unsent_replies(room, me, unmarked.unwrap_or(0), PAGE).await? {
        Some(UnsentReplies { entries, in_doubt }) => {
            services.sender.take_doubt(room);
            Ok(Page { is_all: entries.len() < PAGE, entries, in_doubt })
        }
        // Boxed, since it is rare and would make every room's task large.
        None => Box::pin(search(services, room, me, unmarked)).await,
    }
}

async fn search(
    services: &Arc<Services>,
    room: &str,
    me: Incarnation,
    unmarked: Option<u64>,
) -> Result<Page, StoreError> {
    let store = &*services.store;
    if store.outbox_owner(room).await? != Some(me) {
        return Ok(Page { entries: Vec::new(), in_doubt: Vec::new(), is_all: true });
    }
    if let Some(number) = unmarked {
        return unsent_after(store, room, number).await;
    }
    let known = services.sender.sent(room);
    let mut page = unsent_after(store, room, known).await?;
    if page.entries.is_empty() && known > 0 {
        // What was remembered may be of an outbox that is gone: look at all of it.
        services.sender.sent_up_to(room, 0);
        page = unsent_after(store, room, 0).await?;
    }
    // A turn's own commit may have started this pass before the event was read.
    Sender::adopt(services);
    if let Some(first) = page.entries.first().filter(|_| services.sender.take_doubt(room)) {
        page.in_doubt.push(first.number);
    }
    Ok(page)
}

async fn unsent_after(store: &dyn Store, room: &str, mut after: u64) -> Result<Page, StoreError> {
    loop {
        let mut entries = store.outbox(room, after, PAGE).await?;
        // Told before the sent ones are taken out.
        let is_all = entries.len() < PAGE;
        after = entries.last().map_or(after, |last| last.number);
        entries.retain(|entry| entry.unsent);
        if is_all || !entries.is_empty() {
            return Ok(Page { entries, in_doubt: Vec::new(), is_all });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::MemoryHub;
    use crate::store::{Authority, Op, Outgoing};

    #[tokio::test]
    async fn g3_a_page_that_is_short_because_part_was_sent_is_not_the_end() {
        let store = MemoryHub::new().store(MemoryHub::default_prefix());
        let reply = |number: u64| {
            let (id, in_reply_to, body) = (number.to_string(), String::new(), Vec::new());
            let deliver = number > 10;
            let send = Outgoing { id, in_reply_to, body, turn_seq: number, deliver, keep: 1_000 };
            Op::Send { chat: "x:ann".to_owned(), send }
        };
        store.commit(Authority::Nobody, (1..=100).map(reply).collect()).await.unwrap();
        for (after, numbers, is_all) in [(0, 11..65, false), (64, 65..101, true), (100, 0..0, true)]
        {
            let page = unsent_after(&store, "x:ann", after).await.unwrap();
            let found: Vec<u64> = page.entries.iter().map(|entry| entry.number).collect();
            assert_eq!((found, page.is_all), (numbers.collect(), is_all), "after {after}");
        }
    }
}
