//! Broadcasts: one content to many chats, at a pace, resumed after a crash.
//!
//! The chats are rows of a thousand each; a row of its own says how far it is. The replica that leads
//! `broadcast:KEY` posts to one chat after another, under an id made of the key and the chat's place. It notes
//! how far it is now and then; whoever goes on after it posts some again, which are known by their ids.

use std::collections::HashSet;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::bot::delivery::record;
use crate::bot::handle::{BotHandle, PostError, unread};
use crate::bot::people::bell;
use crate::bot::people::recipients::{chats_of, clear_marker, is_placeholder};
use crate::bot::services::Phase;
use crate::content::Content;
use crate::coordinator::Lead;
use crate::store::row_kinds::BROADCASTS;
use crate::store::{Authority, CommitError, Consistency, Expect, Op, RowKey, Table};
use crate::types::{ChatKey, hidden};

const ROWS: &str = BROADCASTS.prefix();
/// Chats of one row.
const CHATS_A_ROW: usize = 1_000;
/// How long a broadcast is known after it began.
const KNOWN_MS: u64 = 30 * 24 * 3_600_000;
/// How many chats a second, unless said otherwise: below what the platforms allow a bot.
const PER_SECOND: u32 = 20;
/// After so many chats it is noted how far it is.
const NOTE_EVERY: u64 = 50;
/// Broadcasts looked at.
const PAGE: usize = 256;

/// A broadcast that starts when you await it. See [`BotHandle::broadcast`].
#[must_use = "a broadcast does not start until it is awaited"]
pub struct Broadcast {
    pub(crate) handle: BotHandle,
    pub(crate) key: String,
    pub(crate) chats: Vec<ChatKey>,
    pub(crate) content: Content,
    pub(crate) per_second: u32,
}

/// The progress of a broadcast.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Progress {
    /// The number of chats processed so far, including skipped chats. The count can lag behind by
    /// up to 50 chats.
    pub posted: u64,
    /// The total number of chats in the broadcast.
    pub total: u64,
}

#[derive(Serialize, Deserialize)]
struct Row {
    /// What its list of chats is called: of two that begin under one key, one has no row.
    list: String,
    content: Content,
    per_second: u32,
    posted: u64,
    total: u64,
}

fn row(key: &str) -> RowKey {
    BROADCASTS.row(key)
}

fn put(row: RowKey, value: &impl Serialize, expect: Expect) -> Op {
    // Strings, numbers and the JSON of a native form always serialise.
    let value = serde_json::to_vec(value).unwrap_or_default();
    Op::Put { row, value, expect, ttl_ms: Some(KNOWN_MS) }
}

impl fmt::Debug for Broadcast {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (key, chats) = (&self.key, self.chats.len());
        f.debug_struct("Broadcast").field("key", key).field("chats", &chats).finish_non_exhaustive()
    }
}

impl Broadcast {
    pub(crate) fn new(
        handle: BotHandle,
        key: &str,
        chats: impl IntoIterator<Item = ChatKey>,
        content: Content,
    ) -> Self {
        let mut known = HashSet::new();
        let chats = chats.into_iter().filter(|chat| known.insert(chat.clone())).collect();
        Self { handle, key: key.to_owned(), chats, content, per_second: PER_SECOND }
    }

    /// Sets the number of chats to post to per second. Defaults to 20.
    #[doc(alias = "rate_limit")]
    pub fn per_second(mut self, chats: u32) -> Self {
        self.per_second = chats.max(1);
        self
    }

