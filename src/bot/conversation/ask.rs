//! Questions: what becomes of an answer, and of none.
//!
//! An [`Ask`] is a builder that is awaited: the question goes out when the await begins, and each
//! answer runs through what was added, in order, until one is taken or the attempts are used up.
//!
//! What can be chosen is shown as buttons or by number, as the platform has it, and taken as a tap, a
//! number or a word.

use std::collections::HashSet;
use std::fmt;
use std::pin::Pin;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use super::asking::{First, Question, Read, Reader, Validators, asked};
use super::convo::Convo;
use super::identity::Naming;
use super::input::{number, yes_and_no};
use crate::bot::error::ConvoError;
use crate::content::positions::whole_number;
use crate::content::{Button, Content};
use crate::types::Message;

/// The trait bound for validators passed to [`Ask::verify`].
///
/// It is implemented for async functions and closures that take `&T`, so you do not need to
/// implement it. See [`Script`](super::script::Script) for why this trait exists.
pub trait Verify<'a, T: 'a, E>: Send + Sync + 'static {
    /// The future that the validator returns.
    type Fut: Future<Output = Result<(), E>> + Send + 'a;

    /// Validates one answer.
    fn run(self, answer: &'a T) -> Self::Fut;
}

impl<'a, T: 'a, E, F, Fut> Verify<'a, T, E> for F
where
    F: FnOnce(&'a T) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<(), E>> + Send + 'a,
{
    type Fut = Fut;

    fn run(self, answer: &'a T) -> Fut {
        self(answer)
    }
}

/// A question that is sent when you await it. Created by [`Convo::ask`].
///
/// Use the builder methods to parse and validate the answer. They apply in the order you call them,
/// and an invalid answer repeats the question.
#[must_use = "a question is not sent until it is awaited"]
pub struct Ask<'c, S, T = String> {
    convo: &'c mut Convo<S>,
    question: Question,
    read: Reader<T>,
}

impl<S, T> fmt::Debug for Ask<'_, S, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ask").field("text", &self.question.content.text).finish_non_exhaustive()
    }
}

fn again(text: impl Into<String>) -> Option<String> {
    Some(text.into()).filter(|text| !text.is_empty())
}

impl<'c, S, T: Send + 'static> Ask<'c, S, T> {
    /// A question whose answer is read from the message by this; `None` = it is none.
    pub(crate) fn new(
        convo: &'c mut Convo<S>,
        content: Content,
        read: impl Fn(&Message) -> Option<T> + Send + Sync + 'static,
    ) -> Self {
        let read: Reader<T> = Box::new(move |message, _| {
            let value = read(&message).ok_or(None);
            Box::pin(std::future::ready(value))
        });
        let question = Question {
            content: Arc::new(content),
            closed: false,
            or_signals: Vec::new(),
            words: None,
            attempts: None,
            exhausted: None,
            depends_on_day: false,
            naming: Ok(Naming::default()),
        };
        Self { convo, question, read }
    }
}

impl<'c, S> Ask<'c, S, String> {
    /// Suggests answers as buttons, or as a numbered list if the platform has no buttons. Other
    /// answers are still accepted; use [`Ask::choice`] to reject them.
    pub fn buttons<B: Into<Button>>(mut self, buttons: impl IntoIterator<Item = B>) -> Self {
        self.question.add_buttons(buttons);
        self
    }

    /// Parses the answer as a `T`. If parsing fails, sends `otherwise` and waits for another
    /// answer.
    ///
    /// If the text does not parse as typed, non-ASCII digits are converted to ASCII and parsing is
    /// retried. An `f32` or `f64` must be finite. For numbers, prefer [`Ask::number`], which also
    /// understands the decimal and thousands separators of the user's language.
    pub fn parse<T>(self, otherwise: impl Into<String>) -> Ask<'c, S, T>
    where
        T: FromStr + Send + 'static,
    {
        let otherwise = again(otherwise);
        self.then(move |text| number::parse(&text).ok_or_else(|| otherwise.clone()))
    }

