//! Responds to a webhook with 503 as soon as the node knows that it cannot commit.
//!
//! An ordinary failover is not an outage: a request waits for the new leader. See [`Store::outage`].

use std::time::Duration;

use crate::provider::WebhookResponse;
use crate::provider::webhook::unavailable;
use crate::store::Store;

const CHECK_EVERY: Duration = Duration::from_millis(250);
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Returns the result of `handle`, or 503 if there is an outage before or while it runs.
pub(super) async fn fail_fast(
    store: &dyn Store,
    handle: impl Future<Output = WebhookResponse>,
) -> WebhookResponse {
    match store.outage() {
        Some(why) => unavailable(why, RETRY_AFTER),
        None => fail_if_stuck(store, handle).await,
    }
}

/// Returns the result of `handle`, or 503 if it is still waiting during an outage. A request that does not need the
/// cluster, such as a platform's verification request, is served as usual.
pub(super) async fn fail_if_stuck(
    store: &dyn Store,
    handle: impl Future<Output = WebhookResponse>,
) -> WebhookResponse {
    let outage = async {
        loop {
            tokio::time::sleep(CHECK_EVERY).await;
            if let Some(why) = store.outage() {
                return why;
            }
        }
    };
    tokio::select! {
        biased;
        response = handle => response,
        why = outage => unavailable(why, RETRY_AFTER),
    }
}
