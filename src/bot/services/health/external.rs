//! The runtime's view of an author's code that runs in another process.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;

use super::condition::Fitness;

/// While this value lives, the process may be silent for this long without counting as hung.
pub(crate) type Allowance = Arc<Duration>;

/// A process that all turns of this replica depend on.
#[async_trait]
pub(crate) trait External: Send + Sync {
    /// Returns the process's current problem, if it has one.
    fn fault(&self) -> Option<(Fitness, String)>;

    /// Resolves when [`External::fault`] may have changed since this method last resolved.
    async fn changed(&self);

    /// Returns how often the process has been found hung.
    fn hangs(&self) -> u64;

    /// Returns `false` if the process accepts a request and then stays silent for `limit`.
    async fn reacts_within(&self, limit: Duration) -> bool;

    fn allow_silence(&self, duration: Duration) -> Allowance;
}
