//! Publishes this replica's condition, and decides from its peers' conditions where its replies and connections go.
//!
//! A healthy replica publishes once per session. Only a replica with a problem watches its peers.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::condition::{Condition, Fitness, View};
use crate::bot::services::{Phase, Services};
use crate::coordinator::peers::Peers;
use crate::machine::Heir;

const POLL: Duration = Duration::from_millis(250);
const POLL_WITHOUT_PEERS: Duration = Duration::from_secs(1);
/// A handler that recovers sooner, as it does in a restart, costs the replica no connection.
const YIELD_AFTER: Duration = Duration::from_secs(3);

impl Services {
    fn condition(&self) -> Condition {
        let (health, now, is_draining) = (&self.health, self.clock.now(), self.drain.is_on());
        let fitness = match health.handler_fault(now) {
            Some((fitness, _)) => fitness,
            None if is_draining || *health.is_quarantined.borrow() => Fitness::Occupied,
            None => Fitness::Fit,
        };
        let works = |id: &String| !health.cannot_reach(id) && !health.resting.lock().contains(id);
        let providers = self.providers.keys().map(|id| (id.clone(), works(id))).collect();
        let services_down = health.outcomes.lock().services_down(now).into_keys().collect();
        Condition { fitness, is_draining, providers, services_down }
    }

    /// Returns `true` if this bot can move work to other replicas once the cluster supports that.
    pub(crate) fn can_move_work(&self) -> bool {
        self.coordinated && self.mode.is_journaled() && self.coordinator.takeover().is_some()
    }

    /// Publishes this replica's condition if it has changed, and reads the peers'. Returns `None` if it is not published.
    pub(crate) async fn exchange_conditions(&self) -> Option<Arc<View>> {
        let peers = Peers::of(&*self.coordinator).filter(|_| self.can_move_work())?;
        let own = {
            let (count, published) = &mut *self.health.published.lock().await;
            let own = (peers.me, self.condition());
            if published.as_ref() != Some(&own) {
                // The outcome is unknown if this future is dropped.
                (*count, *published) = (*count + 1, None);
                self.health.changed.notify_one();
                peers.publish(*count, serde_json::json!(own.1).to_string()).await.then_some(())?;
            }
            published.insert(own).1.clone()
        };
        let peers = peers.conditions().await.into_iter();
        let peers =
            peers.filter_map(|(peer, text)| Some((peer, serde_json::from_str(&text).ok()?)));
        Some(Arc::new(View { own, peers: peers.collect() }))
    }

    /// Probes one provider now.
    pub(crate) async fn probe(&self, id: &str) {
        let (Some(provider), Some(platform)) =
            (self.providers.get(id), self.health.platforms.get(id))
        else {
            return;
        };
        let had_fault = platform.fault().is_some();
        platform.check(&**provider, &*self.clock).await;
        match platform.fault() {
            Some(why) if !had_fault => tracing::warn!(
                provider = id, %why,
                "this replica cannot use the platform; any replica that can will take over"
            ),
            None if had_fault => tracing::info!(provider = id, "the platform is reachable again"),
            _ => return,
        }
        self.health.changed.notify_one();
    }

    /// Keeps this replica's health current until the bot closes.
    pub(crate) async fn watch_health(self: Arc<Self>) {
        let probing = self.health.platforms.keys().map(|id| self.keep_probing(id));
        let probing = join_all(probing.collect::<Vec<_>>());
        tokio::select! {
            biased;
            () = self.reached(Phase::Closing) => {}
            never = self.keep_exchanging(), if self.can_move_work() => match never {},
            _ = probing, if !self.providers.is_empty() => {}
        }
    }

    async fn keep_probing(&self, id: &str) -> Infallible {
        loop {
            self.health.platforms[id].due(&*self.clock).await;
            self.probe(id).await;
        }
    }

    async fn keep_exchanging(&self) -> Infallible {
        let (health, mut broken_since) = (&self.health, None);
        loop {
            let is_following = self.follow_failed_messages().await;
            let (view, now) = (self.exchange_conditions().await, self.clock.now());
            let fault = health.handler_fault(now);
            match (&fault, broken_since) {
                (Some((_, why)), None) => tracing::warn!(
                    %why, "this replica's handler does not work; any working replica will take over"
                ),
                (None, Some(_)) => tracing::info!("this replica handles messages again"),
                _ => {}
            }
            broken_since = fault.map(|_| broken_since.unwrap_or(now));
            let Some(view) = view else {
                self.clock.sleep_until(now + POLL_WITHOUT_PEERS).await;
                continue;
            };
            self.direct(&view, broken_since.is_some_and(|since| now >= since + YIELD_AFTER));
            health.view.send_if_modified(|old| std::mem::replace(old, view.clone()) != view);
            let poll = if view.peers.is_empty() { POLL_WITHOUT_PEERS } else { POLL };
            let external = async {
                match &health.external {
                    Some(external) => external.changed().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = health.changed.notified() => {}
                () = external => {}
                () = self.clock.sleep_until(now + poll), if is_following || !view.own.is_perfect() => {}
            }
        }
    }

    /// Checks whether peers have handled the messages that failed here. Returns `true` if there were any to check.
    async fn follow_failed_messages(&self) -> bool {
        let followed = self.health.outcomes.lock().followed(self.clock.now());
        for ticket in &followed {
            if let Ok(None) = self.store.journal(*ticket).await {
                self.health.outcomes.lock().finished(*ticket, self.clock.now());
            }
        }
        !followed.is_empty()
    }

    fn direct(&self, view: &View, is_handler_broken: bool) {
        let mut yielded = BTreeSet::new();
        for id in self.providers.keys() {
            if !self.leads.borrow().contains_key(id) {
                self.health.set_heir(id, view.sender(id).map(Heir::Replica));
            } else if view.yields(id, is_handler_broken) {
                yielded.insert(id.clone());
            }
        }
        self.health.yielded.send_if_modified(|old| std::mem::replace(old, yielded) != *old);
    }
}
