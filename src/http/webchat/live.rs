//! The event stream of a page that asks for everything: replies, the visitor's messages, the open question and previews.
//!
//! Nothing is queued. Each source is read only when the connection can take another event, so a slow page skips previews.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use axum::response::sse::Event;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream, Stream};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::draft::Draft;
use super::listing::{self, SOMETHING};
use crate::bot::conversation::checkpoint::{self, Checkpoint};
use crate::group::previews::{Previews, State, Update, Watcher};
use crate::http::response_budget::ResponseBudget;
use crate::store::row_kinds::VISITOR_MESSAGES;
use crate::store::{OutboxEntry, Row, Store};
use crate::types::ChatKey;

/// After a preview, a page waits this long for each running stream. That limits a node to about 6,000 previews a second.
const PAUSE_PER_STREAM: Duration = Duration::from_micros(150);
/// The same for each byte that the next preview has to render again.
const PAUSE_PER_BYTE: Duration = Duration::from_micros(20);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The number of reply ids that are remembered, to ignore their late previews.
const ANSWERED_MAX: usize = 8;

/// Where a page's stream starts.
pub(super) struct Start {
    pub(super) chat: ChatKey,
    /// The numbers of the last reply and the last visitor's message that the page has.
    pub(super) after: (u64, u64),
    /// Whether a chat without a checkpoint is known to have no conversation.
    pub(super) stores_conversations: bool,
}

enum Item {
    Reply(OutboxEntry),
    Event(Event),
    /// One of the two lists has been read to its end.
    CaughtUp,
    /// A list cannot be read. The page reconnects.
    Failed,
}

struct Live {
    items: BoxStream<'static, Item>,
    /// The number of lists that have not been read to their end.
    behind: u8,
    previews: Option<(Previews, Watcher)>,
    not_before: Instant,
    /// The previews that the page shows, by id.
    drafts: HashMap<String, Draft>,
    answered: VecDeque<String>,
}

#[derive(Serialize)]
struct PreviewData<'a> {
    stream: &'a str,
    in_reply_to: &'a str,
    fence: u64,
    append: bool,
    text: &'a str,
    #[serde(skip_serializing_if = "String::is_empty")]
    settled: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    html: Option<String>,
}

pub(super) fn events(
    store: Arc<dyn Store>,
    start: Start,
    unread: &ResponseBudget,
) -> impl Stream<Item = Event> + use<> {
    let Start { chat, after, stores_conversations } = start;
    let list = |room: String, after, item: fn(OutboxEntry) -> Item| {
        let entries = listing::entries(store.clone(), room, after, unread.clone());
        let items = entries.map(move |entry| entry.map_or(Item::CaughtUp, item));
        items.chain(stream::iter([Item::Failed])).boxed()
    };
    let previews = store.group_store().map(|store| store.previews().clone()).map(|previews| {
        let watcher = previews.watch(store.prefix().clone(), chat.room());
        (previews, watcher)
    });
    let sources = [
        list(chat.room(), after.0, Item::Reply),
        list(VISITOR_MESSAGES.list_of(&chat).room(), after.1, message),
        questions(store.clone(), chat, stores_conversations).boxed(),
    ];
    let live = Live {
        items: stream::select_all(sources).boxed(),
        behind: 2,
        previews,
        not_before: Instant::now(),
        drafts: HashMap::new(),
        answered: VecDeque::new(),
    };
    let events =
        stream::unfold(
            live,
            |mut live| async move { Some((stream::iter(live.next().await?), live)) },
        );
    events.flatten()
}

impl Live {
    async fn next(&mut self) -> Option<Vec<Event>> {
        let (previews, not_before) = (&mut self.previews, self.not_before);
        let updates = async {
            let Some((_, watcher)) = previews else { return std::future::pending().await };
            if Instant::now() < not_before {
                tokio::time::sleep_until(not_before).await;
            }
            watcher.next().await
        };
        let item = tokio::select! {
            biased;
            item = self.items.next() => item?,
            updates = updates, if self.behind == 0 => {
                return Some(updates.into_iter().filter_map(|one| self.preview(one)).collect());
            }
        };
        Some(match item {
            Item::Reply(entry) => {
                self.drafts.remove(&entry.id);
                self.answered.truncate(ANSWERED_MAX - 1);
                self.answered.push_front(entry.id.clone());
                vec![listing::reply(&entry)]
            }
            Item::Event(event) => vec![event],
            Item::CaughtUp => {
                self.behind -= 1;
                let ready = || Event::default().event("ready").data(SOMETHING);
                (self.behind == 0).then(ready).into_iter().collect()
            }
            Item::Failed => return None,
        })
    }

    fn preview(&mut self, update: Update) -> Option<Event> {
        let event = Event::default().event("preview");
        if self.answered.contains(&update.id) {
            return None;
        }
        if update.state != State::Running {
            self.drafts.remove(&update.id);
            let gone = json!({ "stream": update.id, "gone": true });
            return (update.state == State::Withdrawn).then(|| event.data(gone.to_string()));
        }
        let draft = self.drafts.entry(update.id.clone()).or_default();
        let append = update.base.is_some();
        if !append {
            *draft = Draft::default();
        }
        let (settled, html) = update.is_markdown.then(|| draft.push(&update.text)).unzip();
        // The first words follow an empty preview without a pause.
        if !update.text.is_empty() {
            let running = self.previews.as_ref().map_or(0, |(previews, _)| previews.running());
            let times = |pause: Duration, count| pause * u32::try_from(count).unwrap_or(u32::MAX);
            let pause = times(PAUSE_PER_STREAM, running).max(times(PAUSE_PER_BYTE, draft.len()));
            self.not_before = Instant::now() + pause.min(PAUSE_MAX);
        }
        let data = PreviewData {
            stream: &update.id,
            in_reply_to: &update.in_reply_to,
            fence: update.fence,
            append,
            text: &update.text,
            settled: settled.unwrap_or_default(),
            html,
        };
        Some(event.data(serde_json::to_string(&data).ok()?))
    }
}

fn message(entry: OutboxEntry) -> Item {
    let mut data: serde_json::Map<String, Value> =
        serde_json::from_slice(&entry.body).unwrap_or_default();
    data.insert("number".to_owned(), entry.number.into());
    Item::Event(Event::default().event("message").data(Value::from(data).to_string()))
}

/// Reports which question's buttons are active, whenever that changes.
fn questions(
    store: Arc<dyn Store>,
    chat: ChatKey,
    stores_conversations: bool,
) -> impl Stream<Item = Item> {
    let start = (store, checkpoint::row(&chat), None::<Row>, None::<Value>);
    stream::unfold(start, move |(store, key, mut row, reported)| async move {
        let group = store.group_store()?;
        loop {
            let question = open_question(row.as_ref(), stores_conversations);
            if reported.as_ref() != Some(&question) {
                let event = Event::default().event("question").data(question.to_string());
                return Some((Item::Event(event), (store, key, row, Some(question))));
            }
            row = group.row_changed(key.clone(), row).await;
        }
    })
}

/// Returns `{"open": TOKEN}`, `{"open": null}` without an open question, or `{}` if the store does not know.
fn open_question(row: Option<&Row>, stores_conversations: bool) -> Value {
    match row.map(|row| Checkpoint::decode(&row.value)) {
        None if stores_conversations => json!({ "open": null }),
        Some(Ok(found)) if found.stub.is_none() => {
            let is_open = found.waits.is_some() && !found.is_busy();
            json!({ "open": found.shown.filter(|_| is_open).and_then(|shown| shown.token) })
        }
        _ => json!({}),
    }
}
