//! A replica that hands on what it does while its process goes on, so that its stop keeps nobody waiting (guarantee L7).
//!
//! Problem: a load balancer notices a stop only afterwards, and sends messages to a closed port until then; and a
//! transport takes a moment to let go. Idea: both happen before the stop. The replica says that it is not ready, gives
//! up its transports, and refuses messages once balancers had the time to notice.
//!
//! Invariants:
//! * It stays a live replica: it finishes its running turns, and handles what no peer can.
//! * A transport's lead is given back after the last reply in its name, so that none is sent twice.
//! * It ends with the process, or when it is taken back.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

use crate::clock::BootInstant;
use crate::types::TicketId;
use crate::watch;

/// The work that remains on a draining replica. See [`Bot::drain`](crate::Bot::drain).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Draining {
    /// Whether the replica still accepts messages because the notice period has not ended.
    pub takes_messages: bool,
    /// The number of messages and jobs in progress, and of chats whose replies are moving to another replica.
    pub at_work: usize,
    /// The ids of the providers that this replica still leads.
    pub transports: Vec<String>,
}

impl Draining {
    /// Returns `true` if no work remains and the replica can stop.
    pub fn is_done(&self) -> bool {
        !self.takes_messages && self.at_work == 0 && self.transports.is_empty()
    }
}

/// Whether the replica is drained, and what it has at work.
pub(crate) struct Drain {
    // From when on messages are refused; `None` while it works as ever.
    pub(super) refuses: watch::Sender<Option<BootInstant>>,
    // By provider. Counted without a lock, for every message is.
    pub(super) at_work: BTreeMap<String, Arc<AtomicUsize>>,
    pub(super) jobs: Arc<AtomicUsize>,
    /// The messages that this replica has forwarded during its shutdown.
    pub(crate) forwarded: Mutex<BTreeSet<TicketId>>,
}

/// Counts as work while it lives.
pub(crate) struct AtWork(Arc<AtomicUsize>);

impl AtWork {
    fn begin(count: &Arc<AtomicUsize>) -> Self {
        count.fetch_add(1, Ordering::AcqRel);
        Self(count.clone())
    }
}

impl Drop for AtWork {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

impl Drain {
    pub(crate) fn new<'a>(providers: impl Iterator<Item = &'a String>) -> Self {
        let at_work = providers.map(|id| (id.clone(), Arc::default())).collect();
        Self {
            refuses: watch::channel(None).0,
            at_work,
            jobs: Arc::default(),
            forwarded: Mutex::default(),
        }
    }

    /// A message of this channel is at work.
    pub(crate) fn handles(&self, channel: &str) -> Option<AtWork> {
        self.at_work.get(channel).map(AtWork::begin)
    }

    /// A job is at work.
    pub(crate) fn runs_job(&self) -> AtWork {
        AtWork::begin(&self.jobs)
    }

    pub(crate) fn is_on(&self) -> bool {
        self.refuses.borrow().is_some()
    }

    /// Whether messages are refused.
    pub(crate) fn refuses(&self, now: BootInstant) -> bool {
        self.refuses.borrow().is_some_and(|from| now >= from)
    }

    /// Resolves once the replica is drained, or is so no longer.
    pub(crate) fn becomes(&self, on: bool) -> impl Future<Output = ()> + Send + use<> {
        let mut refuses = self.refuses.subscribe();
        async move {
            // A sender that is gone means that the bot is; its phase says so as well.
            if refuses.wait_for(|from| from.is_some() == on).await.is_err() {
                std::future::pending().await
            }
        }
    }
}
