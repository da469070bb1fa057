//! The counters and histograms of a replica's work (guarantees MT1 to MT3).
//!
//! Only the replica that does a piece of work counts it, so the values of all replicas add up. Every label has a fixed
//! set of values and every series exists from the start, so recording a value allocates nothing.

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::Histogram;
use smallvec::SmallVec;

use super::arrival_times::{ArrivalTimes, Stamp};
use crate::clock::BootInstant;
use crate::provider::{Closed, Delivered, SendError};
use crate::types::{ChatKey, Message};

/// The upper bounds of all histograms, in seconds.
const BUCKETS: [f64; 15] =
    [0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 300.0];

/// An enum whose variants are the values of a label.
pub(crate) trait Label: Copy {
    const VALUES: &[&str];

    fn index(self) -> usize;
}

macro_rules! label {
    ($(#[$doc:meta])* $name:ident { $($variant:ident = $value:literal,)+ }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum $name { $($variant,)+ }

        impl Label for $name {
            const VALUES: &[&str] = &[$($value,)+];

            fn index(self) -> usize {
                self as usize
            }
        }
    };
}

label! {
    /// How one attempt of a handler or step ended.
    RunOutcome {
        Ok = "ok",
        Error = "error",
        Timeout = "timeout",
        Postponed = "postponed",
        Interrupted = "interrupted",
    }
}

label! {
    /// How a recorded call ended.
    CallOutcome {
        Ok = "ok",
        Error = "error",
        Canceled = "canceled",
        Replayed = "replayed",
    }
}

label! {
    /// Why a call to a platform failed.
    PlatformError {
        Unauthorized = "unauthorized",
        RateLimited = "rate_limited",
        Rejected = "rejected",
        WindowClosed = "window_closed",
        Unavailable = "unavailable",
        UnknownOutcome = "unknown_outcome",
        Disconnected = "disconnected",
    }
}

label! {
    /// The work that a timer started.
    TimerKind {
        Conversation = "conversation",
        Reminder = "reminder",
        Job = "job",
    }
}

/// One counter for each value of the label `L`.
pub(crate) struct Counters<L>(Box<[Counter]>, PhantomData<L>);

impl<L: Label> Counters<L> {
    fn new() -> Self {
        Self(L::VALUES.iter().map(|_| Counter::default()).collect(), PhantomData)
    }

    pub(crate) fn inc(&self, label: L) {
        self.0[label.index()].inc();
    }

    /// Returns each label value with its count.
    pub(crate) fn values(&self) -> impl Iterator<Item = (&'static str, u64)> {
        L::VALUES.iter().copied().zip(self.0.iter().map(Counter::get))
    }
}

/// The metrics of one provider.
pub(crate) struct ProviderMetrics {
    pub(crate) received: Counter,
    pub(crate) sent: Counter,
    pub(crate) throttled: Counter,
    pub(crate) errors: Counters<PlatformError>,
    pub(crate) runs: Counters<RunOutcome>,
    pub(crate) run_seconds: Histogram,
    pub(crate) reply_seconds: Histogram,
    /// The latest end of a wait that the platform has demanded, in milliseconds since boot.
    limited_until_ms: AtomicU64,
}

impl ProviderMetrics {
    fn new() -> Self {
        Self {
            received: Counter::default(),
            sent: Counter::default(),
            throttled: Counter::default(),
            errors: Counters::new(),
            runs: Counters::new(),
            run_seconds: Histogram::new(BUCKETS),
            reply_seconds: Histogram::new(BUCKETS),
            limited_until_ms: AtomicU64::new(0),
        }
    }

    /// Returns the remainder of the longest wait that the platform has demanded.
    pub(crate) fn rate_limit_wait(&self, now: BootInstant) -> Duration {
        Duration::from_millis(self.limited_until_ms.load(Relaxed)).saturating_sub(since_boot(now))
    }
}

/// The metrics of recorded calls.
pub(crate) struct CallMetrics {
    pub(crate) outcomes: Counters<CallOutcome>,
    pub(crate) call_seconds: Histogram,
    pub(crate) stream_seconds: Histogram,
}

impl CallMetrics {
    pub(crate) fn new() -> Self {
        let (call_seconds, stream_seconds) = (Histogram::new(BUCKETS), Histogram::new(BUCKETS));
        Self { outcomes: Counters::new(), call_seconds, stream_seconds }
    }
}

/// See the module. A provider id that the bot does not have is ignored.
pub(crate) struct WorkMetrics {
    pub(crate) providers: BTreeMap<String, ProviderMetrics>,
    pub(crate) timers: Counters<TimerKind>,
    arrivals: ArrivalTimes,
}

impl WorkMetrics {
    pub(crate) fn new<'a>(providers: impl Iterator<Item = &'a String>) -> Self {
        let providers = providers.map(|id| (id.clone(), ProviderMetrics::new())).collect();
        Self { providers, timers: Counters::new(), arrivals: ArrivalTimes::new() }
    }

    /// Notes the arrival of messages. Call this before admitting them, because a reply can overtake that call.
    pub(crate) fn arriving(&self, messages: &[Message], now: BootInstant) -> Arriving<'_> {
        let note = |message: &Message| {
            let stamp = self.arrivals.insert(&message.chat, &message.id, since_boot(now));
            (self.providers.get(&message.chat.channel), stamp)
        };
        Arriving { arrivals: &self.arrivals, messages: messages.iter().map(note).collect() }
    }

    /// Counts one attempt of a handler or step.
    pub(crate) fn ran(&self, provider: &str, outcome: RunOutcome, took: Duration) {
        let Some(metrics) = self.providers.get(provider) else { return };
        metrics.runs.inc(outcome);
        // A postponed attempt fails at once, which would make an outage look like a fast handler.
        if outcome != RunOutcome::Postponed {
            metrics.run_seconds.observe(took.as_secs_f64());
        }
    }

    /// Counts delivered replies to the message `in_reply_to`.
    pub(crate) fn replied(&self, chat: &ChatKey, in_reply_to: &str, count: u64, now: BootInstant) {
        let Some(metrics) = self.providers.get(&chat.channel) else { return };
        metrics.sent.inc_by(count);
        if let Some(took) = self.arrivals.take(chat, in_reply_to, since_boot(now)) {
            metrics.reply_seconds.observe(took.as_secs_f64());
        }
    }

    /// Counts a send that has to wait for its slot at a rate limiter.
    pub(crate) fn throttled(&self, provider: &str) {
        if let Some(metrics) = self.providers.get(provider) {
            metrics.throttled.inc();
        }
    }

    pub(crate) fn send_failed(&self, provider: &str, error: &SendError, now: BootInstant) {
        let Some(metrics) = self.providers.get(provider) else { return };
        metrics.errors.inc(match error {
            SendError::RateLimited { retry_after } => {
                let until = since_boot(now).saturating_add(*retry_after).as_millis();
                metrics.limited_until_ms.fetch_max(until.try_into().unwrap_or(u64::MAX), Relaxed);
                PlatformError::RateLimited
            }
            SendError::Misconfigured { .. } => PlatformError::Unauthorized,
            SendError::Refused { .. } => PlatformError::Rejected,
            SendError::WindowClosed { .. } => PlatformError::WindowClosed,
            SendError::Transport { .. } => PlatformError::Unavailable,
            SendError::OutcomeUnknown { .. } => PlatformError::UnknownOutcome,
            // The platform was not called.
            SendError::ProviderNotLeader { .. } => return,
        });
    }

    /// Counts a connection that ended although the bot did not close it.
    pub(crate) fn connection_ended(&self, provider: &str, closed: &Closed) {
        let Some(metrics) = self.providers.get(provider) else { return };
        metrics.errors.inc(match closed {
            Closed::Unlinked | Closed::Refused(_) => PlatformError::Unauthorized,
            _ => PlatformError::Disconnected,
        });
    }
}

/// Messages that are being admitted. Dropping it forgets the arrival times of those that were not.
pub(crate) struct Arriving<'a> {
    arrivals: &'a ArrivalTimes,
    messages: SmallVec<[(Option<&'a ProviderMetrics>, Option<Stamp>); 2]>,
}

impl Arriving<'_> {
    /// Counts the messages that are not duplicates.
    pub(crate) fn admitted(mut self, results: &[Delivered]) {
        for ((metrics, stamp), result) in self.messages.iter_mut().zip(results) {
            if let Some(metrics) = metrics.filter(|_| !result.duplicate) {
                metrics.received.inc();
                *stamp = None;
            }
        }
    }
}

impl Drop for Arriving<'_> {
    fn drop(&mut self) {
        for stamp in self.messages.iter().filter_map(|(_, stamp)| *stamp) {
            self.arrivals.remove(stamp);
        }
    }
}

fn since_boot(now: BootInstant) -> Duration {
    now.saturating_duration_since(BootInstant::from_boot(Duration::ZERO))
}
