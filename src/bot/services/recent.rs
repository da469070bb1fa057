//! Remembers this replica's latest sends, so that a late failure can be matched to its reply.
//!
//! The platform's id for a reply is known only after the send. Storing it in the cluster would cost
//! a log entry for every reply, so it is held in memory.

use std::collections::VecDeque;

use foldhash::{HashMap, HashSet};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::content::Content;
use crate::provider::{Delivery, SentId};
use crate::types::ChatKey;

/// The number of replies that are remembered, and their total size.
const REPLIES_MAX: usize = 8_192;
const BYTES_MAX: usize = 4 << 20;

/// A reply that was passed to its provider.
#[derive(Clone, Debug)]
pub(crate) struct SentReply {
    pub(crate) id: String,
    pub(crate) chat: ChatKey,
    /// The content as JSON, which is several times smaller than the struct.
    content: Vec<u8>,
}

impl SentReply {
    pub(crate) fn new(id: String, chat: ChatKey, content: &Content) -> Self {
        // Content consists of strings, numbers and JSON, so it always serializes.
        Self { id, chat, content: serde_json::to_vec(content).unwrap_or_default() }
    }

    pub(crate) fn content(&self) -> Content {
        serde_json::from_slice(&self.content).unwrap_or_default()
    }

    fn bytes(&self) -> usize {
        self.id.len() + self.content.len()
    }
}

#[derive(Default)]
pub(crate) struct Recent {
    inner: Mutex<Inner>,
    /// Notified when a send ends.
    pub(crate) ended: Notify,
}

#[derive(Default)]
struct Inner {
    /// The oldest reply comes first.
    replies: VecDeque<(SentId, SentReply)>,
    bytes: usize,
    /// The number of sends in flight for each room.
    in_flight: HashMap<String, u32>,
    /// The channels and platform ids of the failures that this replica has accepted.
    reported: HashSet<(String, String)>,
}

/// A send in flight. Dropping it ends the send.
pub(crate) struct InFlight<'a> {
    recent: &'a Recent,
    room: String,
}

impl Recent {
    pub(crate) fn begin(&self, chat: &ChatKey) -> InFlight<'_> {
        let room = chat.room();
        *self.inner.lock().in_flight.entry(room.clone()).or_default() += 1;
        InFlight { recent: self, room }
    }

    pub(crate) fn is_sending(&self, chat: &ChatKey) -> bool {
        self.inner.lock().in_flight.contains_key(&chat.room())
    }

    /// Returns the reply with this platform id. Some platforms' ids are unique only within a chat,
    /// so a reply to the same room takes precedence.
    pub(crate) fn find(&self, chat: &ChatKey, sent: &SentId) -> Option<SentReply> {
        let inner = self.inner.lock();
        let matches = inner
            .replies
            .iter()
            .rev()
            .filter(|(id, reply)| id == sent && reply.chat.channel == chat.channel);
        matches.map(|(_, reply)| reply).min_by_key(|reply| reply.chat.chat != chat.chat).cloned()
    }

    pub(crate) fn mark_reported(&self, channel: &str, sent: &SentId) {
        let reported = &mut self.inner.lock().reported;
        if reported.len() >= REPLIES_MAX {
            reported.clear();
        }
        reported.insert((channel.to_owned(), sent.0.clone()));
    }

    pub(crate) fn is_reported(&self, channel: &str, sent: &SentId) -> bool {
        self.inner.lock().reported.contains(&(channel.to_owned(), sent.0.clone()))
    }
}

impl InFlight<'_> {
    /// Records that the platform has accepted the reply.
    pub(crate) fn accepted(self, sent: &SentId, (delivery, content): (&Delivery, &Content)) {
        let reply = SentReply::new(delivery.id.clone(), delivery.chat.clone(), content);
        let mut inner = self.recent.inner.lock();
        inner.bytes += reply.bytes();
        inner.replies.push_back((sent.clone(), reply));
        while inner.replies.len() > REPLIES_MAX || inner.bytes > BYTES_MAX {
            let Some((_, oldest)) = inner.replies.pop_front() else { break };
            inner.bytes -= oldest.bytes();
        }
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        let mut inner = self.recent.inner.lock();
        match inner.in_flight.get_mut(&self.room) {
            Some(sends) if *sends > 1 => *sends -= 1,
            _ => _ = inner.in_flight.remove(&self.room),
        }
        drop(inner);
        self.recent.ended.notify_waiters();
    }
}
