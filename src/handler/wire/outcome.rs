//! Reads a handler's response: one JSON document, or JSON lines that end with one.

use serde_json::Value;

use super::REPLIES_MAX;
pub(crate) use super::STATE_BYTES_MAX;
use super::content::content;
use super::field::{Field, Read};
use super::op::{NAME_BYTES_MAX, Op, Progress, VALUE_BYTES_MAX};
use crate::content::Content;
use crate::types::excerpt;

/// The length of a service's name and of an exception's place.
const LABEL_CHARS_MAX: usize = 128;

/// What a turn commits when it ends.
#[derive(Default)]
pub(crate) struct Outcome {
    pub(crate) say: Vec<Content>,
    /// `None` leaves the state unchanged.
    pub(crate) state: Option<Value>,
    pub(crate) enter: Option<Enter>,
    /// See [`Progress::replayed`].
    pub(crate) replayed: Option<u32>,
    /// The wait at which a conversation has suspended itself.
    pub(crate) wait: Option<Box<(Op, Progress)>>,
}

pub(crate) struct Enter {
    pub(crate) name: String,
    pub(crate) input: Value,
}

/// One line of a streamed response.
pub(crate) enum Line {
    Say(Box<Content>),
    Delta(String),
    Typing,
    End(Outcome),
}

impl Outcome {
    pub(crate) fn read(field: Field) -> Read<Self> {
        // Several frameworks send `null` if a function returns nothing.
        if field.value.is_null() {
            return Ok(Self::default());
        }
        if field.value.get("wait").is_some_and(|wait| !wait.is_null()) {
            let wait = Some(field.object(&["wait"])?.required("wait", wait)?);
            return Ok(Self { wait, ..Self::default() });
        }
        let mut object = field.object(&["say", "state", "enter", "replayed", "wait"])?;
        Ok(Self {
            wait: None,
            replayed: object.optional("replayed", |count| count.count(0, u32::MAX))?,
            say: object.optional("say", replies)?.unwrap_or_default(),
            state: object.data("state", STATE_BYTES_MAX)?,
            enter: object.optional("enter", enter)?,
        })
    }
}

fn wait(field: Field) -> Read<Box<(Op, Progress)>> {
    match field.value["op"].as_str() {
        Some("ask") => Op::read(field).map(Box::new),
        _ => Err(field.invalid("expected an `ask` operation")),
    }
}

fn replies(field: Field) -> Read<Vec<Content>> {
    match field.value.as_array().map(Vec::len) {
        Some(count) if count > REPLIES_MAX => {
            Err(field.invalid(format!("it has {count} replies, but the limit is {REPLIES_MAX}")))
        }
        Some(_) => field.list(content),
        None => Ok(vec![content(field)?]),
    }
}

fn enter(field: Field) -> Read<Enter> {
    let mut object = field.object(&["name", "input"])?;
    Ok(Enter {
        name: object.required("name", |name| name.name(NAME_BYTES_MAX))?,
        input: object.data("input", VALUE_BYTES_MAX)?.unwrap_or_default(),
    })
}

impl Line {
    pub(crate) fn read(field: Field) -> Read<Self> {
        let mut object = field.object(&["say", "delta", "typing", "end"])?;
        let found = [
            object.optional("say", content)?.map(|content| Self::Say(Box::new(content))),
            object.optional("delta", Field::text)?.map(Self::Delta),
            object.optional("typing", Field::flag)?.filter(|is_on| *is_on).map(|_| Self::Typing),
            object.optional("end", Outcome::read)?.map(Self::End),
        ];
        let mut found = found.into_iter().flatten();
        match (found.next(), found.next()) {
            (Some(line), None) => Ok(line),
            _ => Err(object.invalid("set exactly one of `say`, `delta`, `typing` and `end`")),
        }
    }
}

/// The optional body of an error response.
pub(crate) struct Failure {
    pub(crate) message: String,
    pub(crate) may_retry: bool,
    /// Whether the handler has no conversation with the requested name.
    pub(crate) is_unknown: bool,
    /// Whether the handler cannot use a recorded result or error.
    pub(crate) is_mismatch: bool,
    /// The name of the service that the message has to wait for.
    pub(crate) service: Option<String>,
    /// The function, file and line of the exception.
    pub(crate) place: Option<String>,
}

fn one_line(text: &str) -> String {
    let words = text.split(|c: char| c.is_whitespace() || c.is_control());
    words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ")
}

impl Failure {
    /// Uses the start of the body as the message if the body has another form.
    pub(crate) fn parse(body: &[u8]) -> Self {
        let json = Field::parse(body).map(|field| field.value).unwrap_or_default();
        let raw = String::from_utf8_lossy(body);
        let text = json["error"]["message"].as_str().unwrap_or(&raw);
        let line = one_line(text);
        let label = |field: &str| {
            let label = one_line(json["error"][field].as_str()?);
            (!label.is_empty()).then(|| label.chars().take(LABEL_CHARS_MAX).collect::<String>())
        };
        Self {
            // The SDKs of version 0.2 send only the text.
            is_unknown: json["error"]["code"] == "unknown_conversation"
                || line.contains("a chat is in the unknown conversation")
                || line.contains("keep it registered while chats are in it"),
            service: (json["error"]["code"] == "service_down")
                .then(|| label("service").unwrap_or_default()),
            place: label("place"),
            is_mismatch: json["error"]["code"] == "mismatch",
            message: if line.is_empty() { "no details".to_owned() } else { excerpt(line) },
            may_retry: json["error"]["retry"] != false,
        }
    }
}
