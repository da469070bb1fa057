//! Asks a question until it ends, or returns the way in which it ended before.

use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use serde_json::Value;

use super::core::Core;
use super::identity::Naming;
use super::input::yes_and_no;
use super::log::{ANSWER_BYTES_MAX, Awaited, Ending, OpenWait, Outcome, Signal, json_of};
use super::shown::Shown;
use super::signals::{check_wait, take_signal};
use crate::bot::error::{ConvoError, ReplyError};
use crate::content::{Button, Content};
use crate::provider::SendError;
use crate::types::Message;

/// The event that ended a question. See [`Ask::or_signal`](super::Ask::or_signal).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum First<T> {
    /// The user answered.
    Answer(T),
    /// A signal arrived.
    Signal {
        /// The signal's name.
        name: String,
        /// The signal's value.
        value: Value,
    },
    /// The question's timeout ended.
    TimedOut,
}

impl<T> First<T> {
    pub(super) fn into_answer(self) -> Option<T> {
        if let Self::Answer(answer) = self { Some(answer) } else { None }
    }

    fn of(signal: &Signal) -> Self {
        Self::Signal { name: signal.name.clone(), value: signal.value.clone() }
    }
}

/// What becomes of an answer: a value, or the text to ask again with (`None` = the question).
pub(super) type Read<T> = Result<T, Option<String>>;
type Reading<T> = Pin<Box<dyn Future<Output = Read<T>> + Send>>;
pub(super) type Reader<T> = Box<dyn Fn(Arc<Message>, Validators) -> Reading<T> + Send + Sync>;

/// Whether `check` and `verify` run. They do not for a stored answer, which they have accepted before.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Validators {
    Run,
    Skip,
}

/// What is asked, and what is said where no answer would do.
///
/// A content takes 600 bytes, and each future that this passes through keeps room for it while the conversation waits.
pub(super) struct Question {
    /// The signals that end the question before it is answered.
    pub(super) or_signals: Vec<String>,
    pub(super) content: Arc<Content>,
    /// Whether it accepts only its choices.
    pub(super) closed: bool,
    /// The words for yes and no, if it asks for one of them.
    pub(super) words: Option<yes_and_no::Words>,
    pub(super) attempts: Option<u32>,
    pub(super) exhausted: Option<Box<Content>>,
    /// Whether the meaning of an answer depends on the day on which it was sent.
    pub(super) depends_on_day: bool,
    pub(super) naming: Result<Naming, serde_json::Error>,
}

impl Question {
    pub(super) fn add_buttons<B: Into<Button>>(&mut self, buttons: impl IntoIterator<Item = B>) {
        let content = Arc::make_mut(&mut self.content);
        *content = std::mem::take(content).buttons(buttons);
    }

    /// What is said to ask again: with all there is to choose from.
    fn again(&self, text: Option<String>) -> Arc<Content> {
        let Some(text) = text else { return self.content.clone() };
        let Content { buttons, list, .. } = &*self.content;
        let mut again = Content::text(text).buttons(buttons.iter().cloned());
        again.list.clone_from(list);
        again.numbers_many = self.content.numbers_many;
        Arc::new(again)
    }
}

