//! Recorded calls and streams, whose closures run in the handler between a `_begin` and an `_end` operation.
//!
//! Both functions return the response that the `_begin` operation gets when a conversation runs again.

use futures_util::future::join;
use futures_util::stream;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot};

use super::error::{HandlerError, OpError};
use super::exchange::{Exchange, Input};
use super::host::Host;
use super::tokens::{Call, Caller, OpResult};
use super::wire::op::{OnceBegin, Op, StreamBegin};
use super::wire::outcome::Outcome;
use crate::bot::calls::failure::{Effect, Failure};
use crate::bot::{self, BoxError, Result, StreamError, Streamed};

fn run(key: &str) -> Value {
    json!({"status": "run", "key": key})
}

/// Responds to an operation that does not belong to the open call or stream, which `end` ends.
async fn nested(host: &Host<'_>, input: Input, end: &'static str) -> Result {
    match input {
        Input::End(_) => Err(HandlerError::Unfinished(end).into()),
        Input::Call(Call { op: Op::Query(query), caller, .. }) => {
            caller.respond_with(host.query(query).await)
        }
        Input::Call(Call { caller, .. }) => caller.respond(Err(OpError::misplaced(format!(
            "this operation is not allowed inside a recorded call or stream; send `{end}` first"
        )))),
    }
}

/// The operation that waits for the result of a recorded call.
enum Waiting {
    Begin(Caller),
    /// The call is running in the handler.
    Nothing,
    End {
        caller: Caller,
        has_failed: bool,
    },
}

/// Returns `None` if the call was deferred.
pub(super) async fn once(
    host: &Host<'_>,
    exchange: &mut Exchange,
    begin: OnceBegin,
    caller: Caller,
) -> Result<Option<OpResult>> {
    let mut waiting = Waiting::Begin(caller);
    let slot = &mut waiting;
    let mut once = host
        .once(begin.name, |call| async move {
            if let Waiting::Begin(caller) = std::mem::replace(slot, Waiting::Nothing) {
                caller.respond(Ok(run(call.key())))?;
            }
            loop {
                match exchange.next().await? {
                    Input::Call(Call { op: Op::OnceEnd(result), caller, .. }) => {
                        *slot = Waiting::End {
                            caller,
                            has_failed: result
                                .as_ref()
                                .is_err_and(|error| error.effect != Effect::Complete),
                        };
                        return Ok(result?);
                    }
                    input => nested(host, input, "once_end").await?,
                }
            }
        })
        .remote(begin.lane, begin.siblings, begin.after_failure);
    if let Some(about) = &begin.about {
        once = once.about(about);
    }
    if begin.may_defer && once.is_contested() {
        drop(once);
        if let Waiting::Begin(caller) = waiting {
            caller.respond(Ok(json!({"status": "deferred"})))?;
        }
        return Ok(None);
    }
    let result = if begin.at_most_once { once.at_most_once().await } else { once.await.map(Some) };
    let result = match result {
        Ok(Some(value)) => Ok(json!({"status": "recorded", "value": value})),
        Ok(None) => Ok(json!({"status": "unknown"})),
        Err(error) if matches!(waiting, Waiting::Nothing) => return Err(error),
        Err(error) => Err(OpError::failed(error)),
    };
    match waiting {
        Waiting::Begin(caller) => caller.respond(result.clone())?,
        Waiting::End { caller, has_failed: true } => caller.respond(Ok(Value::Null))?,
        Waiting::End { caller, .. } => caller.respond(result.clone().map(|_| Value::Null))?,
        Waiting::Nothing => {}
    }
    Ok(Some(result))
}

/// An item of a stream. A stream whose channel closes before `End` has failed, so that a part of an answer is never
/// recorded as the whole.
enum Chunk {
    Text(String),
    Failed(BoxError),
    End,
}

/// How the handler's side of a stream ended.
enum Fed {
    /// The stream did not run. The caller is that of `stream_begin`.
    NotRun(Caller),
    /// The handler sent `stream_end`.
    Ended { caller: Caller, has_failed: bool },
    /// The stream was stopped, or exceeded a limit.
    Canceled,
}

