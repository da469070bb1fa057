//! The unfinished answers that chat pages show. They are held in memory and never enter the log.
//!
//! Every process has one [`Previews`] table with the latest text of each running stream. A [`Feed`] copies the table's
//! changes to another process, and a [`Watcher`] follows those of one chat.
//!
//! Invariants:
//! - Of two updates of one stream, the one with the higher fencing token and sequence number wins, in any order of arrival.
//! - Readers have a position in the table and no queue. A slow reader skips versions, blocks nothing and uses no memory.
//! - The table is limited in size, and an entry expires if its stream is not heard from.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use foldhash::HashMap;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::types::{Prefix, append_text};
use crate::watch;

/// A running stream repeats its preview more often than this.
const EXPIRY: Duration = Duration::from_secs(45);
/// The size of the table. The entries that changed longest ago are dropped first.
const BYTES_MAX: usize = 64 << 20;
/// An estimate of an entry's size without its strings.
const ENTRY_BYTES: usize = 512;
/// A batch ends with the update that brings it to this size.
const BATCH_BYTES: usize = 1 << 20;
/// The largest encoded batch that a receiver accepts.
pub const MESSAGE_BYTES_MAX: usize = 4 << 20;
/// The shortest time between two batches of a feed, so that updates share a message under load.
const BATCH_INTERVAL: Duration = Duration::from_millis(5);
/// The shortest time between two warnings about one receiver.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The state of a stream. Sent between processes, so variants may only be appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    Running,
    /// The final reply is committed.
    Finished,
    /// No final reply will follow.
    Withdrawn,
}

/// One version of a preview. Sent between processes, so its fields cannot change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Update {
    pub prefix: Prefix,
    pub room: String,
    /// The id of the final reply.
    pub id: String,
    pub in_reply_to: String,
    pub fence: u64,
    pub seq: u64,
    pub state: State,
    pub is_markdown: bool,
    /// If set, `text` continues the text of the update with this sequence number.
    pub base: Option<u64>,
    pub text: String,
}

impl Update {
    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.room.len() + self.id.len() + self.in_reply_to.len() + self.text.len()
    }
}

/// Where an update came from. A feed does not send updates back to their source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// A bot in this process.
    Local,
    /// A node, which sends the update to all other nodes itself.
    Node,
    /// The remote bot on the connection with this number.
    Bot(u64),
}

type RoomKey = (Prefix, String);

#[derive(Debug)]
struct Entry {
    /// Has the whole text.
    latest: Update,
    /// The version since which the text has only grown.
    since: u64,
    source: Source,
    at: Instant,
}

#[derive(Debug)]
struct Room {
    versions: Vec<u64>,
    changed: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct Table {
    /// By version, which is also the order of expiry.
    entries: BTreeMap<u64, Entry>,
    rooms: HashMap<RoomKey, Room>,
    version: u64,
    bytes: usize,
    running: usize,
}

impl Table {
    fn room(&mut self, key: RoomKey) -> &mut Room {
        let new = || Room { versions: Vec::new(), changed: watch::channel(0).0 };
        self.rooms.entry(key).or_insert_with(new)
    }

    fn drop_if_unused(&mut self, key: &RoomKey) {
        let is_unused =
            |room: &Room| room.versions.is_empty() && room.changed.receiver_count() == 0;
        if self.rooms.get(key).is_some_and(is_unused) {
            self.rooms.remove(key);
        }
    }

    fn take(&mut self, key: &RoomKey, version: u64) -> Option<Entry> {
        let entry = self.entries.remove(&version)?;
        self.bytes -= entry.latest.bytes();
        self.running -= usize::from(entry.latest.state == State::Running);
        self.rooms.get_mut(key)?.versions.retain(|other| *other != version);
        Some(entry)
    }

    fn expire(&mut self, now: Instant) {
        while let Some((&version, oldest)) = self.entries.first_key_value()
            && (self.bytes > BYTES_MAX || now - oldest.at >= EXPIRY)
        {
            let key = (oldest.latest.prefix.clone(), oldest.latest.room.clone());
            self.take(&key, version);
            self.drop_if_unused(&key);
        }
    }

