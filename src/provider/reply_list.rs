//! Reads a chat's listed replies a page at a time, since together they may have a gigabyte.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{BoxStream, try_unfold};
use tokio::sync::Semaphore;

use super::reply::{Body, FullReply, Reply};
use crate::store::{Consistency, OutboxEntry, RowKey, Store, StoreError, Table};
use crate::types::ChatKey;

/// Limits the pages that this process reads for clients at the same time.
static READS: Semaphore = Semaphore::const_new(16);

/// Reads the next page of an outbox for a client, waiting if many others do so.
pub(crate) async fn read_page(
    store: &dyn Store,
    room: &str,
    after: u64,
) -> Result<Vec<OutboxEntry>, StoreError> {
    // The semaphore is never closed.
    let _permit = READS.acquire().await;
    store.outbox_page(room, after).await
}

/// The same for a single entry.
async fn read_next(
    store: &dyn Store,
    room: &str,
    after: u64,
) -> Result<Option<OutboxEntry>, StoreError> {
    let _permit = READS.acquire().await;
    Ok(store.outbox(room, after, 1).await?.pop())
}

/// Returns the last `keep` replies of a chat in the order they were sent. The result reflects every
/// commit made before the call.
pub async fn replies(
    store: &dyn Store,
    channel: &str,
    chat: &str,
    participant: Option<&str>,
    keep: usize,
) -> Result<Vec<Reply>, StoreError> {
    let mut list = ReplyList::open(store, channel, chat, participant, keep).await?;
    let mut found = Vec::new();
    while let Some(page) = list.next_page(store).await? {
        found.extend(page.into_iter().map(|full| full.reply));
    }
    Ok(found)
}

/// A position in the list of a chat's replies.
#[derive(Debug)]
pub(crate) struct ReplyList {
    room: String,
    chat: String,
    participant: Option<String>,
    /// The number of the last entry that was read.
    after: u64,
    /// How many more replies may be returned.
    left: usize,
    /// Whether a reply has been written as JSON.
    has_written: bool,
}

impl ReplyList {
    /// Starts before the last `keep` replies, as of all commits made before the call.
    pub(crate) async fn open(
        store: &dyn Store,
        channel: &str,
        chat: &str,
        participant: Option<&str>,
        keep: usize,
    ) -> Result<Self, StoreError> {
        let room = ChatKey::new(channel, chat).to_string();
        // The outbox is read from this node; a linearizable read first brings the node up to date.
        store.read(&RowKey::new(Table::Chat, &room), Consistency::Linearizable).await?;
        let (chat, participant) = (chat.to_owned(), participant.map(str::to_owned));
        let mut list = Self { room, chat, participant, after: 0, left: keep, has_written: false };
        let first = read_next(store, &list.room, 0).await?.map(|entry| entry.number);
        let Some(first) = first else { return Ok(Self { left: 0, ..list }) };
        let last_kept = first.saturating_add(keep as u64).saturating_sub(1);
        let has_more = read_next(store, &list.room, last_kept).await?.is_some();
        if has_more {
            list.after = list.find_start(store).await?;
        }
        Ok(list)
    }

    /// Returns the number after which the last `left` replies follow.
    async fn find_start(&self, store: &dyn Store) -> Result<u64, StoreError> {
        let (mut numbers, mut after, mut start) = (VecDeque::new(), 0, 0);
        loop {
            let page = read_page(store, &self.room, after).await?;
            let Some(last) = page.last() else { return Ok(start) };
            after = last.number;
            for entry in page.iter().filter(|entry| self.includes(entry)) {
                numbers.push_back(entry.number);
                if numbers.len() > self.left {
                    start = numbers.pop_front().unwrap_or(start);
                }
            }
        }
    }

    fn includes(&self, entry: &OutboxEntry) -> bool {
        self.participant.is_none() || Body::decode(&entry.body).participant == self.participant
    }

    /// Returns the next replies, which may be none if the page had only those to other participants. Returns `None` at
    /// the end of the list.
    pub(crate) async fn next_page(
        &mut self,
        store: &dyn Store,
    ) -> Result<Option<Vec<FullReply>>, StoreError> {
        if self.left == 0 {
            return Ok(None);
        }
        let page = read_page(store, &self.room, self.after).await?;
        let Some(last) = page.last() else { return Ok(None) };
        self.after = last.number;
        let included = page.iter().filter(|entry| self.includes(entry)).take(self.left);
        let found: Vec<_> =
            included.map(|entry| FullReply::from_entry(&self.chat, entry)).collect();
        self.left -= found.len();
        Ok(Some(found))
    }

    /// Appends the next part of the list's JSON array, without the opening bracket, until `json` has `bytes` or the
    /// array is complete. Returns the rest of the list, if there may be any.
    pub(crate) async fn write_json(
        mut self,
        store: &dyn Store,
        json: &mut Vec<u8>,
        bytes: usize,
    ) -> Result<Option<Self>, StoreError> {
        while json.len() < bytes {
            let Some(page) = self.next_page(store).await? else {
                json.push(b']');
                return Ok(None);
            };
            for reply in page {
                json.extend(std::mem::replace(&mut self.has_written, true).then_some(b','));
                // Strings, numbers and JSON values always serialize.
                let _ = serde_json::to_writer(&mut *json, &reply);
            }
        }
        Ok(Some(self))
    }

    /// Returns the rest of the JSON array, a page at a time.
    pub(crate) fn into_stream(
        self,
        store: Arc<dyn Store>,
    ) -> BoxStream<'static, Result<Bytes, StoreError>> {
        let pages = try_unfold((Some(self), store), |(list, store)| async move {
            let Some(list) = list else { return Ok(None) };
            let mut json = Vec::new();
            let rest = list.write_json(&*store, &mut json, 1).await?;
            Ok(Some((json.into_boxed_slice().into(), (rest, store))))
        });
        pages.boxed()
    }
}
