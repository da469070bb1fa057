//! Where in another program's JSON the parts of a message stand.
//!
//! Few programs that can post JSON can be told what to post. So the bot is told where to look: by
//! paths like `$.event.room.id` or `data[0]['chat id']`, `$.` optional, from the item. A request holds
//! one item, or a list of them, unpacked whole and in order (guarantee M2).

use std::fmt;

use serde_json::Value;

use crate::provider::batch::{BadItem, Batch};
use crate::types::{ChatKey, Message};

/// An error returned when a [`Mapping`] path is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid path {path:?}: {why} at byte {at}; use field names and indexes, as in \
     $.event.items[0].id"
)]
pub struct PathError {
    /// The invalid path.
    pub path: String,
    /// The byte offset of the error.
    pub at: usize,
    /// A description of the error.
    pub why: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    Name(String),
    Index(usize),
}

/// A path into JSON.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Path {
    written: String,
    parts: Vec<Part>,
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.written)
    }
}

impl Path {
    fn parse(path: &str) -> Result<Self, PathError> {
        let written = path.to_owned();
        let fault = |rest: &str, why| PathError {
            path: written.clone(),
            at: written.len() - rest.len(),
            why,
        };
        let mut rest = path.strip_prefix('$').unwrap_or(path);
        let mut parts = Vec::new();
        while !rest.is_empty() {
            if let Some(inner) = rest.strip_prefix('[') {
                let Some((inside, after)) = inner.split_once(']') else {
                    return Err(fault(rest, "unclosed bracket"));
                };
                let quoted = ['\'', '"'].into_iter().find_map(|quote| {
                    inside.strip_prefix(quote).and_then(|inside| inside.strip_suffix(quote))
                });
                parts.push(match (quoted, inside.parse()) {
                    (Some(name), _) => Part::Name(name.to_owned()),
                    (None, Ok(index)) => Part::Index(index),
                    (None, Err(_)) => {
                        return Err(fault(inner, "expected an index or a quoted name"));
                    }
                });
                rest = after;
                continue;
            }
            let named = match rest.strip_prefix('.') {
                Some(named) => named,
                None if parts.is_empty() && !path.starts_with('$') => rest,
                None => return Err(fault(rest, "expected a dot before the name")),
            };
            let end = named.find(['.', '[']).unwrap_or(named.len());
            if end == 0 {
                return Err(fault(named, "empty name"));
            }
            parts.push(Part::Name(named[..end].to_owned()));
            rest = &named[end..];
        }
        Ok(Self { written, parts })
    }

    fn find<'a>(&self, from: &'a Value) -> Option<&'a Value> {
        self.parts.iter().try_fold(from, |value, part| match part {
            Part::Name(name) => value.get(name),
            Part::Index(index) => value.get(index),
        })
    }

    /// A text, or a number as one.
    fn text(&self, from: &Value) -> Option<String> {
        match self.find(from)? {
            Value::String(text) => Some(text.clone()),
            Value::Number(number) => Some(number.to_string()),
            _ => None,
        }
    }
}

/// Describes how to extract messages from JSON in a custom format.
///
/// Each path consists of field names and array indexes, as in `$.event.items[0].id`. Methods that
/// take a path return [`PathError`] if it is invalid.
///
/// ```
/// use botmesh::provider::webhook::Mapping;
/// # fn main() -> Result<(), botmesh::provider::webhook::PathError> {
/// let mapping = Mapping::new("$.id", "$.room.id", "$.body.text")?
///     .each("$.events")?
///     .participant("$.from.id")?
///     .only("$.type", "message.created")?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mapping {
    id: Path,
    chat: Path,
    text: Path,
    participant: Option<Path>,
    bot_names: Vec<String>,
    each: Option<Path>,
    only: Option<(Path, String)>,
    without: Vec<Path>,
    id_in_header: bool,
    id_of_chat: bool,
}

