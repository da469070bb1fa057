//! Executes the operations of one exchange, in order.

use serde_json::Value;

use super::calls;
use super::error::{HandlerError, OpError};
use super::exchange::{Exchange, Input};
use super::host::Host;
use super::tokens::{Call, Caller, OpResult};
use super::transcript::{Key, Transcript};
use super::wire::op::{Op, Query, Wait};
use super::wire::outcome::Outcome;
use crate::bot::Result;
use crate::content::Content;

/// The point at which [`serve`] returns.
pub(super) enum Served {
    End(Outcome),
    /// A conversation has reached a new wait.
    Wait(Wait, Key, Caller),
}

/// Executes operations until the response ends or the conversation waits. Only a conversation has a transcript.
pub(super) async fn serve(
    host: &mut Host<'_>,
    exchange: &mut Exchange,
    mut transcript: Option<&mut Transcript>,
) -> Result<Served> {
    loop {
        let Call { op, caller } = match exchange.next().await? {
            Input::Call(call) => call,
            Input::End(_) if transcript.is_some_and(|transcript| transcript.is_replaying()) => {
                return Err(HandlerError::Diverged { found: "its end".to_owned() }.into());
            }
            Input::End(outcome) => return Ok(Served::End(outcome)),
        };
        let key = transcript.as_ref().and_then(|_| Key::of(&op));
        if let (Some(transcript), Some(key)) = (&mut transcript, &key)
            && let Some(result) = transcript.recall(key)?
        {
            caller.respond(result)?;
            continue;
        }
        let (op, key) = match (op, key) {
            (Op::Wait(wait), Some(key)) => return Ok(Served::Wait(wait, key, caller)),
            other => other,
        };
        // Boxed, so that a turn without operations has a small future.
        let result = Box::pin(execute(host, exchange, op, caller)).await?;
        if let (Some(transcript), Some(key)) = (&mut transcript, key) {
            transcript.record(key, result);
        }
    }
}

/// Executes an operation and responds to it. Returns the result for the transcript.
async fn execute(
    host: &mut Host<'_>,
    exchange: &mut Exchange,
    op: Op,
    caller: Caller,
) -> Result<OpResult> {
    let result = match op {
        Op::OnceBegin(begin) => return calls::once(host, exchange, begin, caller).await,
        Op::StreamBegin(begin) => return calls::stream(host, exchange, begin, caller).await,
        Op::Action(action) => match exchange.count_reply(&action) {
            Ok(()) => host.act(*action).await,
            Err(error) => Err(error),
        },
        Op::Query(Query::History) => host.history().await,
        Op::Query(query) => {
            caller.respond_with(host.query(query).await)?;
            return Ok(Ok(Value::Null));
        }
        // An earlier attempt has recorded this stream.
        Op::StreamDelta(_) | Op::StreamEnd(_) if caller.is_line() => Ok(Value::Null),
        Op::StreamDelta(_) | Op::StreamEnd(_) => {
            Err(OpError::misplaced("no stream is running; send `stream_begin` first"))
        }
        Op::OnceEnd(_) => Err(OpError::misplaced("no call is running; send `once_begin` first")),
        Op::Wait(_) => Err(OpError::misplaced(
            "only a conversation can ask, sleep or wait; start one with `enter` in the response",
        )),
    };
    caller.respond(result.clone())?;
    Ok(result)
}

/// Sends the replies of a response.
pub(super) async fn say_all(host: &mut Host<'_>, replies: Vec<Content>) -> Result {
    for (index, content) in replies.into_iter().enumerate() {
        host.say(content).await.map_err(|source| HandlerError::Reply { index, source })?;
    }
    Ok(())
}
