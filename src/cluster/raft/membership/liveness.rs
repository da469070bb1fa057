//! Who of the members answers, and how many more failures the group stands.
//!
//! Problem: only the leader hears everybody; two followers do not talk to each other. Yet whoever asks any
//! node has to learn that the next failure ends the group. Idea: the leader counts for how long each member
//! has been silent, and says the result in an HTTP header with every message, which older programs pass
//! over. Every node shows what its leader said last.
//!
//! Invariants:
//! * Silence is counted while this node leads and looks: its own pause is nobody's silence.
//! * A member's word that it stops is that of one process. The next one of it has not said so.
//! * That another member answers at an address is believed of one that the group took in later, under the
//!   same name and at the same address.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::http::HeaderValue;
use parking_lot::Mutex;
use uuid::Uuid;

use crate::clock::BootInstant;
use crate::raft::transport::peers::REACHABLE;
use crate::types::NodeId;

/// Where the leader says what the group stands: `FAILURES NODE=SECONDS …`.
pub(crate) const HEADER: &str = "botmesh-failure-tolerance";
/// A look that comes later than this after the last one was held up: what lies between counts for nobody.
pub(super) const PAUSE: Duration = Duration::from_secs(1);
/// For how long another's answer at a member's address counts.
pub(crate) const ANSWERED: Duration = Duration::from_secs(5);

/// What the group stands.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tolerance {
    /// How many more voters may fail before nothing can be decided.
    pub(crate) failures: u64,
    /// The members that do not answer, and for how many seconds.
    pub(crate) gone: BTreeMap<NodeId, u64>,
}

impl Tolerance {
    pub(crate) fn said(&self) -> HeaderValue {
        let gone: String = self.gone.iter().map(|(id, secs)| format!(" {id}={secs}")).collect();
        HeaderValue::try_from(format!("{}{gone}", self.failures))
            .expect("digits are valid in a header")
    }

    fn read(said: &HeaderValue) -> Option<Self> {
        let mut words = said.to_str().ok()?.split(' ');
        let failures = words.next()?.parse().ok()?;
        let gone = words.map(|word| {
            let (id, secs) = word.split_once('=')?;
            Some((id.parse().ok()?, secs.parse().ok()?))
        });
        Some(Self { failures, gone: gone.collect::<Option<_>>()? })
    }
}

/// In words: "stands 0 more failures: n3 has been gone for 40 s".
pub(crate) fn in_words<'a>(failures: u64, gone: impl Iterator<Item = (&'a str, u64)>) -> String {
    let mut text =
        format!("tolerates {failures} more failure{}", if failures == 1 { "" } else { "s" });
    for (index, (name, secs)) in gone.enumerate() {
        text += if index == 0 { ": " } else { ", " };
        text += &unreachable_for(name, secs);
    }
    text
}

pub(super) fn unreachable_for(name: &str, secs: u64) -> String {
    format!("{name} has been unreachable for {}", lasting(secs))
}

/// A time as people say it: nobody wants the seconds of an hour.
fn lasting(secs: u64) -> String {
    match secs {
        0..120 => format!("{secs} s"),
        120..7_200 => format!("{} min", secs / 60),
        7_200..172_800 => format!("{} h", secs / 3_600),
        _ => format!("{} days", secs / 86_400),
    }
}

#[derive(Debug, Default)]
pub(crate) struct Book {
    /// Since when this node leads, and when it looked last.
    pub(crate) leads: Option<(BootInstant, BootInstant)>,
    /// How long each member that does not answer has not.
    pub(crate) silent: BTreeMap<NodeId, Duration>,
    /// Which process said that it stops.
    pub(crate) stops: BTreeMap<NodeId, Uuid>,
    pub(crate) stop_heard: Option<BootInstant>,
    /// Who answered in a member's place, and when.
    pub(crate) instead: BTreeMap<NodeId, (NodeId, BootInstant)>,
    /// What a leader said last: this node, or another.
    pub(crate) tolerance: Option<(Tolerance, BootInstant)>,
    /// What this node says with its messages, where it leads.
    pub(crate) says: Option<HeaderValue>,
}

/// What one node knows of this.
#[derive(Debug, Default)]
pub(crate) struct Liveness {
    // A plain mutex: held for a look or an insertion.
    pub(crate) book: Mutex<Book>,
}

impl Liveness {
    /// A process of this member has said that it stops.
    pub(crate) fn stops(&self, id: NodeId, process: Uuid, now: BootInstant) {
        let mut book = self.book.lock();
        if book.stops.insert(id, process) != Some(process) {
            book.stop_heard = Some(now);
        }
    }

