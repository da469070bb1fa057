//! Remembers when messages arrived, to measure the time until their first reply.
//!
//! The journal stores no arrival time, and the clocks of two nodes may differ. The receiving replica therefore
//! measures alone, which works because it normally sends the reply too.
//!
//! The table has a fixed size. A message whose slot is taken is not measured. Evicting the older message instead
//! would drop the slow replies first, and the histogram would look best when the bot is slowest.

use std::hash::BuildHasher;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use foldhash::quality::FixedState;

use crate::types::ChatKey;

const SLOTS: usize = 16_384;
/// Many messages never get a reply. After this time, their slots can be reused.
const RESERVED_FOR: Duration = Duration::from_secs(600);
/// A slot's low bits hold a time in ticks, which wraps after three years. The high bits are part of the message's hash.
const TIME_MASK: u64 = (1 << 40) - 1;
const TICK_MICROS: u64 = 100;
const FREE: u64 = 0;

/// See the module. All times are since boot.
pub(crate) struct ArrivalTimes(Box<[AtomicU64]>);

/// Identifies one entry of [`ArrivalTimes`].
#[derive(Clone, Copy)]
pub(crate) struct Stamp {
    slot: usize,
    entry: u64,
}

impl Stamp {
    fn new(chat: &ChatKey, id: &str, now: Duration) -> Self {
        let hash = FixedState::default().hash_one((&chat.channel, &chat.chat, id));
        let ticks = now.as_micros() as u64 / TICK_MICROS;
        // The top bit distinguishes every entry from a free slot.
        let tag = (hash | (1 << 63)) & !TIME_MASK;
        Self { slot: hash as usize % SLOTS, entry: tag | (ticks & TIME_MASK) }
    }

    /// Returns the time from `entry` to this stamp, or zero if another thread has stored a later time.
    fn since(self, entry: u64) -> Duration {
        let ticks = self.entry.wrapping_sub(entry) & TIME_MASK;
        Duration::from_micros(if ticks > TIME_MASK / 2 { 0 } else { ticks * TICK_MICROS })
    }
}

impl ArrivalTimes {
    pub(crate) fn new() -> Self {
        Self((0..SLOTS).map(|_| AtomicU64::new(FREE)).collect())
    }

    /// Stores a message's arrival time. Returns `None` if its slot is taken.
    pub(crate) fn insert(&self, chat: &ChatKey, id: &str, now: Duration) -> Option<Stamp> {
        let stamp = Stamp::new(chat, id, now);
        let claim = |old| (old == FREE || stamp.since(old) > RESERVED_FOR).then_some(stamp.entry);
        self.0[stamp.slot].fetch_update(Relaxed, Relaxed, claim).ok().map(|_| stamp)
    }

    pub(crate) fn remove(&self, stamp: Stamp) {
        // If this fails, a reply has already freed the slot.
        let _ = self.0[stamp.slot].compare_exchange(stamp.entry, FREE, Relaxed, Relaxed);
    }

    /// Forgets a message and returns the time since its arrival.
    pub(crate) fn take(&self, chat: &ChatKey, id: &str, now: Duration) -> Option<Duration> {
        let stamp = Stamp::new(chat, id, now);
        let free = |old: u64| ((old ^ stamp.entry) & !TIME_MASK == 0).then_some(FREE);
        self.0[stamp.slot].fetch_update(Relaxed, Relaxed, free).ok().map(|old| stamp.since(old))
    }
}
