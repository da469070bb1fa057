//! The messages that wait for one account's rate limits, and the order in which they go.
//!
//! A slot is assigned only when it is due, never in advance, so a reply can overtake any number of reminders. A message
//! that is held back by a narrower limit, such as its recipient's, is *parked* there and uses no slot of the account.
//!
//! The queue reads no clock and starts no task. Each operation takes logarithmic time, amortized.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use tokio::sync::Notify;

use super::lanes::{Head, Lanes};
use super::usage::Usage;
use crate::clock::BootInstant;
use crate::provider::{Priority, Rate};

/// The number of limits that are stored before expired ones are first removed.
const SWEEP_MIN: usize = 4_096;

/// The part of an account's messages that a narrower limit applies to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Subset {
    Recipient(String),
    AudioAndVideo,
}

#[derive(Debug, Default)]
struct Limit {
    rate: Option<Rate>,
    usage: Usage,
    paused_until: BootInstant,
    /// The number of waiting messages that this limit applies to.
    waiting: usize,
    parked: Lanes,
    /// This limit's entry in [`Queue::timers`].
    timer: Option<BootInstant>,
}

impl Limit {
    fn free_at(&self, now: BootInstant) -> BootInstant {
        let by_rate = self.rate.map(|rate| self.usage.spread_at(rate, now));
        by_rate.unwrap_or_default().max(self.paused_until)
    }

    fn is_expired(&self, now: BootInstant) -> bool {
        let is_unused = self.rate.is_none_or(|rate| self.usage.is_expired(rate, now));
        is_unused && self.waiting == 0 && self.paused_until <= now
    }
}

#[derive(Debug)]
struct Waiter {
    priority: Priority,
    subsets: Vec<Subset>,
    /// The limit that the message is parked at. If `None`, the message is in [`Queue::ready`].
    parked_at: Option<Subset>,
    wake: Arc<Notify>,
}

#[derive(Debug, Default)]
pub(super) struct Queue {
    /// This replica's share of the account's rate.
    pub(super) rate: Option<Rate>,
    /// The maximum number of background messages in flight.
    pub(super) background_max: usize,
    pub(super) paused_until: BootInstant,
    usage: Usage,
    last_id: u64,
    waiters: HashMap<u64, Waiter>,
    ready: Lanes,
    /// The messages that were given a slot and have not ended, with the time of the slot.
    granted: HashMap<u64, (Priority, BootInstant)>,
    background: usize,
    limits: HashMap<Subset, Limit>,
    sweep_at: usize,
    /// When to check the limits that have parked messages.
    timers: BTreeSet<(BootInstant, Subset)>,
    due: Option<BootInstant>,
}

impl Queue {
    /// Adds a message and returns its id. `wake` is notified when the message gets a slot.
    pub(super) fn push(
        &mut self,
        priority: Priority,
        limits: Vec<(Subset, Option<Rate>)>,
        wake: Arc<Notify>,
        now: BootInstant,
    ) -> u64 {
        if self.limits.len() >= self.sweep_at.max(SWEEP_MIN) {
            self.limits.retain(|_, limit| !limit.is_expired(now));
            self.sweep_at = 2 * self.limits.len();
        }
        let mut subsets = Vec::with_capacity(limits.len());
        for (subset, rate) in limits {
            let limit = self.limits.entry(subset.clone()).or_default();
            limit.rate = rate;
            limit.waiting += 1;
            subsets.push(subset);
        }
        self.last_id += 1;
        self.waiters.insert(self.last_id, Waiter { priority, subsets, parked_at: None, wake });
        self.ready.insert(priority, self.last_id);
        self.last_id
    }

    /// Raises the priority of a waiting message.
    pub(super) fn promote(&mut self, id: u64, priority: Priority) {
        let Some(waiter) = self.waiters.get_mut(&id).filter(|waiter| priority < waiter.priority)
        else {
            return;
        };
        let limit = waiter.parked_at.as_ref().and_then(|subset| self.limits.get_mut(subset));
        let lanes = limit.map_or(&mut self.ready, |limit| &mut limit.parked);
        lanes.remove(waiter.priority, id);
        lanes.insert(priority, id);
        waiter.priority = priority;
    }

    /// Returns when a message got its slot, or `None` if it is still waiting.
    pub(super) fn granted_at(&self, id: u64) -> Option<BootInstant> {
        self.granted.get(&id).map(|(_, at)| *at)
    }

    /// Removes a message that was sent or canceled.
    pub(super) fn remove(&mut self, id: u64) {
        match self.granted.remove(&id) {
            Some((Priority::Reply, _)) => {}
            Some(_) => self.background -= 1,
            None => drop(self.take_waiter(id)),
        }
    }