/// Asks until an answer is taken, the attempts are used up, or the time is.
pub(super) async fn asked<T: Send + 'static>(
    core: Arc<Core>,
    asked: Question,
    read: Reader<T>,
    within: Option<Duration>,
) -> Result<First<T>, ConvoError> {
    let naming = asked
        .naming
        .as_ref()
        .map_err(|error| ConvoError::InvalidAbout { why: error.to_string() })?;
    asked.or_signals.iter().try_for_each(|name| check_wait(&core, name))?;
    let former = naming.former(&asked.content);
    let prompts: Vec<_> =
        former.iter().map(|old| Awaited::Question(Shown::prompt_of(old))).collect();
    let mut question = core.begin_question(naming.identify(&asked.content, asked.words));
    let Some(awaited) = core.match_answered(question, Shown::prompt_of(&asked.content), &prompts)
    else {
        return core.diverge(None).await;
    };
    if let Some(ending) = core.recall(&awaited, false).await? {
        let outcome = Box::new(Outcome { awaited, ending, identity: None });
        return Box::pin(replayed(&core, outcome, &read, within.is_some(), &asked.or_signals))
            .await;
    }
    if !core.match_open(&mut question, &awaited, |shown| {
        former.iter().chain([&*asked.content]).any(|one| shown.has_prompt_of(one, asked.words))
    }) {
        return core.diverge(None).await;
    }
    let mut said = asked.content.clone();
    loop {
        let shown = core.show(question, &asked.content)?;
        core.ask(said).await?;
        let wait =
            OpenWait { or_signals: asked.or_signals.clone(), ..OpenWait::new(awaited.clone()) };
        // The runtime polls the step again after it has added a signal.
        let signal = std::future::poll_fn(|_| {
            take_signal::<Value>(&core, &asked.or_signals).map_or(Poll::Pending, Poll::Ready)
        });
        let answer = tokio::select! {
            biased;
            answer = core.answer(wait, question, within) => answer,
            (_, signal) = signal, if !asked.or_signals.is_empty() && !core.is_replaying_without_log() => {
                let first = First::of(&signal);
                core.record(awaited, || Ending::Signal(signal));
                return Ok(first);
            }
        };
        let message = match answer {
            Ok(Some(message)) => message,
            Ok(None) => {
                core.record(awaited, || Ending::Elapsed);
                return Ok(First::TimedOut);
            }
            Err(error) => {
                if let ConvoError::Send(ReplyError::Provider(error)) = &error {
                    core.record(awaited, || undelivered(error));
                }
                return Err(error);
            }
        };
        let is_hedged = message.choice().is_none()
            && asked.words.is_some_and(|words| words.is_hedged(&message.text));
        let message = if is_hedged { Some(message) } else { shown.read(message, asked.closed) };
        let Some(message) = message.filter(|message| is_storable(&core, message)) else {
            // A tap on another message's button uses no attempt.
            said = asked.content.clone();
            continue;
        };
        match read(message.clone(), Validators::Run).await {
            Ok(value) => {
                let calendar = asked.depends_on_day.then(|| core.scope()).transpose()?;
                let calendar = calendar.map(|scope| scope.calendar());
                core.record(awaited, || {
                    let mut message = Box::new(Arc::unwrap_or_clone(message));
                    calendar.iter().for_each(|calendar| calendar.pin_day(&mut message));
                    Ending::Answer(message)
                });
                return Ok(First::Answer(value));
            }
            Err(again) => said = asked.again(again),
        }
        question.tries += 1;
        if let Some(attempts) = asked.attempts.filter(|attempts| question.tries >= *attempts) {
            if let Some(last) = asked.exhausted {
                core.say(*last).await?;
            }
            core.exhausted();
            core.calls.answered(None);
            core.record(awaited, || Ending::Exhausted(attempts));
            return Err(ConvoError::AttemptsExhausted { attempts });
        }
    }
}

/// Returns the result that a question had before its step was interrupted.
async fn replayed<T: Send + 'static>(
    core: &Core,
    outcome: Box<Outcome>,
    read: &Reader<T>,
    has_timeout: bool,
    or_signals: &[String],
) -> Result<First<T>, ConvoError> {
    core.calls.answered(None);
    let result = match &outcome.ending {
        Ending::Answer(message) => {
            let message = Arc::new(Message::clone(message));
            core.hear_again(message.clone());
            read(message, Validators::Skip).await.ok().map(|value| Ok(First::Answer(value)))
        }
        Ending::Elapsed => has_timeout.then_some(Ok(First::TimedOut)),
        Ending::Exhausted(attempts) => {
            core.exhausted();
            Some(Err(ConvoError::AttemptsExhausted { attempts: *attempts }))
        }
        Ending::Undelivered { why, window_closed } => {
            let why = why.clone();
            let error = match window_closed {
                true => SendError::WindowClosed { why },
                false => SendError::Refused { why },
            };
            Some(Err(ConvoError::Send(error.into())))
        }
        Ending::Signal(signal) => {
            core.calls.signaled(&signal.id);
            or_signals.contains(&signal.name).then(|| Ok(First::of(signal)))
        }
        Ending::Paused(_) | Ending::Closed(_) => None,
    };
    // The question now parses its answer differently, or has lost its timeout.
    let Some(result) = result else { return core.diverge(Some(outcome)).await };
    let Outcome { awaited, ending, .. } = *outcome;
    core.record(awaited, || ending);
    result
}

fn is_storable(core: &Core, answer: &Message) -> bool {
    let fits = !core.is_logged() || json_of(answer).len() <= ANSWER_BYTES_MAX;
    if !fits {
        tracing::warn!(id = %answer.id, bytes_max = ANSWER_BYTES_MAX, "an answer is too large to store; repeating the question");
    }
    fits
}

fn undelivered(error: &SendError) -> Ending {
    let why = match error {
        SendError::WindowClosed { why } | SendError::Refused { why } => why.clone(),
        error => error.to_string(),
    };
    Ending::Undelivered { why, window_closed: matches!(error, SendError::WindowClosed { .. }) }
}