    /// Returns `false` if the update continues a text that this table does not have.
    fn accept(&mut self, mut update: Update, source: Source, now: Instant) -> bool {
        let key = (update.prefix.clone(), update.room.clone());
        let versions = self.rooms.get(&key).map_or(&[][..], |room| &room.versions);
        let known = versions.iter().find_map(|version| {
            let known = &self.entries.get(version)?.latest;
            (known.id == update.id).then_some((*version, (known.fence, known.seq)))
        });
        let order = known.map(|(_, order)| order);
        if order >= Some((update.fence, update.seq)) {
            return true;
        }
        if update.base.is_some_and(|base| order != Some((update.fence, base))) {
            return false;
        }
        self.version += 1;
        let (version, mut since) = (self.version, self.version);
        if let Some(mut old) = known.and_then(|(version, _)| self.take(&key, version)) {
            let added = match update.base.take() {
                Some(_) => Some(update.text.as_str()),
                None if old.latest.fence != update.fence => None,
                None => update.text.strip_prefix(old.latest.text.as_str()),
            };
            if let Some(added) = added {
                append_text(&mut old.latest.text, added);
                (update.text, since) = (old.latest.text, old.since);
            }
        }
        self.bytes += update.bytes();
        self.running += usize::from(update.state == State::Running);
        self.entries.insert(version, Entry { latest: update, since, source, at: now });
        let room = self.room(key);
        room.versions.push(version);
        room.changed.send_replace(version);
        true
    }
}

/// The previews that this process knows. Clones share them.
#[derive(Clone, Debug)]
pub struct Previews {
    table: Arc<Mutex<Table>>,
    /// Raised by every change, and by every new watcher.
    changed: watch::Sender<u64>,
}

impl Default for Previews {
    fn default() -> Self {
        Self { table: Arc::default(), changed: watch::channel(0).0 }
    }
}

impl Previews {
    /// Stores the updates that are newer than what is known. Returns the positions of those that continue an unknown
    /// text: the sender must send their whole text.
    pub fn accept(&self, updates: Vec<Update>, source: Source) -> Vec<usize> {
        let mut missing = Vec::new();
        {
            let (mut table, now) = (self.table.lock(), Instant::now());
            for (at, update) in updates.into_iter().enumerate() {
                if !table.accept(update, source, now) {
                    missing.push(at);
                }
            }
            table.expire(now);
        }
        self.changed.send_modify(|count| *count += 1);
        missing
    }

    /// Waits until this process has had a preview or a watcher. Until then, it needs no feeds.
    pub async fn used(&self) {
        // `self` holds the sender.
        let _ = self.changed.subscribe().wait_for(|count| *count > 0).await;
    }

    /// Returns the number of running streams.
    pub fn running(&self) -> usize {
        self.table.lock().running
    }

    /// Returns a feed of all previews that did not come from `receiver`, starting with the current ones.
    pub fn feed(&self, receiver: Source) -> Feed {
        Feed {
            previews: self.clone(),
            changed: self.changed.subscribe(),
            receiver,
            position: Position::default(),
            last_batch: Vec::new(),
            not_before: Instant::now(),
        }
    }

    /// Returns a watcher of one room's previews, starting with the current ones.
    pub fn watch(&self, prefix: Prefix, room: String) -> Watcher {
        let key = (prefix, room);
        let changed = Some(self.table.lock().room(key.clone()).changed.subscribe());
        self.changed.send_modify(|count| *count += 1);
        Watcher { previews: self.clone(), key, changed, position: Position::default() }
    }
}

/// What a reader has read.
#[derive(Debug, Default)]
struct Position {
    version: u64,
    /// The sequence number and length of each text that was read, by [`Entry::since`].
    texts: HashMap<u64, (u64, usize)>,
}

impl Position {
    /// Returns the entry's update, without the part of its text that was read before.
    fn read(&mut self, entry: &Entry) -> Update {
        let latest = &entry.latest;
        let before = self.texts.insert(entry.since, (latest.seq, latest.text.len()));
        Update {
            prefix: latest.prefix.clone(),
            room: latest.room.clone(),
            id: latest.id.clone(),
            in_reply_to: latest.in_reply_to.clone(),
            base: before.map(|(seq, _)| seq),
            text: latest.text[before.map_or(0, |(_, len)| len)..].to_owned(),
            ..*latest
        }
    }

    /// Forgets the texts of all other entries.
    fn retain<'a>(&mut self, entries: impl Iterator<Item = &'a Entry>) {
        let kept = entries.filter_map(|entry| Some((entry.since, *self.texts.get(&entry.since)?)));
        self.texts = kept.collect();
    }
}

/// The changes that one other process has not received yet.
#[derive(Debug)]
pub struct Feed {
    previews: Previews,
    changed: watch::Receiver<u64>,
    receiver: Source,
    position: Position,
    /// The [`Entry::since`] of each update in the last batch.
    last_batch: Vec<u64>,
    not_before: Instant,
}

impl Feed {
    /// Waits for the next batch. Dropping the future loses nothing.
    pub async fn next(&mut self) -> Vec<Update> {
        if Instant::now() < self.not_before {
            tokio::time::sleep_until(self.not_before).await;
        }
        loop {
            let batch = self.batch();
            if !batch.is_empty() {
                self.not_before = Instant::now() + BATCH_INTERVAL;
                return batch;
            }
            // `self` holds the sender.
            let _ = self.changed.changed().await;
        }
    }

    fn batch(&mut self) -> Vec<Update> {
        let mut table = self.previews.table.lock();
        table.expire(Instant::now());
        if self.position.texts.len() > 2 * table.entries.len() {
            self.position.retain(table.entries.values());
        }
        self.last_batch.clear();
        let (mut batch, mut bytes) = (Vec::new(), 0);
        for (version, entry) in table.entries.range(self.position.version + 1..) {
            if bytes >= BATCH_BYTES {
                break;
            }
            self.position.version = *version;
            if entry.source != self.receiver {
                let update = self.position.read(entry);
                bytes += update.bytes();
                batch.push(update);
                self.last_batch.push(entry.since);
            }
        }
        batch
    }