    /// Offers a fixed set of choices and returns the value of the selected one.
    ///
    /// The user can tap a button or type a choice's title. If the choices are shown as a numbered
    /// list, the user can also type a choice's number. Case, accents, and surrounding punctuation
    /// and emoji are ignored. Any other answer, or an ambiguous one, repeats the question.
    #[doc(alias("select", "menu"))]
    pub fn choice<T, W, const N: usize>(self, choices: [(W, T); N]) -> Ask<'c, S, T>
    where
        T: Clone + Send + Sync + 'static,
        W: Into<String>,
    {
        self.one_of(choices.map(|(word, value)| (word.into(), value)))
    }

    /// Like [`Ask::choice`], but accepts any iterator, for choices computed at run time.
    pub fn one_of<T, W>(self, choices: impl IntoIterator<Item = (W, T)>) -> Ask<'c, S, T>
    where
        T: Clone + Send + Sync + 'static,
        W: Into<Button>,
    {
        let choices = choices.into_iter().map(|(button, value)| (button.into(), value));
        // Of two equal ones the first is meant; an empty one is no answer.
        let mut ids = HashSet::new();
        let (buttons, values): (Vec<Button>, Vec<T>) = choices
            .filter(|(one, _)| !one.title.trim().is_empty() && ids.insert(one.id.clone()))
            .unzip();
        let ids: Vec<String> = buttons.iter().map(|button| button.id.clone()).collect();
        let Self { convo, mut question, read } = self;
        question.add_buttons(buttons);
        question.closed = true;
        Arc::make_mut(&mut question.content).numbers_many = true;
        let read: Reader<T> = Box::new(move |message, validators| {
            let at = message.choice().and_then(|one| ids.iter().position(|id| *id == one.id));
            let value = at.map(|at| values[at].clone()).ok_or(None);
            let before = read(message, validators);
            Box::pin(async move { before.await.and(value) })
        });
        Ask { convo, question, read }
    }

    /// Offers yes and no buttons in the user's language and returns the answer as a `bool`.
    ///
    /// The user can also type yes or no in any of 31 languages, or send an emoji such as 👍 or ❌. An
    /// unclear answer, such as "not sure" or "yes?", repeats the question.
    pub fn confirm(self) -> Ask<'c, S, bool> {
        let words = yes_and_no::of(self.convo.lang().as_deref());
        let [yes, no] = [true, false].map(|answer| Button::from(words.title(answer)));
        let shown = [(yes.id.clone(), true), (no.id.clone(), false)];
        let Self { convo, mut question, read } = self;
        question.add_buttons([yes, no]);
        question.closed = true;
        question.words = Some(words);
        let read: Reader<bool> = Box::new(move |message, validators| {
            let tapped = message.choice();
            let tapped = tapped.and_then(|one| shown.iter().find(|(id, _)| *id == one.id));
            let value =
                tapped.map(|(_, answer)| *answer).or_else(|| words.read(as_word(&message)?));
            let before = read(message, validators);
            Box::pin(async move { before.await.and(value.ok_or(None)) })
        });
        Ask { convo, question, read }
    }
}

impl<'c, S> Ask<'c, S, String> {
    /// Takes yes (`None`), or one of these.
    pub(crate) fn yes_or<T, W>(
        self,
        others: impl IntoIterator<Item = (W, T)>,
    ) -> Ask<'c, S, Option<T>>
    where
        T: Clone + Send + Sync + 'static,
        W: Into<Button>,
    {
        let words = yes_and_no::of(self.convo.lang().as_deref());
        let yes = (Button::from(words.title(true)), None);
        let others = others.into_iter().map(|(button, value)| (button.into(), Some(value)));
        let Ask { convo, mut question, read } = self.one_of([yes].into_iter().chain(others));
        question.words = Some(words);
        let read: Reader<Option<T>> = Box::new(move |message, validators| {
            let yes = as_word(&message).and_then(|text| words.read(text)) == Some(true);
            let value = read(message, validators);
            Box::pin(
                async move { value.await.or_else(|again| if yes { Ok(None) } else { Err(again) }) },
            )
        });
        Ask { convo, question, read }
    }
}

