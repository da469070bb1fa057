//! Reads the operations that a handler sends to the turn URL.

use std::time::{Duration, SystemTime};

use serde_json::Value;

pub(crate) use super::VALUE_BYTES_MAX;
use super::content::{button, content};
use super::field::{Field, Invalid, Object, Read};
use crate::bot::HistoryEntry;
use crate::bot::calls::failure::{DATA_BYTES_MAX, Effect, Failure};
use crate::bot::conversation::identity::Naming;
use crate::content::{Button, Content};
use crate::types::{ChatKey, KEY_BYTES_MAX};

/// The length of the name of a call, signal or conversation.
pub(crate) const NAME_BYTES_MAX: usize = 128;
/// The name of a shared value becomes a part of a call's name.
const SHARED_NAME_BYTES_MAX: usize = 100;
/// Only a digest of `about` is stored, so it can be as large as a body.
const ABOUT_BYTES_MAX: usize = super::BODY_BYTES_MAX;

pub(crate) enum Op {
    Action(Box<Action>),
    Shared(Box<Shared>),
    Query(Query),
    OnceBegin(OnceBegin),
    OnceEnd(Result<Value, Failure>),
    StreamBegin(StreamBegin),
    /// `None` only checks for a stop, and does not count as progress.
    StreamDelta(Option<String>),
    /// The stream's data, or the text of its error.
    StreamEnd(Result<Option<Value>, Failure>),
    /// The flag lets the conversation run cleanup code if it ends during the wait.
    Wait(Wait, bool),
}

/// The fields with which a handler replays the transcript itself. Every operation accepts them.
#[derive(Default)]
pub(crate) struct Progress {
    /// The handler's digest of the operation, under which later requests list the response.
    pub(crate) tag: Option<String>,
    /// The number of entries that the handler has taken from the request's transcript.
    pub(crate) replayed: Option<u32>,
}

const COMMON_FIELDS: [&str; 3] = ["op", "tag", "replayed"];

/// An operation that takes one request and has an effect or a recorded result.
pub(crate) enum Action {
    Say(Content),
    Post(ChatKey, Content),
    React(String),
    HandToPerson,
    HandBack(ChatKey),
    AddToHistory(HistoryEntry),
    Remind {
        key: String,
        at: SystemTime,
        content: Content,
    },
    CancelReminder(String),
    Signal {
        chat: ChatKey,
        name: String,
        value: Value,
        key: Option<String>,
        conversation: Option<String>,
    },
}

/// An operation on a shared value. `is_update` marks a read and a swap that belong together.
pub(crate) enum Shared {
    Get {
        name: String,
        is_update: bool,
    },
    /// Without a value, the swap aborts an update.
    Swap {
        name: String,
        expected: Value,
        value: Option<Value>,
        is_update: bool,
    },
}

/// An operation that is also allowed inside a recorded call or a stream.
pub(crate) enum Query {
    Typing,
    IsStopped,
    History,
    File { message: String, bytes_max: u64 },
}

pub(crate) struct OnceBegin {
    pub(crate) name: String,
    pub(crate) about: Option<Value>,
    pub(crate) at_most_once: bool,
    pub(crate) lane: Option<String>,
    /// The lanes whose failed calls are concurrent with this one.
    pub(crate) siblings: Vec<String>,
    /// Whether the handler can let its other tasks go first.
    pub(crate) may_defer: bool,
    /// Whether the author's code requested the call after it had received the latest error of a call.
    pub(crate) after_failure: bool,
}

#[derive(Default)]
pub(crate) struct StreamBegin {
    pub(crate) name: String,
    pub(crate) about: Option<Value>,
    pub(crate) is_plain: bool,
    pub(crate) idle_timeout: Option<Duration>,
    pub(crate) timeout: Option<Duration>,
}

/// An operation that can suspend a conversation.
pub(crate) enum Wait {
    Ask(Box<Question>),
    Sleep(Duration),
    Signal { name: String, within: Option<Duration> },
}

