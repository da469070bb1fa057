//! Reads the manifest, in which a handler declares the options that a node needs before a turn.

use std::collections::HashMap;
use std::time::Duration;

use jiff::tz::TimeZoneDatabase;

use super::VERSION;
use super::content::content;
use super::field::{Field, Read};
use crate::content::{Content, is_same_word};

const FIELDS: &[&str] = &[
    "botmesh",
    "revision",
    "keep_history",
    "failure_message",
    "held_message",
    "timeout_ms",
    "time_zone",
    "gather_ms",
    "not_gathered",
    "stop_on",
    "require_mention",
    "conversations",
];

const HISTORY_MAX: u32 = 100;
const GATHER_MS_MAX: f64 = 60_000.0;
const WORD_BYTES_MAX: usize = 1_024;
const TEXT_BYTES_MAX: usize = 64 * 1024;

#[derive(Debug, Default)]
pub(crate) struct Manifest {
    pub(crate) revision: Option<String>,
    pub(crate) keep_history: Option<usize>,
    pub(crate) failure_message: Option<Content>,
    pub(crate) held_message: Option<String>,
    pub(crate) timeout: Option<Duration>,
    pub(crate) time_zone: Option<String>,
    pub(crate) gather: Option<Duration>,
    not_gathered: Vec<String>,
    pub(crate) stop_on: Vec<String>,
    pub(crate) require_mention: Option<bool>,
    pub(crate) conversations: HashMap<String, ConversationOptions>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ConversationOptions {
    pub(crate) cancel_on: Vec<(String, String)>,
    pub(crate) timeout: Option<Duration>,
    pub(crate) timeout_message: Option<String>,
    pub(crate) busy_message: Option<String>,
}

impl Manifest {
    /// Returns `None` if the body is not meant as a manifest.
    pub(crate) fn parse(body: &[u8]) -> Read<Option<Self>> {
        let field = Field::parse(body).ok().filter(|field| field.value.get("botmesh").is_some());
        field.map(Self::read).transpose()
    }

    fn read(field: Field) -> Read<Self> {
        // Another version has other fields, so this is checked first.
        if field.value["botmesh"] != VERSION {
            return Err(field.invalid(format!(
                "field `botmesh`: this node supports only protocol version {VERSION}; upgrade the \
                 nodes, or use an SDK of the nodes' release"
            )));
        }
        let mut object = field.object(FIELDS)?;
        let words = |all: Field| all.list(|word| word.name(WORD_BYTES_MAX));
        let history = object.optional("keep_history", |count| count.count(0, HISTORY_MAX))?;
        let gather_ms = object.optional("gather_ms", |ms| ms.number(0.0, GATHER_MS_MAX))?;
        let conversations = object.optional("conversations", |all| all.entries(conversation))?;
        Ok(Self {
            revision: object.optional("revision", Field::text)?,
            keep_history: history.map(|count| count as usize),
            failure_message: object.optional("failure_message", content)?,
            held_message: object.optional("held_message", |text| text.name(TEXT_BYTES_MAX))?,
            timeout: object.optional("timeout_ms", Field::timeout)?,
            time_zone: object.optional("time_zone", time_zone)?,
            gather: gather_ms.map(|ms| Duration::from_secs_f64(ms / 1e3)),
            not_gathered: object.optional("not_gathered", words)?.unwrap_or_default(),
            stop_on: object.optional("stop_on", words)?.unwrap_or_default(),
            require_mention: object.optional("require_mention", Field::flag)?,
            conversations: conversations.into_iter().flatten().collect(),
        })
    }

    /// Returns `true` if `text` is one of the texts or commands in `not_gathered`.
    pub(crate) fn lists(&self, text: &str) -> bool {
        let command = text.split([' ', '\n', '@']).next().unwrap_or_default();
        self.not_gathered.iter().any(|listed| {
            if listed.starts_with('/') {
                listed.eq_ignore_ascii_case(command)
            } else {
                is_same_word(listed, text)
            }
        })
    }
}

fn time_zone(field: Field) -> Read<String> {
    match field.value.as_str() {
        Some(name) if TimeZoneDatabase::bundled().get(name).is_err() => {
            Err(field.invalid("unknown time zone; use an IANA name such as Europe/Berlin"))
        }
        _ => field.text(),
    }
}

fn conversation(field: Field) -> Read<ConversationOptions> {
    let text = |field: Field| field.name(TEXT_BYTES_MAX);
    let mut object =
        field.object(&["cancel_on", "timeout_ms", "timeout_message", "busy_message"])?;
    let cancel_on = object.optional("cancel_on", |all| all.entries(text))?.unwrap_or_default();
    if cancel_on.iter().any(|(word, _)| word.trim().is_empty()) {
        return Err(object.invalid("a word in `cancel_on` is empty"));
    }
    Ok(ConversationOptions {
        cancel_on,
        timeout: object.optional("timeout_ms", Field::timeout)?,
        timeout_message: object.optional("timeout_message", text)?,
        busy_message: object.optional("busy_message", text)?,
    })
}
