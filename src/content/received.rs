//! What a message holds, typed (guarantee O5).
//!
//! A [`Message`] keeps what a provider found in it under `extra.received`, in the same form on every
//! platform; what the platform sent stays beside it.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::media::MediaKind;
use super::said::{Contact, Location};
use crate::types::Message;

/// Where a message keeps what it holds besides its text.
const FIELD: &str = "received";

/// What a message holds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Received {
    /// A text: [`Message::text`](Message#structfield.text) has it.
    Text,
    /// A picture, a recording or a file; the message's text is its caption.
    File(File),
    /// A place.
    Location(Location),
    /// Somebody's name and number.
    Contact(Contact),
    /// Something that was pressed or chosen; the message's text is its title, on Telegram and Discord its id.
    Choice(Choice),
    /// Anything else: `kind` and `extra` of the message say more.
    Other,
}

/// A file that somebody sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct File {
    /// What it is shown as.
    pub kind: MediaKind,
    /// What the platform calls it, or where it is: what it is loaded by.
    pub id: String,
    /// Its type: `image/png`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mime: Option<String>,
    /// Its size in bytes, as its sender says.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<u64>,
    /// Its name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
}

/// Something that was pressed or chosen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Choice {
    /// The id of the button or row.
    pub id: String,
    /// What stood on it.
    #[serde(default)]
    pub title: String,
}

impl File {
    /// A file by what it is loaded by.
    pub fn new(kind: MediaKind, id: impl Into<String>) -> Self {
        Self { kind, id: id.into(), mime: None, size: None, name: None }
    }
}

impl Choice {
    /// What was pressed, by the id and title of the button.
    pub fn new(id: impl Into<String>, title: impl Into<String>) -> Self {
        Self { id: id.into(), title: title.into() }
    }
}

impl Location {
    /// A place by degrees north and east.
    pub fn at(latitude: f64, longitude: f64) -> Self {
        Self { latitude, longitude, name: None, address: None }
    }
}

impl Contact {
    /// Somebody by name and number.
    pub fn new(name: impl Into<String>, phone: impl Into<String>) -> Self {
        Self { name: name.into(), phone: phone.into() }
    }
}

impl Message {
    /// What it holds. A message of a provider that does not say is a text where it has one.
    pub fn received(&self) -> Received {
        let found = self.extra.get(FIELD).map(Received::deserialize);
        match found {
            Some(Ok(received)) => received,
            _ if self.text.is_empty() => Received::Other,
            _ => Received::Text,
        }
    }

    /// Notes what it holds, for a provider that makes it.
    #[must_use]
    pub fn with_received(mut self, received: &Received) -> Self {
        if *received != Received::Text {
            // It holds strings and numbers: it always serialises.
            let value = serde_json::to_value(received).unwrap_or_default();
            match &mut self.extra {
                Value::Object(extra) => _ = extra.insert(FIELD.to_owned(), value),
                extra => *extra = serde_json::json!({ FIELD: value }),
            }
        }
        self
    }

    /// What was pressed or chosen, if it was.
    pub fn choice(&self) -> Option<Choice> {
        match self.received() {
            Received::Choice(choice) => Some(choice),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::ChatKey;

    #[test]
    fn o5_what_a_message_holds_is_typed_and_survives_the_journal() {
        let chat = ChatKey::new("x", "ann");
        let plain = Message::text("1", chat.clone(), "hi");
        assert_eq!(plain.received(), Received::Text);
        assert_eq!(Message::text("1", chat.clone(), "").received(), Received::Other);
        for received in [
            Received::Choice(Choice::new("t", "Tea")),
            Received::File(File::new(MediaKind::Photo, "f")),
            Received::Location(Location::at(1.5, 2.0)),
            Received::Contact(Contact::new("Ann", "+43")),
            Received::Other,
        ] {
            let message = Message::text("1", chat.clone(), "hi").with_received(&received);
            let kept = serde_json::to_vec(&message).unwrap();
            let read: Message = serde_json::from_slice(&kept).unwrap();
            assert_eq!(read.received(), received);
        }
    }
}
