//! Tracks the services that have reported [`ServiceDown`](crate::bot::ServiceDown), and paces the messages that wait
//! for them (guarantee HA2).
//!
//! Each retry costs a log entry, so thousands of waiting messages must not all test the service. They queue for
//! evenly spaced *probes*, and the first probe that succeeds releases the others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::clock::{BootInstant, Clock};
use crate::coordinator::Turn;
use crate::types::{Incarnation, TicketId};
use crate::watch;

/// A message's first delay. Each further one is twice as long.
const DELAY_MIN: Duration = Duration::from_millis(100);
const DELAY_MAX: Duration = Duration::from_secs(2);
/// The time between two probes of one service on one replica.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// How long a message queues for a probe. The service may be failing only for the messages ahead of it.
const QUEUE_MAX: Duration = Duration::from_secs(30);
/// The time between two reports about an outage that has not changed.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// The time between a report and that of a new outage or another cause.
const REPORT_INTERVAL_MIN: Duration = Duration::from_secs(5);

/// The services by name. The names are constants, so their number is limited.
#[derive(Default)]
pub(crate) struct Outages(Mutex<BTreeMap<&'static str, Arc<Service>>>);

struct Service {
    name: &'static str,
    /// The earliest time of the next probe. The lock is fair, and its waiters are the queue.
    next_probe: tokio::sync::Mutex<BootInstant>,
    /// The number of retries that found the service available.
    successes: watch::Sender<u64>,
    reported: Mutex<Reported>,
}

#[derive(Default)]
struct Reported {
    at: Option<BootInstant>,
    /// The reported cause, until the service is available again.
    cause: Option<String>,
}

/// One message's wait for a service.
#[derive(Clone)]
pub(crate) struct Outage {
    service: Arc<Service>,
    /// The number of earlier waits of this message.
    waits: u32,
    successes: u64,
}

impl Outages {
    /// Begins a wait for the service `name`. `earlier` is the message's previous wait.
    pub(super) fn begin(
        &self,
        name: &'static str,
        earlier: Option<&Outage>,
        now: BootInstant,
    ) -> Outage {
        let new = || {
            let (next_probe, successes) = (now.into(), watch::channel(0).0);
            Arc::new(Service { name, next_probe, successes, reported: Mutex::default() })
        };
        let service = self.0.lock().entry(name).or_insert_with(new).clone();
        let successes = *service.successes.borrow();
        let waits = earlier.map_or(0, |earlier| earlier.waits.saturating_add(1));
        Outage { service, waits, successes }
    }
}

impl Outage {
    pub(super) fn service(&self) -> &'static str {
        self.service.name
    }

    /// Returns `true` if the caller should report the outage now.
    pub(super) fn take_report(&self, cause: String, now: BootInstant) -> bool {
        let mut reported = self.service.reported.lock();
        let is_known = reported.cause.as_ref() == Some(&cause);
        let interval = if is_known { REPORT_INTERVAL } else { REPORT_INTERVAL_MIN };
        let is_due = reported.at.is_none_or(|at| now >= at + interval);
        if is_due {
            *reported = Reported { at: Some(now), cause: Some(cause) };
        }
        is_due
    }

    /// Waits until the message may be retried.
    pub(super) async fn wait(&self, clock: &dyn Clock) {
        let delay = DELAY_MIN.saturating_mul(2_u32.saturating_pow(self.waits)).min(DELAY_MAX);
        clock.sleep_until(clock.now() + delay).await;
        let mut successes = self.service.successes.subscribe();
        let has_recovered = async {
            // `self` holds the sender.
            let _ = successes.wait_for(|count| *count != self.successes).await;
        };
        let may_probe = async {
            let mut next = self.service.next_probe.lock().await;
            clock.sleep_until(*next).await;
            *next = clock.now() + PROBE_INTERVAL;
        };
        tokio::select! {
            biased;
            () = has_recovered => {}
            () = may_probe => {}
            () = clock.sleep_until(clock.now() + QUEUE_MAX) => {}
        }
    }

    /// Releases the other messages, because this one's retry did not find the service down.
    pub(super) fn end(&self) {
        self.service.successes.send_modify(|count| *count += 1);
        if self.service.reported.lock().cause.take().is_some() {
            tracing::info!(service = self.service.name, "the service is available again");
        }
    }
}

/// The notes for the turns that this replica has reassigned to itself and that have not been granted yet.
#[derive(Default)]
pub(crate) struct Postponed(Mutex<BTreeMap<TicketId, (Incarnation, Option<Outage>)>>);

impl Postponed {
    pub(super) fn insert(&self, turn: &Turn, outage: Option<Outage>) {
        let mut notes = self.0.lock();
        notes.retain(|_, (session, _)| *session >= turn.incarnation());
        notes.insert(turn.ticket(), (turn.incarnation(), outage));
    }

    pub(super) fn take(&self, ticket: TicketId) -> Option<Option<Outage>> {
        let (_, outage) = self.0.lock().remove(&ticket)?;
        Some(outage)
    }
}
