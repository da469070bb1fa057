//! Reads the response to a turn: maps its status to an error, and its lines to operations.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, RETRY_AFTER, TRANSFER_ENCODING};
use hyper::{Response, StatusCode};
use hyper_util::client::legacy::ResponseFuture;
use serde_json::Value;

use super::endpoint::root_cause;
use super::error::HandlerError;
use super::monitor::Monitor;
use super::service_names;
use super::wire::BODY_BYTES_MAX;
use super::wire::field::Field;
use super::wire::op::{Action, Op, Query, StreamBegin};
use super::wire::outcome::{Failure, Line, Outcome};
use crate::bot::error::Exception;
use crate::bot::{BoxError, NoRetry, Result, RetryAfter, ServiceCrashed, ServiceDown};

const LARGE_BODY_BYTES: usize = 512 * 1024;
const ERROR_BYTES_MAX: usize = 64 * 1024;
const ERROR_TIMEOUT: Duration = Duration::from_secs(5);
const LINES_TYPES: [&str; 2] = ["application/x-ndjson", "application/jsonl"];
/// The name under which consecutive deltas are recorded.
const STREAM_NAME: &str = "answer";

/// A part of a response. `End` is the last one.
pub(super) enum Part {
    Op(Op),
    End(Outcome),
}

/// Returns the parts of a response as they arrive.
pub(super) fn parts(
    monitor: Arc<Monitor>,
    response: ResponseFuture,
) -> BoxStream<'static, Result<Part>> {
    let reader = stream::once(async move {
        let response = response.await.map_err(|error| -> BoxError {
            if error.is_connect() {
                monitor.report_outage(monitor.endpoint.unreachable(&error)).into()
            } else {
                crashed(&root_cause(&error))
            }
        })?;
        if !response.status().is_success() {
            return Err(failure(&monitor, response).await);
        }
        monitor.report_response(response.headers());
        Ok(stream::try_unfold(Reader::new(response), |mut reader| async move {
            Ok::<_, BoxError>(reader.next().await?.map(|part| (part, reader)))
        }))
    });
    reader.try_flatten().boxed()
}

fn crashed(why: &str) -> BoxError {
    let cause = format!("the connection to the handler broke before its response ended: {why}");
    ServiceCrashed::new(cause).into()
}

async fn failure(monitor: &Monitor, response: Response<Incoming>) -> BoxError {
    let (head, body) = response.into_parts();
    let body = tokio::time::timeout(ERROR_TIMEOUT, Limited::new(body, ERROR_BYTES_MAX).collect());
    let body = body.await.ok().and_then(Result::ok).map(|body| body.to_bytes());
    let Failure { mut message, may_retry, is_unknown, is_mismatch, service, place } =
        Failure::parse(&body.unwrap_or_default());
    if let Some(service) = service {
        monitor.report_response(&head.headers);
        return ServiceDown::new(service_names::intern(service), message).into();
    }
    let status = head.status.as_u16();
    message.push_str(match status {
        300..=399 => "; redirects are not followed, so set the handler URL to the final address",
        401 | 403 => "; give the nodes and the handler the same secret, and check their clocks",
        404 | 405 => "; check that the handler accepts POST requests at the handler URL's path",
        _ => "",
    });
    let mismatch = is_mismatch.then(|| HandlerError::Mismatch(message.clone()));
    let error: BoxError = match place {
        Some(place) => Exception { message, place }.into(),
        None => HandlerError::Status { status, message }.into(),
    };
    if matches!(status, 300..=399 | 401 | 403 | 503) {
        return monitor.report_rejection(error.to_string()).into();
    }
    monitor.report_response(&head.headers);
    if let Some(mismatch) = mismatch {
        return mismatch.into();
    }
    match head.headers.get(RETRY_AFTER) {
        _ if is_unknown => HandlerError::UnknownConversation.into(),
        _ if !may_retry => NoRetry::new(error).into(),
        Some(delay) => RetryAfter::from_header(delay).because(error).into(),
        None => error,
    }
}

/// Reads the body of a successful response.
struct Reader {
    body: Incoming,
    has_lines: bool,
    /// Whether the head declares where the body ends. Otherwise, a crash looks like the end.
    is_framed: bool,
    buffer: BytesMut,
    /// The number of bytes in `buffer` that contain no line break.
    scanned: usize,
    bytes: usize,
    line: usize,
    is_streaming: bool,
    is_ended: bool,
    ready: VecDeque<Part>,
}

