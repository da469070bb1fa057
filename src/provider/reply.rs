//! Replies as the outbox keeps them and as the outside reads them (guarantee N5).
//!
//! A *room* is a chat with its participants left out. Turns and conversations are one per
//! participant (guarantee B2), but what was said in a room has one order, so it has one outbox, under
//! the room's key; each entry says which participant it answers.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::Priority;
use crate::content::{Content, Platform};
use crate::store::OutboxEntry;
use crate::types::ChatKey;

/// Returns the key of a chat's outbox.
pub fn room(chat: &ChatKey) -> String {
    chat.room()
}

/// Where a file is found, below the webhook's address.
pub(crate) const FILES: &str = "files/";

/// The content with the address of its file, where the group keeps that.
pub(crate) fn addressed(mut content: Content) -> Content {
    if let Some(media) = &mut content.media
        && let Some(file) = &mut media.file
    {
        // The details only serve to adapt the file to a platform.
        file.details = Default::default();
        media.url = Some(format!("{FILES}{}", file.sha256));
    }
    content
}

/// The content of an outbox entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Body {
    /// The reply's text.
    pub text: String,
    /// In a group chat, the participant that the reply is for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub participant: Option<String>,
}

impl Body {
    /// Encodes the body for storage.
    pub fn encode(&self) -> Vec<u8> {
        // Two strings always serialise.
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// Decodes a stored body. If the entry has an unknown format, its raw contents are used as the
    /// text, so that the reply is not lost.
    pub fn decode(bytes: &[u8]) -> Self {
        #[derive(Deserialize)]
        struct Stored {
            text: String,
            participant: Option<String>,
            #[serde(default)]
            markdown: bool,
        }
        match serde_json::from_slice(bytes) {
            Ok(Stored { text, participant, markdown }) => {
                let text = if markdown { Content::markdown(text).text } else { text };
                Self { text, participant }
            }
            Err(_) => Self { text: String::from_utf8_lossy(bytes).into_owned(), participant: None },
        }
    }
}

/// A [`Body`] with whatever a bot says besides text. It is a `Body` all the same: a version that knows
/// no more reads, and sends, `text`, which then has all of it as text.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ContentBody {
    #[serde(flatten)]
    body: Body,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    content: Option<Box<Content>>,
    /// Whether `text` is the Markdown source of the whole content. Written only from protocol version 11.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    markdown: bool,
    /// Read by [`Priority::stored_in`]. Earlier releases ignore it.
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    priority: Option<Priority>,
}

impl ContentBody {
    /// What is said on that platform. A program is told the text as it was said, by whichever version.
    pub(crate) fn new(content: Content, participant: Option<String>, platform: &Platform) -> Self {
        match content.is_plain() {
            true => Self {
                body: Body { text: content.text, participant },
                content: None,
                markdown: false,
                priority: None,
            },
            false => {
                let as_said = platform.program && !content.text.is_empty();
                let text = if as_said { content.text.clone() } else { content.to_text() };
                let body = Body { text, participant };
                Self { body, content: Some(Box::new(content)), markdown: false, priority: None }
            }
        }
    }

    pub(crate) fn with_priority(self, priority: Priority) -> Self {
        Self { priority: Some(priority).filter(|priority| *priority != Priority::Reply), ..self }
    }

    /// Returns a body that stores only the Markdown source, if the content can be derived from it.
    ///
    /// The full form has the text four times, and every node holds a listed reply in memory until its next save point.
    pub(crate) fn compact(&self, platform: &Platform) -> Option<Self> {
        let content = self.content.as_deref().filter(|_| platform.program)?;
        let source = content.markdown_source()?;
        (!content.text.is_empty() && *content == Content::markdown(source)).then(|| Self {
            body: Body { text: source.to_owned(), participant: self.body.participant.clone() },
            content: None,
            markdown: true,
            priority: self.priority,
        })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        // Strings, numbers and the JSON of a native form always serialise.
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// As [`Body::decode`].
    pub(crate) fn decode(bytes: &[u8]) -> Self {
        let whole = serde_json::from_slice(bytes);
        whole.unwrap_or_else(|_| Self {
            body: Body::decode(bytes),
            content: None,
            markdown: false,
            priority: None,
        })
    }

    /// Whom it answers, all of it as text, and what was said.
    pub(crate) fn into_parts(self) -> (Option<String>, String, Content) {
        let Self { body: Body { text, participant }, content, markdown, .. } = self;
        if markdown {
            let content = Content::markdown(text);
            return (participant, content.text.clone(), content);
        }
        let content = content.map_or_else(|| Content::text(text.clone()), |content| *content);
        (participant, text, content)
    }
}

/// A reply with whatever it has besides text, as programs read it: the fields of a [`Reply`] and those of
/// a [`Content`] in one object.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct FullReply {
    #[serde(flatten)]
    pub(crate) reply: Reply,
    #[serde(flatten)]
    more: Map<String, Value>,
}