    async fn begin(self) -> Result<(), PostError> {
        let Self { handle, key, chats, mut content, per_second } = self;
        let store = &handle.services.store;
        // The content is checked once for each set of limits.
        let mut checked = HashSet::new();
        for chat in &chats {
            let platform = handle.services.platforms.get(&chat.channel);
            if checked.insert(platform.map(|one| std::ptr::from_ref(one.in_chat(chat)).addr())) {
                content = handle.prepared(chat, content).await?;
            }
        }
        for chat in &chats {
            let invalid = |error: crate::types::NameError| {
                let (id, why) = (chat.to_string(), error.to_string());
                PostError::Invalid(crate::provider::DeliverError::Invalid { id, why })
            };
            chat.check().map_err(invalid)?;
        }
        if store.read(&row(&key), Consistency::Linearizable).await.map_err(unread)?.is_some() {
            return Ok(());
        }
        let list = crate::env::uuid().simple().to_string();
        for (part, some) in (0..).zip(chats.chunks(CHATS_A_ROW)) {
            let op = put(chats_of(&list, part), &some, Expect::Any);
            store.commit(Authority::Nobody, vec![op]).await?;
        }
        let total = chats.len() as u64;
        let begun = Row { list, content, per_second, posted: 0, total };
        let begun = put(row(&key), &begun, Expect::Absent);
        match store.commit(Authority::Nobody, vec![begun, bell::ring()]).await {
            // Begun by somebody else: a key is one broadcast.
            Ok(_) | Err(CommitError::Superseded { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

impl IntoFuture for Broadcast {
    type Output = Result<(), PostError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.begin())
    }
}

pub(crate) async fn progress(handle: &BotHandle, key: &str) -> Result<Option<Progress>, PostError> {
    let found = handle.services.store.read(&row(key), Consistency::Linearizable).await;
    let found =
        found.map_err(unread)?.and_then(|row| serde_json::from_slice::<Row>(&row.value).ok());
    Ok(found.map(|Row { posted, total, .. }| Progress { posted, total }))
}

/// Goes on with broadcasts that are not done, one task each.
pub(crate) async fn resume(
    handle: &BotHandle,
    casting: &Arc<Mutex<HashSet<String>>>,
) -> Result<(), PostError> {
    let mut after = ROWS.to_owned();
    loop {
        let page =
            handle.services.store.scan(Table::Kv, Some(&after), PAGE).await.map_err(unread)?;
        let last = page.len() < PAGE;
        for (row, content) in page {
            let Some(key) = row.key.strip_prefix(ROWS) else { return Ok(()) };
            let found = serde_json::from_slice::<Row>(&content.value);
            let goes_on = found.is_ok_and(|found| found.posted < found.total);
            if goes_on && casting.lock().insert(key.to_owned()) {
                go_on(handle.clone(), casting.clone(), key.to_owned());
            }
            after.clone_from(&row.key);
        }
        if last {
            return Ok(());
        }
    }
}

/// Goes on with one, in a task of its own.
fn go_on(handle: BotHandle, casting: Arc<Mutex<HashSet<String>>>, key: String) {
    let tasks = handle.services.tasks.clone();
    tasks.spawn(async move {
        let closing = handle.services.reached(Phase::Closing);
        tokio::select! {
            biased;
            () = closing => {}
            done = cast(&handle, &key) => if let Err(error) = done {
                tracing::warn!(key, %error, "broadcast paused after an error; it will resume");
            },
        }
        casting.lock().remove(&key);
    });
}

/// Posts to one chat after the other, as the one that leads this.
async fn cast(handle: &BotHandle, key: &str) -> Result<(), PostError> {
    let services = &handle.services;
    let lead = services.campaign(&format!("broadcast:{key}"), Duration::ZERO).await;
    let lead = lead.map_err(|error| CommitError::Unavailable { why: error.to_string() })?;
    let found = services.store.read(&row(key), Consistency::Linearizable).await.map_err(unread)?;
    let Some(found) = found.and_then(|row| serde_json::from_slice::<Row>(&row.value).ok()) else {
        return Ok(());
    };
    let mut now = found;
    let pause = Duration::from_secs(1) / now.per_second.max(1);
    let mut next = services.clock.now();
    let mut chats: Vec<ChatKey> = Vec::new();
    while now.posted < now.total {
        let place = usize::try_from(now.posted).unwrap_or(usize::MAX) % CHATS_A_ROW;
        if chats.is_empty() || place == 0 {
            let part = chats_of(&now.list, now.posted / CHATS_A_ROW as u64);
            let found = services.store.read(&part, Consistency::Linearizable).await;
            let found = found.map_err(unread)?;
            chats =
                found.and_then(|row| serde_json::from_slice(&row.value).ok()).unwrap_or_default();
        }
        let Some(chat) = chats.get(place) else { break };
        services.clock.sleep_until(next).await;
        next = services.clock.now().max(next) + pause;
        match post(handle, &lead, key, &now, chat).await {
            Ok(()) => {}
            // A recipient was moved or forgotten since the list was read.
            Err(PostError::Commit(CommitError::Superseded { .. })) => {
                let seen = vec![clear_marker(&now.list, Expect::Any)];
                services.store.commit(Authority::Lead(&lead), seen).await?;
                chats.clear();
                continue;
            }
            // A chat that has no room for one more message is left out.
            Err(error @ PostError::Commit(CommitError::TooLarge { .. })) => {
                leave_out(chat, key, &error);
            }
            Err(error @ PostError::Commit(_)) => return Err(error),
            Err(error) => leave_out(chat, key, &error),
        }
        now.posted += 1;
        if now.posted.is_multiple_of(NOTE_EVERY) || now.posted == now.total {
            note(handle, &lead, key, &now).await?;
        }
    }
    Ok(())
}

/// Posts to the next chat, unless it is forgotten or blocked. Fails with `Superseded` if the list was edited.
async fn post(
    handle: &BotHandle,
    lead: &Lead,
    key: &str,
    now: &Row,
    chat: &ChatKey,
) -> Result<(), PostError> {
    let services = &handle.services;
    if is_placeholder(chat)
        || services.people.access && services.chat_data(chat).is_blocked().await?
    {
        return Ok(());
    }
    let content = handle.prepared(chat, now.content.clone()).await?;
    let message = record::post(format!("broadcast-{}-{key}", now.posted), chat.clone(), &content);
    let post = Op::Post(record::admit(&message).map_err(PostError::Invalid)?);
    let ops = vec![clear_marker(&now.list, Expect::Absent), post];
    services.store.commit(Authority::Lead(lead), ops).await?;
    Ok(())
}

fn leave_out(chat: &ChatKey, key: &str, error: &PostError) {
    tracing::error!(chat = %hidden(&chat.to_string()), key, %error, "broadcast skipped a chat because the message could not be posted to it");
}

/// Notes how far it is, in the name of the one that leads it.
async fn note(handle: &BotHandle, lead: &Lead, key: &str, now: &Row) -> Result<(), PostError> {
    let store = &handle.services.store;
    let mut ops = vec![put(row(key), now, Expect::Any)];
    if now.posted.is_multiple_of(CHATS_A_ROW as u64) || now.posted == now.total {
        let part = (now.posted - 1) / CHATS_A_ROW as u64;
        ops.push(Op::Delete { row: chats_of(&now.list, part), expect: Expect::Any });
        // The next part is read after this commit.
        ops.push(clear_marker(&now.list, Expect::Any));
    }
    store.commit(Authority::Lead(lead), ops).await?;
    Ok(())
}