#[derive(Debug)]
pub(crate) struct Question {
    pub(crate) or_signals: Vec<String>,
    pub(crate) content: Content,
    pub(crate) expect: Expect,
    pub(crate) choices: Vec<Button>,
    pub(crate) attempts: Option<u32>,
    pub(crate) timeout: Option<Duration>,
    pub(crate) otherwise: Option<String>,
    pub(crate) naming: Naming,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expect {
    Text,
    Number,
    Integer,
    Date,
    Time,
    Confirm,
    Choice,
    File,
    Location,
    Contact,
}

const EXPECTS: &[(&str, Expect)] = &[
    ("text", Expect::Text),
    ("number", Expect::Number),
    ("integer", Expect::Integer),
    ("date", Expect::Date),
    ("time", Expect::Time),
    ("confirm", Expect::Confirm),
    ("choice", Expect::Choice),
    ("file", Expect::File),
    ("location", Expect::Location),
    ("contact", Expect::Contact),
];

type Reader = fn(&mut Object) -> Read<Op>;

/// Each operation's name, its fields, and the function that reads them.
const OPS: &[(&str, &[&str], Reader)] = &[
    ("say", &["content"], |op| Ok(Action::Say(op.required("content", content)?).into())),
    ("post", &["chat", "content"], |op| {
        Ok(Action::Post(op.required("chat", chat)?, op.required("content", content)?).into())
    }),
    ("typing", &[], |_| Ok(Op::Query(Query::Typing))),
    ("react", &["emoji"], |op| Ok(Action::React(op.required("emoji", name)?).into())),
    ("hand_to_person", &[], |_| Ok(Action::HandToPerson.into())),
    ("hand_back", &["chat"], |op| Ok(Action::HandBack(op.required("chat", chat)?).into())),
    (
        "once_begin",
        &["name", "about", "at_most_once", "lane", "siblings", "may_defer", "after_failure"],
        once_begin,
    ),
    ("once_end", &["value", "error", "error_data", "exact", "effect"], once_end),
    ("stream_begin", &["name", "about", "plain", "idle_timeout_ms", "timeout_ms"], stream_begin),
    ("stream_delta", &["text", "poll"], stream_delta),
    ("stream_end", &["data", "error", "error_data", "exact"], |op| {
        Ok(Op::StreamEnd(stream_end(op)?))
    }),
    ("is_stopped", &[], |_| Ok(Op::Query(Query::IsStopped))),
    ("history", &[], |_| Ok(Op::Query(Query::History))),
    ("add_to_history", &["kind", "id", "data"], add_to_history),
    ("remind", &["key", "after_ms", "at", "content"], remind),
    ("cancel_reminder", &["key"], |op| Ok(Action::CancelReminder(op.required("key", key)?).into())),
    ("signal", &["chat", "name", "value", "key", "conversation"], signal),
    ("shared_get", &["name", "update"], shared_get),
    ("shared_swap", &["name", "expected", "value", "update", "abort"], shared_swap),
    (
        "ask",
        &[
            "content",
            "expect",
            "choices",
            "attempts",
            "timeout_ms",
            "otherwise",
            "id",
            "about",
            "formerly",
            "or_signals",
            "cleanup",
        ],
        ask,
    ),
    ("sleep", &["ms", "cleanup"], |op| wait(Wait::Sleep(op.required("ms", Field::duration)?), op)),
    ("wait_for", &["name", "within_ms", "cleanup"], |op| {
        let within = op.optional("within_ms", Field::duration)?;
        wait(Wait::Signal { name: op.required("name", name)?, within }, op)
    }),
];

impl From<Action> for Op {
    fn from(action: Action) -> Self {
        Self::Action(Box::new(action))
    }
}

impl Op {
    pub(crate) fn read(field: Field) -> Read<(Self, Progress)> {
        if !field.value.is_object() {
            return Err(field.expected("an object"));
        }
        let Some((_, fields, read)) = OPS.iter().find(|(name, ..)| field.value["op"] == *name)
        else {
            let names: Vec<&str> = OPS.iter().map(|(name, ..)| *name).collect();
            let why = format!("unknown operation; use one of {}", names.join(", "));
            return Err(Invalid { field: "op".to_owned(), why });
        };
        let mut op = field.object(&[&COMMON_FIELDS, *fields].concat())?;
        let replayed = op.optional("replayed", |count| count.count(0, u32::MAX))?;
        Ok((read(&mut op)?, Progress { tag: op.optional("tag", name)?, replayed }))
    }
}

fn flag(op: &mut Object, name: &str) -> Read<bool> {
    Ok(op.optional(name, Field::flag)?.unwrap_or_default())
}

fn wait(wait: Wait, op: &mut Object) -> Read<Op> {
    Ok(Op::Wait(wait, flag(op, "cleanup")?))
}

fn name(field: Field) -> Read<String> {
    field.name(NAME_BYTES_MAX)
}

fn key(field: Field) -> Read<String> {
    field.name(KEY_BYTES_MAX)
}

fn shared_name(field: Field) -> Read<String> {
    field.name(SHARED_NAME_BYTES_MAX)
}

fn chat(field: Field) -> Read<ChatKey> {
    let text = field.value.as_str().ok_or_else(|| field.expected("a string"))?;
    text.parse::<ChatKey>().map_err(|error| field.invalid(error.to_string()))
}

fn about(op: &mut Object) -> Read<Option<Value>> {
    op.optional("about", |about| about.data(ABOUT_BYTES_MAX))
}

fn stream_end(op: &mut Object) -> Read<Result<Option<Value>, Failure>> {
    match op.optional("error", Field::text)? {
        Some(error) => Ok(Err(failure(op, crate::types::excerpt(error))?)),
        None => Ok(Ok(op.data("data", VALUE_BYTES_MAX)?)),
    }
}

fn once_begin(op: &mut Object) -> Read<Op> {
    Ok(Op::OnceBegin(OnceBegin {
        name: op.required("name", name)?,
        about: about(op)?,
        at_most_once: flag(op, "at_most_once")?,
        lane: op.optional("lane", name)?,
        siblings: op.optional("siblings", |all| all.list(name))?.unwrap_or_default(),
        may_defer: flag(op, "may_defer")?,
        after_failure: flag(op, "after_failure")?,
    }))
}

fn once_end(op: &mut Object) -> Read<Op> {
    let Some(message) = op.optional("error", Field::text)?.map(crate::types::excerpt) else {
        // The call has returned, so it ends even if its result is rejected.
        let value = op.data("value", VALUE_BYTES_MAX).map_err(|invalid| Failure {
            message: format!("the call was made, but its result cannot be stored: {invalid}"),
            effect: Effect::Complete,
            ..Failure::default()
        });
        return Ok(Op::OnceEnd(value.map(Option::unwrap_or_default)));
    };
    let effects = [
        ("unknown", Effect::Unknown),
        ("nothing", Effect::Nothing),
        ("complete", Effect::Complete),
    ];
    // The Python SDK of version 0.2 reports an unstorable result only in this text.
    let implied =
        message.starts_with("NoRetry: cannot record the result").then_some(Effect::Complete);
    let effect =
        op.optional("effect", |effect| effect.one_of(&effects))?.or(implied).unwrap_or_default();
    Ok(Op::OnceEnd(Err(Failure { effect, ..failure(op, message)? })))
}

fn failure(op: &mut Object, message: String) -> Read<Failure> {
    let data = op.data("error_data", DATA_BYTES_MAX).ok().flatten();
    let is_exact = flag(op, "exact")? && data.is_some();
    Ok(Failure { message, data: data.into(), is_exact, ..Failure::default() })
}

fn stream_begin(op: &mut Object) -> Read<Op> {
    Ok(Op::StreamBegin(StreamBegin {
        name: op.required("name", name)?,
        about: about(op)?,
        is_plain: op.optional("plain", Field::flag)?.unwrap_or_default(),
        idle_timeout: op.optional("idle_timeout_ms", Field::timeout)?,
        timeout: op.optional("timeout_ms", Field::timeout)?,
    }))
}

fn stream_delta(op: &mut Object) -> Read<Op> {
    let text = if op.optional("poll", Field::flag)?.unwrap_or_default() {
        op.optional("text", Field::text)?.filter(|text| !text.is_empty())
    } else {
        Some(op.required("text", Field::text)?)
    };
    Ok(Op::StreamDelta(text))
}

fn add_to_history(op: &mut Object) -> Read<Op> {
    type WithId = fn(String, Value) -> HistoryEntry;
    let kinds: [(&str, Option<WithId>); 3] = [
        ("tool_call", Some(HistoryEntry::tool_call)),
        ("tool_result", Some(HistoryEntry::tool_result)),
        ("note", None),
    ];
    let with_id = op.required("kind", |kind| kind.one_of(&kinds))?;
    let data = op.data("data", VALUE_BYTES_MAX)?.unwrap_or_default();
    let entry = match with_id {
        Some(entry) => entry(op.required("id", Field::text)?, data),
        None => HistoryEntry::note(data),
    };
    Ok(Action::AddToHistory(entry).into())
}

fn remind(op: &mut Object) -> Read<Op> {
    let at = match (op.optional("after_ms", Field::duration)?, op.optional("at", timestamp)?) {
        (Some(after), None) => SystemTime::now() + after,
        (None, Some(at)) => at,
        _ => return Err(op.invalid("set exactly one of `after_ms` and `at`")),
    };
    let (key, content) = (op.required("key", key)?, op.required("content", content)?);
    Ok(Action::Remind { key, at, content }.into())
}

fn timestamp(field: Field) -> Read<SystemTime> {
    let parsed = field.value.as_str().and_then(|text| text.parse::<jiff::Timestamp>().ok());
    parsed.map(SystemTime::from).ok_or_else(|| {
        field.invalid("expected an RFC 3339 time with an offset, such as 2027-04-03T19:30:00Z")
    })
}

fn signal(op: &mut Object) -> Read<Op> {
    let (chat, name) = (op.required("chat", chat)?, op.required("name", name)?);
    let value = op.data("value", VALUE_BYTES_MAX)?.unwrap_or_default();
    Ok(Action::Signal {
        chat,
        name,
        value,
        key: op.optional("key", key)?,
        conversation: op.optional("conversation", Field::text)?,
    }
    .into())
}

fn shared_get(op: &mut Object) -> Read<Op> {
    let (name, is_update) = (op.required("name", shared_name)?, flag(op, "update")?);
    Ok(Op::Shared(Box::new(Shared::Get { name, is_update })))
}

fn shared_swap(op: &mut Object) -> Read<Op> {
    let name = op.required("name", shared_name)?;
    let expected = op.data("expected", VALUE_BYTES_MAX)?.unwrap_or_default();
    let value = op.data("value", VALUE_BYTES_MAX)?.unwrap_or_default();
    let (is_update, aborts) = (flag(op, "update")?, flag(op, "abort")?);
    if aborts && !is_update {
        let why = "only an update can be aborted; set `update` too".to_owned();
        return Err(Invalid { field: "abort".to_owned(), why });
    }
    let value = (!aborts).then_some(value);
    Ok(Op::Shared(Box::new(Shared::Swap { name, expected, value, is_update })))
}

fn choice(field: Field) -> Read<Button> {
    let invalid = field.invalid("a choice needs a title and cannot have a `url`");
    Some(button(field)?)
        .filter(|one| one.url.is_none() && !one.title.trim().is_empty())
        .ok_or(invalid)
}

fn ask(op: &mut Object) -> Read<Op> {
    let choices = op.optional("choices", |all| all.list(choice))?.unwrap_or_default();
    let implied = if choices.is_empty() { Expect::Text } else { Expect::Choice };
    let expect = op.optional("expect", |expect| expect.one_of(EXPECTS))?.unwrap_or(implied);
    if (expect == Expect::Choice) == choices.is_empty() {
        let why = "list at least one choice if `expect` is \"choice\", and none otherwise";
        return Err(Invalid { field: "choices".to_owned(), why: why.to_owned() });
    }
    let formerly = op.optional("formerly", |all| all.list(Field::text))?.unwrap_or_default();
    let question = Question {
        or_signals: op.optional("or_signals", |all| all.list(name))?.unwrap_or_default(),
        content: op.required("content", content)?,
        expect,
        choices,
        attempts: op.optional("attempts", |count| count.count(1, u32::MAX))?,
        timeout: op.optional("timeout_ms", Field::duration)?,
        otherwise: op.optional("otherwise", Field::text)?,
        naming: Naming { id: op.optional("id", name)?, about: about(op)?, formerly },
    };
    wait(Wait::Ask(Box::new(question)), op)
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;

    #[test]
    fn hp12_the_openapi_document_has_every_operation_with_its_fields() {
        let document: Value = serde_json::from_str(crate::handler::OPENAPI).unwrap();
        let variants = document["components"]["schemas"]["Operation"]["oneOf"].as_array().unwrap();
        let mut described = BTreeMap::new();
        for variant in variants {
            let fields = variant["properties"].as_object().unwrap();
            let names =
                fields.keys().map(String::as_str).filter(|name| !COMMON_FIELDS.contains(name));
            described.insert(fields["op"]["const"].as_str().unwrap(), names.collect());
        }
        let read: BTreeMap<&str, BTreeSet<&str>> =
            OPS.iter().map(|(name, fields, _)| (*name, fields.iter().copied().collect())).collect();
        assert_eq!(described, read);
    }
}