impl Reader {
    fn new(response: Response<Incoming>) -> Self {
        let (head, body) = response.into_parts();
        let media_type = head.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let media_type = media_type.and_then(|value| value.split(';').next()).unwrap_or_default();
        let is_empty = head.status == StatusCode::NO_CONTENT;
        Self {
            body,
            has_lines: !is_empty
                && LINES_TYPES.iter().any(|known| known.eq_ignore_ascii_case(media_type.trim())),
            is_framed: is_empty
                || head.headers.contains_key(CONTENT_LENGTH)
                || head.headers.contains_key(TRANSFER_ENCODING),
            buffer: BytesMut::new(),
            scanned: 0,
            bytes: 0,
            line: 0,
            is_streaming: false,
            is_ended: false,
            ready: VecDeque::new(),
        }
    }

    async fn next(&mut self) -> Result<Option<Part>> {
        if !self.has_lines && !self.is_ended {
            self.is_ended = true;
            return Ok(Some(Part::End(self.document().await?)));
        }
        while self.ready.is_empty() && !self.is_ended {
            let line = self.next_line().await?.ok_or(HandlerError::NoEnd)?;
            if matches!(line, Line::End(_)) && self.next_line().await?.is_some() {
                return Err(self.invalid_line("nothing may follow the `end` line".to_owned()));
            }
            self.translate(line);
        }
        Ok(self.ready.pop_front())
    }

    /// Appends the next bytes to the buffer. Returns `false` at the end of the body.
    async fn fill(&mut self) -> Result<bool> {
        let Some(frame) = self.body.frame().await else { return Ok(false) };
        if let Ok(data) = frame.map_err(|error| crashed(&root_cause(&error)))?.into_data() {
            self.bytes += data.len();
            if self.bytes > BODY_BYTES_MAX {
                return Err(HandlerError::TooLarge { max: BODY_BYTES_MAX }.into());
            }
            // Growing step by step would leave copies behind. Unused capacity is never touched.
            if self.buffer.len() > LARGE_BODY_BYTES {
                self.buffer.reserve(BODY_BYTES_MAX - self.bytes + data.len());
            }
            self.buffer.extend_from_slice(&data);
        }
        Ok(true)
    }

    async fn document(&mut self) -> Result<Outcome> {
        while self.fill().await? {}
        match self.buffer.trim_ascii() {
            [] if self.is_framed => Ok(Outcome::default()),
            [] => {
                Err(crashed("the body is empty and has no length; to do nothing, respond with 204"))
            }
            _ => {
                Field::parse(&self.buffer).and_then(Outcome::read).map_err(
                    |invalid| match &*invalid.field {
                        "state" | "enter.input" => {
                            NoRetry::new(HandlerError::Response(invalid)).into()
                        }
                        _ => HandlerError::Response(invalid).into(),
                    },
                )
            }
        }
    }

    /// Returns the next line that is not blank.
    async fn next_line(&mut self) -> Result<Option<Line>> {
        loop {
            let length = match self.buffer[self.scanned..].iter().position(|byte| *byte == b'\n') {
                Some(found) => self.scanned + found + 1,
                None => {
                    self.scanned = self.buffer.len();
                    if self.fill().await? {
                        continue;
                    }
                    self.buffer.len()
                }
            };
            if length == 0 {
                return Ok(None);
            }
            let text = self.buffer.split_to(length);
            (self.scanned, self.line) = (0, self.line + 1);
            if !text.trim_ascii().is_empty() {
                let line = Field::parse(&text).and_then(Line::read);
                return line.map(Some).map_err(|invalid| self.invalid_line(invalid.to_string()));
            }
        }
    }

    fn invalid_line(&self, why: String) -> BoxError {
        HandlerError::Line { line: self.line, why }.into()
    }

    /// Queues the operations that a line stands for.
    fn translate(&mut self, line: Line) {
        let was_streaming = self.is_streaming;
        let (part, is_streaming) = match line {
            Line::Delta(text) => (Part::Op(Op::StreamDelta(Some(text))), true),
            Line::Typing => (Part::Op(Op::Query(Query::Typing)), was_streaming),
            Line::Say(content) => (Part::Op(Action::Say(*content).into()), false),
            Line::End(outcome) => (Part::End(outcome), false),
        };
        if is_streaming && !was_streaming {
            let begin = StreamBegin { name: STREAM_NAME.to_owned(), ..StreamBegin::default() };
            self.ready.push_back(Part::Op(Op::StreamBegin(begin)));
        } else if was_streaming && !is_streaming {
            self.ready.push_back(Part::Op(Op::StreamEnd(Ok(Some(Value::Null)))));
        }
        (self.is_streaming, self.is_ended) = (is_streaming, matches!(part, Part::End(_)));
        self.ready.push_back(part);
    }
}
