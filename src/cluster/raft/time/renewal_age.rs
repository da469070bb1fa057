//! How old a renewal is when it reaches the leader (lease rule 10).
//!
//! Problem: a renewal that is held up between two nodes, in a socket's buffer or by a link that is cut for a
//! while, extends a lease whose holder is dead by as long as it was held up. Only elapsed time can tell, and
//! the two clocks that run during suspend begin at each machine's own boot. Idea: whoever answers a leader
//! says what its boot clock shows, at every heartbeat; so the leader knows how far that clock is ahead of its
//! own, and how long ago a renewal was asked for that names its instant by it.
//!
//! Invariants:
//! * The least delayed answer counts: an answer that was held up itself says too little. It is believed less
//!   and less, since clocks run apart ([`FADES`]).
//! * So a renewal passes for younger than it is by the way of an answer, never for older. But those of one
//!   batch are as old as the first of them: one that was in time may go with it, and is asked for again.
//! * A process that was started again is another clock. Programs that name no instant are not judged, as before.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use axum::http::HeaderValue;
use parking_lot::Mutex;
use uuid::Uuid;

use crate::clock::{BootInstant, Clock};
use crate::raft::transport::wire::Header;
use crate::types::NodeId;

/// An instant of the sender's boot clock, in ms: of an answer, when it was sent; of a forwarded batch, when
/// the first renewal in it was asked for.
pub(crate) const HEADER: &str = "botmesh-clock";
/// What a lead is worth less after some time: one part in so many. More than clocks may run apart.
const FADES: i64 = 4;

/// How far a peer's clock is ahead of the own one.
#[derive(Clone, Copy, Debug)]
struct Ahead {
    /// The peer's process.
    nonce: Uuid,
    ms: i64,
    /// When it was so, by the own clock.
    at: i64,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct PeerClocks {
    clock: Arc<dyn Clock>,
    /// A plain mutex: held for a map access.
    peers: Mutex<HashMap<NodeId, Ahead>>,
}

fn ms(at: BootInstant) -> i64 {
    i64::try_from((at - BootInstant::default()).as_millis()).unwrap_or(i64::MAX / 4)
}

fn said(value: Option<&HeaderValue>) -> Option<i64> {
    value?.to_str().ok()?.parse().ok().filter(|ms| (0..i64::MAX / 4).contains(ms))
}

impl PeerClocks {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, peers: Mutex::default() }
    }

    /// How this node names an instant.
    pub(crate) fn name(&self, at: BootInstant) -> HeaderValue {
        HeaderValue::from(ms(at))
    }

    /// How this node names this instant.
    pub(crate) fn now(&self) -> HeaderValue {
        self.name(self.clock.now())
    }

    /// A peer answered.
    pub(crate) fn heard(&self, from: &Header, clock: Option<&HeaderValue>) {
        let Some(shown) = said(clock) else { return };
        let now = ms(self.clock.now());
        let found = Ahead { nonce: from.nonce, ms: shown - now, at: now };
        let mut peers = self.peers.lock();
        let known = peers.entry(from.from).or_insert(found);
        let faded = known.ms - (now - known.at).max(0) / FADES;
        if known.nonce != from.nonce || found.ms >= faded {
            *known = found;
        }
    }

    /// How long ago it was what a peer names, at the least; `None` where it is not known.
    pub(crate) fn since(&self, from: &Header, named: Option<&HeaderValue>) -> Option<Duration> {
        let named = said(named)?;
        let known = self.peers.lock().get(&from.from).copied()?;
        if known.nonce != from.nonce {
            return None;
        }
        let now = ms(self.clock.now());
        let at = named - known.ms;
        Some(Duration::from_millis(u64::try_from(now - at).unwrap_or(0)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::ManualClock;

    fn header(nonce: u128) -> Header {
        Header {
            cluster: Uuid::nil(),
            from: 2,
            to: 1,
            boot: 1,
            nonce: Uuid::from_u128(nonce),
            address: String::new(),
            wall_ms: 0,
        }
    }

    /// The leader's clock, and that of a peer which shows something else and runs at another rate.
    struct Pair {
        own: ManualClock,
        clocks: PeerClocks,
        peer: f64,
        rate: f64,
    }

    impl Pair {
        fn new(rate: f64) -> Self {
            let own = ManualClock::new();
            Self { clocks: PeerClocks::new(Arc::new(own.clone())), own, peer: 7_000_000.0, rate }
        }

        fn pass(&mut self, ms: u64) {
            self.own.advance(Duration::from_millis(ms));
            self.peer += ms as f64 * self.rate;
        }

        fn shows(&self) -> HeaderValue {
            HeaderValue::from(self.peer as u64)
        }

        /// The age of what the peer asked for at an instant of its own, which arrives now.
        fn age(&self, asked: &HeaderValue) -> u64 {
            self.clocks.since(&header(1), Some(asked)).unwrap().as_millis() as u64
        }
    }

    #[test]
    fn e3_a_renewal_that_was_held_up_on_its_way_is_known_by_its_age() {
        for rate in [0.9, 1.0, 1.1] {
            let mut pair = Pair::new(rate);
            for _ in 0..1_000 {
                pair.clocks.heard(&header(1), Some(&pair.shows()));
                pair.pass(50);
            }
            let asked = pair.shows();
            assert!(pair.age(&asked) <= 60, "at rate {rate} it is young as it comes");
            // The link is cut; an answer from before arrives first, and then the renewal.
            pair.pass(9_000);
            pair.clocks.heard(&header(1), Some(&asked));
            let age = pair.age(&asked);
            assert!((6_000..=10_000).contains(&age), "at rate {rate} it passes for {age} ms");
        }
    }

    #[test]
    fn a_process_that_was_started_again_is_another_clock() {
        let mut pair = Pair::new(1.0);
        pair.clocks.heard(&header(1), Some(&pair.shows()));
        // Its machine was started again too: its clock shows little.
        pair.peer = 100.0;
        assert_eq!(pair.clocks.since(&header(2), Some(&pair.shows())), None);
        pair.clocks.heard(&header(2), Some(&pair.shows()));
        let asked = pair.shows();
        pair.pass(300);
        assert_eq!(pair.clocks.since(&header(2), Some(&asked)), Some(Duration::from_millis(300)));
    }

    #[test]
    fn who_names_no_instant_is_not_judged() {
        let pair = Pair::new(1.0);
        pair.clocks.heard(&header(1), None);
        assert_eq!(pair.clocks.since(&header(1), Some(&pair.shows())), None);
        pair.clocks.heard(&header(1), Some(&pair.shows()));
        for odd in ["", "-5", "soon", "99999999999999999999999"] {
            let odd = HeaderValue::from_static(odd);
            assert_eq!(pair.clocks.since(&header(1), Some(&odd)), None);
        }
    }
}
