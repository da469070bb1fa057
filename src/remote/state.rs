//! What the handles of a remote group share with the task that keeps its connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;

use super::error::ConnectError;
use super::permits::Bypass;
use super::request_queue::RequestQueue;
use super::send_half::SendHalf;
use super::session_cache::SessionCache;
use super::wire::{ClientMessage, encode};
use crate::clock::{BootInstant, Clock, SystemClock};
use crate::group::Wakeups;
use crate::machine::{LEVEL, LEVEL_LOWEST, Limits, Machine};
use crate::raft::Secret;
use crate::tls::client::Client;
use crate::watch;

/// Whether there is a connection.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum ConnectionState {
    /// The first node has not answered yet, or the last connection has just ended.
    Connecting,
    /// To this node.
    Connected(String),
    /// No node accepted it; why not, by node.
    Refused(Vec<ConnectError>),
}

/// See the module.
pub(super) struct RemoteState {
    pub(super) addresses: Vec<String>,
    pub(super) secret: Secret,
    pub(super) http: Client,
    /// Reuses its connections, unlike `http`.
    pub(super) pooled: Client,
    /// The last permit request that the connected node did not answer first.
    pub(super) bypass: watch::Sender<Option<Bypass>>,
    pub(super) clock: SystemClock,
    pub(super) wakeups: Wakeups,
    /// Plain mutexes: held for a few map accesses, never over an await. If both are held, this one is first.
    pub(super) requests: Mutex<RequestQueue>,
    pub(super) sessions: Mutex<SessionCache>,
    pub(super) connection: watch::Sender<ConnectionState>,
    /// What [`crate::group::Group::read`] shows.
    pub(super) empty: Machine,
    level: AtomicU32,
    /// The group's time of day when the boot clock of this machine was at zero, ms.
    epoch_ms: AtomicU64,
}

fn boot_ms(now: BootInstant) -> u64 {
    (now - BootInstant::default()).as_millis() as u64
}

impl RemoteState {
    pub(super) fn new(
        addresses: Vec<String>,
        secret: Secret,
        http: Client,
        pooled: Client,
    ) -> Self {
        let clock = SystemClock;
        Self {
            addresses,
            secret,
            http,
            pooled,
            bypass: watch::channel(None).0,
            clock,
            wakeups: Wakeups::new(),
            requests: Mutex::default(),
            sessions: Mutex::default(),
            connection: watch::channel(ConnectionState::Connecting).0,
            empty: Machine::new(Limits::default()),
            level: LEVEL_LOWEST.into(),
            epoch_ms: clock.wall_ms().saturating_sub(boot_ms(clock.now())).into(),
        }
    }

    /// The highest level of commands that both the group and this program know.
    pub(super) fn level(&self) -> u32 {
        self.level.load(Relaxed).min(LEVEL)
    }

    /// Returns the index of the connected node's address.
    pub(super) fn connected_node(&self) -> Option<usize> {
        match &*self.connection.borrow() {
            ConnectionState::Connected(to) => self.addresses.iter().position(|one| one == to),
            ConnectionState::Connecting | ConnectionState::Refused(_) => None,
        }
    }

    /// The group's time of day, ms.
    pub(super) fn time_ms(&self) -> u64 {
        self.epoch_ms.load(Relaxed) + boot_ms(self.clock.now())
    }

    /// A heartbeat came from this address. The first says what the group can do, so only then there is a
    /// connection for others.
    pub(super) fn heartbeat(&self, address: &str, level: u32, time_ms: u64) {
        // The group's level never falls; another node may not have applied its last rise yet.
        self.level.fetch_max(level, Relaxed);
        self.epoch_ms.store(time_ms.saturating_sub(boot_ms(self.clock.now())), Relaxed);
        if !matches!(&*self.connection.borrow(), ConnectionState::Connected(_)) {
            tracing::info!(address, "connected to the cluster");
            self.connection.send_replace(ConnectionState::Connected(address.to_owned()));
        }
    }

    /// A node accepted the connection. Before anything else it is asked for the sessions opened here.
    pub(super) fn accepted(&self, writer: &Arc<SendHalf>) {
        {
            let mut requests = self.requests.lock();
            for session in self.sessions.lock().all() {
                requests.notify_node(encode(&ClientMessage::Subscribe(session)));
            }
            requests.writer = Some(writer.clone());
        }
        writer.ready.notify_one();
    }

    /// The connection ended.
    pub(super) fn disconnected(&self, address: &str, why: &str) {
        {
            let mut requests = self.requests.lock();
            requests.writer = None;
            requests.disconnected(&format!("the connection to {address} ended: {why}"));
        }
        self.connection.send_replace(ConnectionState::Connecting);
    }

    /// What has to be written to this connection next.
    pub(super) fn write(&self, writer: &Arc<SendHalf>) -> Vec<u8> {
        let mut requests = self.requests.lock();
        match &requests.writer {
            Some(current) if Arc::ptr_eq(current, writer) => requests.write(self.clock.now()),
            _ => Vec::new(),
        }
    }
}
