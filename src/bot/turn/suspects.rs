//! Limits the harm that the retry of a message can do, if it may have crashed or hung a handler (guarantees SN3, SN7).

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;

use crate::bot::services::Services;
use crate::bot::services::health::condition::Fitness;
use crate::bot::services::health::external::Allowance;
use crate::types::TicketId;

/// How long a retry after a hang runs before the next one starts. In a long line, they share `LINE_TIME`.
const SPACING_MIN: Duration = Duration::from_millis(100);
const SPACING_MAX: Duration = Duration::from_secs(2);
const LINE_TIME: Duration = Duration::from_secs(10);
const LINE_POLL: Duration = Duration::from_millis(10);
/// Longer than the silence after which a handler is down, so that the turn then waits or moves.
const PING_TIMEOUT: Duration = Duration::from_secs(8);
/// The message may be harmless, so it does not wait indefinitely for a second handler.
const SPARE_MAX: Duration = Duration::from_secs(600);
const SPARE_POLL: Duration = Duration::from_millis(250);

/// Starts the messages of a hang one at a time, and only while the handler responds. If it hangs again, the one that
/// started last is the likely cause.
#[derive(Default)]
pub(crate) struct Line {
    /// Each waiting message has a clone.
    front: Arc<tokio::sync::Mutex<()>>,
    latest: Mutex<Weak<()>>,
}

/// A turn's mark that it has passed the [`Line`].
pub(super) struct Started(Arc<()>);

impl Line {
    /// Returns `None` if the turn will not reach an HTTP handler.
    pub(super) async fn pass(&self, services: &Services) -> Option<Started> {
        let (handler, clock) = (services.health.external.as_ref()?, &services.clock);
        let _front = self.front.clone().lock_owned().await;
        if matches!(handler.fault(), Some((Fitness::Down, _))) {
            return None;
        }
        let share = LINE_TIME / u32::try_from(Arc::strong_count(&self.front)).unwrap_or(u32::MAX);
        let until = clock.now() + share.clamp(SPACING_MIN, SPACING_MAX);
        while self.latest.lock().strong_count() > 0 && clock.now() < until {
            clock.sleep_until(clock.now() + LINE_POLL).await;
        }
        handler.reacts_within(PING_TIMEOUT).await.then_some(())?;
        let started = Arc::default();
        *self.latest.lock() = Arc::downgrade(&started);
        Some(Started(started))
    }

    pub(super) fn is_latest(&self, started: &Started) -> bool {
        self.latest.lock().ptr_eq(&Arc::downgrade(&started.0))
    }
}

/// Waits while all peers' handlers are down, because nothing may restart them.
pub(super) async fn spare_last_handler(services: &Services, ticket: TicketId) {
    let until = services.clock.now() + SPARE_MAX;
    while services.clock.now() < until
        && !services.health.is_canceled(ticket)
        && services.exchange_conditions().await.is_some_and(|view| view.has_last_handler())
    {
        services.clock.sleep_until(services.clock.now() + SPARE_POLL).await;
    }
}

/// Returns `true` if the handler has not finished a turn since it crashed on two other messages, which still wait.
pub(super) async fn crashes_on_everything(services: &Services, ticket: TicketId) -> bool {
    let (in_crash, mut waiting) = (services.health.outcomes.lock().in_crash(), 0);
    for other in in_crash.into_iter().filter(|other| *other != ticket) {
        waiting += u32::from(matches!(services.store.journal(other).await, Ok(Some(_))));
    }
    waiting >= 2
}

/// A message's last attempt. No other turn starts on this replica, and the handler may block for a whole step timeout.
pub(super) struct Quarantine {
    services: Arc<Services>,
    _allowance: Option<Allowance>,
}

impl Quarantine {
    pub(super) fn begin(services: &Arc<Services>) -> Self {
        let handler = services.health.external.as_ref();
        services.health.is_quarantined.send_replace(true);
        services.health.changed.notify_one();
        Self {
            services: services.clone(),
            _allowance: handler.map(|one| one.allow_silence(services.step_timeout)),
        }
    }

    pub(super) async fn ended(services: &Services) {
        // `services` holds the sender.
        let _ = services.health.is_quarantined.subscribe().wait_for(|is_on| !is_on).await;
    }
}

impl Drop for Quarantine {
    fn drop(&mut self) {
        self.services.health.is_quarantined.send_replace(false);
    }
}