impl Mapping {
    /// Creates a mapping from the paths of an item's message id, chat id and text.
    pub fn new(id: &str, chat: &str, text: &str) -> Result<Self, PathError> {
        let (id, chat, text) = (Path::parse(id)?, Path::parse(chat)?, Path::parse(text)?);
        Ok(Self {
            id,
            chat,
            text,
            participant: None,
            bot_names: Vec::new(),
            each: None,
            only: None,
            without: Vec::new(),
            id_in_header: false,
            id_of_chat: false,
        })
    }

    /// Sets the path of the sender in a group chat. An item without this field belongs to a private
    /// chat.
    pub fn participant(mut self, path: &str) -> Result<Self, PathError> {
        self.participant = Some(Path::parse(path)?);
        Ok(self)
    }

    /// Treats a text that contains `name`, such as `@shop`, as a [mention](Message::mentions_bot) of
    /// the bot. Call this method again to add more spellings.
    pub fn bot_name(mut self, name: impl Into<String>) -> Self {
        self.bot_names.push(name.into());
        self
    }

    /// Sets the path of the array that contains the items. The path starts at the root of the
    /// request body.
    pub fn each(mut self, path: &str) -> Result<Self, PathError> {
        self.each = Some(Path::parse(path)?);
        Ok(self)
    }

    /// Treats an item as a message only if it has `value` at `path`. Other items are counted and
    /// skipped.
    pub fn only(mut self, path: &str, value: impl Into<String>) -> Result<Self, PathError> {
        self.only = Some((Path::parse(path)?, value.into()));
        Ok(self)
    }

    /// Skips items that have a value at `path`. For example, `$.event.bot_id` skips Slack messages
    /// sent by bots.
    pub fn without(mut self, path: &str) -> Result<Self, PathError> {
        self.without.push(Path::parse(path)?);
        Ok(self)
    }

    /// Reads the message id from a request header, such as `X-GitHub-Delivery` or `webhook-id`,
    /// instead of the body. If the request contains an array of items, the item's index is
    /// appended.
    pub fn id_in_header(mut self, name: &str) -> Self {
        self.id =
            Path { written: name.to_owned(), parts: vec![Part::Name(name.to_ascii_lowercase())] };
        self.id_in_header = true;
        self
    }

    /// Scopes message ids to their chat, so that two chats can each have a message with id 1.
    pub fn id_of_chat(mut self) -> Self {
        self.id_of_chat = true;
        self
    }

    /// Unpacks a request. Refused, with the path, where it holds no list, or its one item is none.
    pub(crate) fn unpack(
        &self,
        channel: &str,
        headers: &[(String, String)],
        body: &Value,
    ) -> Result<Batch, BadItem> {
        let mut batch = Batch::default();
        let given = match self.id_in_header {
            false => None,
            true => {
                let named =
                    headers.iter().find(|(name, _)| name.eq_ignore_ascii_case(&self.id.written));
                let why = || "missing header".to_owned();
                let bad = || BadItem { at: self.id.to_string(), why: why() };
                Some(named.ok_or_else(bad)?.1.clone())
            }
        };
        let Some(each) = &self.each else {
            self.item(channel, (body, given), "", &mut batch);
            return match batch.bad.pop() {
                Some(bad) => Err(bad),
                None => Ok(batch),
            };
        };
        let Some(Value::Array(items)) = each.find(body) else {
            return Err(BadItem { at: each.to_string(), why: "expected an array".to_owned() });
        };
        for (n, item) in items.iter().enumerate() {
            let given = given.as_ref().map(|id| format!("{id}/{n}"));
            self.item(channel, (item, given), &format!("{each}[{n}] "), &mut batch);
        }
        Ok(batch)
    }

