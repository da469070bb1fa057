//! How much a bot has had to do within the last hour, and how long each message took.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use serde::Serialize;

use crate::clock::BootInstant;

/// How long a slot is, and how many are kept: an hour.
const SLOT: Duration = Duration::from_secs(10);
const SLOTS_MAX: usize = 360;
/// Two for each doubling of the time, from a microsecond to an hour.
const BUCKETS: usize = 64;

/// Message statistics for a 10-second interval. See [`Bot::activity`](crate::Bot::activity).
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[non_exhaustive]
pub struct ActivitySlot {
    /// The number of seconds since the interval started.
    pub ago_s: u64,
    /// The number of messages handled.
    pub messages: u64,
    /// The median handling time, in milliseconds.
    pub p50_ms: f64,
    /// The 99th percentile of the handling time, in milliseconds.
    pub p99_ms: f64,
}

#[derive(Debug)]
struct Slot {
    number: u64,
    times: [u32; BUCKETS],
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    // Held for an addition.
    slots: Mutex<VecDeque<Slot>>,
}

fn number(at: BootInstant) -> u64 {
    at.saturating_duration_since(BootInstant::from_boot(Duration::ZERO)).as_secs() / SLOT.as_secs()
}

fn bucket(took: Duration) -> usize {
    let us = took.as_micros().max(1) as f64;
    // Rounded down, and no time is that long.
    ((us.log2() * 2.0) as usize).min(BUCKETS - 1)
}

impl Activity {
    /// A message was handled.
    pub(crate) fn handled(&self, now: BootInstant, took: Duration) {
        let (number, mut slots) = (number(now), self.slots.lock());
        if slots.back().is_none_or(|last| last.number < number) {
            if slots.len() == SLOTS_MAX {
                slots.pop_front();
            }
            slots.push_back(Slot { number, times: [0; BUCKETS] });
        }
        if let Some(slot) = slots.back_mut() {
            slot.times[bucket(took)] += 1;
        }
    }

    /// The last hour, the oldest first; without what was idle.
    pub(crate) fn slots(&self, now: BootInstant) -> Vec<ActivitySlot> {
        let number = number(now);
        let slots = self.slots.lock();
        let recent = slots.iter().filter(|slot| number - slot.number < SLOTS_MAX as u64);
        recent.map(|slot| slot.shown(number)).collect()
    }
}

impl Slot {
    fn shown(&self, now: u64) -> ActivitySlot {
        let messages: u64 = self.times.iter().map(|count| u64::from(*count)).sum();
        let quantile = |share: f64| {
            let wanted = (messages as f64 * share).ceil() as u64;
            let mut seen = 0;
            let found = self.times.iter().position(|count| {
                seen += u64::from(*count);
                seen >= wanted
            });
            // The end of the bucket, in ms.
            2_f64.powf((found.unwrap_or_default() + 1) as f64 / 2.0) / 1_000.0
        };
        let ago_s = (now - self.number) * SLOT.as_secs();
        ActivitySlot { ago_s, messages, p50_ms: quantile(0.5), p99_ms: quantile(0.99) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn l2_an_hour_of_work_is_known_by_ten_seconds() {
        let activity = Activity::default();
        let at = |s: u64| BootInstant::from_boot(Duration::from_secs(s));
        for n in 1..=100 {
            activity.handled(at(100), Duration::from_millis(if n == 100 { 900 } else { 3 }));
        }
        activity.handled(at(115), Duration::from_millis(3));
        let slots = activity.slots(at(115));
        assert_eq!(
            slots.iter().map(|slot| (slot.ago_s, slot.messages)).collect::<Vec<_>>(),
            [(10, 100), (0, 1)]
        );
        // A bucket is as wide as half of its beginning.
        assert!(
            (3.0..4.5).contains(&slots[0].p50_ms) && (3.0..4.5).contains(&slots[0].p99_ms),
            "{slots:?}"
        );
        for s in 0..10_000 {
            activity.handled(at(1_000 + s * 10), Duration::from_secs(1));
        }
        assert_eq!(activity.slots(at(1_000 + 99_990)).len(), SLOTS_MAX);
        assert_eq!(activity.slots(at(200_000)), []);
    }
}
