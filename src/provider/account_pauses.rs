//! Lets a provider report that the platform has rate limited a whole account.
//!
//! [`SendError::RateLimited`](super::SendError::RateLimited) delays only one chat. The bot calls
//! [`Provider::pace`](super::Provider::pace) after each send, so a pause of the account travels in the `Pace`.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The latest pause of each configured account. Clones share their state.
#[derive(Clone, Debug, Default)]
pub(crate) struct AccountPauses(Arc<Mutex<HashMap<String, (Instant, Duration)>>>);

impl AccountPauses {
    /// Pauses an account for `wait`.
    pub(crate) fn report(&self, account: &str, wait: Duration) {
        self.0.lock().insert(account.to_owned(), (Instant::now(), wait));
    }

    /// Returns when the account's latest pause was reported, and its length.
    pub(crate) fn latest(&self, account: &str) -> Option<(Instant, Duration)> {
        self.0.lock().get(account).copied()
    }
}
