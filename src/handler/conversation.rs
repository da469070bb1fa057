//! The flow that runs every conversation of the handler.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use serde_json::{Map, Value};

use super::error::{HandlerError, OpError};
use super::exchange::{Client, Exchange};
use super::host::{Files, Host, Start};
use super::serve::{Served, Waiting, say_all, serve};
use super::transcript::Transcript;
use super::waits;
use super::wire::field::is_same;
use super::wire::outcome::{Enter, Outcome};
use super::wire::request::{self, Conversation, Request};
use crate::bot::calls::tally::Halt;
use crate::bot::conversation::core::Core;
use crate::bot::conversation::position::HANDLER_FLOW;
use crate::bot::error::{CONVERSATION_STEP, ServiceFailure};
use crate::bot::{BoxError, Convo, FlowId, Next, Result, Steps};

pub(super) const FLOW: FlowId<Start> = FlowId::new(HANDLER_FLOW);

/// The flow's only step. A flow without steps cannot switch to another conversation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct At;

impl Steps for At {
    fn all() -> &'static [Self] {
        &[Self]
    }

    fn name(self) -> &'static str {
        CONVERSATION_STEP
    }

    fn index(self) -> usize {
        0
    }
}

pub(super) async fn converse(client: &Client, convo: &mut Convo<Start>) -> Result<Next<At>> {
    let (mut transcript, mut files) = (Transcript::default(), Files::default());
    convo.state.messages.iter().for_each(|message| files.add(message));
    let core = convo.core().clone();
    let mut exchange = Box::pin(post(client, convo, &mut transcript)).await?;
    loop {
        let is_rerun = transcript.is_replaying();
        let mut host = Host::Conversation(convo, &files);
        let served = Box::pin(serve(&mut host, &mut exchange, Some(&mut transcript))).await;
        if is_rerun && !transcript.is_replaying() {
            // All earlier questions matched the transcript.
            core.set_changed(None);
        }
        let Waiting { wait, cleans_up, key, tag, caller } = match served {
            Ok(Served::Wait(waiting)) => waiting,
            Ok(Served::End(outcome)) => {
                drop(exchange);
                client.monitor.catch_up().await;
                return Box::pin(finish(convo, outcome)).await;
            }
            Ok(Served::Differs) if core.can_replay() => return core.halt(Halt::Outdated).await,
            Ok(Served::Differs) => return Err(HandlerError::Diverged.into()),
            Err(error) => return Err(failed(&core, &transcript, error).await),
        };
        if exchange.is_complete && core.is_replaying() {
            let why = "send `wait` in a response only if the request has `caught_up`";
            return Err(OpError::misplaced(why).into_turn_error());
        }
        core.set_cleanup(cleans_up);
        let (result, open) = {
            let mut waiting = pin!(waits::wait(convo, wait));
            // A replayed wait, a short sleep and a pending signal end within the turn.
            let within_turn = poll_fn(|cx| match waiting.as_mut().poll(cx) {
                Poll::Pending if core.waits() => Poll::Ready(None),
                polled => polled.map(Some),
            });
            if let Some(result) = within_turn.await {
                (result?, (!exchange.is_complete).then_some((exchange, caller)))
            } else {
                exchange.abandon();
                if !caller.is_line() {
                    caller.respond(Err(OpError::Suspended))?;
                }
                (waiting.await?, None)
            }
        };
        result.iter().for_each(|result| files.add(&result["message"]));
        transcript.record(key, tag, result.clone());
        transcript.is_stopped = false;
        exchange = match open {
            Some((exchange, caller)) => caller.respond(result).map(|()| exchange)?,
            None => Box::pin(post(client, convo, &mut transcript)).await?,
        };
    }
}

/// Returns the error of a request, unless the runtime has to decide about the conversation.
async fn failed(core: &Core, transcript: &Transcript, error: BoxError) -> BoxError {
    if !core.is_logged() || ServiceFailure::of(&*error).is_some() {
        return error;
    }
    if matches!(
        error.downcast_ref(),
        Some(HandlerError::UnknownConversation | HandlerError::Mismatch(_))
    ) && (core.calls.is_resumed() || transcript.is_replaying())
    {
        return core.halt(Halt::Mismatch(error.to_string())).await;
    }
    // Only the runtime's replay shows whether a replayed error has escaped.
    if transcript.is_replaying() && transcript.has_call_errors() && core.midway().is_some() {
        return core.halt(Halt::Outdated).await;
    }
    core.calls.with_tally(|tally| tally.is_full |= transcript.check_limits().is_err());
    error
}

async fn post(
    client: &Client,
    convo: &Convo<Start>,
    transcript: &mut Transcript,
) -> Result<Exchange> {
    let (transcript, is_whole) = transcript.rewind();
    // A run that follows a replay keeps its connection, so that a question that fails at once cannot cause another.
    let caught_up = is_whole
        && !convo.core().is_replaying()
        && (!transcript.is_empty() || !convo.core().calls.is_resumed());
    let (Start { name, input, messages, state }, id) = (&convo.state, convo.conversation_id());
    let chat = &convo.chat()?;
    let request = Request {
        id: format!("{chat}/conversation/{id}"),
        attempt: convo.attempt()?,
        chat,
        messages,
        state,
        conversation: Some(Conversation {
            name,
            input,
            id,
            caught_up,
            deploy_check: convo.is_deploy_check(),
        }),
        with_person: false,
        waiting: None,
        transcript,
    };
    client.post(&request).await
}

async fn finish(convo: &mut Convo<Start>, outcome: Outcome) -> Result<Next<At>> {
    let Outcome { say, state: returned, enter, .. } = outcome;
    let mut state = convo.chat_state::<Value>()?.get().await?;
    if let Some(returned) = returned.filter(|new| !is_same(new, &convo.state.state)) {
        state = merged(&convo.state.state, returned, state);
        convo.chat_state::<Value>()?.set(&state)?;
    }
    say_all(&mut Host::Conversation(convo, &Files::default()), say).await?;
    let Some(Enter { name, input }) = enter else { return convo.end() };
    let messages = match convo.message() {
        Some(answer) => vec![request::message(&answer)],
        None => convo.state.messages.clone(),
    };
    convo.switch(FLOW, Start { name, input, messages, state })
}

/// Applies the top-level changes from `before` to `after` to `current`, which other turns may have changed while the
/// conversation slept or was handed off.
fn merged(before: &Value, after: Value, current: Value) -> Value {
    let Value::Object(after) = after else { return after };
    let mut current = if let Value::Object(fields) = current { fields } else { Map::new() };
    let empty = Map::new();
    let before = before.as_object().unwrap_or(&empty);
    current.retain(|key, _| after.contains_key(key) || !before.contains_key(key));
    let is_changed =
        |(key, new): &(String, Value)| !before.get(key).is_some_and(|old| is_same(old, new));
    current.extend(after.into_iter().filter(is_changed));
    Value::Object(current)
}
