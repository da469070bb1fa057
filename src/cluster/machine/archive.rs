//! The archive: a chat's sent replies and their ids, packed into a few segments on disk (guarantee T3).
//!
//! Problem: an outbox has a record per reply, and the key and id of each record stay in memory. The ids cannot be
//! dropped, because a conversation's step may run again long after the chat went idle. Idea: once a
//! few replies are sent, they move into [`Segment`]s. Only a segment's key stays in memory. Ids and replies are in
//! separate tables, so checking a new reply for a duplicate reads at most a few kilobytes.
//!
//! Invariants:
//! * [`Outbox::known`] and [`Outbox::first`] describe the records that are not archived. Segments lie below them.
//! * Archiving changes neither which replies are listed nor their numbers, and it forgets no id early.
//! * A segment is deleted whole, so a chat's first segment may begin with replies that are no longer listed.
//! * Segments are merged by size, so a chat has few of them and each byte is rewritten only a few times.
//! * One step moves a limited number of bytes. Chats with more wait in the backlog, as do those of a state from before
//!   [`LEVEL_ARCHIVE`].

use std::sync::Arc;

use super::digest::Digest;
use super::facts::{ChatName, EntryFacts, Outbox, unpack_number};
use super::index::SEARCHED_IDS_MAX;
use super::levels::LEVEL_ARCHIVE;
use super::outbox::IDS_MAX;
use super::paged::{Body, BodyReader, PackedKey, PagedTable};
use super::segment::Segment;
use super::state::Machine;
use super::tables::Tables;

/// Sent replies that are archived together.
const BATCH: u64 = if cfg!(test) { 2 } else { 4 };
/// Limits of a segment. A single larger reply is a segment by itself.
const SEGMENT_ITEMS_MAX: u64 = if cfg!(test) { 5 } else { 512 };
const SEGMENT_BYTES_MAX: usize = 256 << 10;
/// A segment is merged with the next one if it has at most this many bytes, or this many times those of the next.
const MERGED_BYTES: usize = if cfg!(test) { 32 } else { 4 << 10 };
const MERGED_RATIO: usize = 4;
/// The work of one step, in bytes. Each reply counts for [`REPLY_COST`] more than its size.
const STEP_BYTES: usize = if cfg!(test) { 1 << 10 } else { 256 << 10 };
const REPLY_COST: usize = 128;
/// The backlog takes one step in this much machine time, so it cannot starve other commands or outrun save points.
pub(crate) const BACKLOG_STEP_MS: u64 = 25;

impl Outbox {
    /// Whether enough sent replies have gathered to archive them.
    pub(crate) fn is_due_for_archive(&self) -> bool {
        (self.sent + 1).saturating_sub(self.known) >= BATCH
    }

    /// The oldest reply that `keep` allows to be listed, if the numbers have no gap. See [`Tables::listed_from`].
    pub(crate) fn listed_from(&self) -> u64 {
        (self.sent + 1).saturating_sub(u64::from(self.keep))
    }

    fn may_have_segments(&self) -> bool {
        self.known > 1
    }
}

impl<const TAG: u8> PagedTable<Segment<TAG>> {
    /// Returns a chat's segments in order, from the one that contains `from`, each with the number of its first item.
    pub(crate) fn segments(
        &self,
        chat: &Arc<ChatName>,
        from: u64,
    ) -> impl Iterator<Item = (u64, Segment<TAG>, Body)> + use<'_, TAG> {
        let found = (self.len() > 0)
            .then(|| self.suffixes_within(&chat.entry(from), chat.pack(), unpack_number));
        let found = found.into_iter().flatten();
        found.map(|(last, segment, body)| (last + 1 - segment.count, segment, body))
    }

    /// Deletes the segments that lie entirely below `number`.
    fn remove_below(&mut self, chat: &Arc<ChatName>, number: u64) {
        if number <= 1 {
            return;
        }
        let lasts = self.segments(chat, 0).map(|(first, segment, _)| first + segment.count - 1);
        for last in lasts.take_while(|last| *last < number).collect::<Vec<_>>() {
            self.remove(&chat.entry(last));
        }
    }

    fn put(&mut self, chat: &Arc<ChatName>, first: u64, count: u64, items: &[u8]) {
        let key = chat.entry(first + count - 1);
        self.set_with_body(&key, &Segment::of(&key, count, items), items);
    }

    /// Adds consecutive items after a chat's last segment. Returns how many bytes that brought from disk into memory.
    fn append(&mut self, chat: &Arc<ChatName>, first: u64, count: u64, items: Vec<u8>) -> usize {
        let (mut first, mut count, mut items, mut loaded) = (first, count, items, 0);
        let mut reader = BodyReader::default();
        let earlier: Vec<_> = self.segments(chat, 0).collect();
        for (begin, segment, body) in earlier.into_iter().rev() {
            let fits = segment.count + count <= SEGMENT_ITEMS_MAX
                && body.len() + items.len() <= SEGMENT_BYTES_MAX;
            let is_cheap = body.len() <= MERGED_BYTES.max(items.len() * MERGED_RATIO);
            if begin + segment.count != first || !fits || !is_cheap {
                break;
            }
            self.remove(&chat.entry(first - 1));
            loaded += if body.is_on_disk() { body.len() } else { 0 };
            items = [reader.read(&body), &items].concat();
            (first, count) = (begin, segment.count + count);
        }
        self.put(chat, first, count, &items);
        loaded
    }
}