    /// One item, with its id where that came otherwise.
    fn item(
        &self,
        channel: &str,
        (item, given): (&Value, Option<String>),
        at: &str,
        batch: &mut Batch,
    ) {
        if let Some((path, wanted)) = &self.only {
            let found = path.text(item);
            if found.as_ref() != Some(wanted) {
                return batch.unknown.push(found.unwrap_or_else(|| "item without kind".to_owned()));
            }
        }
        if let Some(path) = self.without.iter().find(|path| {
            path.find(item).is_some_and(|found| !matches!(found, Value::Null | Value::Bool(false)))
        }) {
            return batch.unknown.push(format!("item with {path}"));
        }
        let part = |path: &Path| {
            path.text(item).ok_or_else(|| BadItem {
                at: format!("{at}{path}"),
                why: "expected a string or a number".to_owned(),
            })
        };
        let id = || given.map_or_else(|| part(&self.id), Ok);
        let (mut id, chat) = match id().and_then(|id| Ok((id, part(&self.chat)?))) {
            Ok(parts) => parts,
            Err(bad) => return batch.bad.push(bad),
        };
        // A picture, somebody who joined: refused, it would come again until the sender gives the address up.
        let said = self.text.find(item).is_some_and(|found| !found.is_null());
        let text = match part(&self.text) {
            Ok(text) => text,
            Err(bad) if said => return batch.bad.push(bad),
            Err(_) => return batch.unknown.push(format!("item without {}", self.text)),
        };
        if self.id_of_chat {
            id = format!("{chat}/{id}");
        }
        let mut chat = ChatKey::new(channel, chat);
        chat.participant = self.participant.as_ref().and_then(|path| path.text(item));
        let mut message = Message::text(id, chat, text);
        message.extra = item.clone();
        // The flags would replace an item that is an array.
        if item.is_object() {
            let is_in_group = message.chat.participant.is_some();
            message = message.in_group(is_in_group).with_mention(false);
            message = self.bot_names.iter().fold(message, |one, name| one.with_bot_name(name));
        }
        batch.messages.push(message);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::codec::hostile;
    use crate::provider::json;
    use crate::provider::reply::Body;
    use crate::provider::webhook::form_pairs;
    use crate::provider::webhook::post::Posted;
    use crate::provider::webhook::post::decode;

    #[test]
    fn d4_a_path_finds_what_it_names() {
        let value = json!({ "a": { "b c": [1, { "d": "x" }] }, "n": 7 });
        for (path, found) in [
            ("$.a['b c'][1].d", Some("x")),
            ("a[\"b c\"][0]", Some("1")),
            ("n", Some("7")),
            ("$.a", None),
            ("$.a.b", None),
            ("$['a']['b c'][9]", None),
        ] {
            let text = Path::parse(path).unwrap().text(&value);
            assert_eq!(text.as_deref(), found, "{path}");
        }
        for (bad, at) in
            [("$.a[", 3), ("$.a[x]", 4), ("$a", 1), ("a..b", 2), ("$.", 2), ("a[0]b", 4)]
        {
            assert_eq!(Path::parse(bad).unwrap_err().at, at, "{bad}");
        }
    }

    #[test]
    fn m2_a_list_is_unpacked_whole_and_in_order() {
        let mapping = Mapping::new("id", "room", "text").unwrap();
        let mapping = mapping.each("$.events").unwrap().participant("who").unwrap();
        let mapping = mapping.only("kind", "said").unwrap();
        let batch = mapping.unpack(
            "hook",
            &[],
            &json!({ "events": [
            { "kind": "said", "id": 1, "room": "r", "who": "ann", "text": "a" },
            { "kind": "said", "id": 2, "room": {}, "text": "x" },
            { "kind": "said", "id": 3, "room": "r", "picture": "p" },
            { "kind": "left", "id": 3, "room": "r" },
            { "kind": "said", "id": "4", "room": "r", "text": "b" },
        ] }),
        );
        let batch = batch.unwrap();
        let keys: Vec<String> = batch.messages.iter().map(|m| m.chat.to_string()).collect();
        assert_eq!(keys, ["hook:r:ann", "hook:r"]);
        let texts: Vec<(&str, &str)> = batch.messages.iter().map(|m| (&*m.id, &*m.text)).collect();
        assert_eq!(texts, [("1", "a"), ("4", "b")]);
        assert_eq!(batch.unknown, ["item without text", "left"]);
        assert_eq!(batch.bad.len(), 1, "one error an item: {:?}", batch.bad);
        assert_eq!(batch.bad[0].at, "$.events[1] room");
        assert_eq!(mapping.unpack("hook", &[], &json!({})).unwrap_err().at, "$.events");
        let one = Mapping::new("id", "room", "text").unwrap();
        assert_eq!(
            one.unpack("hook", &[], &json!({ "id": 1, "text": "a" })).unwrap_err().at,
            "room"
        );
    }

    #[test]
    fn p2_what_is_no_saying_is_left_and_ids_are_found_where_they_stand() {
        let slack = Mapping::new("event_id", "event.channel", "event.text").unwrap();
        let slack = slack.without("event.bot_id").unwrap().id_of_chat();
        let event = |event: Value| json!({ "event_id": "E1", "event": event });
        let said = event(json!({ "channel": "C", "text": "hi", "bot_id": null }));
        assert_eq!(slack.unpack("hook", &[], &said).unwrap().messages[0].id, "C/E1");
        for silent in [
            json!({ "channel": "C", "text": "own", "bot_id": "B" }),
            json!({ "channel": "C", "files": [{}] }),
        ] {
            let batch = slack.unpack("hook", &[], &event(silent)).unwrap();
            assert!(batch.messages.is_empty() && batch.unknown.len() == 1, "{batch:?}");
        }
        let github = Mapping::new("", "repository", "comment").unwrap();
        let github = github.id_in_header("X-GitHub-Delivery");
        let body = json!({ "repository": "r", "comment": "c" });
        let headers = [("x-github-delivery".to_owned(), "d7".to_owned())];
        assert_eq!(github.unpack("hook", &headers, &body).unwrap().messages[0].id, "d7");
        assert_eq!(github.unpack("hook", &[], &body).unwrap_err().at, "X-GitHub-Delivery");
    }

    const POSTED: [&str; 2] = [
        r#"{"id":"m1","chat":"ann","participant":"p","text":"hi"}"#,
        r#"{"events":[{"kind":"said","id":1,"room":"r","who":"ann","text":"a"},{"kind":"left"}]}"#,
    ];

    proptest! {
        #[test]
        fn m1_whatever_is_posted_is_taken_or_refused(
            posted in hostile::json_of(&POSTED),
            body in hostile::bytes(POSTED.iter().map(|text| text.as_bytes().to_vec()).collect()),
        ) {
            let plain = Mapping::new("id", "chat", "text").unwrap();
            let listed = Mapping::new("id", "room", "text").unwrap().each("$.events").unwrap();
            let listed = listed.participant("who").unwrap().only("kind", "said").unwrap();
            for mapping in [plain, listed] {
                if let Ok(batch) = mapping.unpack("hook", &[], &posted) {
                    let items = posted["events"].as_array().map_or(1, Vec::len);
                    prop_assert!(batch.messages.len() + batch.bad.len() <= items);
                }
            }
            for body in [posted.to_string().as_bytes(), &body] {
                match decode::<Posted>(body) {
                    Ok(posted) => prop_assert!(json::read::<Value>(body).is_ok(), "{posted:?}"),
                    Err(response) => prop_assert_eq!(response.status, 400),
                }
                let stored = Body::decode(body);
                prop_assert_eq!(Body::decode(&stored.encode()), stored);
            }
        }

        #[test]
        fn m1_whatever_path_or_query_is_written_is_read_or_refused(text in "[$.'\\[\\]a0%+&=é\"]{0,20}") {
            if let Err(fault) = Path::parse(&text) {
                prop_assert!(fault.at <= text.len());
            }
            let _ = form_pairs(&text);
        }
    }
}