    /// Makes the next update of these members of the last batch carry the whole text.
    pub(crate) fn resend(&mut self, missing: &[usize]) {
        for since in missing.iter().filter_map(|at| self.last_batch.get(*at)) {
            self.position.texts.remove(since);
        }
    }
}

/// Counts the failed attempts to send previews to one process, to limit the warnings about them.
#[derive(Debug, Default)]
pub struct Failures {
    warned_at: Option<Instant>,
    unreported: u64,
}

impl Failures {
    /// Counts a failure. If a warning is due, returns the number of failures since the last one.
    pub fn count(&mut self) -> Option<u64> {
        self.unreported += 1;
        if self.warned_at.is_some_and(|at| at.elapsed() < WARNING_INTERVAL) {
            return None;
        }
        self.warned_at = Some(Instant::now());
        Some(std::mem::take(&mut self.unreported))
    }
}

/// Follows the previews of one room.
#[derive(Debug)]
pub struct Watcher {
    previews: Previews,
    key: RoomKey,
    /// `None` only while the watcher is dropped.
    changed: Option<watch::Receiver<u64>>,
    position: Position,
}

impl Watcher {
    /// Waits for the previews that have changed since the last call. Dropping the future loses nothing.
    pub async fn next(&mut self) -> Vec<Update> {
        loop {
            let updates = self.updates();
            match &mut self.changed {
                // The table holds the sender for as long as it has a receiver.
                Some(changed) if updates.is_empty() => _ = changed.changed().await,
                _ => return updates,
            }
        }
    }

    fn updates(&mut self) -> Vec<Update> {
        let mut table = self.previews.table.lock();
        table.expire(Instant::now());
        let versions = table.rooms.get(&self.key).map_or(&[][..], |room| &room.versions);
        let entries = || versions.iter().filter_map(|version| table.entries.get(version));
        if self.position.texts.len() > versions.len() {
            self.position.retain(entries());
        }
        let seen = std::mem::replace(&mut self.position.version, table.version);
        let known = versions.partition_point(|version| *version <= seen);
        entries().skip(known).map(|entry| self.position.read(entry)).collect()
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        let mut table = self.previews.table.lock();
        self.changed = None;
        table.drop_if_unused(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn update(room: &str, (fence, seq): (u64, u64), text: &str) -> Update {
        Update {
            prefix: Prefix::new("p").unwrap(),
            room: room.to_owned(),
            id: "reply".to_owned(),
            in_reply_to: "m".to_owned(),
            fence,
            seq,
            state: State::Running,
            is_markdown: true,
            base: None,
            text: text.to_owned(),
        }
    }

    async fn text(previews: &Previews) -> String {
        previews.watch(Prefix::new("p").unwrap(), "a".to_owned()).next().await.remove(0).text
    }

    #[tokio::test(start_paused = true)]
    async fn ap2_a_preview_of_an_earlier_turn_never_replaces_a_later_one() {
        let previews = Previews::default();
        for (order, sent) in [((2, 1), "new"), ((1, 9), "old"), ((2, 0), "late")] {
            previews.accept(vec![update("a", order, sent)], Source::Node);
            assert_eq!(text(&previews).await, "new");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn ap1_a_feed_sends_new_text_only_and_recovers_from_a_restart() {
        let (here, mut there) = (Previews::default(), Previews::default());
        let mut feed = here.feed(Source::Node);
        for (seq, whole, sent, restarts) in [
            (1, "a", "a", false),
            (2, "aé", "é", false),
            (3, "other", "other", false),
            (4, "other!", "!", true),
            (5, "other!!", "other!!", false),
        ] {
            here.accept(vec![update("a", (1, seq), whole)], Source::Local);
            let batch = feed.next().await;
            assert_eq!(batch[0].text, sent);
            if restarts {
                there = Previews::default();
            }
            let missing = there.accept(batch, Source::Node);
            assert_eq!(missing.len(), usize::from(restarts));
            feed.resend(&missing);
            if !restarts {
                assert_eq!(text(&there).await, whole);
            }
        }
        assert_eq!(there.feed(Source::Node).batch(), []);
    }

    #[tokio::test(start_paused = true)]
    async fn ap3_readers_that_do_not_read_use_no_memory_and_previews_expire() {
        let previews = Previews::default();
        let mut feed = previews.feed(Source::Node);
        let watcher = previews.watch(Prefix::new("p").unwrap(), "0".to_owned());
        let long = "x".repeat(64 << 10);
        for n in 0..3_000 {
            previews.accept(vec![update(&(n / 2).to_string(), (1, n), &long)], Source::Local);
            assert!(previews.table.lock().bytes <= BYTES_MAX);
        }
        assert!(feed.batch().iter().all(|update| update.seq % 2 == 1));
        tokio::time::advance(EXPIRY).await;
        assert_eq!(feed.batch(), []);
        drop(watcher);
        let table = previews.table.lock();
        assert_eq!((table.bytes, table.running, table.rooms.len()), (0, 0, 0));
        assert!(feed.position.texts.is_empty());
    }
}
