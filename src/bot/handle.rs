//! What outlives a turn: posting into chats from anywhere (guarantee G5).

use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use async_trait::async_trait;

use super::conversation::flow_id::{FlowId, State};
use super::delivery::{files, record};
use super::error::EnterError;
use super::outreach::broadcast::{Broadcast, Progress};
use super::outreach::{broadcast, reminders};
use super::runtime::services::Services;
use super::user_state::{Rows, SharedState};
use crate::content::{Content, ContentError, fit};
use crate::provider::DeliverError;
use crate::store::{
    Authority, CommitError, Consistency, Feature, Op, RekeyError, Row, RowKey, StoreError, Taken,
};
use crate::types::ChatKey;

/// A way to a bot from outside its handlers. Cheap to clone.
#[derive(Clone)]
pub struct BotHandle {
    pub(crate) services: Arc<Services>,
}

impl fmt::Debug for BotHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BotHandle").finish_non_exhaustive()
    }
}

/// Why something was not posted.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum PostError {
    /// The chat or the text is not acceptable.
    #[error(transparent)]
    Invalid(DeliverError),
    /// The platform cannot show it.
    #[error(transparent)]
    Content(#[from] ContentError),
    /// The group did not take it.
    #[error(transparent)]
    Commit(#[from] CommitError),
    /// Only a journaling bot can post.
    #[error("posting needs durability; give the bot a store and a coordinator that journal")]
    NotDurable,
}

/// A read that failed, as a post that was not made.
pub(crate) fn unread(error: StoreError) -> PostError {
    PostError::Commit(CommitError::Unavailable { why: error.to_string() })
}

impl From<StoreError> for PostError {
    fn from(error: StoreError) -> Self {
        unread(error)
    }
}

#[async_trait]
impl Rows for Services {
    async fn read_row(
        &self,
        row: &RowKey,
        how: Consistency<'_>,
    ) -> Result<Option<Row>, StoreError> {
        self.store.read(row, how).await
    }

    async fn write_row(&self, write: Op) -> Result<(), CommitError> {
        self.store.commit(Authority::Nobody, vec![write]).await.map(drop)
    }
}

impl BotHandle {
    /// State that all chats share, by its name. See [`Ctx::shared`](super::context::Ctx::shared).
    pub fn shared<T: State + Default>(&self, name: &str) -> SharedState<T> {
        SharedState::new(self.services.clone(), name)
    }

    /// Says something in a chat, a text or any other [`Content`], under the chat's turn, from whichever
    /// replica gets it. Journaled: once this returned, it is said, though this process ends.
    pub async fn post(&self, chat: &ChatKey, content: impl Into<Content>) -> Result<(), PostError> {
        self.post_as(format!("post-{}", crate::env::uuid()), chat, content.into()).await
    }

    /// As [`BotHandle::post`], under a key of the caller's: however often it is repeated, in the chat it
    /// is said once. Keys are known for as long as the ids of messages, a week unless set otherwise.
    pub async fn post_once(
        &self,
        key: &str,
        chat: &ChatKey,
        content: impl Into<Content>,
    ) -> Result<(), PostError> {
        self.post_as(format!("once-{key}"), chat, content.into()).await
    }

    /// A chat goes on under another key: everything kept of it moves, in one commit (guarantee B2). See
    /// [`Store::rekey`](crate::store::Store::rekey).
    pub async fn rekey(
        &self,
        from: &ChatKey,
        to: &ChatKey,
        taken: Taken,
    ) -> Result<(), RekeyError> {
        self.services.rekey(from, to, taken).await
    }

    /// Begins a flow in a chat, also with somebody who has not written: the chat's next message is the answer to
    /// its first question. Where the chat is in a conversation, that goes on, and the event
    /// [`NotEntered`](super::events::Event::NotEntered) tells of it.
    pub async fn enter<S: State>(
        &self,
        chat: &ChatKey,
        flow: FlowId<S>,
        state: S,
    ) -> Result<(), EnterError> {
        let name = flow.name().to_owned();
        let Some(version) = self.services.flows.get(flow.name()) else {
            return Err(EnterError::UnknownFlow { flow: name });
        };
        if !self.services.durable {
            return Err(EnterError::NotDurable);
        }
        if !self.services.store.supports(Feature::Entering) {
            return Err(EnterError::OldReplicas);
        }
        let state = serde_json::to_value(&state)
            .map_err(|error| EnterError::State { flow: name.clone(), why: error.to_string() })?;
        let enter = record::Enter { flow: name, version: *version, state };
        let id = format!("enter-{}", crate::env::uuid());
        let admit = record::admit(&record::enter(id, chat.clone(), &enter));
        let admit = admit.map_err(|error| {
            let (chat, why) = (chat.to_string(), error.to_string());
            EnterError::Chat { chat, why }
        })?;
        self.services.store.commit(Authority::Nobody, vec![Op::Post(admit)]).await?;
        Ok(())
    }

    /// Says something in a chat at this time, or as soon after it as a replica is there. The key is yours: the
    /// same one again moves the reminder and changes what it says. A file of your own is kept for 30 days.
    pub async fn remind(
        &self,
        key: &str,
        chat: &ChatKey,
        at: SystemTime,
        content: impl Into<Content>,
    ) -> Result<(), PostError> {
        let content = self.prepared(&chat.channel, content.into()).await?;
        let reminder = Some((reminders::due_ms(at), chat, content));
        reminders::set(self, Authority::Nobody, key, reminder).await.map(drop)
    }

    /// Takes a reminder back; whether there was one that had not been said.
    pub async fn cancel_reminder(&self, key: &str) -> Result<bool, PostError> {
        reminders::set(self, Authority::Nobody, key, None).await
    }

    /// Says something in many chats, to each once, at a pace. It goes on by itself, also when this process
    /// ends; the same key again is the same broadcast.
    ///
    /// ```no_run
    /// # use botmesh::types::ChatKey;
    /// # async fn f(bot: botmesh::bot::BotHandle, guests: Vec<ChatKey>) -> botmesh::Result {
    /// bot.broadcast("opening-2027", guests, "We open on Monday.").per_second(10).await?;
    /// let far = bot.broadcast_progress("opening-2027").await?;
    /// # Ok(()) }
    /// ```
    pub fn broadcast(
        &self,
        key: &str,
        chats: impl IntoIterator<Item = ChatKey>,
        content: impl Into<Content>,
    ) -> Broadcast {
        Broadcast::new(self.clone(), key, chats, content.into())
    }

    /// How far a broadcast is; `None` where none of that key began within 30 days.
    pub async fn broadcast_progress(&self, key: &str) -> Result<Option<Progress>, PostError> {
        broadcast::progress(self, key).await
    }

    /// The content as it can be kept: its file is the group's, and the platform shows all of it.
    pub(crate) async fn prepared(
        &self,
        channel: &str,
        content: Content,
    ) -> Result<Content, PostError> {
        if !self.services.durable {
            return Err(PostError::NotDurable);
        }
        let mut content = files::read(content).await?;
        if let Some((_, platform)) = self.services.provider(channel) {
            // Nobody would be there to hear of it later.
            fit(&content, platform)?;
        }
        files::keep(&*self.services.store, &mut content).await?;
        Ok(content)
    }

    /// Under an id of its own: the same id is posted once.
    pub(crate) async fn post_as(
        &self,
        id: String,
        chat: &ChatKey,
        content: Content,
    ) -> Result<(), PostError> {
        let content = self.prepared(&chat.channel, content).await?;
        let admit =
            record::admit(&record::post(id, chat.clone(), &content)).map_err(PostError::Invalid)?;
        self.services.store.commit(Authority::Nobody, vec![Op::Post(admit)]).await?;
        Ok(())
    }
}
