//! What a handler is lent: the message, and a voice.

use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;

use super::conversation::flow_id::{Entering, FlowId, State};
use super::error::{EnterError, ReplyError};
use super::handle::{BotHandle, PostError};
use super::people::admin::PeopleError;
use super::people::history::PastMessage;
use super::runtime::services::Services;
use super::turn::scope::Scope;
use super::user_state::{SharedState, UserState};
use crate::content::{Content, Received};
use crate::provider::{FileError, Gesture};
use crate::types::{ChatKey, Fence, Message};

/// One message under its chat's turn, lent to a hook or handler. Neither owned nor `Clone`; what outlives
/// the turn uses a [`BotHandle`](super::handle::BotHandle).
pub struct Ctx {
    scope: Arc<Scope>,
    // As the hooks leave it.
    message: Arc<Message>,
    changed: bool,
    services: Arc<Services>,
    sends: u32,
    posts: u32,
    entering: Option<Entering>,
}

impl fmt::Debug for Ctx {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ctx").field("message", &self.message.id).finish_non_exhaustive()
    }
}

impl Ctx {
    pub(crate) fn new(scope: Arc<Scope>, services: Arc<Services>) -> Self {
        let message = Arc::new(scope.message().clone());
        Self { scope, message, changed: false, services, sends: 0, posts: 0, entering: None }
    }

    /// The message as the hooks left it.
    pub(crate) fn heard(&self) -> Arc<Message> {
        self.message.clone()
    }

    /// What hooks made of it in an earlier attempt.
    pub(crate) fn set_heard(&mut self, message: Message) {
        self.message = Arc::new(message);
        self.changed = true;
    }

    /// Whether a hook changed it.
    pub(crate) fn is_changed(&self) -> bool {
        self.changed
    }

    fn change(&mut self) -> &mut Message {
        self.changed = true;
        Arc::make_mut(&mut self.message)
    }

    pub(crate) fn take_entering(&mut self) -> Option<Entering> {
        self.entering.take()
    }

    /// The message's text.
    pub fn text(&self) -> &str {
        &self.message.text
    }

    /// The user's language as the message tells it, a BCP 47 tag.
    pub fn lang(&self) -> Option<&str> {
        self.message.lang.as_deref()
    }

    /// From a hook: what everything after it takes for the text, the transcript of a voice message,
    /// say.
    pub fn set_text(&mut self, text: impl Into<String>) {
        self.change().text = text.into();
    }

    /// From a hook: what everything after it takes for the user's language.
    pub fn set_lang(&mut self, lang: impl Into<String>) {
        self.change().lang = Some(lang.into());
    }

    /// From a hook: what everything after it takes for the message's kind.
    pub fn set_kind(&mut self, kind: impl Into<String>) {
        self.change().kind = kind.into();
    }

    /// What follows the command's name, blanks trimmed.
    pub fn args(&self) -> &str {
        self.text().split_once(char::is_whitespace).map_or("", |(_, args)| args.trim())
    }

    /// The message.
    pub fn message(&self) -> &Message {
        &self.message
    }

    /// The chat.
    pub fn chat(&self) -> &ChatKey {
        self.scope.chat()
    }

    /// The fence of this turn: hand it to resources that can refuse older ones.
    pub fn fence(&self) -> Fence {
        self.scope.fence()
    }

    /// Whether this turn may still act. For long work; every call that acts asks by itself.
    pub fn check(&self) -> Result<(), ReplyError> {
        self.scope.check().map_err(|reason| self.scope.lost_reply(reason))
    }

    /// Replies in this chat, in order: with a text, or any other [`Content`]. With durability it leaves
    /// with the commit that ends the turn, or after 100 ms of a longer handler.
    pub async fn reply(&mut self, content: impl Into<Content>) -> Result<(), ReplyError> {
        let content = content.into();
        let id = format!("{}/{}/{}", self.scope.chat(), self.scope.origin(), self.sends);
        self.sends += 1;
        self.scope.send(id, content).await
    }

    /// The file that this message holds, loaded from its platform; one that has more than so many bytes is
    /// not read to its end.
    pub async fn media(&self, bytes_max: u64) -> Result<Bytes, FileError> {
        match self.message.received() {
            Received::File(file) => self.services.load_file(self.chat(), &file, bytes_max).await,
            _ => Err(FileError::NoFile),
        }
    }

    /// Shows that the bot writes, for work that takes a while. Platforms that have no such thing show nothing.
    pub async fn typing(&self) -> Result<(), ReplyError> {
        self.scope.gesture(Gesture::Typing).await
    }

    /// Tells that the message was read, where the platform shows that.
    pub async fn mark_read(&self) -> Result<(), ReplyError> {
        self.scope.gesture(Gesture::Read).await
    }

    /// Puts an emoji to the message, where the platform has that.
    pub async fn react(&self, emoji: &str) -> Result<(), ReplyError> {
        self.scope.gesture(Gesture::React(emoji.to_owned())).await
    }

    /// A way to the bot that outlives this turn.
    pub fn handle(&self) -> BotHandle {
        BotHandle { services: self.services.clone() }
    }

    /// Says something in another chat. Said once, also where this message has to be handled again.
    pub async fn post(
        &mut self,
        chat: &ChatKey,
        content: impl Into<Content>,
    ) -> Result<(), PostError> {
        let id = format!("by-{}-{}", self.scope.origin(), self.posts);
        self.posts += 1;
        self.handle().post_as(id, chat, content.into()).await
    }

    /// Says something in this chat at that time; see [`BotHandle::remind`].
    pub async fn remind(
        &self,
        key: &str,
        at: SystemTime,
        content: impl Into<Content>,
    ) -> Result<(), PostError> {
        self.scope.set_reminder(key, Some((at, content.into()))).await
    }

    /// Enters a flow with this state; its first step runs, under the same turn, once the handler
    /// has returned `Ok`.
    pub async fn enter<S: State>(&mut self, flow: FlowId<S>, state: S) -> Result<(), EnterError> {
        if !self.services.flows.contains_key(flow.name()) {
            return Err(EnterError::UnknownFlow { flow: flow.name().to_owned() });
        }
        if let Some(entering) = &self.entering {
            return Err(EnterError::AlreadyEntered { entered: entering.flow.to_owned() });
        }
        self.entering = Some(Entering { flow: flow.name(), state: Box::new(state) });
        Ok(())
    }

    /// This user's state: the participant's in a group, else the chat's. Kept by the store, shared
    /// by all replicas, one per user and type name is the bot's own business: use one type.
    pub fn user<T: State + Default>(&mut self) -> UserState<'_, T> {
        UserState::new(self.scope.clone(), self.scope.chat())
    }

    /// State that all chats share, by its name: free tables, a counter. Changed by compare-and-set.
    ///
    /// ```no_run
    /// # async fn f(ctx: &mut botmesh::Ctx) -> botmesh::Result {
    /// let number = ctx.shared::<u64>("orders").update(|count| { *count += 1; *count }).await?;
    /// # Ok(()) }
    /// ```
    pub fn shared<T: State + Default>(&self, name: &str) -> SharedState<T> {
        SharedState::new(self.scope.clone(), name)
    }

    /// The last messages of this chat, the newest last and this one not among them; none where the bot does not
    /// [remember](super::builder::BotBuilder::remember) them.
    pub async fn history(&self) -> Result<Vec<PastMessage>, PeopleError> {
        self.handle().history(self.chat()).await
    }

    /// A person takes this chat over, from the next message on; see [`BotHandle::hand_to_person`].
    pub async fn hand_to_person(&self) -> Result<(), PeopleError> {
        self.scope.give_to_person().await
    }
}