impl FullReply {
    pub(crate) fn new(mut reply: Reply, content: Content) -> Self {
        let content = addressed(content);
        if content.is_plain() {
            reply.text = content.text;
            return Self { reply, more: Map::new() };
        }
        // See `ContentBody::encode`.
        let Ok(Value::Object(mut more)) = serde_json::to_value(&content) else {
            return Self { reply, more: Map::new() };
        };
        more.remove("text");
        more.extend(content.to_html().map(|html| ("html".to_owned(), html.into())));
        if let Some(token) = more.remove("question") {
            add_token(&mut more, &token);
        }
        reply.text = content.text;
        Self { reply, more }
    }

    pub(crate) fn from_entry(chat: &str, entry: &OutboxEntry) -> Self {
        let (participant, text, content) = ContentBody::decode(&entry.body).into_parts();
        Self::new(Reply::with_body(chat, entry, Body { text, participant }), content)
    }
}

/// Copies a question's token to each of its choices, so that a client can post a choice as it received it.
fn add_token(content: &mut Map<String, Value>, token: &Value) {
    let add = |choices: Option<&mut Value>| {
        let choices = choices.and_then(Value::as_array_mut).into_iter().flatten();
        for choice in choices.filter_map(Value::as_object_mut) {
            if !choice.contains_key("url") {
                choice.insert("question".to_owned(), token.clone());
            }
        }
    };
    add(content.get_mut("buttons"));
    let sections = content.get_mut("list").and_then(|list| list.get_mut("sections"));
    for section in sections.and_then(Value::as_array_mut).into_iter().flatten() {
        add(section.get_mut("rows"));
    }
}

/// A reply listed in a chat's outbox.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply {
    /// The reply's id, which stays the same across retries, crashes and replicas.
    pub id: String,
    /// The provider's id for the chat.
    pub chat: String,
    /// In a group chat, the participant that the reply is for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub participant: Option<String>,
    /// The id of the message that caused this reply.
    pub in_reply_to: String,
    /// The reply's text.
    pub text: String,
    /// The fencing token under which the reply was written.
    pub fence: u64,
    /// The reply's sequence number among those with the same fencing token.
    pub turn_seq: u64,
}

impl Reply {
    /// Creates a reply from an outbox entry of `chat`.
    pub fn from_entry(chat: &str, entry: &OutboxEntry) -> Self {
        Self::with_body(chat, entry, Body::decode(&entry.body))
    }

    fn with_body(chat: &str, entry: &OutboxEntry, body: Body) -> Self {
        Self {
            id: entry.id.clone(),
            chat: chat.to_owned(),
            participant: body.participant,
            in_reply_to: entry.in_reply_to.clone(),
            text: body.text,
            fence: entry.fence,
            turn_seq: entry.turn_seq,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn m5_the_released_version_reads_what_is_more_than_text() {
        let asked = Content::text("Sure? (yes/no)").buttons(["yes", "no"]);
        let read = |platform| {
            let stored = ContentBody::new(asked.clone(), None, &platform).encode();
            assert_eq!(ContentBody::decode(&stored).into_parts().2, asked);
            Body::decode(&stored).text
        };
        // Scripts compare it, whichever node they ask.
        assert_eq!(read(Platform::program("demo")), "Sure? (yes/no)");
        assert_eq!(read(Platform::text_only("mail")), "Sure? (yes/no)\n1. yes\n2. no");
    }
}
