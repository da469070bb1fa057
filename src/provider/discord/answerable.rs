//! Commands and buttons that still wait for their one direct answer.

use std::collections::HashMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

/// When Discord began to count, ms since the Unix epoch: an id holds when it was made.
const EPOCH_MS: u64 = 1_420_070_400_000;

/// When an id was made, ms since the Unix epoch.
pub(crate) fn made_ms(id: &str) -> Option<u64> {
    Some((id.parse::<u64>().ok()? >> 22).saturating_add(EPOCH_MS))
}

/// How long Discord takes answers for.
pub(crate) const ANSWERABLE: Duration = Duration::from_secs(15 * 60);
/// After this long Discord shows an interaction as failed.
pub(crate) const ACKNOWLEDGE_WITHIN: Duration = Duration::from_secs(3);
/// How far this clock may be from Discord's.
const SKEW_MS: u64 = 120_000;

/// An interaction, as it is stored. Not shown: who has the token may answer.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct StoredInteraction {
    pub(crate) id: String,
    pub(crate) application: String,
    pub(crate) token: String,
    /// The first reply becomes its answer.
    pub(crate) answers: bool,
    /// The reply that does.
    pub(crate) answer: Option<String>,
}

impl StoredInteraction {
    pub(crate) fn new(id: &str, application: &str, token: &str, answers: bool) -> Self {
        let (id, application, token) = (id.to_owned(), application.to_owned(), token.to_owned());
        Self { id, application, token, answers, answer: None }
    }

    pub(crate) fn row(&self) -> (String, Vec<u8>) {
        // Texts always serialise.
        (row_of(&self.id), serde_json::to_vec(self).unwrap_or_default())
    }
}

pub(crate) fn row_of(id: &str) -> String {
    format!("interaction:{id}")
}

/// Those this replica knows.
#[derive(Default)]
pub(crate) struct Interactions {
    known: Mutex<Known>,
    /// One was acknowledged, or will not be.
    changed: Notify,
}

#[derive(Default)]
struct Known {
    /// With whether the acknowledgement is on its way.
    open: HashMap<String, (StoredInteraction, bool)>,
    /// What was taken before this is in the store alone.
    since_ms: u64,
}

impl Interactions {
    /// A run begins: what others took meanwhile is in the store.
    pub(crate) fn begin(&self) {
        *self.known.lock() = Known { open: HashMap::new(), since_ms: now_ms() };
    }

    pub(crate) fn insert(&self, asked: &[StoredInteraction]) {
        let mut known = self.known.lock();
        let oldest = now_ms().saturating_sub(millis(ANSWERABLE) + SKEW_MS);
        known.open.retain(|id, _| made_ms(id).is_some_and(|made| made >= oldest));
        known.open.extend(asked.iter().map(|asked| (asked.id.clone(), (asked.clone(), true))));
    }

    pub(crate) fn acknowledged(&self, id: &str) {
        if let Some((_, pending)) = self.known.lock().open.get_mut(id) {
            *pending = false;
        }
        self.changed.notify_waiters();
    }

    /// One that this replica took, once it is acknowledged.
    pub(crate) async fn find(&self, id: &str) -> Option<StoredInteraction> {
        let found = async {
            loop {
                let changed = self.changed.notified();
                tokio::pin!(changed);
                changed.as_mut().enable();
                match self.known.lock().open.get(id) {
                    Some((asked, false)) => return Some(asked.clone()),
                    Some((_, true)) => {}
                    None => return None,
                }
                changed.await;
            }
        };
        // What was not acknowledged by then never will be: there is nothing to answer.
        tokio::time::timeout(ACKNOWLEDGE_WITHIN, found).await.unwrap_or_default()
    }

    /// Whether another replica may have taken it.
    pub(crate) fn is_from_before(&self, made_ms: u64) -> bool {
        made_ms < self.known.lock().since_ms.saturating_add(SKEW_MS)
    }

    pub(crate) fn update(&self, asked: &StoredInteraction) {
        self.known.lock().open.insert(asked.id.clone(), (asked.clone(), false));
    }
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

pub(crate) fn now_ms() -> u64 {
    millis(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
}
