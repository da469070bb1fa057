//! Long polling: ask, journal, ask on from there.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::account::Telegram;
use super::api::BotApiError;
use super::update::presses;
use crate::provider::api_client::UnexpectedResponse;
use crate::provider::batch::{BadItem, Batch};
use crate::provider::link::{Link, Notice};
use crate::provider::{Closed, DeliverError, ProviderError};

/// Before the next question, where another poller ended the last one.
const CONFLICT_WAIT: Duration = Duration::from_millis(400);
/// A predecessor that is ending meets its successor once; whoever comes again within this is another program.
const CONFLICT_MEMORY: Duration = Duration::from_secs(60);
/// That is told again after so long.
const CONFLICT_TOLD: Duration = Duration::from_secs(600);
/// Between two questions after trouble, at first and at most.
const TROUBLE_WAIT: Duration = Duration::from_millis(250);
const TROUBLE_WAIT_MAX: Duration = Duration::from_secs(10);
/// The delay before the next attempt to get the bot's username.
const NAME_WAIT: Duration = Duration::from_secs(1);
/// What an answer may take beyond the time it was to wait for updates.
const GRACE: Duration = Duration::from_secs(10);
/// Updates asked for at once: what Telegram gives at most.
const LIMIT: u64 = 100;

/// Where the poller stands, as it is stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Cursor {
    /// The first update not journaled yet; 0 before the first.
    offset: i64,
}

pub(crate) struct Poller<'a> {
    pub(crate) telegram: &'a Telegram,
    pub(crate) link: Link,
    pub(crate) rival: Mutex<Rival>,
}

/// What is known of another that polls with the same token.
#[derive(Debug, Default)]
pub(crate) struct Rival {
    met: Option<Instant>,
    told: Option<Instant>,
}

impl Rival {
    /// It ended a question of ours; whether that is to be told.
    fn came(&mut self, now: Instant) -> bool {
        let again = self.met.replace(now).is_some_and(|last| now - last < CONFLICT_MEMORY);
        let told = self.told.is_some_and(|told| now - told < CONFLICT_TOLD);
        if again && !told {
            self.told = Some(now);
        }
        again && !told
    }
}

