//! What a handle does about people.
//!
//! | file | job |
//! |---|---|
//! | `chat_status` | how a chat stands, for operators |
//! | `conversations` | lists conversations and leftovers, and sends commands |
//! | `copy` | copies a conversation's rows for a deploy check |
//! | `handoff` | starts and ends a human handoff |
//! | `health` | this replica's current problems |
//! | `reasons` | removes user data from the reason for a hold |
//! | `replica_report` | what only this replica knows, for the console |
//! | `signal` | sends a signal to a conversation |
//! | `undelivered` | lists, resends and deletes undelivered replies |

pub(crate) mod chat_status;
pub(crate) mod conversations;
pub(crate) mod copy;
mod handoff;
pub(crate) mod health;
pub(crate) mod reasons;
pub(crate) mod replica_report;
pub(crate) mod signal;
mod undelivered;

use serde_json::Value;

use super::people::access::Listed;
use super::people::history::PastMessage;
use super::people::{access, history};
use crate::bot::delivery::record;
use crate::bot::handle::BotHandle;
use crate::store::{Authority, CommitError, Consistency, Expect, Feature, Op, StoreError};
use crate::types::ChatKey;

/// An error from managing users, human handoff or personal data.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum PeopleError {
    /// The feature is not enabled for this bot.
    #[error("this feature is not enabled; add {add} to the bot's builder")]
    Off {
        /// The builder call that enables the feature.
        add: &'static str,
    },
    /// The chat key is invalid.
    #[error("invalid chat {chat}: {why}")]
    Chat {
        /// The chat key that was passed.
        chat: String,
        /// The validation error.
        why: String,
    },
    /// Some nodes run a version that does not support the operation.
    #[error("this operation is unavailable until all nodes are upgraded; finish the upgrade")]
    OldReplicas,
    /// The operation requires durability.
    #[error(
        "this operation requires durability; use a store and a coordinator that support \
         Durability::On"
    )]
    NotDurable,
    /// An entry cannot be stored in the history.
    #[error("invalid history entry: {why}")]
    HistoryEntry {
        /// The cause and the fix.
        why: String,
    },
    /// The write to the store failed, or its outcome is unknown.
    #[error(transparent)]
    Commit(#[from] CommitError),
    /// The store could not be read.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl BotHandle {
    async fn list(&self, person: &ChatKey, listed: Listed) -> Result<(), PeopleError> {
        if !self.services.people.access {
            return Err(PeopleError::Off { add: ".access(Access::everybody())" });
        }
        let (row, value) = (access::row(person), listed.as_bytes().to_vec());
        let put = Op::Put { row, value, expect: Expect::Any, ttl_ms: None };
        self.services.store.commit(Authority::Nobody, vec![put]).await?;
        Ok(())
    }

    /// Allows a user to use the bot, overriding its [`Access`](super::people::access::Access) list and any
    /// earlier block.
    #[doc(alias = "unblock")]
    pub async fn allow(&self, person: &ChatKey) -> Result<(), PeopleError> {
        self.list(person, Listed::Allowed).await
    }

    /// Blocks a user. The bot ignores their messages in every chat, and broadcasts skip them.
    #[doc(alias = "ban")]
    pub async fn block(&self, person: &ChatKey) -> Result<(), PeopleError> {
        self.list(person, Listed::Blocked).await
    }

    /// Returns a chat's recent messages, oldest first. The list is empty unless
    /// [`keep_history`](crate::bot::builder::BotBuilder::keep_history) is set.
    pub async fn history(&self, chat: &ChatKey) -> Result<Vec<PastMessage>, PeopleError> {
        let row = history::row(chat);
        let found = self.services.store.read(&row, Consistency::Linearizable).await?;
        Ok(found.map(|row| history::read(&row.value)).unwrap_or_default())
    }

    /// Exports the data that the bot stores about a chat as JSON, including user state, the
    /// conversation, reminders and stored replies.
    ///
    /// Data that your handlers wrote elsewhere is not included.
    #[doc(alias = "gdpr")]
    pub async fn export(&self, chat: &ChatKey) -> Result<Value, PeopleError> {
        self.export_within(chat, usize::MAX).await
    }

    /// As [`BotHandle::export`], with only the newest `bytes` of each list. `omitted` counts the rest.
    pub(crate) async fn export_within(
        &self,
        chat: &ChatKey,
        bytes: usize,
    ) -> Result<Value, PeopleError> {
        Ok(self.services.chat_data(chat).export(bytes).await?)
    }

    /// Deletes the data that [`BotHandle::export`] returns, after the chat's queued messages have
    /// been handled.
    ///
    /// Any conversation ends without a message, and running broadcasts skip the chat. A blocked
    /// user stays blocked, but access granted with [`allow`](Self::allow) is revoked. Copies remain
    /// in the Raft log until later snapshots replace it, and sent files remain for up to 30 days.
    #[doc(alias("gdpr", "erase"))]
    pub async fn forget(&self, chat: &ChatKey) -> Result<(), PeopleError> {
        let store = &self.services.store;
        if !self.services.mode.is_journaled() {
            return Err(PeopleError::NotDurable);
        }
        if !store.supports(Feature::Entering) {
            return Err(PeopleError::OldReplicas);
        }
        let admit = record::admit(&record::forget(chat.clone())).map_err(|error| {
            let (chat, why) = (chat.to_string(), error.to_string());
            PeopleError::Chat { chat, why }
        })?;
        self.services.chat_data(chat).stop_messages().await?;
        store.commit(Authority::Nobody, vec![Op::Post(admit)]).await?;
        Ok(())
    }
}
