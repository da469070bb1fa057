//! What a step is lent: its state, and a voice.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;

use super::ask::Ask;
use super::core::{Core, Idle};
use super::flow_id::{Entering, FlowId, State};
use super::steps::{Next, Steps};
use crate::bot::error::{ConvoError, EnterError, Result};
use crate::content::{Button, Contact, Content, File, Location, Received};
use crate::types::{ChatKey, Message};

/// The context of a flow step. It holds the conversation's state and provides methods to send
/// messages and ask questions.
///
/// A step is a transaction over [`Convo::state`]. Its changes take effect when it returns `Ok`, and
/// a step that runs again starts from the state it was entered with.
///
/// A `Convo` is only borrowed and cannot be cloned, so a canceled step cannot send any more
/// messages, even from a task that it spawned.
#[doc(alias = "Conversation")]
pub struct Convo<S> {
    /// The conversation's state.
    pub state: S,
    core: Arc<Core>,
}

impl<S: fmt::Debug> fmt::Debug for Convo<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Convo").field("id", &self.core.id).field("state", &self.state).finish()
    }
}

impl<S> Convo<S> {
    pub(crate) fn new(state: S, core: Arc<Core>) -> Self {
        Self { state, core }
    }

    pub(crate) fn core(&self) -> &Arc<Core> {
        &self.core
    }

    /// Sends text or other [`Content`] to the chat. Messages are delivered in order.
    ///
    /// With durability, the message is sent after the turn commits, or after 100 ms if the step is
    /// still running.
    ///
    /// # Errors
    ///
    /// Fails if the conversation was interrupted, if the turn was lost, or if the content is too
    /// large or unsupported by the platform.
    #[doc(alias("send", "send_message", "reply"))]
    pub async fn say(&mut self, content: impl Into<Content>) -> Result<(), ConvoError> {
        let content = content.into();
        self.core.say(content).await
    }

