//! Limits the harm that the retry of a message can do, if it may have crashed or hung a handler (guarantees SN3, SN7).

use std::sync::Arc;
use std::time::Duration;

use super::runtime::Runtime;
use crate::bot::services::Services;
use crate::bot::services::health::condition::Fitness;
use crate::bot::services::health::external::Allowance;

/// The time in which a message that blocks the handler at once has done so.
const SPACING: Duration = Duration::from_millis(100);
/// Longer than the silence after which a handler is down, so that the turn then waits or moves.
const PING_TIMEOUT: Duration = Duration::from_secs(8);
/// The message may be harmless, so it does not wait indefinitely for a second handler.
const SPARE_MAX: Duration = Duration::from_secs(600);
const SPARE_POLL: Duration = Duration::from_millis(250);

/// Starts the messages of a hang one at a time, and only while the handler responds. If one of them blocks it again,
/// the later ones are not involved.
pub(super) async fn file_in(runtime: &Runtime) {
    let Some(handler) = &runtime.health.external else { return };
    let _first_in_line = runtime.apart.line.lock().await;
    if !matches!(handler.fault(), Some((Fitness::Down, _))) {
        runtime.clock.sleep_until(runtime.clock.now() + SPACING).await;
        handler.reacts_within(PING_TIMEOUT).await;
    }
}

/// Waits while all peers' handlers are down, because nothing may restart them.
pub(super) async fn spare_last_handler(runtime: &Runtime, ticket: crate::types::TicketId) {
    let until = runtime.clock.now() + SPARE_MAX;
    while runtime.clock.now() < until
        && !runtime.health.is_canceled(ticket)
        && runtime.exchange_conditions().await.is_some_and(|view| view.has_last_handler())
    {
        runtime.clock.sleep_until(runtime.clock.now() + SPARE_POLL).await;
    }
}

/// A message's last attempt. No other turn starts on this replica, and the handler may block for a whole step timeout.
pub(super) struct Quarantine {
    services: Arc<Services>,
    _allowance: Option<Allowance>,
}

impl Quarantine {
    pub(super) fn begin(runtime: &Runtime) -> Self {
        let (services, handler) = (runtime.services.clone(), runtime.health.external.as_ref());
        services.health.is_quarantined.send_replace(true);
        services.health.changed.notify_one();
        Self { services, _allowance: handler.map(|one| one.allow_silence(runtime.step_timeout)) }
    }

    pub(super) async fn ended(runtime: &Runtime) {
        // `runtime` holds the sender.
        let _ = runtime.health.is_quarantined.subscribe().wait_for(|is_on| !is_on).await;
    }
}

impl Drop for Quarantine {
    fn drop(&mut self) {
        self.services.health.is_quarantined.send_replace(false);
    }
}
