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
use crate::bot::user_state::{SharedState, UserState};
use crate::content::{Button, Contact, Content, File, Location, Received};
use crate::types::{ChatKey, Message};

/// A conversation, lent to one of its steps.
///
/// Neither owned nor `Clone`: no task that a step spawns can hold it, so cutting the step ends all
/// it could say (guarantee C10). A step is a transaction over [`Convo::state`]: run again, it starts from
/// the state at its entry, and its changes count when it returns `Ok`.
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

    /// Says something, in order: a text, or any other [`Content`]. With durability it leaves with the
    /// commit that ends the turn, or after 100 ms of a longer step.
    pub async fn say(&mut self, content: impl Into<Content>) -> Result<(), ConvoError> {
        let content = content.into();
        self.core.say(content).await
    }

    /// Asks a question; awaiting it yields the next message's text. One that has none, a sticker say, is
    /// no answer: it is asked again.
    ///
    /// ```no_run
    /// # use botmesh::bot::{Convo, ConvoError};
    /// # async fn step(c: &mut Convo<u32>) -> Result<(), ConvoError> {
    /// let name: String = c.ask("Who is there?").await?;
    /// let count: u32 = c.ask("How many?").parse("A number, please.").attempts(3).await?;
    /// let drink = c.ask("Which?").choice([("Tea", 't'), ("Coffee", 'c')]).await?;
    /// let sure = c.ask("Sure?").confirm().await?;
    /// let city = c.ask("City?").within(std::time::Duration::from_secs(120)).await?;
    /// if city.is_none() { c.say("Later, then.").await?; }
    /// # Ok(()) }
    /// ```
    pub fn ask(&mut self, question: impl Into<Content>) -> Ask<'_, S> {
        let text = |message: &Message| Some(message.text.clone()).filter(|t| !t.trim().is_empty());
        Ask::new(self, question.into(), text)
    }

    /// Asks for a picture, a recording or a file, and again until one comes.
    pub fn ask_media(&mut self, question: impl Into<Content>) -> Ask<'_, S, File> {
        Ask::new(self, question.into(), |message| match message.received() {
            Received::File(file) => Some(file),
            _ => None,
        })
    }

    /// Loads a file that was sent: what [`Convo::ask_media`] yields. One that has more than so many bytes is not
    /// read to its end.
    pub async fn media(&self, file: &File, bytes_max: u64) -> Result<Bytes> {
        let scope = self.core.scope()?;
        Ok(scope.load_file(file, bytes_max).await?)
    }

    /// Asks for a place, and again until one comes.
    pub fn ask_location(&mut self, question: impl Into<Content>) -> Ask<'_, S, Location> {
        Ask::new(self, question.into(), |message| match message.received() {
            Received::Location(location) => Some(location),
            _ => None,
        })
    }

    /// Asks for somebody's name and number, and again until they come.
    pub fn ask_contact(&mut self, question: impl Into<Content>) -> Ask<'_, S, Contact> {
        Ask::new(self, question.into(), |message| match message.received() {
            Received::Contact(contact) => Some(contact),
            _ => None,
        })
    }

    /// What is done when the user is silent for this long at a question of this step. It begins
    /// anew at each question, ends with the step, and like all timers acts only under the chat's
    /// turn; on another replica it is armed by the code that runs there again.
    pub fn idle(&mut self, after: Duration, idle: Idle) {
        self.core.set_idle(after, idle);
    }

    /// Shows that the bot writes, for work that takes a while. Platforms that have no such thing show nothing.
    pub async fn typing(&self) -> Result<(), ConvoError> {
        Ok(self.core.scope()?.typing().await?)
    }

    /// Says something in another chat. Said once, also where this step has to run again.
    pub async fn post(&mut self, chat: &ChatKey, content: impl Into<Content>) -> Result {
        let scope = self.core.scope()?;
        match self.core.next_post() {
            Some(id) => scope.post(id, chat, content.into()).await,
            None => Ok(()),
        }
    }

    /// Says something in this chat at that time. The key is yours: the same one again moves the reminder and
    /// changes what it says.
    pub async fn remind(&self, key: &str, at: SystemTime, content: impl Into<Content>) -> Result {
        let (scope, content) = (self.core.scope()?, content.into());
        match self.core.is_replaying() {
            true => Ok(()),
            false => scope.remind(key, Some((at, content))).await,
        }
    }

    /// Takes a reminder back.
    pub async fn cancel_reminder(&self, key: &str) -> Result {
        let scope = self.core.scope()?;
        if self.core.is_replaying() { Ok(()) } else { scope.remind(key, None).await }
    }

    /// This user's state, as [`Ctx::user`](crate::bot::context::Ctx::user) has it.
    pub fn user<T: State + Default>(&self) -> Result<UserState<'_, T>, ConvoError> {
        let scope = self.core.scope()?;
        let chat = scope.chat().clone();
        Ok(UserState::new(scope, &chat))
    }

    /// State that all chats share, by its name. See [`Ctx::shared`](crate::bot::context::Ctx::shared).
    pub fn shared<T: State + Default>(&self, name: &str) -> Result<SharedState<T>, ConvoError> {
        Ok(SharedState::new(self.core.scope()?, name))
    }

    /// A person takes this chat over, from the next message on; this conversation waits as it is. See
    /// [`BotHandle::hand_to_person`](crate::bot::handle::BotHandle::hand_to_person).
    pub async fn hand_to_person(&self) -> Result {
        let scope = self.core.scope()?;
        if self.core.is_replaying() { Ok(()) } else { scope.hand_to_person().await }
    }

    /// Waits. Longer than `settle` is refused: the step would be cut and run again for ever.
    pub async fn sleep(&mut self, time: Duration) -> Result<(), ConvoError> {
        let scope = self.core.scope()?;
        let limit = scope.step_timeout();
        if time >= limit {
            return Err(ConvoError::SleepTooLong { asked: time, settle: limit });
        }
        scope.sleep(time).await;
        self.check()
    }

    /// The chat.
    pub fn chat(&self) -> Result<ChatKey, ConvoError> {
        Ok(self.core.scope()?.chat().clone())
    }

    /// The user's language as the last message told it, a BCP 47 tag.
    pub fn lang(&self) -> Option<String> {
        self.core.heard().and_then(|message| message.lang.clone())
    }

    /// Whether this conversation may still act; the error says why not. For long work between two
    /// questions.
    pub fn check(&self) -> Result<(), ConvoError> {
        self.core.scope().map(|_| ())
    }

    /// Shows what was answered, with a yes and these for what may be wrong. Yes goes on to the step that follows;
    /// another leads to its step, whose [`next`](Convo::next) returns here.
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

    /// On to the step that follows; past the last one the conversation ends.
    pub fn next<K: Steps>(&self) -> Result<Next<K>> {
        Ok(Next::following())
    }

    /// On to this step.
    pub fn goto<K: Steps>(&self, step: K) -> Result<Next<K>> {
        Ok(Next::goto(step))
    }

    /// The conversation ends.
    pub fn end<K: Steps>(&self) -> Result<Next<K>> {
        Ok(Next::end())
    }

    /// This conversation ends and another begins with this state, under the same turn.
    pub fn switch<K: Steps, T: State>(&mut self, flow: FlowId<T>, state: T) -> Result<Next<K>> {
        if !self.core.scope()?.knows_flow(flow.name()) {
            return Err(EnterError::UnknownFlow { flow: flow.name().to_owned() }.into());
        }
        self.core.switch_to(Entering { flow: flow.name(), state: Box::new(state) });
        Ok(Next::switch())
    }
}