/// Returns the text unless it is a number. A position that the user saw has already become a tap.
fn as_word(message: &Message) -> Option<&str> {
    whole_number(&message.text).is_none().then_some(message.text.as_str())
}

impl<'c, S, T: Send + 'static> Ask<'c, S, T> {
    /// Adds a stage.
    fn then<U: Send + 'static>(
        self,
        stage: impl Fn(T) -> Read<U> + Send + Sync + 'static,
    ) -> Ask<'c, S, U> {
        self.then_with_message(move |value, _| stage(value))
    }

    /// Adds a stage that also sees the message.
    pub(super) fn then_with_message<U: Send + 'static>(
        self,
        stage: impl Fn(T, &Message) -> Read<U> + Send + Sync + 'static,
    ) -> Ask<'c, S, U> {
        let (read, stage) = (self.read, Arc::new(stage));
        let read: Reader<U> = Box::new(move |message, validators| {
            let (value, stage) = (read(message.clone(), validators), stage.clone());
            Box::pin(async move { stage(value.await?, &message) })
        });
        Ask { convo: self.convo, question: self.question, read }
    }

    pub(super) fn depend_on_day(&mut self) {
        self.question.depends_on_day = true;
    }

    pub(super) fn convo(&self) -> &Convo<S> {
        self.convo
    }

    /// Names the question, so that its wording can change while users are in the conversation.
    ///
    /// By default, an answer counts only for a question with the same text and choices. With an id,
    /// it counts for one with the same id, choices and [`about`](Ask::about).
    ///
    /// ```no_run
    /// # async fn step(c: &mut botmesh::Convo<()>, price: u32, item: &str) -> botmesh::Result {
    /// let question = c.ask(format!("Buy {item} for {price}?")).id("buy").about(&(item, price));
    /// let agreed = question.confirm().await?;
    /// # Ok(()) }
    /// ```
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.question.naming =
            self.question.naming.map(|old| Naming { id: Some(id.into()), ..old });
        self
    }

    /// Sets the data that the answer refers to. If a resumed step has other data, the question is
    /// asked again. With an [`id`](Ask::id), the default is the numbers in the question's text.
    ///
    /// The data must serialize to the same JSON on every run, so do not pass a `HashSet`. If it
    /// cannot be serialized, the question fails with [`ConvoError::InvalidAbout`].
    pub fn about<I: Serialize + ?Sized>(mut self, data: &I) -> Self {
        let with_data = |old| Ok(Naming { about: Some(serde_json::to_value(data)?), ..old });
        self.question.naming = self.question.naming.and_then(with_data);
        self
    }

    /// Declares a former text of the question, so that answers to that text still count. Use it to
    /// reword a question that open conversations have stored without an [`id`](Ask::id).
    ///
    /// The former text is ignored unless the current text contains all of its numbers, in order.
    pub fn formerly(mut self, text: impl Into<String>) -> Self {
        if let Ok(naming) = &mut self.question.naming {
            naming.formerly.push(text.into());
        }
        self
    }

    /// Also ends the question if the [signal](Convo::wait_for) `name` arrives before an answer.
    ///
    /// ```no_run
    /// # use botmesh::bot::First;
    /// # async fn step(c: &mut botmesh::Convo<()>, hour: std::time::Duration) -> botmesh::Result {
    /// match c.ask("Pay online, or type a voucher.").or_signal("paid").timeout(hour).await? {
    ///     First::Answer(voucher) => c.say(format!("Checking {voucher}.")).await?,
    ///     First::Signal { .. } => c.say("Paid.").await?,
    ///     First::TimedOut => c.say("The order has expired.").await?,
    /// }
    /// # Ok(()) }
    /// ```
    #[doc(alias("race", "first"))]
    pub fn or_signal(self, name: impl Into<String>) -> OrSignal<'c, S, T> {
        self.first_of(vec![name.into()], None)
    }

    pub(crate) fn first_of(
        mut self,
        signals: Vec<String>,
        time: Option<Duration>,
    ) -> OrSignal<'c, S, T> {
        self.question.or_signals = signals;
        OrSignal { ask: self, time }
    }

    /// Sets the message to send if an earlier method in the chain rejects the answer. It replaces
    /// that method's error message. If `text` is empty, the question is repeated instead.
    ///
    /// ```no_run
    /// # use botmesh::bot::{Convo, ConvoError};
    /// # async fn step(c: &mut Convo<()>) -> Result<(), ConvoError> {
    /// let guests: u32 = c.ask("Ile osób?").number().otherwise("Podaj liczbę, np. 4.").await?;
    /// # Ok(()) }
    /// ```
    pub fn otherwise(self, text: impl Into<String>) -> Self {
        let (read, text) = (self.read, again(text));
        let read: Reader<T> = Box::new(move |message, validators| {
            let (value, text) = (read(message, validators), text.clone());
            Box::pin(async move { value.await.map_err(|_| text) })
        });
        Self { read, ..self }
    }

    /// Validates the answer. If `check` returns an error, sends the error text and waits for
    /// another answer. If the error text is empty, the question is repeated instead.
    #[doc(alias = "validate")]
    pub fn check<F, E>(self, check: F) -> Self
    where
        F: Fn(&T) -> Result<(), E> + Send + Sync + 'static,
        E: Into<String>,
    {
        let (read, check) = (self.read, Arc::new(check));
        let read: Reader<T> = Box::new(move |message, validators| {
            let (value, check) = (read(message, validators), check.clone());
            Box::pin(async move {
                let value = value.await?;
                if validators == Validators::Run {
                    check(&value).map_err(again)?;
                }
                Ok(value)
            })
        });
        Self { read, ..self }
    }

    /// Like [`Ask::check`], but for an async validator, such as a database lookup.
    ///
    /// If the step is interrupted during validation, the answer is not lost: the step's next run
    /// receives it again.
    ///
    /// ```no_run
    /// # use botmesh::bot::{Convo, ConvoError};
    /// async fn street_exists(street: &String) -> Result<(), String> {
    ///     # let found = !street.is_empty();
    ///     // ... look up the street ...
    ///     if found { Ok(()) } else { Err(format!("There is no {street} here. Which one?")) }
    /// }
    /// # async fn step(c: &mut Convo<u32>) -> Result<(), ConvoError> {
    /// let street = c.ask("Where to?").verify(street_exists).attempts(3).await?;
    /// # Ok(()) }
    /// ```
    pub fn verify<F, E>(self, check: F) -> Self
    where
        T: Sync,
        F: Clone + AsyncFnOnce(&T) -> Result<(), E> + for<'a> Verify<'a, T, E>,
        E: Into<String> + 'static,
    {
        let read = self.read;
        let read: Reader<T> = Box::new(move |message, validators| {
            let (value, check) = (read(message, validators), check.clone());
            Box::pin(async move {
                let value = value.await?;
                if validators == Validators::Run {
                    let checked = check.run(&value).await;
                    checked.map_err(again)?;
                }
                Ok(value)
            })
        });
        Self { read, ..self }
    }

    /// Fails with [`ConvoError::AttemptsExhausted`] after `attempts` invalid answers (at least
    /// one). By default, there is no limit.
    ///
    /// If the step returns that error, the conversation ends.
    pub fn attempts(mut self, attempts: u32) -> Self {
        self.question.attempts = Some(attempts.max(1));
        self
    }

    /// Sets the message sent when the user runs out of [`attempts`](Ask::attempts). By default,
    /// nothing is sent.
    #[doc(alias = "say_on_exhausted")]
    pub fn exhausted_message(mut self, content: impl Into<Content>) -> Self {
        self.question.exhausted = Some(Box::new(content.into()));
        self
    }

    #[doc(hidden)]
    pub fn say_on_exhausted(self, content: impl Into<Content>) -> Self {
        self.exhausted_message(content)
    }

    /// Limits how long the question waits. Awaiting it then yields `None` if no answer arrives
    /// within `time`.
    ///
    /// The timer restarts whenever the question is repeated after an invalid answer. In a persistent
    /// flow with durability, the timer is replicated and fires on time after a failover or restart.
    /// In other conversations, the timer restarts when another replica takes over the chat.
    #[doc(alias = "within")]
    pub fn timeout(self, time: Duration) -> Within<'c, S, T> {
        Within { ask: self, time }
    }

    #[doc(hidden)]
    pub fn within(self, time: Duration) -> Within<'c, S, T> {
        self.timeout(time)
    }
}

