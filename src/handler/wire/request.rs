//! Writes the request for a turn, and the messages and history entries that the handler receives.

use serde::Serialize;
use serde_json::{Value, json};

use crate::bot::{HistoryEntry, PastMessage, WaitingConversation};
use crate::content::Received;
use crate::types::{ChatKey, Message};

/// The body of a request, without the fields that the exchange adds.
#[derive(Serialize)]
pub(crate) struct Request<'a> {
    pub(crate) id: String,
    pub(crate) attempt: u32,
    pub(crate) chat: &'a ChatKey,
    pub(crate) messages: &'a [Value],
    pub(crate) state: &'a Value,
    pub(crate) conversation: Option<Conversation<'a>>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) with_person: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) waiting: Option<WaitingConversation>,
    /// The entries of the transcript as JSON, separated by commas.
    #[serde(skip)]
    pub(crate) transcript: &'a [u8],
}

#[derive(Serialize)]
pub(crate) struct Conversation<'a> {
    pub(crate) name: &'a str,
    pub(crate) input: &'a Value,
    pub(crate) id: &'a str,
    /// Whether every wait after the transcript is new, so that the response can carry it.
    pub(crate) caught_up: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) deploy_check: bool,
}

impl Request<'_> {
    pub(crate) fn encode(&self, url: &str, token: &str) -> serde_json::Result<Vec<u8>> {
        #[derive(Serialize)]
        struct Turn<'a> {
            url: &'a str,
            token: &'a str,
        }
        #[derive(Serialize)]
        struct Body<'a> {
            version: u32,
            minor: u32,
            #[serde(flatten)]
            request: &'a Request<'a>,
            turn: Turn<'a>,
        }
        let (version, minor, turn) = (super::VERSION, super::MINOR, Turn { url, token });
        let mut body = serde_json::to_vec(&Body { version, minor, request: self, turn })?;
        if !self.transcript.is_empty() {
            body.pop();
            body.extend([br#","transcript":["#, self.transcript, b"]}"].concat());
        }
        Ok(body)
    }
}

pub(crate) fn message(message: &Message) -> Value {
    let mut json = json!({"id": message.id, "text": message.text, "kind": message.kind});
    if let Some(lang) = &message.lang {
        json["lang"] = json!(lang);
    }
    if message.is_in_group() {
        json["in_group"] = json!(true);
    }
    if message.mentions_bot() {
        json["mentions_bot"] = json!(true);
    }
    match message.received() {
        Received::File(file) => json["file"] = json!(file),
        Received::Location(location) => json["location"] = json!(location),
        Received::Contact(contact) => json["contact"] = json!(contact),
        Received::Choice(choice) => json["choice"] = json!(choice),
        Received::Text | Received::Other => {}
    }
    if !message.extra.is_null() {
        json["extra"] = message.extra.clone();
    }
    json
}

pub(crate) fn history(history: Vec<PastMessage>) -> Value {
    PastMessage::for_prompt(history).iter().map(past_message).collect()
}

fn past_message(past: &PastMessage) -> Value {
    let mut json = json!({"role": past.role(), "text": past.text, "at_ms": past.at_ms});
    if past.is_stopped {
        json["stopped"] = json!(true);
    }
    let Some(entry) = &past.entry else { return json };
    let (kind, id) = match entry {
        HistoryEntry::ToolCall { id, .. } => ("tool_call", Some(id)),
        HistoryEntry::ToolResult { id, .. } => ("tool_result", Some(id)),
        HistoryEntry::Note { .. } => ("note", None),
    };
    json["kind"] = json!(kind);
    json["data"] = entry.data().clone();
    if let Some(id) = id {
        json["id"] = json!(id);
    }
    json
}
