//! Decides when to retry a failed transport, and which failures to report.

use std::time::Duration;

use crate::env;

/// The number of temporary failures in a row that is reported.
const FAILURES_REPORTED: u32 = 5;
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(15);
const OPERATOR_RETRY: Duration = Duration::from_secs(60);

/// The reason why the transport stopped.
pub(super) enum Fault {
    /// An operator has to change something.
    Configuration(String),
    Temporary(String),
    RateLimited(Duration),
}

/// The failures since the transport last worked. They outlive a call of `run`.
#[derive(Default)]
pub(super) struct Failures {
    count: u32,
    /// The configuration problem that was reported last.
    reported: Option<String>,
    pub(super) wait: Duration,
}

impl Failures {
    /// Records a failure, and returns its description if it has to be reported.
    pub(super) fn record(&mut self, fault: Fault) -> Option<String> {
        self.count = self.count.saturating_add(1);
        let backoff = RETRY_MAX.min(RETRY_MIN * 2_u32.pow(self.count.min(10) - 1));
        self.wait = env::between(backoff / 2, backoff);
        match fault {
            Fault::RateLimited(wait) => {
                self.wait = self.wait.max(wait);
                None
            }
            Fault::Temporary(why) => {
                tracing::debug!(%why, "reconnecting to Slack");
                let why = format!("failed to connect to Slack: {why}; retrying with backoff");
                (self.count == FAILURES_REPORTED).then_some(why)
            }
            Fault::Configuration(why) => {
                self.wait = OPERATOR_RETRY;
                (self.reported.replace(why.clone()).as_ref() != Some(&why)).then_some(why)
            }
        }
    }
}
