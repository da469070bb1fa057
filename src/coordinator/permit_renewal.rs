//! Requests a session's permits, and keeps its wait in the log up to date (permit rules 1, 5 and 9).

use std::convert::Infallible;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::error::LostReason;
use super::lease::Lease;
use super::permit::OFF;
use super::shared::CoordinatorState;
use crate::group::PermitAnswer;
use crate::machine::{Command, LEVEL_11, Reply};

/// The number of requests per configured wait.
const REQUESTS_PER_WAIT: u32 = 4;

/// Requests overlap, so that one slow response does not look like silence.
const IN_FLIGHT_MAX: usize = 16;

/// The shortest timeout of a request.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// After a pause of this length, the session tries to opt out and to continue under its lease alone.
const OPT_OUT_AFTER: Duration = Duration::from_secs(2);

/// The number of permits that a session needs before it opts in again.
const PERMITS_TO_RETURN: u32 = 16;

/// Runs for as long as the session does. It is idle until takeovers are enabled.
pub(super) async fn run(shared: &CoordinatorState, lease: &Lease) -> Infallible {
    let mut enabled = shared.takeover.base.subscribe();
    let base = loop {
        if let Some(base) = *enabled.borrow_and_update() {
            break base;
        }
        // `shared` holds the sender.
        let _ = enabled.changed().await;
    };
    // The number of permits that are still needed to opt in.
    let missing = AtomicU32::new(1);
    tokio::select! {
        biased;
        never = request(shared, lease, base, &missing) => never,
        never = record_wait(shared, lease, base, &missing) => never,
    }
}

async fn request(
    shared: &CoordinatorState,
    lease: &Lease,
    base: Duration,
    missing: &AtomicU32,
) -> Infallible {
    let (permit, clock) = (lease.permit_state(), &shared.clock);
    let timeout = (base / REQUESTS_PER_WAIT * IN_FLIGHT_MAX as u32).max(TIMEOUT_MIN);
    let ask = |sent| async move {
        (sent, shared.group.permit(lease.incarnation(), sent + timeout).await)
    };
    let mut in_flight = FuturesUnordered::new();
    let mut next = clock.now();
    loop {
        tokio::select! {
            biased;
            Some((sent, answer)) = in_flight.next(), if !in_flight.is_empty() => {
                let Ok(PermitAnswer::Granted { silence, has_peers }) = answer else { continue };
                let (_, absence) = permit.wait_and_age();
                shared.takeover.count_pause(permit.granted(sent));
                let now = clock.now();
                shared.takeover.delays.lock().granted(now, now - sent, silence, absence);
                // A replica that has never had a peer has nothing to gain from pausing.
                if has_peers && missing.load(Ordering::Relaxed) > 0 {
                    missing.fetch_sub(1, Ordering::Relaxed);
                    permit.review.notify_one();
                }
            }
            () = clock.sleep_until(next) => {
                let now = clock.now();
                next = now + base / REQUESTS_PER_WAIT;
                if shared.group.command_level() >= LEVEL_11 && in_flight.len() < IN_FLIGHT_MAX {
                    in_flight.push(ask(now));
                }
                permit.review.notify_one();
            }
        }
    }
}

async fn record_wait(
    shared: &CoordinatorState,
    lease: &Lease,
    base: Duration,
    missing: &AtomicU32,
) -> Infallible {
    let (permit, session) = (lease.permit_state(), lease.incarnation());
    // `None` while the outcome of the last change is unknown.
    let mut recorded = Some(OFF);
    let mut seq = 0;
    loop {
        permit.review.notified().await;
        if let (Some(wait), age) = permit.wait_and_age()
            && age > wait + OPT_OUT_AFTER
        {
            missing.store(PERMITS_TO_RETURN, Ordering::Relaxed);
        }
        let adapted = shared.takeover.delays.lock().wait(shared.clock.now(), base);
        let is_ready = missing.load(Ordering::Relaxed) == 0;
        let wait = permit.plan(if is_ready { adapted.min(shared.lease) } else { OFF });
        if recorded == Some(wait) {
            continue;
        }
        (seq, recorded) = (seq + 1, None);
        let wait_ms = if wait == OFF { 0 } else { wait.as_nanos().div_ceil(1_000_000) as u64 };
        let command = Command::SetTakeover { session, seq, wait_ms };
        match shared.group.execute(command, shared.clock.now() + shared.lease / 3).await {
            Ok(Reply::Done) => {
                tracing::debug!(%session, wait_ms, "changed the takeover wait");
                recorded = Some(wait);
                shared.takeover.count_pause(permit.recorded(wait));
            }
            Ok(Reply::SessionExpired) => drop(lease.end(LostReason::Expired)),
            other => {
                tracing::debug!(%session, ?other, "failed to change the takeover wait; retrying")
            }
        }
    }
}

/// Counts a session that the cluster has ended, if a takeover ended it, and learns from a wrong suspicion.
pub(super) fn session_expired(shared: &CoordinatorState, lease: &Lease) {
    let (now, state) = (shared.clock.now(), &shared.takeover);
    let (Some(wait), absence) = lease.permit_state().wait_and_age() else { return };
    // Nothing else ends a session between the end of its permit and the end of its lease.
    if absence < wait || now >= lease.until() {
        return;
    }
    let is_wrong = state.delays.lock().taken_over(now, absence);
    state.taken_over.fetch_add(1, Ordering::Relaxed);
    state.wrong_suspicions.fetch_add(u64::from(is_wrong), Ordering::Relaxed);
    tracing::warn!(
        prefix = %shared.prefix, replica = %shared.replica, ?wait, ?absence,
        "other replicas took over because this replica was unresponsive; if this recurs, check for \
         handlers that block their thread or increase `takeover`"
    );
}
