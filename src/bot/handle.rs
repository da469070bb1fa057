//! What outlives a turn: posting into chats from anywhere (guarantee G5).

use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use super::conversation::flow_id::{FlowId, State};
use super::delivery::{files, record};
use super::error::EnterError;
use super::outreach::broadcast::{Broadcast, Progress};
use super::outreach::{broadcast, reminders};
use super::services::Services;
use super::user_state::{RowAccess, Rows, SharedState};
use crate::content::{Content, ContentError, fit};
use crate::provider::DeliverError;
use crate::store::{Authority, CommitError, Feature, Op, RekeyError, StoreError, Taken};
use crate::types::ChatKey;

/// A handle for using a bot from outside its handlers, such as from a background task or an HTTP
/// route. Cheap to clone.
///
/// Get one from [`Bot::handle`](crate::Bot::handle) or [`Ctx::handle`](crate::Ctx::handle).
#[derive(Clone)]
pub struct BotHandle {
    pub(crate) services: Arc<Services>,
}

impl fmt::Debug for BotHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BotHandle").finish_non_exhaustive()
    }
}

/// An error from posting a message, setting a reminder or starting a broadcast.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum PostError {
    /// The chat key or the message is invalid.
    #[error(transparent)]
    Invalid(DeliverError),
    /// The platform does not support the content.
    #[error(transparent)]
    Content(#[from] ContentError),
    /// The write to the store failed, or its outcome is unknown.
    #[error(transparent)]
    Commit(#[from] CommitError),
    /// The bot does not have durability enabled.
    #[error(
        "posting requires durability; use a store and a coordinator that support Durability::On"
    )]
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

impl Rows for Services {
    fn access(&self) -> RowAccess<'_> {
        let (store, queues) = (&self.store, &self.update_queues);
        RowAccess { store, queues, writer: Authority::Nobody }
    }
}

impl BotHandle {
    /// Returns the state named `name`, which all chats share. See
    /// [`Ctx::shared`](super::context::Ctx::shared).
    pub fn shared<T: State + Default>(&self, name: &str) -> SharedState<T> {
        SharedState::new(self.services.clone(), name)
    }

    /// Sends text or other [`Content`] to a chat.
    ///
    /// The call returns once the message is journaled. A replica then sends it during the chat's
    /// turn, even if this process exits. If you might retry the call, use
    /// [`post_once`](Self::post_once).
    ///
    /// # Errors
    ///
    /// Fails if durability is off, the chat key or content is invalid, or the write fails.
    #[doc(alias("send", "send_message", "notify"))]
    pub async fn post(&self, chat: &ChatKey, content: impl Into<Content>) -> Result<(), PostError> {
        self.post_as(format!("post-{}", crate::env::uuid()), chat, content.into()).await
    }

    /// Like [`post`](Self::post), but with an idempotency key: repeated calls with the same `key`
    /// and chat post one message.
    ///
    /// Keys are retained as long as message ids, which is one week by default.
    #[doc(alias("idempotency", "idempotent"))]
    pub async fn post_once(
        &self,
        key: &str,
        chat: &ChatKey,
        content: impl Into<Content>,
    ) -> Result<(), PostError> {
        self.post_as(format!("once-{key}"), chat, content.into()).await
    }

    /// Moves everything that the bot stores about a chat to a new key.
    ///
    /// The data listed for [`Store::rekey`](crate::store::Store::rekey) moves first, in one commit,
    /// and `taken` decides how conflicts in that data are resolved. Reminders, history and all
    /// other rows move afterwards. If one of these rows exists under both keys, the row under the
    /// new key is kept. After an error, repeat the call to move the rest.
    pub async fn rekey(
        &self,
        from: &ChatKey,
        to: &ChatKey,
        taken: Taken,
    ) -> Result<(), RekeyError> {
        self.services.rekey(from, to, taken).await
    }

