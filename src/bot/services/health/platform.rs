//! Decides whether this replica can use a platform.
//!
//! A failure raises a suspicion, and a [probe](Provider::probe) confirms it or detects the recovery. If sends keep
//! failing although the probe succeeds or is not implemented, the verdict expires instead.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::outcomes::verdict_lasts;
use crate::clock::{BootInstant, Clock};
use crate::provider::{Provider, SendError};

/// A shorter failure moves nothing.
const GRACE: Duration = Duration::from_secs(2);
/// The same if the probe succeeds, because a single reply may then be the cause.
const GRACE_DESPITE_PROBE: Duration = Duration::from_secs(15);
/// Failing sends are retried more often than this, so an older failure is over.
const FAILURE_LASTS: Duration = Duration::from_secs(10);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// Platforms lock accounts that keep presenting invalid credentials.
const PROBE_INTERVAL_REJECTED: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(crate) struct PlatformHealth {
    state: Mutex<State>,
    raised: Notify,
}

/// The evidence since the platform last responded to a send.
#[derive(Default)]
struct State {
    responded_at: Option<BootInstant>,
    is_suspected: bool,
    /// The first and the latest send that certainly failed, and the latest error.
    failing: Option<(BootInstant, BootInstant, String)>,
    fault: Option<Fault>,
    verdicts: u32,
}

struct Fault {
    why: String,
    /// A successful probe does not end the fault before this time.
    lasts_until: BootInstant,
    probe_interval: Duration,
}

impl PlatformHealth {
    /// Requests a probe, because a connection has ended or a request is slow.
    pub(crate) fn suspect(&self) {
        self.state.lock().is_suspected = true;
        self.raised.notify_one();
    }

    /// Records the result of a send whose reply has been failing `since` that time.
    pub(crate) fn sent(&self, error: Option<&SendError>, since: BootInstant, now: BootInstant) {
        let mut state = self.state.lock();
        match error {
            Some(SendError::ProviderNotLeader { .. }) => return,
            Some(SendError::OutcomeUnknown { .. }) => {}
            Some(SendError::Transport { why } | SendError::Misconfigured { why }) => {
                // If other replies have succeeded in the meantime, this reply is the cause.
                if state.responded_at.is_none_or(|at| at <= since) {
                    let first = state.failing.as_ref().map_or(now, |(first, ..)| *first);
                    state.failing = Some((first, now, why.clone()));
                }
            }
            _ => return *state = State { responded_at: Some(now), ..State::default() },
        }
        drop(state);
        self.suspect();
    }

    pub(crate) fn fault(&self) -> Option<String> {
        self.state.lock().fault.as_ref().map(|fault| fault.why.clone())
    }

    /// Waits until the platform should be probed.
    pub(super) async fn due(&self, clock: &dyn Clock) {
        let wait = || {
            let state = self.state.lock();
            let grace = (state.is_suspected || state.failing.is_some()).then_some(GRACE);
            state.fault.as_ref().map(|fault| fault.probe_interval).or(grace)
        };
        loop {
            let Some(duration) = wait() else {
                self.raised.notified().await;
                continue;
            };
            clock.sleep_until(clock.now() + duration).await;
            if wait().is_some() {
                return;
            }
        }
    }

    /// Probes the platform, and updates the verdict.
    pub(super) async fn check(&self, provider: &dyn Provider, clock: &dyn Clock) {
        let probed = tokio::select! {
            biased;
            probed = provider.probe() => probed,
            () = clock.sleep_until(clock.now() + PROBE_TIMEOUT) => {
                let why = format!("the platform did not respond within {PROBE_TIMEOUT:?}");
                Some(Err(SendError::Transport { why }))
            }
        };
        self.state.lock().judge(probed, clock.now());
        self.raised.notify_one();
    }
}

impl State {
    fn judge(&mut self, probed: Option<Result<(), SendError>>, now: BootInstant) {
        self.is_suspected = false;
        let grace = if probed.is_some() { GRACE_DESPITE_PROBE } else { GRACE };
        let confirmed = match probed {
            Some(Err(SendError::Transport { why } | SendError::OutcomeUnknown { why })) => {
                Some((why, PROBE_INTERVAL))
            }
            Some(Err(SendError::Misconfigured { why } | SendError::Refused { why })) => {
                Some((why, PROBE_INTERVAL_REJECTED))
            }
            _ => None,
        };
        if let Some((why, probe_interval)) = confirmed {
            (self.fault, self.failing) =
                (Some(Fault { why, lasts_until: now, probe_interval }), None);
            return;
        }
        self.fault.take_if(|fault| now >= fault.lasts_until);
        self.failing.take_if(|(_, latest, _)| now >= *latest + FAILURE_LASTS);
        if let Some((first, _, why)) = &self.failing
            && now >= *first + grace
            && self.fault.is_none()
        {
            let (why, lasts_until) = (why.clone(), now + verdict_lasts(self.verdicts));
            self.fault = Some(Fault { why, lasts_until, probe_interval: PROBE_INTERVAL });
            self.verdicts += 1;
        }
    }
}
