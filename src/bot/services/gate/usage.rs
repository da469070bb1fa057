//! Counts the messages that were sent under one [`Rate`], and computes when the next one may go.
//!
//! A sender that uses up a limit at once must then stay silent for the rest of the period. The schedules here avoid
//! that silence, and never exceed the limit.

use std::collections::VecDeque;
use std::time::Duration;

use crate::clock::BootInstant;
use crate::provider::Rate;

/// How far background messages may run ahead of an even schedule. A reply waits about this long at most.
const AHEAD_MAX: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(super) struct Usage {
    /// The sends of the last period. Empty for a rate with a burst.
    sent: VecDeque<BootInstant>,
    /// When the next message would be due if all messages were spaced evenly.
    even: BootInstant,
    /// When the latest burst leaves the period.
    burst_ends: BootInstant,
}

fn interval(rate: Rate) -> Duration {
    rate.per / rate.most
}

impl Usage {
    /// Returns the earliest instant that the limit allows.
    pub(super) fn allowed_at(&self, rate: Rate) -> BootInstant {
        match rate.burst {
            Some(burst) => self.even.saturating_sub(interval(rate).saturating_mul(burst - 1)),
            None => {
                let oldest = self.sent.len().checked_sub(rate.most as usize);
                oldest.map_or_else(BootInstant::default, |oldest| self.sent[oldest] + rate.per)
            }
        }
    }

    /// Returns the next instant of an even schedule, which leaves a free slot every few moments.
    pub(super) fn evenly_at(&self, rate: Rate) -> BootInstant {
        self.allowed_at(rate).max(self.even.saturating_sub(AHEAD_MAX))
    }

    /// Returns the next instant of a schedule that allows half of the limit at once and spreads the rest over the
    /// period.
    pub(super) fn spread_at(&self, rate: Rate, now: BootInstant) -> BootInstant {
        let burst = rate.most.div_ceil(2);
        let recent = self.sent.len() - self.sent.partition_point(|at| *at + rate.per <= now);
        let Some(last) = self.sent.back().filter(|_| recent >= burst as usize) else {
            return self.allowed_at(rate);
        };
        let slots = if *last < self.burst_ends { rate.most - burst + 1 } else { rate.most };
        self.allowed_at(rate).max(*last + rate.per / slots)
    }

    /// Counts a message. `planned` is when it should have gone, so that a late timer does not lower the rate.
    pub(super) fn record(&mut self, rate: Rate, now: BootInstant, planned: BootInstant) {
        if rate.burst.is_some() {
            self.even = self.even.max(now) + interval(rate);
            return;
        }
        self.even = self.even.max(planned) + interval(rate);
        if self.sent.back().is_some_and(|last| now < *last + interval(rate)) {
            self.burst_ends = now + rate.per;
        }
        while self.sent.front().is_some_and(|at| *at + rate.per <= now) {
            self.sent.pop_front();
        }
        self.sent.push_back(now);
    }

    /// Returns whether the past sends no longer affect the next one.
    pub(super) fn is_expired(&self, rate: Rate, now: BootInstant) -> bool {
        self.even <= now && self.sent.back().is_none_or(|last| *last + rate.per <= now)
    }
}