/// A question with a timeout. Created by [`Ask::timeout`].
#[must_use = "a question is not sent until it is awaited"]
pub struct Within<'c, S, T = String> {
    ask: Ask<'c, S, T>,
    time: Duration,
}

impl<S, T> fmt::Debug for Within<'_, S, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Within").field("ask", &self.ask).field("time", &self.time).finish()
    }
}

type AnswerFuture<'c, T> = Pin<Box<dyn Future<Output = Result<T, ConvoError>> + Send + 'c>>;

impl<'c, S: Send, T: Send + 'static> IntoFuture for Ask<'c, S, T> {
    type Output = Result<T, ConvoError>;
    type IntoFuture = AnswerFuture<'c, T>;

    fn into_future(self) -> Self::IntoFuture {
        // Only the shared record crosses the await, so `T` and the state need not be `Sync`.
        let core = self.convo.core().clone();
        let Self { question, read, .. } = self;
        Box::pin(async move {
            match asked(core, question, read, None).await?.into_answer() {
                Some(value) => Ok(value),
                // Without a time of its own, a wait that ends interrupts.
                None => Err(ConvoError::TimedOut),
            }
        })
    }
}

impl<'c, S: Send, T: Send + 'static> IntoFuture for Within<'c, S, T> {
    type Output = Result<Option<T>, ConvoError>;
    type IntoFuture = AnswerFuture<'c, Option<T>>;

    fn into_future(self) -> Self::IntoFuture {
        let core = self.ask.convo.core().clone();
        let Ask { question, read, .. } = self.ask;
        let time = Some(self.time);
        Box::pin(async move { Ok(asked(core, question, read, time).await?.into_answer()) })
    }
}

/// A question that a signal can end. Created by [`Ask::or_signal`].
#[derive(Debug)]
#[must_use = "a question is not sent until it is awaited"]
pub struct OrSignal<'c, S, T = String> {
    ask: Ask<'c, S, T>,
    time: Option<Duration>,
}

impl<S, T> OrSignal<'_, S, T> {
    /// Adds another signal that ends the question.
    pub fn or_signal(mut self, name: impl Into<String>) -> Self {
        self.ask.question.or_signals.push(name.into());
        self
    }

    /// Ends the question with [`First::TimedOut`] after `time`. See [`Ask::timeout`].
    pub fn timeout(self, time: Duration) -> Self {
        Self { time: Some(time), ..self }
    }
}

impl<'c, S: Send, T: Send + 'static> IntoFuture for OrSignal<'c, S, T> {
    type Output = Result<First<T>, ConvoError>;
    type IntoFuture = AnswerFuture<'c, First<T>>;

    fn into_future(self) -> Self::IntoFuture {
        let Ask { convo, question, read } = self.ask;
        Box::pin(asked(convo.core().clone(), question, read, self.time))
    }
}
