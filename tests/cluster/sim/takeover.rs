//! Takeovers in the simulation, with an oracle that compares every action with the log.
//!
//! A probe bot reports each poll of a handler, job, recorded call, send or exclusive provider. An action is a violation
//! if any node has already applied the end of the session in which it began.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use botmesh::bot::{Bot, BoxError, Coordination, Job, Route};
use botmesh::coordinator::{Coordinator, RaftCoordinator};
use botmesh::group::look;
use botmesh::provider::{
    Capabilities, Closed, Delivery, Link, Provider, ProviderError, SendError, SentId, Webhook,
};
use botmesh::testing::Replica;
use botmesh::types::{ChatKey, Incarnation, Message, Prefix};
use parking_lot::Mutex;

/// Much longer than any simulated fault, so that only takeovers end sessions early.
pub(crate) const LEASE: Duration = Duration::from_secs(30);
/// The time between two polls of an activity, and between two checks for ended sessions.
const POLL: Duration = Duration::from_millis(4);
/// The kinds of activity.
pub(crate) const ACTIVITIES: [&str; 5] = ["call", "handler", "job", "provider", "send"];

/// What the probes of all replicas have reported.
#[derive(Debug, Default)]
pub(crate) struct Oracle(Mutex<Seen>);

#[derive(Debug, Default)]
struct Seen {
    /// The sessions that have acted, and whether a node has applied their end.
    has_ended: BTreeMap<Incarnation, bool>,
    actions: BTreeMap<&'static str, u64>,
    violations: BTreeSet<String>,
    takeovers: u64,
    /// Each host's current session, while it can be taken over.
    armed: BTreeMap<usize, Incarnation>,
}

impl Oracle {
    pub(crate) fn violations(&self) -> Vec<String> {
        self.0.lock().violations.iter().cloned().collect()
    }

    pub(crate) fn takeovers(&self) -> u64 {
        self.0.lock().takeovers
    }

    pub(crate) fn actions(&self, activity: &str) -> u64 {
        self.0.lock().actions.get(activity).copied().unwrap_or(0)
    }

    pub(crate) fn armed(&self) -> BTreeMap<usize, Incarnation> {
        self.0.lock().armed.clone()
    }
}

#[derive(Clone)]
struct Probe {
    replica: Replica,
    coordinator: RaftCoordinator,
    oracle: Arc<Oracle>,
    is_exclusive: bool,
}

impl Probe {
    /// Reports each of `polls` polls under the session that is current at the first one.
    async fn act(&self, activity: &'static str, polls: u64) {
        let session = self.coordinator.incarnation();
        for _ in 0..polls {
            {
                let mut seen = self.oracle.0.lock();
                *seen.actions.entry(activity).or_default() += 1;
                if session.is_none_or(|session| *seen.has_ended.entry(session).or_default()) {
                    seen.violations.insert(format!("a {activity} acted after {session:?} ended"));
                }
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Reports the ends of sessions as this node applies them.
    async fn watch(self, bot: Bot) {
        let (node, group) = (self.replica.node(), self.replica.node().as_group());
        let (mut opened, mut counted) = (BTreeSet::new(), 0);
        loop {
            tokio::time::sleep(POLL).await;
            let mut seen = self.oracle.0.lock();
            for (session, has_ended) in seen.has_ended.iter_mut().filter(|(_, ended)| !**ended) {
                match look(&*group, |machine| machine.session(*session).is_some()) {
                    true => drop(opened.insert(*session)),
                    false => *has_ended = opened.contains(session),
                }
            }
            seen.takeovers += node.takeovers() - std::mem::replace(&mut counted, node.takeovers());
            let wait = bot.takeover_stats().and_then(|stats| stats.wait);
            match wait.and(self.coordinator.incarnation()) {
                Some(session) => seen.armed.insert(self.replica.number(), session),
                None => seen.armed.remove(&self.replica.number()),
            };
        }
    }
}

#[async_trait]
impl Provider for Probe {
    fn id(&self) -> &str {
        if self.is_exclusive { "exclusive" } else { "shared" }
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities { exclusive_session: self.is_exclusive, listed: 0, sends: true }
    }

    async fn run(&self, link: Link) -> Result<Closed, ProviderError> {
        if self.is_exclusive {
            link.connected(self.id(), true);
            self.act("provider", u64::MAX).await;
        }
        let host = self.replica.number();
        loop {
            let id = self.replica.elapsed().as_nanos().to_string();
            let message = Message::text(id, ChatKey::new(self.id(), format!("c{host}")), "hello");
            // A message that is rejected during a fault is not needed.
            let _ = link.deliver(vec![message]).await;
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    async fn send(&self, _: &Delivery) -> Result<SentId, SendError> {
        self.act("send", 25).await;
        Ok(SentId::default())
    }

    fn webhook(&self) -> Option<Arc<dyn Webhook>> {
        None
    }
}

/// Runs the probe bot of one replica.
pub(crate) async fn probe(
    replica: Replica,
    oracle: Arc<Oracle>,
    wait: Duration,
) -> Result<(), BoxError> {
    let prefix = Prefix::new("probe")?;
    let (store, coordinator) = (replica.store(&prefix), replica.coordinator(&prefix, LEASE));
    let probe = Probe { replica, coordinator: coordinator.clone(), oracle, is_exclusive: false };
    let (handler, job) = (probe.clone(), probe.clone());
    let bot = Bot::builder()
        .provider(probe.clone())
        .provider(Probe { is_exclusive: true, ..probe.clone() })
        .store(store)
        .coordination(Coordination::new(coordinator).takeover(wait))
        .on(Route::Any, async move |ctx| {
            let probe = handler;
            probe.act("handler", 15).await;
            ctx.check()?;
            let call = async move |_| {
                probe.act("call", 15).await;
                Ok::<_, BoxError>(())
            };
            ctx.once("call", call).await?;
            Ok(ctx.reply("done").await?)
        })
        .job(Job::every("300ms").id("job"), async move |_| {
            let probe = job;
            probe.act("job", 60).await;
            Ok(())
        });
    let bot = bot.build().await?;
    tokio::spawn(probe.watch(bot.clone()));
    Ok(bot.run_until(std::future::pending()).await?)
}
