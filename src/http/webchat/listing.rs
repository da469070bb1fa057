//! Follows an outbox for a page, and turns its replies into events.

use std::sync::Arc;

use axum::response::sse::Event;
use futures_util::stream::{self, Stream, StreamExt};

use crate::http::response_budget::ResponseBudget;
use crate::provider::{ContentBody, addressed, read_page};
use crate::store::{OutboxEntry, Store};

/// The data of an event that needs none, because browsers drop an event without data.
pub(super) const SOMETHING: &str = "-";

/// Returns the existing and future entries after a number, with one `None` after the existing ones.
///
/// The stream ends if the store cannot be read. The page then reconnects, to this node or another.
pub(super) fn entries(
    store: Arc<dyn Store>,
    room: String,
    after: u64,
    unread: ResponseBudget,
) -> impl Stream<Item = Option<OutboxEntry>> {
    let pages = stream::unfold((store, room, unread, after, false), |state| async move {
        let (store, room, unread, after, is_caught_up) = state;
        let mut page = read_page(&*store, &room, after).await.ok()?;
        while page.is_empty() && is_caught_up {
            store.outbox_beyond(&room, after).await.ok()?;
            page = read_page(&*store, &room, after).await.ok()?;
        }
        let (last, is_end) = (page.last().map_or(after, |entry| entry.number), page.is_empty());
        // A client that reads slowly holds the page, so the page counts against the budget.
        let share = unread.reserve(page.iter().map(|entry| entry.body.len()).sum()).ok()?;
        let entries = page.into_iter().map(Some).chain(is_end.then_some(None));
        let entries = entries.inspect(move |_| _ = &share);
        Some((stream::iter(entries), (store, room, unread, last, is_caught_up || is_end)))
    });
    pages.flatten()
}

pub(super) fn reply(entry: &OutboxEntry) -> Event {
    let (_, _, content) = ContentBody::decode(&entry.body).into_parts();
    let content = addressed(content);
    // Strings, numbers and the JSON of a native form always serialise.
    let mut data = serde_json::to_value(&content).unwrap_or_default();
    if let Some(html) = content.to_html() {
        data["html"] = html.into();
    }
    data["number"] = entry.number.into();
    data["id"] = entry.id.clone().into();
    data["in_reply_to"] = entry.in_reply_to.clone().into();
    data["fence"] = entry.fence.into();
    data["turn_seq"] = entry.turn_seq.into();
    Event::default().id(entry.number.to_string()).event("reply").data(data.to_string())
}
