//! Executes the operations of one exchange, in order.

use serde_json::Value;

use super::calls;
use super::error::{HandlerError, OpError};
use super::exchange::{Exchange, Input};
use super::host::Host;
use super::shared::{self, Previous};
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
    Wait(Waiting),
    /// The handler has not repeated the transcript.
    Differs,
}

pub(super) struct Waiting {
    pub(super) wait: Wait,
    pub(super) cleans_up: bool,
    pub(super) key: Key,
    pub(super) tag: Option<String>,
    pub(super) caller: Caller,
}

/// Executes operations until the response ends or the conversation waits. Only a conversation has a transcript.
pub(super) async fn serve(
    host: &mut Host<'_>,
    exchange: &mut Exchange,
    mut transcript: Option<&mut Transcript>,
) -> Result<Served> {
    let mut previous = None;
    loop {
        let Call { op, progress, caller } = match exchange.next().await? {
            Input::Call(call) => call,
            Input::End(outcome) => {
                let differs = transcript.is_some_and(|transcript| {
                    transcript.skip(outcome.replayed);
                    transcript.is_replaying()
                });
                return Ok(if differs { Served::Differs } else { Served::End(outcome) });
            }
        };
        transcript.iter_mut().for_each(|transcript| transcript.skip(progress.replayed));
        let Some((key, transcript)) =
            transcript.as_deref_mut().and_then(|known| Some((Key::of(&op)?, known)))
        else {
            // Boxed, so that a turn without operations has a small future.
            Box::pin(execute(host, exchange, op, caller, &mut previous)).await?;
            continue;
        };
        if transcript.is_replaying() {
            let Some(result) = transcript.recall(key).filter(|_| !exchange.is_complete) else {
                // Another request follows, so the handler should end this one without an error.
                if !caller.is_line() {
                    caller.respond(Err(OpError::Suspended))?;
                }
                return Ok(Served::Differs);
            };
            caller.respond(result)?;
            continue;
        }
        if let Err(error) = transcript.check_limits() {
            caller.respond(Err(error))?;
            continue;
        }
        let (tag, is_stream) = (progress.tag, matches!(op, Op::StreamBegin(_)));
        let result = match op {
            Op::Wait(wait, cleans_up) => {
                return Ok(Served::Wait(Waiting { wait, cleans_up, key, tag, caller }));
            }
            Op::Query(Query::IsStopped) => {
                let result = Ok(transcript.is_stopped.into());
                caller.respond(result.clone())?;
                Some(result)
            }
            op => Box::pin(execute(host, exchange, op, caller, &mut previous)).await?,
        };
        if let Some(result) = result {
            transcript.is_stopped |=
                is_stream && result.as_ref().is_ok_and(|ended| ended["stopped"] == true);
            transcript.record(key, tag, result);
        }
    }
}

/// Executes an operation and responds to it. Returns the result for the transcript.
async fn execute(
    host: &mut Host<'_>,
    exchange: &mut Exchange,
    op: Op,
    caller: Caller,
    previous: &mut Option<Previous>,
) -> Result<Option<OpResult>> {
    let continued = previous.take().filter(|_| matches!(op, Op::Shared(_)));
    let result = match op {
        Op::Shared(op) => {
            let executed = Box::pin(shared::execute(host, *op, continued)).await;
            executed.map_err(OpError::failed).map(|(result, next)| {
                *previous = next;
                result
            })
        }
        Op::OnceBegin(begin) => return calls::once(host, exchange, begin, caller).await,
        Op::StreamBegin(begin) => {
            return calls::stream(host, exchange, begin, caller).await.map(Some);
        }
        Op::Action(action) => match exchange.count_reply(&action) {
            Ok(()) => host.act(*action).await,
            Err(error) => Err(error),
        },
        Op::Query(Query::History) => host.history().await,
        Op::Query(query) => {
            caller.respond_with(host.query(query).await)?;
            return Ok(None);
        }
        // An earlier attempt has recorded this stream.
        Op::StreamDelta(_) | Op::StreamEnd(_) if caller.is_line() => Ok(Value::Null),
        Op::StreamDelta(_) | Op::StreamEnd(_) => {
            Err(OpError::misplaced("no stream is running; send `stream_begin` first"))
        }
        Op::OnceEnd(_) => Err(OpError::misplaced("no call is running; send `once_begin` first")),
        Op::Wait(..) => Err(OpError::misplaced(
            "only a conversation can ask, sleep or wait; start one with `enter` in the response",
        )),
    };
    caller.respond(result.clone())?;
    Ok(Some(result))
}

/// Sends the replies of a response.
pub(super) async fn say_all(host: &mut Host<'_>, replies: Vec<Content>) -> Result {
    for (index, content) in replies.into_iter().enumerate() {
        host.say(content).await.map_err(|source| HandlerError::Reply { index, source })?;
    }
    Ok(())
}
