//! Which commands each peer's program knows, by its own word.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::AtomicU32;

use axum::http::HeaderValue;
use parking_lot::Mutex;
use uuid::Uuid;

use crate::machine::LEVEL_LOWEST;
use crate::raft::transport::wire::Header;
use crate::types::NodeId;

/// Where a level is announced: `OWN`, or `OWN NODE=LEVEL` with the voter that holds the group back.
/// A node that waits for manual finalization appends [`MANUAL`].
pub(crate) const HEADER: &str = "botmesh-level";
/// Earlier versions ignore this word. As leaders, they raise the version only as far as they support it.
const MANUAL: &str = "manual";

/// The announcement of one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Support {
    pub(crate) level: u32,
    /// Whether the agreed level may rise only when an operator finalizes the upgrade.
    pub(crate) is_manual: bool,
}

/// A voter that holds the group back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lag {
    pub(crate) node: NodeId,
    /// What it knows.
    pub(crate) level: u32,
}

/// What is known of levels. Plain mutexes: held for a map access.
#[derive(Debug)]
pub(crate) struct Levels {
    /// What this node's program knows.
    pub(crate) own: u32,
    /// Whether this node waits for manual finalization.
    pub(crate) is_manual: bool,
    /// What each peer's process said.
    said: Mutex<HashMap<NodeId, (Uuid, Support)>>,
    /// Who holds the group back: this node's own judgement where it leads, else the leader's.
    lag: Mutex<Option<Lag>>,
    /// The agreed level, as far as it was looked up.
    pub(crate) agreed: AtomicU32,
}

/// The level an announcement names.
pub(crate) fn announced(said: &HeaderValue) -> Option<u32> {
    said.to_str().ok()?.split(' ').next()?.parse().ok()
}

/// The voter an announcement names.
fn lag_of(said: &HeaderValue) -> Option<Lag> {
    let (node, level) = said.to_str().ok()?.split(' ').nth(1)?.split_once('=')?;
    Some(Lag { node: node.parse().ok()?, level: level.parse().ok()? })
}

fn support_of(said: &HeaderValue) -> Option<Support> {
    Some(Support { level: announced(said)?, is_manual: said.to_str().ok()?.ends_with(MANUAL) })
}

impl Levels {
    pub(crate) fn new(own: u32) -> Self {
        Self {
            own,
            is_manual: false,
            said: Mutex::default(),
            lag: Mutex::new(None),
            agreed: AtomicU32::new(LEVEL_LOWEST),
        }
    }

    pub(crate) fn manual(self, is_manual: bool) -> Self {
        Self { is_manual, ..self }
    }

    /// What this node says with each message.
    pub(crate) fn announcement(&self) -> HeaderValue {
        let mut text = match self.lag() {
            None if !self.is_manual => return HeaderValue::from(self.own),
            None => self.own.to_string(),
            Some(Lag { node, level }) => format!("{} {node}={level}", self.own),
        };
        if self.is_manual {
            text.extend([" ", MANUAL]);
        }
        HeaderValue::try_from(text).expect("digits and letters are valid in a header")
    }

    /// A process of this peer was met: what another process of it said counts no longer.
    pub(crate) fn met(&self, peer: NodeId, nonce: Uuid) {
        let mut said = self.said.lock();
        if said.get(&peer).is_some_and(|(of, _)| *of != nonce) {
            said.remove(&peer);
        }
    }

    /// A process of this peer sent a message with this announcement, or without one.
    pub(crate) fn heard(&self, peer: NodeId, nonce: Uuid, said: Option<&HeaderValue>) {
        match said.and_then(support_of) {
            Some(support) => drop(self.said.lock().insert(peer, (nonce, support))),
            None => drop(self.said.lock().remove(&peer)),
        }
    }

    /// A leader sent entries or a heartbeat.
    pub(crate) fn led(&self, from: &Header, said: Option<&HeaderValue>) {
        self.heard(from.from, from.nonce, said);
        self.hold_back(said.and_then(lag_of));
    }

