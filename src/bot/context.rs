//! What a handler is lent: the message, and a voice.

use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use futures_util::Stream;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::admin::PeopleError;
use super::calls::{Call, Once};
use super::chat_state::ChatState;
use super::conversation::flow_id::{Entering, FlowId, State};
use super::error::{BoxError, EnterError, ReplyError};
use super::handle::{BotHandle, PostError};
use super::people::history::PastMessage;
use super::people::history_entry::HistoryEntry;
use super::services::Services;
use super::turn::scope::Scope;
use super::turn::stream::Streaming;
use super::user_state::{SharedState, UserState};
use crate::content::{Content, Received};
use crate::provider::{FileError, Gesture};
use crate::types::{ChatKey, Fence, Message};

/// The context of a handler or hook. It provides the incoming message and methods to respond.
///
/// A `Ctx` is only borrowed for the chat's turn and cannot be cloned. For work that outlives the
/// turn, use a [`BotHandle`].
#[doc(alias = "Context")]
pub struct Ctx {
    scope: Arc<Scope>,
    // As the hooks leave it.
    message: Arc<Message>,
    changed: bool,
    /// The gathered messages and their joined text, if there are several.
    batch: Option<Box<(Vec<Message>, String)>>,
    services: Arc<Services>,
    sends: u32,
    posts: u32,
    entering: Option<Entering>,
    /// `false` once the conversation that the turn found has ended.
    pub(crate) sees_conversation: bool,
}

/// The conversation that waits while a handler runs. See [`Ctx::waiting`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct WaitingConversation {
    /// The flow's name.
    pub name: String,
    /// The conversation's [id](crate::Convo::conversation_id).
    pub id: String,
}

impl fmt::Debug for Ctx {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ctx").field("message", &self.message.id).finish_non_exhaustive()
    }
}

