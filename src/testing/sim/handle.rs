//! What a scenario does to a simulation, and what it sees of it.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::host::Slot;
use super::replica::{self, Providers, Replica};
use super::user::SimUser;
use crate::raft::simulated::{Disk, Net};

/// What is done to a host between two ticks.
#[derive(Clone, Copy, Debug)]
pub(super) enum Order {
    Crash { vanishes: bool },
    Start,
    Freeze,
    Thaw,
}

/// The error returned by [`Sim::on`] if the host's process is not running or crashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the process on host {host} is not running; its work may or may not have completed")]
pub struct Gone {
    /// The host's number.
    pub host: usize,
}

type Orders = Vec<(usize, Order, oneshot::Sender<()>)>;

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) net: Arc<Net>,
    pub(super) orders: Mutex<Orders>,
    pub(super) slots: Vec<Slot>,
    pub(super) disks: Vec<Arc<Disk>>,
    pub(super) providers: Providers,
    pub(super) leader: Mutex<Option<usize>>,
}

/// A handle for controlling a running simulation. Clones refer to the same simulation.
#[derive(Clone, Debug)]
pub struct Sim(pub(super) Arc<Shared>);

impl Sim {
    /// Returns the number of hosts.
    pub fn hosts(&self) -> usize {
        self.0.slots.len()
    }

    /// Returns the simulated time since the start.
    pub fn now(&self) -> Duration {
        self.0.net.now()
    }

    /// Returns a random number in `0..below`, derived from the seed.
    pub fn random(&self, below: u64) -> u64 {
        replica::random(below)
    }

    /// Sleeps for the given duration of simulated time.
    pub async fn sleep(&self, time: Duration) {
        tokio::time::sleep(time).await;
    }

    /// Waits until the condition `is` returns `true`, checking once per simulated millisecond.
    ///
    /// # Panics
    ///
    /// Panics after five simulated minutes. The panic message includes `what`.
    pub async fn until(&self, what: &str, mut is: impl FnMut() -> bool) {
        let began = self.now();
        while !is() {
            let waited = self.now() - began;
            assert!(waited < Duration::from_secs(300), "waited {waited:?} for {what}");
            tokio::time::sleep(super::TICK).await;
        }
    }

    /// Returns the host of the most recently observed Raft leader.
    pub fn leader(&self) -> Option<usize> {
        *self.0.leader.lock()
    }

    /// Waits until the cluster has a leader, and returns its host.
    pub async fn led(&self) -> usize {
        self.until("a leader", || self.leader().is_some()).await;
        self.leader().unwrap_or_default()
    }

    async fn order(&self, host: usize, order: Order) {
        let (done, is_done) = oneshot::channel();
        self.0.orders.lock().push((host, order, done));
        // The simulation goes on for as long as the scenario.
        let _ = is_done.await;
    }

    /// Kills a host's process, like `kill -9`. Data that was not synced to disk can be lost.
    pub async fn crash(&self, host: usize) {
        self.order(host, Order::Crash { vanishes: false }).await;
    }

    /// Simulates the loss of a machine. This is like [`Sim::crash`], but connections to the host
    /// time out instead of being refused.
    pub async fn vanish(&self, host: usize) {
        self.order(host, Order::Crash { vanishes: true }).await;
    }

    /// Starts a crashed host's process again from the data on its disk.
    pub async fn restart(&self, host: usize) {
        self.order(host, Order::Start).await;
    }

    /// Suspends a host's process, like `SIGSTOP`.
    pub async fn pause(&self, host: usize) {
        self.order(host, Order::Freeze).await;
    }

    /// Resumes a paused process.
    pub async fn resume(&self, host: usize) {
        self.order(host, Order::Thaw).await;
    }

    /// Silently drops all messages from the host `from` to the host `to`.
    pub fn cut_one_way(&self, from: usize, to: usize) {
        self.0.net.cut(from, to, true);
    }

    /// Partitions two hosts from each other, in both directions.
    pub fn cut(&self, one: usize, other: usize) {
        self.cut_one_way(one, other);
        self.cut_one_way(other, one);
    }

    /// Partitions a host from all other hosts.
    pub fn isolate(&self, host: usize) {
        (0..self.hosts()).filter(|other| *other != host).for_each(|other| self.cut(host, other));
    }

    /// Delays messages from host `from` to host `to` by the given duration.
    pub fn delay(&self, from: usize, to: usize, by: Duration) {
        self.0.net.slow(from, to, by.as_millis() as u64);
    }

    /// Makes the network between all hosts unreliable.
    ///
    /// Out of every 1,000 requests or responses, `lost` are dropped along with their connection.
    /// Out of every 1,000 requests, `twice` are duplicated. Each message is delayed by up to
    /// `slow`, which can reorder requests.
    pub fn weather(&self, lost: u32, twice: u32, slow: Duration) {
        self.0.net.weather(lost, twice, slow.as_millis() as u64);
    }

    /// Delays every sync of a host's log by the given duration.
    pub fn slow_disk(&self, host: usize, by: Duration) {
        self.0.disks[host].slow(by);
    }

    /// From here on a host's disk says that it has synced what it has not. No group survives that:
    /// a test that does not notice checks nothing.
    #[doc(hidden)]
    pub fn disk_lies(&self, host: usize) {
        self.0.disks[host].lie();
    }

    /// Removes all network faults and disk delays. Crashed and paused processes are not affected.
    pub fn heal(&self) {
        self.0.net.heal();
        self.0.disks.iter().for_each(|disk| disk.slow(Duration::ZERO));
    }

    /// Returns `true` if the host's process is running and its node has joined the cluster.
    pub fn is_up(&self, host: usize) -> bool {
        self.0.slots[host].replica().is_some()
    }

    /// Runs `work` inside a host's process, so that pauses, crashes and partitions of the host
    /// affect it.
    ///
    /// # Errors
    ///
    /// Returns [`Gone`] if the process is not running, or crashes before `work` finishes.
    pub async fn on<F, T>(
        &self,
        host: usize,
        work: impl FnOnce(Replica) -> F + Send + 'static,
    ) -> Result<T, Gone>
    where
        F: Future<Output = T> + Send + 'static,
        T: Send + 'static,
    {
        let slot = &self.0.slots[host];
        let (Some(handle), Some(replica)) = (slot.handle(), slot.replica()) else {
            return Err(Gone { host });
        };
        // The replica goes with the task, and so with the process.
        let running = handle.spawn(async move { work(replica).await });
        match running.await {
            Ok(done) => Ok(done),
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_) => Err(Gone { host }),
        }
    }

    /// Returns a simulated user of a channel that the replicas serve with [`Replica::provider`].
    pub fn user(&self, channel: &str, name: &str) -> SimUser {
        let provider = replica::channel(&self.0.providers, channel);
        SimUser::new(self.clone(), provider, channel, name)
    }
}
