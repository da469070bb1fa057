//! A node's limits on incoming messages and new identities (guarantees PL1, PL2). Each node counts in its own memory.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, Hash, RandomState};
use std::net::IpAddr;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::WebhookRequest;
use super::proxies::TrustedProxies;
use crate::types::{KIND_STOP, Message};

/// The value of a blocked user's access row.
pub(crate) const BLOCKED: &[u8] = b"blocked";
/// Idle keys are removed when there are at least this many keys.
const SWEEP_MIN: usize = 1_024;
const WARN_EVERY: Duration = Duration::from_secs(10);

/// The limits that a node applies to its bot.
pub struct PublicLimits {
    pub(crate) page_channel: &'static str,
    pub(crate) page_messages: Option<Window>,
    pub(crate) other_messages: Option<Window>,
    pub(crate) identities: Option<(Window, TrustedProxies)>,
    /// Whether the bot has a reply for blocked users, so that it needs their messages.
    pub(crate) answers_blocked: bool,
    /// Returns whether the disk has space for uploads. It blocks.
    pub(crate) has_space: std::sync::Arc<dyn Fn() -> bool + Send + Sync>,
}

impl PublicLimits {
    /// Counts a message, unless its id is already counted. The error is the time until its chat may send again.
    pub(crate) fn count(&self, message: &Message) -> Result<(), Duration> {
        let Message { chat, id, kind, .. } = message;
        let window = if chat.channel == self.page_channel {
            &self.page_messages
        } else {
            &self.other_messages
        };
        let Some(window) = window else { return Ok(()) };
        // A user who has reached the limit can still stop an answer.
        window.count((chat, *kind == KIND_STOP), id).inspect_err(|_| {
            if let Some(times) = window.warning.is_due() {
                tracing::warn!(
                    %chat, times,
                    "rejected or dropped messages over `chat_rate_limit`; raise the limit, or use \
                     `chat block`"
                );
            }
        })
    }

    /// Counts a request for a new identity. The error is the time until its address may get one.
    pub(crate) fn count_identity(
        &self,
        peer: IpAddr,
        request: &WebhookRequest,
    ) -> Result<(), Duration> {
        let Some((window, proxies)) = &self.identities else { return Ok(()) };
        let Some(client) = proxies.client(peer, request) else { return Ok(()) };
        window.count(client, crate::env::uuid()).inspect_err(|_| {
            if let Some(times) = window.warning.is_due() {
                tracing::warn!(
                    %client, times,
                    "rejected new identities over `webchat_identity_limit`; if this address is \
                     your proxy, add it to `trusted_proxies`"
                );
            }
        })
    }
}

/// Allows each key at most `max` distinct events in any `period`.
pub(crate) struct Window {
    max: usize,
    period: Duration,
    hasher: RandomState,
    events: Mutex<Events>,
    warning: Warning,
}

#[derive(Default)]
struct Events {
    /// The ids and times of each key's events, oldest first. Keys and ids are hashed, because senders choose their size.
    by_key: HashMap<u64, VecDeque<(u64, Instant)>>,
    sweep_at: usize,
}

impl Window {
    pub(crate) fn new((max, period): (usize, Duration)) -> Self {
        let (hasher, events, warning) = Default::default();
        Self { max, period, hasher, events, warning }
    }

    fn count(&self, key: impl Hash, id: impl Hash) -> Result<(), Duration> {
        let (key, id) = (self.hasher.hash_one(key), self.hasher.hash_one(id));
        let Events { by_key, sweep_at } = &mut *self.events.lock();
        let now = Instant::now();
        let is_recent = |(_, at): &(u64, Instant)| now - *at < self.period;
        if by_key.len() >= *sweep_at {
            by_key.retain(|_, events| events.back().is_some_and(is_recent));
            *sweep_at = SWEEP_MIN.max(by_key.len() * 2);
        }
        let events = by_key.entry(key).or_default();
        // A repeated event is renewed, so a message that passes one check also passes the next.
        events.retain(|event| is_recent(event) && event.0 != id);
        if let Some((_, oldest)) = events.front().filter(|_| events.len() >= self.max) {
            return Err(*oldest + self.period - now);
        }
        events.push_back((id, now));
        Ok(())
    }
}

/// Keeps a flood of requests from flooding the log.
#[derive(Debug, Default)]
pub(crate) struct Warning(Mutex<(Option<Instant>, u64)>);

impl Warning {
    /// Counts an occurrence. If a warning is due, returns the number of occurrences since the last one.
    pub(crate) fn is_due(&self) -> Option<u64> {
        let (logged, times) = &mut *self.0.lock();
        *times += 1;
        logged.is_none_or(|at| at.elapsed() >= WARN_EVERY).then(|| {
            *logged = Some(Instant::now());
            std::mem::take(times)
        })
    }
}
