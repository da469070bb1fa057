//! What the services of a drained replica do: see [`super::drain`].

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::drain::Draining;
use super::{Phase, Services};

/// Between two looks at what is still at work.
const LOOK_EVERY: Duration = Duration::from_millis(5);

impl Services {
    /// Hands on what can be, and refuses messages after `notice`. Said again, it changes nothing.
    pub(crate) fn drain(&self, notice: Duration) {
        let from = self.clock.now() + notice;
        let begins = self.drain.refuses.send_if_modified(|refuses| {
            let begins = refuses.is_none();
            refuses.get_or_insert(from);
            begins
        });
        if begins {
            tracing::info!("draining: transferring work to other replicas");
            self.coordinator.keep_turns(None);
            self.health.changed.notify_one();
        }
    }

    /// Works as ever again.
    pub(crate) fn end_drain(&self) {
        if self.drain.refuses.send_replace(None).is_some() && self.phase() == Phase::Open {
            tracing::info!("drain canceled; this replica accepts work again");
            self.health.changed.notify_one();
            self.coordinator.keep_turns(self.sticky.filter(|_| !self.mode.is_journaled()));
        }
    }

    /// What is still to be waited for; `None` where it is not drained.
    pub(crate) fn draining(&self) -> Option<Draining> {
        let from = (*self.drain.refuses.borrow())?;
        let counts = self.drain.at_work.values().chain([&self.drain.jobs]);
        let is_moving = |id: &&String| self.health.heir(id).is_some();
        let moving = self.providers.keys().filter(is_moving).map(|id| self.sender.rooms_of(id));
        let moving: usize = moving.sum();
        let leads = self.leads.borrow();
        Some(Draining {
            takes_messages: self.clock.now() < from,
            at_work: counts.map(|count| count.load(Ordering::Acquire)).sum::<usize>() + moving,
            transports: leads
                .iter()
                .filter(|(_, leads)| **leads)
                .map(|(id, _)| id.clone())
                .collect(),
        })
    }

    /// Resolves when a provider has nothing at work and nothing on its way out, or after as long as a stop would wait.
    pub(crate) async fn is_quiet(&self, provider: &str) {
        let until = self.clock.now() + self.stop_within;
        let sends = || self.sender.rooms_of(provider) > 0;
        let works = || {
            let count = self.drain.at_work.get(provider);
            count.is_some_and(|count| count.load(Ordering::Acquire) > 0)
        };
        while (works() || sends()) && self.clock.now() < until {
            self.clock.sleep_until(self.clock.now() + LOOK_EVERY).await;
        }
    }
}
