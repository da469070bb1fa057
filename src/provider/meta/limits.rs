//! Meta's rate limits: the documented rates, and which responses limit the whole account.

use std::collections::HashMap;
use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;

use super::{Meta, Surface};
use crate::provider::api_client::ApiResponse;
use crate::provider::{Pace, Rate, SendError};
use crate::types::ChatKey;

/// WhatsApp allows one message to a user every 6 seconds, and a burst borrows from that quota.
const PER_USER: Rate = Rate::new(1, Duration::from_secs(6)).with_burst(45);
/// The limit of Messenger and Instagram for audio and video.
const AUDIO_AND_VIDEO: Rate = Rate::per_second(10);
/// WhatsApp's code for too many messages to one user. Its other rate limits apply to the account.
const USER_LIMITED: u64 = 131_056;
/// The codes for the quotas of an app, a page or an account. Messenger's 613 can also refer to a single chat.
const ACCOUNT_LIMITED: [u64; 5] = [4, 17, 32, 80_002, 80_006];
/// A longer pause is cut to this length. The next response starts another pause if necessary.
const PAUSE_MAX: Duration = Duration::from_secs(3_600);

impl Surface {
    /// Returns the default number of messages per second for one account.
    pub(super) fn per_second(self) -> u32 {
        match self {
            Self::WhatsApp => 80,
            Self::Messenger => 300,
            Self::Instagram => 100,
        }
    }
}

impl Meta {
    /// Sets the maximum number of messages that each account sends per second. Defaults to 80 on
    /// WhatsApp, 300 on Messenger and 100 on Instagram.
    ///
    /// Use 20 for a WhatsApp number that is shared with the WhatsApp Business app, and up to 1,000
    /// for a number that Meta has upgraded. The limit is divided among the replicas. Zero disables
    /// rate limiting, which is intended for servers other than Meta's.
    #[doc(alias("rate limit", "throughput"))]
    #[must_use]
    pub fn per_second(mut self, messages: u32) -> Self {
        self.per_second = messages;
        self
    }

    pub(super) fn limits(&self, chat: &ChatKey) -> Pace {
        let account = chat.chat.split('/').next().unwrap_or_default();
        let pace = Pace { pause: self.pauses.latest(account), ..Pace::default() }.account(account);
        if self.per_second == 0 {
            return pace;
        }
        let pace = pace.all(Rate::per_second(self.per_second));
        match self.surface {
            Surface::WhatsApp => pace.chat(PER_USER),
            Surface::Messenger | Surface::Instagram => {
                pace.audio_and_video(AUDIO_AND_VIDEO).pauses()
            }
        }
    }

    /// Pauses the account if a response shows that the whole account is rate limited.
    pub(super) fn note_limits(&self, account: &str, response: &ApiResponse, body: &Value) {
        let code = body.pointer("/error/code").and_then(Value::as_u64).unwrap_or_default();
        let is_account = match self.surface {
            Surface::WhatsApp => code != USER_LIMITED,
            Surface::Messenger | Surface::Instagram => ACCOUNT_LIMITED.contains(&code),
        };
        let error = (response.status >= 400).then(|| super::graph::fault(response, body));
        let wait = match error {
            Some(SendError::RateLimited { retry_after }) if is_account => Some(retry_after),
            _ => None,
        };
        if let Some(wait) = wait.max(blocked_for(response)) {
            self.pauses.report(account, wait);
        }
    }
}

/// One quota in the `X-Business-Use-Case-Usage` header.
#[derive(Deserialize)]
struct Quota {
    /// In minutes.
    #[serde(default)]
    estimated_time_to_regain_access: u64,
}

/// Returns how long Meta will reject calls because a quota is used up. Further calls prolong that time.
pub(super) fn blocked_for(response: &ApiResponse) -> Option<Duration> {
    let header = response.headers.get("x-business-use-case-usage")?;
    let quotas: HashMap<String, Vec<Quota>> = serde_json::from_slice(header.as_bytes()).ok()?;
    let minutes = quotas.values().flatten().map(|quota| quota.estimated_time_to_regain_access);
    let minutes = minutes.max().filter(|minutes| *minutes > 0)?;
    Some(Duration::from_secs(minutes.saturating_mul(60)).min(PAUSE_MAX))
}
