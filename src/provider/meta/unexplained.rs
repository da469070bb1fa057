//! Limits the retries after Graph API errors 1 and 2.
//!
//! Meta returns these codes during an outage, but also if a permission is missing or a user has
//! blocked the account. Only the pattern of failures distinguishes the cases. If other chats
//! receive their replies, the error is specific to this chat. Otherwise it concerns the account,
//! and the operator is notified.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde_json::Value;

use crate::provider::SendError;

/// The number of consecutive failures after which the cause is judged. They take about 6 seconds.
const JUDGE_AFTER: u32 = 7;
/// The number of consecutive failures after which a reply is rejected. They take about 10 minutes.
const REJECT_AFTER: u32 = 17;
/// The time without an attempt after which a chat's failures are forgotten.
const FORGET_AFTER: Duration = Duration::from_secs(600);
/// The number of failing chats that are tracked for each account.
const CHATS_MAX: usize = 50_000;

/// The consecutive failures of each account's chats, on this replica.
#[derive(Clone, Debug, Default)]
pub(super) struct Unexplained(Arc<Mutex<HashMap<String, Account>>>);

#[derive(Debug, Default)]
struct Account {
    successes: u64,
    chats: HashMap<String, Streak>,
}

#[derive(Debug)]
struct Streak {
    failures: u32,
    last: Instant,
    /// The account's successes at the first failure.
    successes: u64,
}

impl Unexplained {
    pub(super) fn succeeded(&self, account: &str, user: &str) {
        if let Some(account) = self.0.lock().get_mut(account) {
            account.successes += 1;
            account.chats.remove(user);
        }
    }

    /// Returns the error to report for a failed send. `response` is the body that caused `error`.
    pub(super) fn limit(
        &self,
        account: &str,
        user: &str,
        response: &Value,
        error: SendError,
    ) -> SendError {
        let SendError::Transport { why } = &error else { return error };
        let details = &response["error"];
        if !matches!(details["code"].as_u64(), Some(1 | 2)) || details["is_transient"] == true {
            return error;
        }
        let mut accounts = self.0.lock();
        let Account { successes, chats } = accounts.entry(account.to_owned()).or_default();
        if chats.len() >= CHATS_MAX {
            chats.clear();
        }
        let first = || Streak { failures: 0, last: Instant::now(), successes: *successes };
        let streak = chats.entry(user.to_owned()).or_insert_with(first);
        if streak.last.elapsed() > FORGET_AFTER {
            *streak = first();
        }
        (streak.failures, streak.last) = (streak.failures.saturating_add(1), Instant::now());
        if streak.failures < JUDGE_AFTER {
            return error;
        }
        let why = format!(
            "{why}; {} attempts failed, so check Meta's status page, the app's permissions and \
             whether the user has blocked the account",
            streak.failures
        );
        if streak.failures >= REJECT_AFTER || streak.successes < *successes {
            SendError::Refused { why }
        } else {
            SendError::Misconfigured { why }
        }
    }
}