    pub(super) fn pause_recipient(&mut self, recipient: &str, until: BootInstant) {
        let limit = self.limits.entry(Subset::Recipient(recipient.to_owned())).or_default();
        limit.paused_until = limit.paused_until.max(until);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    /// Returns when [`Queue::advance`] must be called next, unless the queue changes earlier.
    pub(super) fn due(&self) -> Option<BootInstant> {
        self.due
    }

    /// Assigns all slots that are due.
    pub(super) fn advance(&mut self, now: BootInstant) {
        let planned = self.due.map_or(now, |due| due.min(now));
        loop {
            self.unpark(now);
            let may_go = |head: &Head| self.slot_for(head).is_some_and(|at| at <= now);
            let Some(head) = self.ready.next(may_go) else { break };
            match self.blocking_limit(head.id, now) {
                Some(subset) => self.park(head, subset),
                None => self.grant(head, now, planned),
            }
        }
        let slots = self.ready.heads().filter_map(|head| self.slot_for(&head));
        self.due = slots.chain(self.timers.first().map(|(at, _)| *at)).min();
    }

    /// Returns when the account has a slot for this message, or `None` if another send must end first.
    fn slot_for(&self, head: &Head) -> Option<BootInstant> {
        let is_background = head.priority != Priority::Reply;
        if is_background && self.background >= self.background_max {
            return None;
        }
        let by_rate = self.rate.map(|rate| {
            if is_background && !head.is_overdue {
                self.usage.evenly_at(rate)
            } else {
                self.usage.allowed_at(rate)
            }
        });
        Some(by_rate.unwrap_or_default().max(self.paused_until))
    }

    fn blocking_limit(&self, id: u64, now: BootInstant) -> Option<Subset> {
        let blocks =
            |subset: &&Subset| self.limits.get(subset).is_some_and(|l| l.free_at(now) > now);
        self.waiters.get(&id)?.subsets.iter().find(blocks).cloned()
    }

    fn grant(&mut self, head: Head, now: BootInstant, planned: BootInstant) {
        let Some(waiter) = self.take_waiter(head.id) else { return };
        self.ready.served(head.priority);
        if let Some(rate) = self.rate {
            self.usage.record(rate, now, planned);
        }
        for subset in &waiter.subsets {
            if let Some(Limit { rate: Some(rate), usage, .. }) = self.limits.get_mut(subset) {
                usage.record(*rate, now, now);
            }
        }
        self.background += usize::from(head.priority != Priority::Reply);
        self.granted.insert(head.id, (head.priority, now));
        waiter.wake.notify_one();
    }

    fn take_waiter(&mut self, id: u64) -> Option<Waiter> {
        let waiter = self.waiters.remove(&id)?;
        self.ready.remove(waiter.priority, id);
        for subset in &waiter.subsets {
            if let Some(limit) = self.limits.get_mut(subset) {
                limit.waiting -= 1;
                limit.parked.remove(waiter.priority, id);
            }
            self.check_at(subset, BootInstant::default());
        }
        Some(waiter)
    }

    fn park(&mut self, head: Head, subset: Subset) {
        self.ready.remove(head.priority, head.id);
        if let Some(limit) = self.limits.get_mut(&subset) {
            limit.parked.insert(head.priority, head.id);
        }
        let Some(waiter) = self.waiters.get_mut(&head.id) else { return };
        waiter.parked_at = Some(subset);
        // The message's other limit may have released it, and can now release its next message.
        for subset in waiter.subsets.clone() {
            self.check_at(&subset, BootInstant::default());
        }
    }

    /// Releases one message from each limit that has a free slot. The limit is checked again when that message leaves
    /// [`Queue::ready`].
    fn unpark(&mut self, now: BootInstant) {
        while self.timers.first().is_some_and(|(at, _)| *at <= now) {
            let Some((_, subset)) = self.timers.pop_first() else { return };
            let Some(limit) = self.limits.get_mut(&subset) else { continue };
            limit.timer = None;
            let free_at = limit.free_at(now);
            if free_at > now {
                self.check_at(&subset, free_at);
            } else if let Some(head) = limit.parked.next(|_| true) {
                limit.parked.remove(head.priority, head.id);
                limit.parked.served(head.priority);
                self.ready.insert(head.priority, head.id);
                self.waiters.entry(head.id).and_modify(|waiter| waiter.parked_at = None);
            }
        }
    }

    /// Sets the timer of a limit that has parked messages and no timer.
    fn check_at(&mut self, subset: &Subset, at: BootInstant) {
        if let Some(limit) = self.limits.get_mut(subset)
            && limit.timer.is_none()
            && !limit.parked.is_empty()
        {
            limit.timer = Some(at);
            self.timers.insert((at, subset.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// A queue that is quadratic, or that loses a parked message, does not finish this test.
    #[test]
    fn z2_a_long_queue_drains_at_the_full_rate_under_all_limits() {
        const COUNT: u64 = 10_000;
        let rate = Some(Rate::per_second(100));
        let mut queue = Queue { rate, background_max: usize::MAX, ..Queue::default() };
        let (mut now, wake) = (BootInstant::default(), Arc::new(Notify::new()));
        for n in 0..COUNT {
            let recipient = Subset::Recipient((n / 2).to_string());
            let mut limits = vec![(recipient, Some(Rate::per_second(1)))];
            limits.extend(
                (n % 20 < 1).then_some((Subset::AudioAndVideo, Some(Rate::per_second(10)))),
            );
            let id = queue.push(Priority::Bulk, limits, wake.clone(), now);
            queue.advance(now);
            if n % 1_000 == 999 {
                queue.remove(id);
            }
        }
        while let Some(due) = queue.due() {
            now = now.max(due);
            queue.advance(now);
        }
        assert!(queue.is_empty());
        let seconds = (now - BootInstant::default()).as_secs();
        assert!((COUNT / 101..COUNT / 98).contains(&seconds), "{seconds} s");
        // Limits that have expired are removed.
        queue.sweep_at = 0;
        queue.push(Priority::Reply, Vec::new(), wake, now + Duration::from_secs(2));
        assert!(queue.limits.is_empty());
    }
}
