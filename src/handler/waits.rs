//! The questions, sleeps and waits for signals of a conversation.

use serde::Serialize;
use serde_json::{Value, json};

use super::error::OpError;
use super::host::Start;
use super::tokens::OpResult;
use super::wire::op::{Expect, Question, Wait};
use super::wire::request;
use crate::bot::{Ask, Convo, ConvoError, First};

/// Every whole number up to this one is exact in an `f64`.
const EXACT_MAX: f64 = 9_007_199_254_740_992.0;

/// Waits, and returns the response to the operation. The outer error means that the conversation was interrupted.
pub(super) async fn wait(convo: &mut Convo<Start>, wait: Wait) -> Result<OpResult, ConvoError> {
    let timed_out = || json!({"status": "timed_out"});
    let result = match wait {
        Wait::Sleep(time) => convo.sleep(time).await.map(|()| Value::Null),
        Wait::Signal { name, within } => {
            let signal = convo.wait_for::<Value>(name);
            let value = match within {
                Some(time) => signal.within(time).await,
                None => signal.await.map(Some),
            };
            let received = |value| json!({"status": "received", "value": value});
            value.map(|value| value.map_or_else(timed_out, received))
        }
        Wait::Ask(question) => ask(convo, *question).await.map(|first| match first {
            First::Answer(value) => {
                let message = convo.message().map(|message| request::message(&message));
                json!({"status": "answered", "value": value, "message": message})
            }
            First::Signal { name, value } => {
                json!({"status": "received", "name": name, "value": value})
            }
            First::TimedOut => timed_out(),
        }),
    };
    if let (Err(_), Some(closure)) = (&result, convo.core().closure()) {
        return Ok(Err(OpError::Closed(closure)));
    }
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(ConvoError::AttemptsExhausted { .. }) => Ok(Ok(json!({"status": "exhausted"}))),
        Err(
            error @ (ConvoError::LeaseLost { .. } | ConvoError::Cancelled | ConvoError::TimedOut),
        ) => Err(error),
        Err(error) => Ok(Err(OpError::failed(error))),
    }
}

async fn ask(convo: &mut Convo<Start>, mut question: Question) -> Result<First<Value>, ConvoError> {
    let content = std::mem::take(&mut question.content);
    let choices = std::mem::take(&mut question.choices).into_iter().zip(0_usize..);
    match question.expect {
        Expect::Text => answer(convo.ask(content), question).await,
        Expect::Integer => answer(convo.ask(content).number::<i64>(), question).await,
        Expect::Number => answer(convo.ask(content).number::<f64>(), question).await,
        Expect::Date => answer(convo.ask(content).date(), question).await,
        Expect::Time => answer(convo.ask(content).time(), question).await,
        Expect::Confirm => answer(convo.ask(content).confirm(), question).await,
        Expect::Choice => answer(convo.ask(content).one_of(choices), question).await,
        Expect::File => answer(convo.ask_media(content), question).await,
        Expect::Location => answer(convo.ask_location(content), question).await,
        Expect::Contact => answer(convo.ask_contact(content), question).await,
    }
}

async fn answer<T: Serialize + Send + 'static>(
    mut ask: Ask<'_, Start, T>,
    question: Question,
) -> Result<First<Value>, ConvoError> {
    if let Some(id) = question.naming.id {
        ask = ask.id(id);
    }
    if let Some(about) = question.naming.about {
        ask = ask.about(&about);
    }
    if let Some(text) = question.otherwise {
        ask = ask.otherwise(text);
    }
    if let Some(attempts) = question.attempts {
        ask = ask.attempts(attempts);
    }
    let ask = question.naming.formerly.into_iter().fold(ask, Ask::formerly);
    Ok(match ask.first_of(question.or_signals, question.timeout).await? {
        First::Answer(value) => First::Answer(without_zero_fraction(json!(value))),
        First::Signal { name, value } => First::Signal { name, value },
        First::TimedOut => First::TimedOut,
    })
}

/// Converts `4.0` into `4`, so that every language prints the number as the user typed it.
fn without_zero_fraction(number: Value) -> Value {
    match number.as_f64().filter(|_| number.is_f64()) {
        Some(whole) if whole.fract() == 0.0 && whole.abs() <= EXACT_MAX => json!(whole as i64),
        _ => number,
    }
}
