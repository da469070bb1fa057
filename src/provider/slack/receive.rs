//! Commits incoming payloads, and keeps the transport running.
//!
//! The bot reports each error of `run` and calls it again a few seconds later. `run` therefore returns a problem only
//! once, and then retries with backoff until the problem changes or ends.

use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use super::account::{Slack, Transport};
use super::api::ApiError;
use super::event::text;
use super::failures::{Failures, Fault};
use super::send::{RESPONSE_ROWS, RESPONSE_TTL};
use crate::provider::{Closed, DeliverError, Link};

/// Slack waits three seconds for an acknowledgement, which also has to travel.
pub(super) const COMMIT_TIMEOUT: Duration = Duration::from_millis(2_500);
/// The time between two checks of the bot token. Slack does not always report that it was revoked.
const CHECK_INTERVAL: Duration = Duration::from_secs(300);
/// Slack can report a revocation before it takes effect.
const REVOCATION_DELAY: Duration = Duration::from_secs(1);
/// The transport has recovered if it has run for this long.
const STABLE: Duration = Duration::from_secs(30);

impl From<ApiError> for Fault {
    fn from(error: ApiError) -> Self {
        match error {
            ApiError::RateLimited(wait) => Self::RateLimited(wait),
            error if error.needs_operator() => Self::Configuration(error.to_string()),
            error => Self::Temporary(error.to_string()),
        }
    }
}

impl Slack {
    /// Runs the transport until the bot closes, or until there is a new problem to report.
    pub(super) async fn supervise(&self, link: &Link) -> Result<Closed, String> {
        loop {
            let wait = self.shared.failures.lock().wait;
            if unless_closing(link, sleep(wait)).await.is_none() {
                return Ok(Closed::Asked);
            }
            let mut connected_at = None;
            let Some(fault) = self.run_transport(link, &mut connected_at).await else {
                return Ok(Closed::Asked);
            };
            let mut failures = self.shared.failures.lock();
            if connected_at.is_some_and(|at: Instant| at.elapsed() >= STABLE) {
                *failures = Failures::default();
            }
            if let Some(why) = failures.record(fault) {
                return Err(why);
            }
        }
    }

    /// Returns `None` if the bot closes.
    async fn run_transport(
        &self,
        link: &Link,
        connected_at: &mut Option<Instant>,
    ) -> Option<Fault> {
        if matches!(self.transport, Transport::SocketMode(_)) {
            link.connected(&self.id, false);
        }
        match unless_closing(link, self.authenticate()).await? {
            // A rate limit on this check must not keep a replica from reconnecting.
            Err(error) if error.needs_operator() || self.shared.identity.get().is_none() => {
                return Some(error.into());
            }
            _ => {}
        }
        let receiving = async {
            if let Transport::SocketMode(token) = &self.transport {
                return self.run_socket_mode(token, link, connected_at).await;
            }
            link.connected(&self.id, true);
            *connected_at = Some(Instant::now());
            link.closing().await;
            None
        };
        let fault = tokio::select! {
            biased;
            fault = receiving => fault,
            fault = self.until_revoked() => Some(fault),
        };
        if matches!(self.transport, Transport::SocketMode(_)) {
            link.connected(&self.id, false);
        }
        fault
    }

    async fn until_revoked(&self) -> Fault {
        loop {
            if timeout(CHECK_INTERVAL, self.shared.revoked.notified()).await.is_ok() {
                sleep(REVOCATION_DELAY).await;
            }
            match self.authenticate().await {
                Err(error) if error.needs_operator() => return error.into(),
                Err(error) => tracing::debug!(%error, "failed to check the Slack bot token"),
                Ok(_) => {}
            }
        }
    }

    /// Commits a payload's messages. The payload may be acknowledged only if this returns `Ok`.
    pub(super) async fn commit(&self, payload: &Value, link: &Link) -> Result<(), DeliverError> {
        let unavailable =
            |why: String| DeliverError::Unavailable { why, retry_after: Duration::from_secs(1) };
        let committing = async {
            let authorization = &payload["authorizations"][0];
            let bot = match text(authorization, "user_id") {
                Some(user) if authorization["is_bot"] == true => user,
                // Only events need the bot's id.
                _ if payload["type"] != "event_callback" => "",
                _ => &self.identity().await.map_err(|error| unavailable(error.to_string()))?.user,
            };
            let batch = self.unpack(payload, bot);
            if let (Some(message), Some(url)) =
                (batch.messages.first(), text(payload, "response_url"))
            {
                let row = (format!("{RESPONSE_ROWS}{}", message.id), url.into());
                match link.keep(&self.id, vec![row], RESPONSE_TTL).await {
                    // The id is invalid too, which the delivery reports.
                    Ok(()) | Err(DeliverError::Invalid { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
            if batch.messages.is_empty() {
                batch.tell(&self.id, link);
                return Ok(());
            }
            batch.take_in(&self.id, link).await
        };
        let late = || unavailable(format!("the commit took longer than {COMMIT_TIMEOUT:?}"));
        timeout(COMMIT_TIMEOUT, committing).await.unwrap_or_else(|_| Err(late()))
    }
}

/// Returns `None` if the bot closes first.
pub(super) async fn unless_closing<T>(link: &Link, work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        () = link.closing() => None,
        done = work => Some(done),
    }
}
