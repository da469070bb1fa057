//! The handler of every route: one request for one turn.

use serde_json::Value;

use super::conversation::FLOW;
use super::exchange::Client;
use super::host::{Host, Start};
use super::serve::{Served, say_all, serve};
use super::wire::outcome::{Enter, Outcome};
use super::wire::request::{self, Request};
use crate::bot::{Ctx, Result};

pub(super) async fn handle(client: &Client, ctx: &mut Ctx, with_person: bool) -> Result {
    let mut state = ctx.chat_state::<Value>().get().await?;
    let messages: Vec<Value> = ctx.messages().iter().map(request::message).collect();
    let request = Request {
        id: format!("{}/{}", ctx.chat(), ctx.message().id),
        attempt: ctx.attempt(),
        chat: ctx.chat(),
        messages: &messages,
        state: &state,
        conversation: None,
        with_person,
        waiting: ctx.waiting(),
        transcript: &[],
    };
    let mut exchange = client.post(&request).await?;
    let Served::End(outcome) = serve(&mut Host::Message(ctx), &mut exchange, None).await? else {
        unreachable!("only an exchange with a transcript waits");
    };
    drop(exchange);
    client.monitor.catch_up().await;
    let Outcome { say, state: returned, enter, .. } = outcome;
    if let Some(returned) = returned.filter(|returned| *returned != state) {
        ctx.chat_state::<Value>().set(&returned)?;
        state = returned;
    }
    say_all(&mut Host::Message(ctx), say).await?;
    if let Some(Enter { name, input }) = enter {
        ctx.enter(FLOW, Start { name, input, messages, state }).await?;
    }
    Ok(())
}