impl Tables {
    /// Returns the number of the oldest reply that `keep` allows to be listed.
    pub(crate) fn listed_from(&self, chat: &Arc<ChatName>, outbox: &Outbox) -> u64 {
        self.count_back(chat, outbox, outbox.sent + 1, u64::from(outbox.keep))
    }

    /// Returns the number of the reply that comes `count` replies before `end`, skipping the gaps that restores left.
    fn count_back(&self, chat: &Arc<ChatName>, outbox: &Outbox, end: u64, count: u64) -> u64 {
        let mut left = count.saturating_sub(end - outbox.known);
        if left == 0 || self.floors.len() == 0 {
            return end.saturating_sub(count);
        }
        let segments: Vec<_> = self.archived_ids.segments(chat, 0).collect();
        for (first, segment, _) in segments.into_iter().rev() {
            if segment.count >= left {
                return first + segment.count - left;
            }
            left -= segment.count;
        }
        0
    }

    /// The chats with replies to archive.
    pub(crate) fn archive_backlog(&self) -> impl Iterator<Item = Arc<ChatName>> + '_ {
        let due = (self.level() >= LEVEL_ARCHIVE)
            .then(|| self.outboxes.matching(Outbox::is_due_for_archive));
        due.into_iter().flatten().map(|(chat, _)| Arc::new(chat))
    }
}

impl Machine {
    /// Whether replies wait to be archived. Log entries drive that work, so a leader proposes empty ones meanwhile.
    pub(crate) fn has_archive_backlog(&self) -> bool {
        !self.index.archive_backlog.is_empty()
    }

    /// Returns how many bytes archiving has brought from disk into memory since the last call. A save point frees them.
    pub(crate) fn take_loaded_bytes(&mut self) -> usize {
        std::mem::take(&mut self.progress.loaded_bytes)
    }

    /// Whether a reply with this id is archived. May read from disk.
    pub(crate) fn has_archived_id(
        &self,
        chat: &Arc<ChatName>,
        outbox: &Outbox,
        id: &Digest,
    ) -> bool {
        let mut reader = BodyReader::default();
        outbox.may_have_segments()
            && self
                .tables
                .archived_ids
                .segments(chat, 0)
                .any(|(_, _, body)| reader.read(&body).as_chunks().0.contains(id))
    }

    /// Starts reading a chat's archived ids in the background, so that the apply of its next reply finds them cached.
    pub(crate) fn read_ahead_ids(&self, chat: ChatName) {
        let segments = self.tables.archived_ids.segments(&Arc::new(chat), 0);
        segments.for_each(|(_, _, body)| body.read_ahead());
    }

    /// Deletes archived replies that are no longer listed, and archives sent ones if enough have gathered. The caller
    /// stores `outbox`. Returns the cost of the step.
    pub(crate) fn archive(&mut self, chat: &Arc<ChatName>, outbox: &mut Outbox) -> usize {
        if self.level() < LEVEL_ARCHIVE {
            return 0;
        }
        if outbox.may_have_segments() {
            let listed_from = self.tables.listed_from(chat, outbox);
            self.tables.archived_replies.remove_below(chat, listed_from);
        }
        let cost = if outbox.is_due_for_archive() { self.archive_replies(chat, outbox) } else { 0 };
        if outbox.is_due_for_archive() {
            self.index.archive_backlog.insert(chat.clone());
        } else {
            self.index.archive_backlog.remove(chat);
        }
        cost
    }