impl Ctx {
    pub(crate) fn new(scope: Arc<Scope>, services: Arc<Services>) -> Self {
        let message = Arc::new(scope.message().clone());
        Self {
            scope,
            message,
            changed: false,
            batch: None,
            services,
            sends: 0,
            posts: 0,
            entering: None,
            sees_conversation: true,
        }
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

    /// Replaces the message before any hook sees it. Each attempt repeats this, so it is not a change to store.
    pub(crate) fn set_received(&mut self, message: Message) {
        self.message = Arc::new(message);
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

    pub(crate) fn is_entering(&self) -> bool {
        self.entering.is_some()
    }

    pub(crate) fn set_batch(&mut self, messages: Vec<Message>) {
        let Some(newest) = messages.last() else { return };
        self.message = Arc::new(newest.clone());
        let texts = messages.iter().map(|one| one.text.as_str()).filter(|text| !text.is_empty());
        let text = texts.collect::<Vec<_>>().join("\n");
        self.batch = Some(Box::new((messages, text)));
    }

    /// Returns the message's text. The texts of [gathered](crate::Route::gather) messages are
    /// joined with line breaks.
    pub fn text(&self) -> &str {
        self.batch.as_ref().map_or(&self.message.text, |batch| &batch.1)
    }

    /// Returns the messages that this handler answers, oldest first, including any changes made by
    /// hooks. There is exactly one unless the route [gathers](crate::Route::gather) messages.
    pub fn messages(&self) -> &[Message] {
        match &self.batch {
            Some(batch) => &batch.0,
            None => std::slice::from_ref(&*self.message),
        }
    }

    /// Returns `true` if the user has stopped this turn, with a stop button or with a
    /// [stop word](crate::Route::stop_on).
    ///
    /// A stop ends only streamed answers. The handler keeps running, and a
    /// [recorded call](Self::once) is never interrupted, so check this method before you start
    /// further work. The turn remains stopped if it is retried.
    pub async fn is_stopped(&self) -> bool {
        self.scope.stops().is_stopped().await
    }

    /// Returns the user's language as a BCP 47 tag, if the platform reports it.
    #[doc(alias = "locale")]
    pub fn lang(&self) -> Option<&str> {
        self.message.lang.as_deref()
    }

    /// Replaces the text seen by later hooks and by the handler or conversation. For example, a
    /// hook can substitute the transcript of a voice message.
    pub fn set_text(&mut self, text: impl Into<String>) {
        let text = text.into();
        if let Some(batch) = &mut self.batch {
            batch.1.clone_from(&text);
        }
        self.change().text = text;
    }

    /// Replaces the language seen by later hooks and by the handler or conversation.
    pub fn set_lang(&mut self, lang: impl Into<String>) {
        self.change().lang = Some(lang.into());
    }

    /// Replaces the message kind seen by later hooks and by the handler or conversation.
    pub fn set_kind(&mut self, kind: impl Into<String>) {
        self.change().kind = kind.into();
    }

    /// Returns the text after the command name, with surrounding whitespace trimmed.
    pub fn args(&self) -> &str {
        self.message.text.split_once(char::is_whitespace).map_or("", |(_, args)| args.trim())
    }

    /// Returns the incoming message, including any changes made by hooks. If several
    /// [messages](Self::messages) were gathered, this is the newest one.
    pub fn message(&self) -> &Message {
        &self.message
    }

    /// Returns the key of the current chat.
    pub fn chat(&self) -> &ChatKey {
        self.scope.chat()
    }

    /// Returns this turn's fencing token. Pass it to external systems that can reject writes with
    /// an older token.
    #[doc(alias = "fencing_token")]
    pub fn fence(&self) -> Fence {
        self.scope.fence()
    }

    /// Returns the attempt number of this message, starting at 1.
    ///
    /// The number increases after an error, a panic, a timeout or a crash, on whichever replica the
    /// retry runs. It does not increase if a graceful shutdown cancels the handler. It restarts at
    /// 1 when a dead letter is retried. A value of 1 therefore does not prove that the handler has
    /// never run.
    pub fn attempt(&self) -> u32 {
        self.scope.attempt()
    }

    /// Returns an error if this replica has lost the chat's turn.
    ///
    /// Call it during long-running work. Methods such as [`reply`](Self::reply) make this check
    /// themselves.
    ///
    /// If the replica is paused because it cannot confirm that no other replica has taken over, the method blocks until
    /// that is known. On a single-threaded runtime, it returns an error instead.
    pub fn check(&self) -> Result<(), ReplyError> {
        self.scope.confirm().map_err(|reason| self.scope.lost_reply(reason))
    }

    /// Sends text or other [`Content`] to the current chat. Replies are delivered in order.
    ///
    /// With durability, the reply is sent after the turn commits, or after 100 ms if the handler is
    /// still running.
    ///
    /// # Errors
    ///
    /// Fails if the turn was lost, or if the content is too large or unsupported by the platform.
    /// See [`ReplyError`] for all causes.
    #[doc(alias("send", "send_message", "say"))]
    pub async fn reply(&mut self, content: impl Into<Content>) -> Result<(), ReplyError> {
        let content = content.into();
        let id = format!("{}/{}/{}", self.scope.chat(), self.scope.origin(), self.sends);
        self.sends += 1;
        self.scope.send(id, content).await
    }

    /// Downloads the message's attachment from the platform. If several messages were gathered,
    /// this is the newest attachment; use [`Ctx::media_of`] for the others.
    ///
    /// # Errors
    ///
    /// Returns [`FileError::NoFile`] if the message has no attachment, and [`FileError::TooLarge`]
    /// as soon as the download exceeds `bytes_max` bytes.
    #[doc(alias("download", "attachment"))]
    pub async fn media(&self, bytes_max: u64) -> Result<Bytes, FileError> {
        let has_file = |message: &&Message| matches!(message.received(), Received::File(_));
        let newest = self.messages().iter().rfind(has_file).ok_or(FileError::NoFile)?;
        self.media_of(newest, bytes_max).await
    }

    /// Downloads the attachment of one of [`Ctx::messages`]. See [`Ctx::media`] for the errors.
    pub async fn media_of(&self, message: &Message, bytes_max: u64) -> Result<Bytes, FileError> {
        match message.received() {
            Received::File(file) => self.services.load_file(self.chat(), &file, bytes_max).await,
            _ => Err(FileError::NoFile),
        }
    }

    /// Shows a typing indicator until the next reply or the end of the turn. Does nothing if the
    /// platform has no typing indicators.
    pub async fn typing(&self) -> Result<(), ReplyError> {
        self.scope.start_typing().await
    }

    /// Marks the message as read. Does nothing if the platform has no read receipts.
    pub async fn mark_read(&self) -> Result<(), ReplyError> {
        self.scope.gesture(Gesture::Read).await
    }

    /// Reacts to the message with an emoji. Does nothing if the platform has no reactions.
    pub async fn react(&self, emoji: &str) -> Result<(), ReplyError> {
        self.scope.gesture(Gesture::React(emoji.to_owned())).await
    }

    /// Returns a handle to the bot that remains usable after this turn.
    pub fn handle(&self) -> BotHandle {
        BotHandle { services: self.services.clone() }
    }

    /// Sends a message to another chat. It is posted only once, even if the handler is retried.
    pub async fn post(
        &mut self,
        chat: &ChatKey,
        content: impl Into<Content>,
    ) -> Result<(), PostError> {
        let id = format!("by-{}-{}", self.scope.origin(), self.posts);
        self.posts += 1;
        self.handle().post_as(id, chat, content.into()).await
    }

    /// Schedules a message to this chat for the time `at`. The `key` is scoped to this chat. See
    /// [`BotHandle::remind`].
    pub async fn remind(
        &self,
        key: &str,
        at: SystemTime,
        content: impl Into<Content>,
    ) -> Result<(), PostError> {
        self.scope.set_reminder(key, Some((at, content.into()))).await
    }

    /// Cancels this chat's reminder with this key, if there is one.
    pub async fn cancel_reminder(&self, key: &str) -> Result<(), PostError> {
        self.scope.set_reminder(key, None).await
    }

    /// Starts a flow with the given initial state. The first step runs in the same turn, after the
    /// handler returns `Ok`.
    ///
    /// # Errors
    ///
    /// Fails if the flow is not registered, or if this handler has already entered a flow.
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

    /// Returns the chat's open conversation, if there is one.
    ///
    /// While that conversation sleeps or waits for a signal, only an
    /// [`anywhere`](crate::Route::anywhere) route can enter another flow. Check this before you take
    /// a payment that the new flow has to complete.
    pub fn waiting(&self) -> Option<WaitingConversation> {
        let (name, id) = self.scope.found_conversation().filter(|_| self.sees_conversation)?;
        Some(WaitingConversation { name, id })
    }

    /// Makes an external call and records its result, so that no other attempt at this message
    /// repeats the call. See [`Once`] for an example and the errors.
    pub fn once<'c, T, E, F, Fut>(&'c self, name: impl Into<String>, call: F) -> Once<'c, T>
    where
        T: Serialize + DeserializeOwned + 'c,
        E: Into<BoxError>,
        F: FnOnce(Call) -> Fut + Send + 'c,
        Fut: Future<Output = Result<T, E>> + Send + 'c,
    {
        Once::new(Ok(self.scope.handler_run()), name.into(), call)
    }

    /// Sends an answer while it is being generated, and returns its text. The text is recorded, so
    /// no other attempt at this message generates it again. See [`Streaming`] for an example and
    /// the errors.
    pub fn stream<'c, F, Fut, St, T, E, ItemError>(
        &'c self,
        name: impl Into<String>,
        open: F,
    ) -> Streaming<'c>
    where
        F: FnOnce(Call) -> Fut + Send + 'c,
        Fut: Future<Output = Result<St, E>> + Send + 'c,
        St: Stream<Item = Result<T, ItemError>> + Send + 'c,
        T: Into<String>,
        E: Into<BoxError>,
        ItemError: Into<BoxError>,
    {
        Streaming::of_handler(&self.scope, name.into(), open)
    }