impl Poller<'_> {
    pub(crate) async fn run(&self) -> Result<Closed, ProviderError> {
        tokio::select! {
            biased;
            () = self.link.closing() => Ok(Closed::Asked),
            closed = self.poll() => closed,
        }
    }

    async fn poll(&self) -> Result<Closed, ProviderError> {
        let mut cursor = self.cursor().await?;
        let mut trouble = TROUBLE_WAIT;
        // Until a question was answered nobody knows that one will be: the first one does not wait.
        let mut wait_s = 0;
        loop {
            let wait = match self.updates(cursor, wait_s).await {
                Ok(updates) => {
                    self.connected(true);
                    wait_s = self.telegram.poll_s;
                    trouble = TROUBLE_WAIT;
                    match self.take(&updates, cursor).await {
                        Ok(next) => {
                            cursor = next;
                            continue;
                        }
                        // Not acknowledged, so the same updates come again.
                        Err(DeliverError::Unavailable { retry_after, .. }) => retry_after,
                        Err(DeliverError::Deposed) => return Ok(Closed::ByPeer),
                        Err(error) => return Err(self.fault(error.to_string())),
                    }
                }
                Err(fault) => {
                    self.connected(false);
                    wait_s = 0;
                    let wait = self.after(fault, trouble).await?;
                    trouble = (trouble * 2).min(TROUBLE_WAIT_MAX);
                    match wait {
                        Some(wait) => wait,
                        None => return Ok(Closed::Unlinked),
                    }
                }
            };
            tokio::time::sleep(wait).await;
        }
    }

    /// How long to wait after a failure; `None` where the token is no longer one.
    async fn after(
        &self,
        fault: BotApiError,
        trouble: Duration,
    ) -> Result<Option<Duration>, ProviderError> {
        match &fault {
            BotApiError::Said { code: 401 | 404, .. } => return Ok(None),
            BotApiError::Said { code: 409, said, .. } if said.contains("webhook") => {
                let why = "removed this bot's existing webhook in order to poll for updates; any \
                     program that relied on it no longer receives updates";
                let (at, why) = ("getUpdates".to_owned(), why.to_owned());
                self.link.notice(&self.telegram.id, Notice::Bad(BadItem { at, why }));
                let nothing = json!({ "drop_pending_updates": false });
                let ended =
                    self.telegram.call("deleteWebhook", Some(&nothing), super::api::PATIENCE);
                ended.await.map_err(|fault| self.fault(fault.to_string()))?;
            }
            BotApiError::Said { code: 409, .. } => {
                tracing::info!(
                    provider = %self.telegram.id,
                    "polling was interrupted because another process is polling with the same token"
                );
                if self.rival.lock().came(Instant::now()) {
                    let why = "another program is polling with this token, so each receives only \
                               some of the messages; stop it, or give it a separate bot";
                    let (at, why) = ("getUpdates".to_owned(), why.to_owned());
                    self.link.notice(&self.telegram.id, Notice::Bad(BadItem { at, why }));
                }
                return Ok(Some(CONFLICT_WAIT));
            }
            BotApiError::Said { retry_after: Some(wait), .. } => return Ok(Some(*wait)),
            _ => {
                tracing::warn!(
                    provider = %self.telegram.id, %fault,
                    "failed to poll Telegram for updates; retrying"
                )
            }
        }
        Ok(Some(trouble))
    }

    /// What comes from the cursor on, within so many seconds.
    async fn updates(&self, cursor: Cursor, wait_s: u64) -> Result<Vec<Value>, BotApiError> {
        let mut asked = json!({
            "timeout": wait_s,
            "limit": LIMIT,
            "allowed_updates": self.telegram.allowed(),
        });
        if cursor.offset > 0 {
            asked["offset"] = cursor.offset.into();
        }
        let patience = Duration::from_secs(wait_s) + GRACE;
        match self.telegram.call("getUpdates", Some(&asked), patience).await? {
            Value::Array(updates) => Ok(updates),
            _ => Err(UnexpectedResponse::new("the response contains no list of updates").into()),
        }
    }

    /// Journals updates and moves past them, in one commit.
    async fn take(&self, updates: &[Value], cursor: Cursor) -> Result<Cursor, DeliverError> {
        let ids = updates.iter().filter_map(|update| update.get("update_id")?.as_i64());
        let last = match ids.max() {
            Some(last) => last,
            None if updates.is_empty() => return Ok(cursor),
            None => {
                let why = "the updates in the response have no update_id".to_owned();
                return Err(DeliverError::Unavailable { why, retry_after: TROUBLE_WAIT_MAX });
            }
        };
        let named = self.telegram.require_name(updates).await;
        named.map_err(|why| DeliverError::Unavailable { why, retry_after: NAME_WAIT })?;
        let mut batch = Batch::default();
        for (n, update) in updates.iter().enumerate() {
            self.telegram.unpack(update, &format!("updates[{n}]"), &mut batch);
        }
        let next = Cursor { offset: last.saturating_add(1) };
        // A number always serialises.
        let stored = serde_json::to_vec(&next).unwrap_or_default();
        let pressed = presses(&batch.messages);
        batch.take_past(&self.telegram.id, &self.link, &stored).await?;
        self.telegram.answer_presses(pressed);
        Ok(next)
    }

    async fn cursor(&self) -> Result<Cursor, ProviderError> {
        let stored = self.link.cursor(&self.telegram.id).await;
        let stored = stored.map_err(|error| self.fault(error.to_string()))?;
        // One that does not decode is none: Telegram still has what was not acknowledged.
        Ok(stored.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default())
    }

    fn connected(&self, connected: bool) {
        self.link.connected(&self.telegram.id, connected);
    }

    fn fault(&self, why: String) -> ProviderError {
        ProviderError { provider: self.telegram.id.clone(), why }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::golden::json;

    #[test]
    fn d2_a_program_that_polls_beside_is_told_once_and_a_predecessor_is_not() {
        let (mut rival, start) = (Rival::default(), Instant::now());
        let at = |s| start + Duration::from_secs(s);
        assert!(!rival.came(at(0)), "a predecessor that is ending");
        assert!(!rival.came(at(100)), "another one");
        assert!(rival.came(at(104)) && !rival.came(at(108)) && !rival.came(at(600)));
        assert!(!rival.came(at(702)) && rival.came(at(706)));
    }

    #[test]
    fn m5_the_released_cursor_is_read_and_written() {
        json::<Cursor>(r#"{"offset":7}"#);
    }
}