    /// A process of this member was heard: what another one of it said counts no longer.
    pub(crate) fn met(&self, id: NodeId, process: Uuid) {
        let mut book = self.book.lock();
        if book.stops.get(&id).is_some_and(|said| *said != process) {
            book.stops.remove(&id);
        }
    }

    /// Whether this member is about to stop.
    pub(crate) fn is_stopping(&self, id: NodeId) -> bool {
        self.book.lock().stops.contains_key(&id)
    }

    /// Another member answered where this one was asked.
    pub(crate) fn answered_by(&self, id: NodeId, other: NodeId, now: BootInstant) {
        self.book.lock().instead.insert(id, (other, now));
    }

    /// What this node says with a message.
    pub(crate) fn says(&self) -> Option<HeaderValue> {
        self.book.lock().says.clone()
    }

    /// What a leader said.
    pub(crate) fn led(&self, said: Option<&HeaderValue>, now: BootInstant) {
        let mut book = self.book.lock();
        book.says = None;
        // A new leader says nothing before it had the time to hear everybody. The last word gets old.
        if let Some(tolerance) = said.and_then(Tolerance::read) {
            book.tolerance = Some((tolerance, now));
        }
    }

    /// Counts the silence of who is not heard; `false` where this node leads for too short a time to say.
    pub(crate) fn look(
        &self,
        now: BootInstant,
        heard: impl Iterator<Item = (NodeId, bool)>,
    ) -> bool {
        let mut book = self.book.lock();
        let (began, before) = book.leads.unwrap_or((now, now));
        book.leads = Some((began, now));
        if now - began < REACHABLE {
            return false;
        }
        let since = if now - before > PAUSE { Duration::ZERO } else { now - before };
        // It is taken for silent after a while only.
        let before = |id| book.silent.get(&id).copied().unwrap_or(REACHABLE);
        let silent = heard.filter(|(_, heard)| !heard).map(|(id, _)| (id, before(id) + since));
        let silent = silent.collect();
        book.silent = silent;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn k1_what_a_group_stands_is_said_and_read() {
        let all = Tolerance { failures: 1, gone: BTreeMap::new() };
        let less = Tolerance { failures: 0, gone: BTreeMap::from([(3, 40), (17, 2)]) };
        assert_eq!(
            (all.said(), less.said()),
            ("1".parse().unwrap(), "0 3=40 17=2".parse().unwrap())
        );
        for said in [all, less] {
            assert_eq!(Tolerance::read(&said.said()), Some(said));
        }
        for nothing in ["", "x", "1 3", "1 3=x"] {
            assert_eq!(Tolerance::read(&nothing.parse().unwrap()), None, "{nothing:?}");
        }
        assert_eq!(in_words(1, [].into_iter()), "tolerates 1 more failure");
        let words = in_words(0, [("n3", 40), ("n4", 150)].into_iter());
        let expected = "tolerates 0 more failures: n3 has been unreachable for 40 s, n4 has been unreachable for 2 min";
        assert_eq!(words, expected);
    }

    #[test]
    fn k1_silence_counts_while_it_is_looked_for() {
        let liveness = Liveness::default();
        let at = |ms| BootInstant::default() + Duration::from_millis(ms);
        let silent = || liveness.book.lock().silent.get(&2).copied();
        let look = |ms, heard| liveness.look(at(ms), [(2, heard)].into_iter());
        // Who has just come to lead has not had the time to hear anybody.
        assert!(!look(0, false) && !look(1_000, false));
        assert_eq!(silent(), None);
        assert!(look(2_000, true) && look(2_500, false) && look(3_500, false));
        let counted = Some(REACHABLE + Duration::from_millis(1_500));
        assert_eq!(silent(), counted);
        // This node was paused: the others did not fall silent for it.
        look(100_000, false);
        assert_eq!(silent(), counted);
        look(100_100, true);
        assert_eq!(silent(), None);
    }

    #[test]
    fn k1_the_word_of_a_stop_ends_with_its_process() {
        let liveness = Liveness::default();
        let (one, two) = (Uuid::from_u128(1), Uuid::from_u128(2));
        liveness.stops(2, one, BootInstant::default());
        liveness.met(2, one);
        assert!(liveness.is_stopping(2));
        liveness.met(2, two);
        assert!(!liveness.is_stopping(2));
    }
}
