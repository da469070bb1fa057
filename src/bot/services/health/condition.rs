//! The condition that a replica publishes, and the pure rules that compare replicas.
//!
//! Work moves only to a replica that is strictly better for it, and only after the sender has published its own
//! condition. Two replicas therefore never pass work back and forth, and equally sick replicas keep theirs.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::types::Incarnation;

/// How well a replica can run the author's code, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Fitness {
    #[default]
    Fit,
    /// It works, but is draining or is retrying a message alone.
    Occupied,
    /// It keeps crashing, or fails messages that other replicas handle.
    Unreliable,
    Down,
}

/// Replicas of different versions exchange this as JSON, so a new field needs a default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Condition {
    pub(crate) fitness: Fitness,
    pub(crate) is_draining: bool,
    /// Whether each provider can use its platform.
    pub(crate) providers: BTreeMap<String, bool>,
    pub(crate) services_down: BTreeSet<String>,
}

impl Condition {
    pub(crate) fn is_perfect(&self) -> bool {
        self.fitness == Fitness::Fit
            && self.services_down.is_empty()
            && self.providers.values().all(|works| *works)
    }

    fn reaches(&self, provider: &str) -> bool {
        self.providers.get(provider) == Some(&true)
    }
}

/// A message's past, as far as it decides where the message runs next.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Trail {
    /// The number of failed attempts and crashes that `failed_on` accounts for.
    pub(crate) failures: u32,
    pub(crate) failed_on: Vec<Incarnation>,
    /// The service that the message last waited for.
    pub(crate) service: Option<String>,
}

/// This replica's published condition, and those of its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct View {
    pub(crate) own: Condition,
    pub(crate) peers: Vec<(Incarnation, Condition)>,
}

impl View {
    /// Returns the best peers for a message of `provider`, if they are better than the replica `me`.
    pub(crate) fn handlers(
        &self,
        me: Incarnation,
        provider: &str,
        trail: &Trail,
    ) -> Vec<Incarnation> {
        let cost = |session: Incarnation, one: &Condition| {
            let lacks_service =
                trail.service.as_ref().is_some_and(|name| one.services_down.contains(name));
            let failures = trail.failed_on.iter().filter(|other| **other == session).count();
            let is_unable = one.fitness == Fitness::Down || lacks_service;
            if is_unable { (usize::MAX, Fitness::Down) } else { (failures, one.fitness) }
        };
        let peers = self.peers.iter().filter(|(_, peer)| peer.providers.contains_key(provider));
        let costs = peers.map(|(session, peer)| (*session, cost(*session, peer)));
        let best = costs.clone().map(|(_, cost)| cost).min();
        let best = best.filter(|best| *best < cost(me, &self.own));
        costs.filter(|(_, cost)| Some(*cost) == best).map(|(session, _)| session).collect()
    }

    /// Returns a better sender for the replies of a provider that every replica runs.
    pub(crate) fn sender(&self, provider: &str) -> Option<Incarnation> {
        let able = self.peers.iter().filter(|(_, peer)| peer.reaches(provider));
        let (session, best) = able.min_by_key(|(_, peer)| peer.is_draining)?;
        let is_better = !self.own.reaches(provider) || (self.own.is_draining && !best.is_draining);
        is_better.then_some(*session)
    }

    /// Returns `true` if a peer should hold a provider's exclusive connection. The platform matters more than the
    /// handler, because only the holder can send, while any replica can handle.
    pub(crate) fn yields(&self, provider: &str, is_handler_broken: bool) -> bool {
        let peers = self.peers.iter().map(|(_, peer)| peer);
        peers.filter(|peer| peer.reaches(provider) && !peer.is_draining).any(|peer| {
            !self.own.reaches(provider) || (is_handler_broken && peer.fitness < Fitness::Unreliable)
        })
    }

    /// Returns `true` if there are peers, and the handlers of all of them are down.
    pub(crate) fn has_last_handler(&self) -> bool {
        !self.peers.is_empty() && self.peers.iter().all(|(_, peer)| peer.fitness == Fitness::Down)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all_conditions() -> Vec<Condition> {
        let levels = [Fitness::Fit, Fitness::Occupied, Fitness::Unreliable, Fitness::Down];
        let condition = |bits: usize| Condition {
            fitness: levels[bits % 4],
            is_draining: bits & 4 != 0,
            providers: [("p".to_owned(), bits & 8 != 0)].into(),
            services_down: (bits & 16 != 0).then(|| "db".to_owned()).into_iter().collect(),
        };
        (0..32).map(condition).collect()
    }

    #[test]
    fn sn6_two_replicas_never_prefer_each_other() {
        let (a, b) = (Incarnation(1), Incarnation(2));
        for (of_a, of_b) in all_conditions()
            .iter()
            .flat_map(|one| all_conditions().into_iter().map(move |other| (one.clone(), other)))
        {
            let at_a = View { own: of_a.clone(), peers: vec![(b, of_b.clone())] };
            let at_b = View { own: of_b, peers: vec![(a, of_a)] };
            let yields = |view: &View| view.yields("p", view.own.fitness >= Fitness::Unreliable);
            assert!(!yields(&at_a) || !yields(&at_b), "{at_a:?}");
            assert!(at_a.sender("p").and(at_b.sender("p")).is_none(), "{at_a:?}");
            for failed_on in [vec![], vec![a], vec![a, b], vec![b, a, b]] {
                let trail = Trail { failures: 0, failed_on, service: Some("db".to_owned()) };
                let stays = |view: &View, me| view.handlers(me, "p", &trail).is_empty();
                assert!(stays(&at_a, a) || stays(&at_b, b), "{at_a:?} {trail:?}");
            }
        }
    }
}