    /// Moves the ids of unlisted replies, and one segment's worth of sent replies with their ids, to the archive.
    pub(super) fn archive_replies(&mut self, chat: &Arc<ChatName>, outbox: &mut Outbox) -> usize {
        let Outbox { known, first, sent, last, .. } = *outbox;
        let (mut replies, mut count, mut reader) = (Vec::new(), 0, BodyReader::default());
        let listed = self.tables.entries.range_within(&chat.entry(first), chat.pack());
        for (_, body) in listed.take((sent + 1 - first).min(SEGMENT_ITEMS_MAX) as usize) {
            if count > 0 && replies.len() + body.len() > SEGMENT_BYTES_MAX {
                break;
            }
            replies.extend_from_slice(reader.read(&body));
            self.progress.loaded_bytes += if body.is_on_disk() { body.len() } else { 0 };
            count += 1;
        }
        let (end, had_index) = (first + count, outbox.ids() > SEARCHED_IDS_MAX);
        let moved = (end - known) as usize;
        let keeps_index = last + 1 - end > SEARCHED_IDS_MAX;
        let wanted = if had_index && !keeps_index { usize::MAX } else { moved };
        let ids: Vec<Digest> = self.tables.known_ids(chat, outbox).take(wanted).collect();
        if had_index {
            ids.iter().for_each(|id| self.index.send_ids.remove(id));
        }
        for number in known..first {
            self.tables.sent_ids.remove(&chat.entry(number));
        }
        for number in first..end {
            self.tables.entries.remove(&chat.entry(number));
        }
        (outbox.known, outbox.first) = (end, end);

        let cost = replies.len() + moved * REPLY_COST;
        let Tables { archived_ids, archived_replies, .. } = &mut self.tables;
        let loaded = &mut self.progress.loaded_bytes;
        let chunks = ids[..moved].chunks(SEGMENT_ITEMS_MAX as usize);
        for (ids, begin) in chunks.zip((known..).step_by(SEGMENT_ITEMS_MAX as usize)) {
            *loaded += archived_ids.append(chat, begin, ids.len() as u64, ids.concat());
        }
        if count > 0 {
            *loaded += archived_replies.append(chat, first, count, replies);
        }
        let remembered = self.tables.count_back(chat, outbox, last + 1, IDS_MAX);
        let remembered = remembered.min(self.tables.listed_from(chat, outbox));
        self.tables.archived_ids.remove_below(chat, remembered);
        cost
    }

    /// Takes one step through the backlog.
    pub(crate) fn sweep_archive_backlog(&mut self) {
        let mut cost = 0;
        while cost < STEP_BYTES
            && let Some(chat) = self.index.archive_backlog.pop_first()
        {
            let mut outbox =
                self.tables.outboxes.get(&chat).expect("a chat to archive must have an outbox");
            cost += self.archive(&chat, &mut outbox);
            self.tables.outboxes.set(&chat, &outbox);
        }
    }

    /// Cuts unlisted replies off the chat's first segment, so that a larger `keep` does not list them again.
    pub(crate) fn cut_unlisted_replies(&mut self, chat: &Arc<ChatName>, outbox: &Outbox) {
        let (from, replies) =
            (self.tables.listed_from(chat, outbox), &mut self.tables.archived_replies);
        let partly_listed = replies.segments(chat, from).next().filter(|(first, ..)| *first < from);
        if let Some((first, segment, body)) = partly_listed {
            let mut reader = BodyReader::default();
            let rest = EntryFacts::skip(reader.read(&body), from - first);
            replies.put(chat, from, first + segment.count - from, rest);
        }
    }

    /// Deletes all that is archived of a chat.
    pub(crate) fn remove_archive(&mut self, chat: &Arc<ChatName>) {
        self.tables.archived_ids.remove_below(chat, u64::MAX);
        self.tables.archived_replies.remove_below(chat, u64::MAX);
        self.index.archive_backlog.remove(chat);
    }

    /// Panics if a segment does not fit its outbox.
    pub(crate) fn check_archive(&self) {
        let (mut id_segments, mut reply_segments) = (0, 0);
        for (chat, outbox) in self.tables.outboxes.iter() {
            let chat = Arc::new(chat);
            let mut next = 0;
            for (first, segment, _) in self.tables.archived_ids.segments(&chat, 0) {
                assert!(first >= next, "{chat:?} has archived an id twice");
                (next, id_segments) = (first + segment.count, id_segments + 1);
            }
            assert!(next <= outbox.known, "{chat:?} has archived an id that is still in memory");
            for (first, segment, _) in self.tables.archived_replies.segments(&chat, 0) {
                let end = first + segment.count;
                assert!(
                    end > self.tables.listed_from(&chat, &outbox),
                    "{chat:?} has a segment that is not listed"
                );
                assert!(
                    end <= outbox.known,
                    "{chat:?} has archived a reply that is still in memory"
                );
                reply_segments += 1;
            }
        }
        assert_eq!(
            id_segments,
            self.tables.archived_ids.len(),
            "every segment must belong to an outbox"
        );
        assert_eq!(
            reply_segments,
            self.tables.archived_replies.len(),
            "every segment must belong to an outbox"
        );
    }
}