pub(super) async fn stream(
    host: &Host<'_>,
    exchange: &mut Exchange,
    begin: StreamBegin,
    caller: Caller,
) -> Result<OpResult> {
    let (chunks, received) = mpsc::channel(1);
    let (opening, opened) = oneshot::channel::<bot::Call>();
    let mut streaming = host.stream(begin.name, |call| async move {
        drop(opening.send(call));
        Ok(stream::unfold(received, |mut received| async move {
            let item = match received.recv().await {
                Some(Chunk::Text(text)) => Ok(text),
                Some(Chunk::Failed(why)) => Err(why),
                Some(Chunk::End) => return None,
                None => Err("the request to the handler ended".into()),
            };
            Some((item, received))
        }))
    });
    if begin.is_plain {
        streaming = streaming.plain();
    }
    if let Some(about) = &begin.about {
        streaming = streaming.about(about);
    }
    let _allowance =
        begin.idle_timeout.or(begin.timeout).map(|limit| exchange.allow_silence(limit));
    if let Some(limit) = begin.idle_timeout {
        streaming = streaming.idle_timeout(limit);
    }
    if let Some(limit) = begin.timeout {
        streaming = streaming.timeout(limit);
    }
    let (data, is_line) = (Mutex::new(Value::Null), caller.is_line());
    let streaming = streaming.with_data(|| data.lock().take()).into_future();
    let feeding = async {
        let Ok(call) = opened.await else { return Ok(Fed::NotRun(caller)) };
        caller.respond(Ok(run(call.key())))?;
        feed(host, exchange, chunks, &data).await
    };
    let (result, fed) = join(streaming, feeding).await;
    let result = result.map_err(stream_error).map(|Streamed { text, data }| {
        json!({"status": "recorded", "text": text, "stopped": data.is_none(), "data": data})
    });
    match fed? {
        Fed::NotRun(caller) => caller.respond(result.clone())?,
        Fed::Ended { caller, has_failed: true } if result.is_err() => {
            caller.respond(Ok(Value::Null))?;
        }
        Fed::Ended { caller, .. } => caller.respond(result.clone())?,
        // Only closing the connection notifies a handler that streams lines.
        Fed::Canceled if is_line => {
            Caller::Line.respond(result.clone())?;
            exchange.put_back(Input::End(Outcome::default()));
        }
        Fed::Canceled => report_cancellation(host, exchange, &result).await?,
    }
    Ok(result)
}

/// Returns the handler's own error if the handler can rebuild it.
fn stream_error(error: BoxError) -> OpError {
    if let Some(StreamError::Failed { source, .. }) = error.downcast_ref()
        && let Some(failure) = source.downcast_ref::<Failure>().filter(|own| !own.data.is_null())
    {
        return OpError::failed(failure.clone());
    }
    OpError::failed(error)
}

/// Passes the handler's deltas to the stream.
async fn feed(
    host: &Host<'_>,
    exchange: &mut Exchange,
    chunks: mpsc::Sender<Chunk>,
    data: &Mutex<Value>,
) -> Result<Fed> {
    let mut has_text = false;
    loop {
        let input = tokio::select! {
            biased;
            () = chunks.closed() => return Ok(Fed::Canceled),
            input = exchange.next() => input?,
        };
        let Ok(slot) = chunks.reserve().await else {
            exchange.put_back(input);
            return Ok(Fed::Canceled);
        };
        match input {
            Input::Call(Call { op: Op::StreamDelta(text), caller, .. }) => {
                if let Some(text) = text {
                    has_text |= !text.trim().is_empty();
                    slot.send(Chunk::Text(text));
                }
                caller.respond(Ok(json!({"stopped": false})))?;
            }
            Input::Call(Call { op: Op::StreamEnd(ending), caller, .. }) => {
                let has_failed = ending.is_err();
                slot.send(match ending {
                    Err(failure) => Chunk::Failed(failure.into()),
                    Ok(None) if !has_text => Chunk::Failed(
                        "it has no text; if that is intended, end it with `data`".into(),
                    ),
                    Ok(value) => {
                        *data.lock() = value.unwrap_or_default();
                        Chunk::End
                    }
                });
                return Ok(Fed::Ended { caller, has_failed });
            }
            input => nested(host, input, "stream_end").await?,
        }
    }
}

/// Responds to the remaining operations of a stream that the node has ended.
async fn report_cancellation(
    host: &Host<'_>,
    exchange: &mut Exchange,
    result: &OpResult,
) -> Result {
    loop {
        match exchange.next().await? {
            Input::Call(Call { op: Op::StreamDelta(_), caller, .. }) if result.is_ok() => {
                caller.respond(Ok(json!({"stopped": true})))?;
            }
            Input::Call(Call { op: Op::StreamDelta(_) | Op::StreamEnd(_), caller, .. }) => {
                return caller.respond(result.clone());
            }
            input => nested(host, input, "stream_end").await?,
        }
    }
}