    /// What this peer's process said, if anything.
    pub(crate) fn of(&self, peer: NodeId) -> Option<u32> {
        self.said.lock().get(&peer).map(|(_, support)| support.level)
    }

    /// Returns the announcements of these nodes as of one instant, so that a node's level is never used without its
    /// request for manual finalization.
    pub(crate) fn survey(&self, own: NodeId, nodes: impl Iterator<Item = NodeId>) -> Survey {
        let said = self.said.lock();
        let support = |id| {
            if id == own {
                Some(Support { level: self.own, is_manual: self.is_manual })
            } else {
                said.get(&id).map(|(_, support)| *support)
            }
        };
        Survey(nodes.map(|id| (id, support(id))).collect())
    }

    /// Who holds the group back, as far as this node knows.
    pub(crate) fn lag(&self) -> Option<Lag> {
        *self.lag.lock()
    }

    pub(crate) fn hold_back(&self, lag: Option<Lag>) {
        *self.lag.lock() = lag;
    }
}

/// Each node's announcement, if it has sent one.
#[derive(Debug)]
pub(crate) struct Survey(BTreeMap<NodeId, Option<Support>>);

impl Survey {
    pub(crate) fn of(&self, node: NodeId) -> Option<Support> {
        *self.0.get(&node)?
    }

    /// Returns the node with the lowest level.
    pub(crate) fn least(&self) -> Option<Lag> {
        let lag = |(&node, support): (&NodeId, &Option<Support>)| Lag {
            node,
            level: support.map_or(LEVEL_LOWEST, |support| support.level),
        };
        self.0.iter().map(lag).min_by_key(|lag| (lag.level, lag.node))
    }

    /// Returns the highest level that a node supports.
    pub(crate) fn newest(&self) -> u32 {
        self.0.values().flatten().map(|support| support.level).max().unwrap_or(LEVEL_LOWEST)
    }

    /// Returns a node that waits for manual finalization.
    pub(crate) fn manual(&self) -> Option<NodeId> {
        self.0.keys().copied().find(|node| self.of(*node).is_some_and(|support| support.is_manual))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: Uuid = Uuid::from_u128(1);
    const TWO: Uuid = Uuid::from_u128(2);

    fn say(text: &str) -> Option<HeaderValue> {
        Some(HeaderValue::from_str(text).unwrap())
    }

    #[test]
    fn m5_who_has_said_nothing_knows_the_lowest_level() {
        let levels = Levels::new(4);
        let least = || levels.survey(1, [1, 2, 3].into_iter()).least().unwrap();
        assert_eq!(least(), Lag { node: 2, level: LEVEL_LOWEST });
        levels.heard(2, ONE, say("4").as_ref());
        assert_eq!(least(), Lag { node: 3, level: LEVEL_LOWEST });
        levels.heard(3, ONE, say("3").as_ref());
        assert_eq!(least(), Lag { node: 3, level: 3 });
        levels.heard(3, ONE, say("4 9=1").as_ref());
        assert_eq!(least().level, 4);
        for nothing in [None, say("x"), say("")] {
            levels.heard(3, ONE, say("4").as_ref());
            levels.heard(3, ONE, nothing.as_ref());
            assert_eq!(levels.of(3), None, "{nothing:?}");
        }
    }

    #[test]
    fn m5_what_a_process_said_is_not_said_by_the_next() {
        let levels = Levels::new(4);
        levels.heard(2, ONE, say("4").as_ref());
        levels.met(2, ONE);
        assert_eq!(levels.of(2), Some(4));
        levels.met(2, TWO);
        assert_eq!(levels.of(2), None);
    }

    #[test]
    fn m5_an_announcement_names_who_holds_the_group_back() {
        let levels = Levels::new(4);
        assert_eq!(levels.announcement(), "4");
        levels.hold_back(Some(Lag { node: 17, level: 2 }));
        let said = levels.announcement();
        assert_eq!(said, "4 17=2");
        assert_eq!(announced(&said), Some(4));
        assert_eq!(lag_of(&said), Some(Lag { node: 17, level: 2 }));
    }
}