    /// Returns the user's persistent state, which all replicas share.
    ///
    /// In a group chat, the state belongs to the participant. Each user has one stored value, so
    /// use the same type `T` throughout the bot.
    #[doc(alias = "session")]
    pub fn user<T: State + Default>(&mut self) -> UserState<'_, T> {
        UserState::new(self.scope.clone(), self.scope.chat(), self.scope.handler_run())
    }

    /// Returns the chat's persistent state, which is committed together with the replies.
    ///
    /// In a group chat, each participant has their own. Unlike [`user`](Self::user) state, it is not
    /// shared with the user's other chats. Use the same type `T` throughout the bot.
    pub fn chat_state<T: State + Default>(&mut self) -> ChatState<'_, T> {
        ChatState::new(self.scope.clone(), None, false)
    }

    /// Returns the state named `name`, which all chats share. Use it for data such as inventory or
    /// counters. Updates use compare-and-set.
    ///
    /// ```no_run
    /// # async fn f(ctx: &mut botmesh::Ctx) -> botmesh::Result {
    /// let number = ctx.shared::<u64>("orders").update(|count| { *count += 1; *count }).await?;
    /// # Ok(()) }
    /// ```
    #[doc(alias = "global")]
    pub fn shared<T: State + Default>(&self, name: &str) -> SharedState<T> {
        SharedState::new(self.scope.clone(), name).recorded_by(self.scope.handler_run())
    }

    /// Returns the chat's recent messages, oldest first. The list is empty unless
    /// [`keep_history`](super::builder::BotBuilder::keep_history) is set.
    ///
    /// The list covers finished turns only, so it is the same if the handler is retried. It has
    /// neither the current [messages](Self::messages) nor the replies and entries of this turn.
    pub async fn history(&self) -> Result<Vec<PastMessage>, PeopleError> {
        self.scope.history().await
    }

    /// Adds an entry, such as a tool call or its result, to the chat's history.
    ///
    /// The entry is stored when the turn ends, in order with the turn's replies. A retry does not
    /// duplicate it.
    ///
    /// # Errors
    ///
    /// Fails if [`keep_history`](super::builder::BotBuilder::keep_history) is not set, if the entry
    /// exceeds 64 KiB, or if the store does not support
    /// [`Feature::Version11`](crate::store::Feature::Version11).
    pub fn add_to_history(&self, entry: HistoryEntry) -> Result<(), PeopleError> {
        self.scope.add_entry(self.scope.handler_run().owner, entry, false)
    }

    /// Hands the chat off to a human, starting with the next message. See
    /// [`BotHandle::hand_to_person`].
    #[doc(alias = "handoff")]
    pub async fn hand_to_person(&self) -> Result<(), PeopleError> {
        self.scope.give_to_person().await
    }
}