    /// Starts a flow in a chat, even if the user has never written to the bot. The chat's next
    /// message answers the flow's first question.
    ///
    /// If the chat is already in a conversation, that conversation continues and the bot emits
    /// [`NotEntered`](super::events::Event::NotEntered). If the chat is
    /// [handed off](Self::hand_to_person), the flow starts when the chat is handed back.
    ///
    /// # Errors
    ///
    /// Fails if the flow is not registered, durability is off, the chat key is invalid or the write
    /// fails. See [`EnterError`] for all causes.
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
        if !self.services.mode.is_journaled() {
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

    /// Schedules a message for the time `at`. If no replica is running at that time, the message is
    /// sent as soon as a replica starts.
    ///
    /// You choose the `key`, which is scoped to the chat. Reusing a key in the same chat replaces
    /// that reminder's time and content.
    #[doc(alias("delay", "schedule"))]
    pub async fn remind(
        &self,
        key: &str,
        chat: &ChatKey,
        at: SystemTime,
        content: impl Into<Content>,
    ) -> Result<(), PostError> {
        let content = self.prepared(chat, content.into()).await?;
        let reminder = Some((reminders::due_ms(at), content));
        reminders::set(self, Authority::Nobody, (key, chat), reminder).await.map(drop)
    }

    /// Cancels the reminders with this key in **all** chats. Returns `true` if any of them was
    /// still pending.
    pub async fn cancel_reminder(&self, key: &str) -> Result<bool, PostError> {
        reminders::cancel_everywhere(self, key).await
    }

    /// Cancels one chat's reminder with this key. Returns `true` if it was still pending.
    pub async fn cancel_reminder_in(&self, key: &str, chat: &ChatKey) -> Result<bool, PostError> {
        reminders::set(self, Authority::Nobody, (key, chat), None).await
    }

    /// Posts the same content once to each chat, at a limited rate.
    ///
    /// The broadcast runs in the background and continues on another replica if this process exits.
    /// `key` is an idempotency key: a second call with the same key does nothing. The broadcast
    /// skips chats that are blocked or forgotten before it reaches them. If a chat's key changes,
    /// the message is posted to the new key.
    ///
    /// ```no_run
    /// # use botmesh::types::ChatKey;
    /// # async fn f(bot: botmesh::bot::BotHandle, guests: Vec<ChatKey>) -> botmesh::Result {
    /// bot.broadcast("opening-2027", guests, "We open on Monday.").per_second(10).await?;
    /// let progress = bot.broadcast_progress("opening-2027").await?;
    /// # Ok(()) }
    /// ```
    #[doc(alias = "bulk")]
    pub fn broadcast(
        &self,
        key: &str,
        chats: impl IntoIterator<Item = ChatKey>,
        content: impl Into<Content>,
    ) -> Broadcast {
        Broadcast::new(self.clone(), key, chats, content.into())
    }

    /// Returns a broadcast's progress, or `None` if no broadcast with this key started in the last
    /// 30 days.
    pub async fn broadcast_progress(&self, key: &str) -> Result<Option<Progress>, PostError> {
        broadcast::progress(self, key).await
    }

    /// The content as it can be kept: its file is the group's, and the platform shows all of it.
    pub(crate) async fn prepared(
        &self,
        chat: &ChatKey,
        content: Content,
    ) -> Result<Content, PostError> {
        if !self.services.mode.is_journaled() {
            return Err(PostError::NotDurable);
        }
        let mut content = files::read(content).await?;
        if let Some((_, platform)) = self.services.provider(&chat.channel) {
            // Nobody would be there to hear of it later.
            fit(&content, platform.in_chat(chat))?;
        }
        files::keep(&*self.services.store, &mut content).await?;
        record::check_size(chat, &content).map_err(PostError::Invalid)?;
        Ok(content)
    }

    /// Under an id of its own: the same id is posted once.
    pub(crate) async fn post_as(
        &self,
        id: String,
        chat: &ChatKey,
        content: Content,
    ) -> Result<(), PostError> {
        let content = self.prepared(chat, content).await?;
        let admit =
            record::admit(&record::post(id, chat.clone(), &content)).map_err(PostError::Invalid)?;
        // The semaphore is never closed.
        let _permit = self.services.sender.post_commits.acquire().await.ok();
        self.services.store.commit(Authority::Nobody, vec![Op::Post(admit)]).await?;
        Ok(())
    }
}