    /// Asks a question. Awaiting the result yields the text of the user's next message.
    ///
    /// A message without text, such as a sticker, repeats the question.
    ///
    /// ```no_run
    /// # use botmesh::bot::{Convo, ConvoError};
    /// # async fn step(c: &mut Convo<u32>) -> Result<(), ConvoError> {
    /// let name: String = c.ask("Who is there?").await?;
    /// let count: u32 = c.ask("How many?").number().attempts(3).await?;
    /// let drink = c.ask("Which?").choice([("Tea", 't'), ("Coffee", 'c')]).await?;
    /// let sure = c.ask("Sure?").confirm().await?;
    /// let city = c.ask("City?").timeout(std::time::Duration::from_secs(120)).await?;
    /// if city.is_none() { c.say("Later, then.").await?; }
    /// # Ok(()) }
    /// ```
    #[doc(alias = "prompt")]
    pub fn ask(&mut self, question: impl Into<Content>) -> Ask<'_, S> {
        let text = |message: &Message| Some(message.text.clone()).filter(|t| !t.trim().is_empty());
        Ask::new(self, question.into(), text)
    }

    /// Asks for an image, recording or other file, and repeats the question until one arrives.
    pub fn ask_media(&mut self, question: impl Into<Content>) -> Ask<'_, S, File> {
        Ask::new(self, question.into(), |message| match message.received() {
            Received::File(file) => Some(file),
            _ => None,
        })
    }

    /// Downloads a file returned by [`Convo::ask_media`]. Fails as soon as the download exceeds
    /// `bytes_max` bytes.
    #[doc(alias("download", "attachment"))]
    pub async fn media(&self, file: &File, bytes_max: u64) -> Result<Bytes> {
        let scope = self.core.scope()?;
        Ok(scope.load_file(file, bytes_max).await?)
    }

    /// Asks for a location, and repeats the question until one arrives.
    pub fn ask_location(&mut self, question: impl Into<Content>) -> Ask<'_, S, Location> {
        Ask::new(self, question.into(), |message| match message.received() {
            Received::Location(location) => Some(location),
            _ => None,
        })
    }

    /// Asks for a contact, and repeats the question until one arrives.
    pub fn ask_contact(&mut self, question: impl Into<Content>) -> Ask<'_, S, Contact> {
        Ask::new(self, question.into(), |message| match message.received() {
            Received::Contact(contact) => Some(contact),
            _ => None,
        })
    }

    /// Sets what happens if the user does not answer a question in this step within `after`.
    ///
    /// The timer restarts at each question and ends with the step. In a persistent flow with
    /// durability, the timer is replicated and fires on time after a failover or restart. In other
    /// conversations, the timer restarts when another replica takes over the chat.
    pub fn idle(&mut self, after: Duration, idle: Idle) {
        self.core.set_idle(after, idle);
    }

    /// Lets the rest of this step run cleanup code if the conversation is canceled or times out.
    ///
    /// The open wait then returns [`ConvoError::Cancelled`] or [`ConvoError::TimedOut`]. The step can
    /// still make calls and send messages, but every further wait returns the same error, and the
    /// conversation ends with the step. Only a persistent flow also cleans up after a restart.
    ///
    /// ```no_run
    /// # async fn release(key: &str) -> botmesh::Result { Ok(()) }
    /// # async fn step(c: &mut botmesh::Convo<()>) -> botmesh::Result {
    /// c.enable_cleanup();
    /// let street = c.ask("Where to?").await;
    /// if street.is_err() {
    ///     c.once("release", async |call| release(call.key()).await).await?;
    /// }
    /// let street = street?;
    /// # Ok(()) }
    /// ```
    #[doc(alias("on_cancel", "finally", "compensate"))]
    pub fn enable_cleanup(&mut self) {
        self.core.set_cleanup(true);
    }

    /// Shows a typing indicator until the next reply or the end of the turn. Does nothing if the
    /// platform has no typing indicators.
    pub async fn typing(&self) -> Result<(), ConvoError> {
        Ok(self.core.scope()?.typing().await?)
    }

    /// Sends a message to another chat. It is posted only once, even if the step runs again.
    pub async fn post(&mut self, chat: &ChatKey, content: impl Into<Content>) -> Result {
        let scope = self.core.scope()?;
        match self.core.next_post() {
            Some(id) => scope.post(id, chat, content.into()).await,
            None => Ok(()),
        }
    }

    /// Schedules a message to this chat for the time `at`.
    ///
    /// You choose the `key`, which is scoped to this chat. Reusing a key replaces that reminder's
    /// time and content.
    pub async fn remind(&self, key: &str, at: SystemTime, content: impl Into<Content>) -> Result {
        let (scope, content) = (self.core.scope()?, content.into());
        match self.core.is_replaying() {
            true => Ok(()),
            false => scope.remind(key, Some((at, content))).await,
        }
    }

    /// Cancels this chat's reminder with this key, if there is one.
    pub async fn cancel_reminder(&self, key: &str) -> Result {
        let scope = self.core.scope()?;
        if self.core.is_replaying() { Ok(()) } else { scope.remind(key, None).await }
    }

    /// Hands the chat off to a human, starting with the next message, and pauses this conversation.
    /// The conversation's next question is sent when the chat is handed back. See
    /// [`BotHandle::hand_to_person`](crate::bot::handle::BotHandle::hand_to_person).
    #[doc(alias = "handoff")]
    pub async fn hand_to_person(&self) -> Result {
        let scope = self.core.scope()?;
        if self.core.is_replaying() { Ok(()) } else { scope.hand_to_person().await }
    }

    /// Returns the key of the current chat.
    pub fn chat(&self) -> Result<ChatKey, ConvoError> {
        Ok(self.core.scope()?.chat().clone())
    }

    /// Returns the user's language as a BCP 47 tag, if the last message reported it.
    pub fn lang(&self) -> Option<String> {
        self.core.heard().and_then(|message| message.lang.clone())
    }

    /// Returns an error if the conversation was interrupted or lost its turn. Call it during
    /// long-running work between questions.
    ///
    /// If the replica is paused because it cannot confirm that no other replica has taken over, the method blocks until
    /// that is known. On a single-threaded runtime, it returns an error instead.
    pub fn check(&self) -> Result<(), ConvoError> {
        let scope = self.core.scope()?;
        let confirmed = scope.confirm();
        // If the turn was lost meanwhile, this interrupts the conversation.
        self.core.scope()?;
        confirmed.map_err(|reason| ConvoError::LeaseLost { chat: scope.chat().to_string(), reason })
    }

    /// Sends a summary for the user to confirm or correct.
    ///
    /// The user sees a "Yes" button and one button per entry in `parts`. "Yes" continues with the
    /// next step. Any other button jumps to the step that it names, and that step's
    /// [`next`](Convo::next) returns to the review.
    ///
    /// ```no_run
    /// # use botmesh::bot::{Convo, Next, Result};
    /// # botmesh::steps! { enum At { Name, Guests, Check, Book } }
    /// # async fn step(c: &mut Convo<(String, u32)>) -> Result<Next<At>> {
    /// // At::Check =>
    /// let summary = format!("{}, {} guests. Is that right?", c.state.0, c.state.1);
    /// c.review(summary, [("Name", At::Name), ("Guests", At::Guests)]).await
    /// # }
    /// ```
    pub async fn review<K: Steps, B: Into<Button>>(
        &mut self,
        summary: impl Into<Content>,
        parts: impl IntoIterator<Item = (B, K)>,
    ) -> Result<Next<K>>
    where
        S: Send,
    {
        let asked = self.ask(summary).yes_or(parts);
        let wrong = asked.await?;
        Ok(wrong.map_or_else(Next::following, Next::correct))
    }

    /// Continues with the next step. After the last step, ends the conversation.
    pub fn next<K: Steps>(&self) -> Result<Next<K>> {
        Ok(Next::following())
    }

    /// Continues with the given step.
    pub fn goto<K: Steps>(&self, step: K) -> Result<Next<K>> {
        Ok(Next::goto(step))
    }

    /// Ends the conversation.
    pub fn end<K: Steps>(&self) -> Result<Next<K>> {
        Ok(Next::end())
    }

    /// Ends this conversation and starts `flow` with `state`, in the same turn.
    pub fn switch<K: Steps, T: State>(&mut self, flow: FlowId<T>, state: T) -> Result<Next<K>> {
        if !self.core.scope()?.knows_flow(flow.name()) {
            return Err(EnterError::UnknownFlow { flow: flow.name().to_owned() }.into());
        }
        self.core.switch_to(Entering { flow: flow.name(), state: Box::new(state) });
        Ok(Next::switch())
    }
}
