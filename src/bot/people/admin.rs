//! What a handle does about people.

use serde_json::Value;

use super::access::Listed;
use super::history::PastMessage;
use super::{access, history, personal_data, taken_over};
use crate::bot::delivery::record;
use crate::bot::handle::BotHandle;
use crate::store::{Authority, CommitError, Consistency, Expect, Feature, Op, RowKey, StoreError};
use crate::types::ChatKey;

/// Why nothing was done about somebody.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum PeopleError {
    /// The bot does not look at what this would write.
    #[error("this bot does not ask for that; add {add} to its builder")]
    Off {
        /// What switches it on.
        add: &'static str,
    },
    /// The chat is none.
    #[error("{chat}: {why}")]
    Chat {
        /// What was given.
        chat: String,
        /// What is wrong.
        why: String,
    },
    /// Some replicas run a version that would take it for a message of the user's.
    #[error("this can be asked for once every node runs this version; upgrade the others")]
    OldReplicas,
    /// Only a journaling bot can do it in the chat's order.
    #[error("this needs durability; give the bot a store and a coordinator that journal")]
    NotDurable,
    /// The group did not take it.
    #[error(transparent)]
    Commit(#[from] CommitError),
    /// The store could not be read.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl BotHandle {
    async fn set(&self, row: RowKey, value: Option<&[u8]>) -> Result<(), PeopleError> {
        let expect = Expect::Any;
        let op = match value {
            Some(value) => Op::Put { row, value: value.to_vec(), expect, ttl_ms: None },
            None => Op::Delete { row, expect },
        };
        self.services.store.commit(Authority::Nobody, vec![op]).await?;
        Ok(())
    }

    async fn list(&self, person: &ChatKey, listed: Listed) -> Result<(), PeopleError> {
        if !self.services.people.access {
            return Err(PeopleError::Off { add: ".access(Access::everybody())" });
        }
        self.set(access::row(person), Some(listed.as_bytes())).await
    }

    /// Lets somebody talk to the bot, whatever its [`Access`](super::access::Access) says.
    pub async fn allow(&self, person: &ChatKey) -> Result<(), PeopleError> {
        self.list(person, Listed::Allowed).await
    }

    /// From now on nothing that this person says is handled, in whichever chat.
    pub async fn block(&self, person: &ChatKey) -> Result<(), PeopleError> {
        self.list(person, Listed::Blocked).await
    }

    /// A person takes a chat over: what is said there goes to the handler of
    /// [`Route::WithPerson`](crate::bot::route::Route::WithPerson), and a conversation waits as it is. What is
    /// [posted](BotHandle::post) there is said as ever.
    pub async fn hand_to_person(&self, chat: &ChatKey) -> Result<(), PeopleError> {
        if !self.services.people.person {
            return Err(PeopleError::Off { add: ".on(Route::WithPerson, ..)" });
        }
        self.set(taken_over(chat), Some(b"1")).await
    }

    /// The bot talks in that chat again, where it stopped.
    pub async fn hand_back(&self, chat: &ChatKey) -> Result<(), PeopleError> {
        self.set(taken_over(chat), None).await
    }

    /// The last messages of a chat, the newest last; none where the bot does not
    /// [remember](crate::bot::builder::BotBuilder::remember) them.
    pub async fn history(&self, chat: &ChatKey) -> Result<Vec<PastMessage>, PeopleError> {
        let row = history::row(chat);
        let found = self.services.store.read(&row, Consistency::Linearizable).await?;
        Ok(found.map(|row| history::read(&row.value)).unwrap_or_default())
    }

    /// All that the bot keeps of a chat, as JSON: the user's state, the conversation, reminders, replies that
    /// are listed. What its handlers wrote elsewhere it does not know.
    pub async fn export(&self, chat: &ChatKey) -> Result<Value, PeopleError> {
        Ok(personal_data::export(&*self.services.store, chat).await?)
    }

    /// Deletes all that [`BotHandle::export`] shows, when the chat's turn comes: after what was said there before
    /// was handled. Its conversation ends without a word. A block stays. The log holds copies until its
    /// next snapshots, and files that were said are kept for their 30 days.
    pub async fn forget(&self, chat: &ChatKey) -> Result<(), PeopleError> {
        let store = &self.services.store;
        if !self.services.durable {
            return Err(PeopleError::NotDurable);
        }
        if !store.supports(Feature::Entering) {
            return Err(PeopleError::OldReplicas);
        }
        let admit = record::admit(&record::forget(chat.clone())).map_err(|error| {
            let (chat, why) = (chat.to_string(), error.to_string());
            PeopleError::Chat { chat, why }
        })?;
        for letter in store.dead_letters().await? {
            if letter.record.chat == chat.to_string() {
                store.settle_dead_letter(letter.ticket, false).await?;
            }
        }
        store.commit(Authority::Nobody, vec![Op::Post(admit)]).await?;
        Ok(())
    }
}
