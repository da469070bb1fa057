//! The flow that runs every conversation of the handler.

use std::pin::pin;

use futures_util::future::poll_immediate;
use serde_json::{Map, Value};

use super::error::OpError;
use super::exchange::{Client, Exchange};
use super::host::{Files, Host, Start};
use super::serve::{Served, say_all, serve};
use super::transcript::Transcript;
use super::waits::wait;
use super::wire::field::is_same;
use super::wire::outcome::{Enter, Outcome};
use super::wire::request::{self, Conversation, Request};
use crate::bot::{Convo, FlowId, Next, Result, Steps};

pub(super) const FLOW: FlowId<Start> = FlowId::new("handler");

/// The flow's only step. A flow without steps cannot switch to another conversation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct At;

impl Steps for At {
    fn all() -> &'static [Self] {
        &[Self]
    }

    fn name(self) -> &'static str {
        "conversation"
    }

    fn index(self) -> usize {
        0
    }
}

pub(super) async fn converse(client: &Client, convo: &mut Convo<Start>) -> Result<Next<At>> {
    let (mut transcript, mut files) = (Transcript::default(), Files::default());
    convo.state.messages.iter().for_each(|message| files.add(message));
    let mut exchange = Box::pin(post(client, convo)).await?;
    loop {
        let is_rerun = transcript.is_replaying();
        let mut host = Host::Conversation(convo, &files);
        let served = Box::pin(serve(&mut host, &mut exchange, Some(&mut transcript))).await?;
        if is_rerun {
            // All earlier questions matched the transcript.
            convo.core().set_changed(None);
        }
        let (waited_for, key, caller) = match served {
            Served::Wait(waited_for, key, caller) => (waited_for, key, caller),
            Served::End(outcome) => {
                drop(exchange);
                client.monitor.catch_up().await;
                return Box::pin(finish(convo, outcome)).await;
            }
        };
        let (result, open) = {
            let mut waiting = pin!(wait(convo, waited_for));
            // When the runtime replays the flow, a wait that has already ended is ready at once.
            if let Some(result) = poll_immediate(&mut waiting).await {
                (result?, Some((exchange, caller)))
            } else {
                exchange.abandon();
                caller.respond(Err(OpError::Suspended))?;
                (waiting.await?, None)
            }
        };
        result.iter().for_each(|result| files.add(&result["message"]));
        transcript.record(key, result.clone());
        exchange = match open {
            Some((exchange, caller)) => caller.respond(result).map(|()| exchange)?,
            None => {
                transcript.rewind();
                Box::pin(post(client, convo)).await?
            }
        };
    }
}

async fn post(client: &Client, convo: &Convo<Start>) -> Result<Exchange> {
    let (Start { name, input, messages, state }, id) = (&convo.state, convo.conversation_id());
    let chat = &convo.chat()?;
    let request = Request {
        id: format!("{chat}/conversation/{id}"),
        attempt: convo.attempt()?,
        chat,
        messages,
        state,
        conversation: Some(Conversation { name, input, id }),
        with_person: false,
    };
    client.post(&request).await
}

async fn finish(convo: &mut Convo<Start>, outcome: Outcome) -> Result<Next<At>> {
    let Outcome { say, state: returned, enter } = outcome;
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
