//! Responds to a webhook with 503 as soon as the node knows that it cannot commit.
//!
//! An ordinary failover is not an outage: a request waits for the new leader. See [`Store::outage`].

use std::time::Duration;

use crate::provider::WebhookResponse;
use crate::provider::webhook::unavailable;
use crate::store::Store;

const CHECK_EVERY: Duration = Duration::from_millis(250);

/// Returns the result of `handle`, or 503 if there is an outage before or while it runs.
pub(super) async fn fail_fast(
    store: &dyn Store,
    handle: impl Future<Output = WebhookResponse>,
) -> WebhookResponse {
    let reject = |why| unavailable(why, Duration::from_secs(1));
    if let Some(why) = confirmed(store).await {
        return reject(why);
    }
    let outage = async {
        loop {
            tokio::time::sleep(CHECK_EVERY).await;
            if let Some(why) = confirmed(store).await {
                return why;
            }
        }
    };
    tokio::select! {
        biased;
        response = handle => response,
        why = outage => reject(why),
    }
}

/// Checks twice: a process that was paused has not heard from its peers either.
async fn confirmed(store: &dyn Store) -> Option<String> {
    store.outage()?;
    tokio::time::sleep(CHECK_EVERY).await;
    store.outage()
}
