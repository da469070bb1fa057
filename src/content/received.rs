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

/// The content of an incoming message.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Received {
    /// Plain text, available in [`Message::text`](Message#structfield.text).
    Text,
    /// An attachment. The message's text is its caption.
    File(File),
    /// A geographic location.
    Location(Location),
    /// A contact's name and phone number.
    Contact(Contact),
    /// A tap on a button or list row. The message's text is the title of that button or row.
    Choice(Choice),
    /// Any other content. See the message's `kind` and `extra` fields for details.
    Other,
}

/// An incoming attachment. Download it with [`Ctx::media`](crate::Ctx::media) or
/// [`Convo::media`](crate::Convo::media).
#[doc(alias = "Attachment")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct File {
    /// The kind of attachment.
    pub kind: MediaKind,
    /// The platform's file id or URL, which the provider uses to download the file.
    pub id: String,
    /// The MIME type, such as `image/png`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mime: Option<String>,
    /// The size in bytes, as reported by the sender.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<u64>,
    /// The file's name, if the sender provided one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
}

/// The button or list row that a user selected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Choice {
    /// The id of the button or row.
    pub id: String,
    /// The title of the button or row.
    #[serde(default)]
    pub title: String,
}

impl File {
    /// Creates an attachment with the id or URL from which it can be downloaded.
    pub fn new(kind: MediaKind, id: impl Into<String>) -> Self {
        Self { kind, id: id.into(), mime: None, size: None, name: None }
    }
}

impl Choice {
    /// Creates a choice from the id and title of the selected button or row.
    pub fn new(id: impl Into<String>, title: impl Into<String>) -> Self {
        Self { id: id.into(), title: title.into() }
    }
}

impl Location {
    /// Creates a location from a latitude and longitude in degrees.
    pub fn at(latitude: f64, longitude: f64) -> Self {
        Self { latitude, longitude, name: None, address: None }
    }
}

impl Contact {
    /// Creates a contact from a name and phone number.
    pub fn new(name: impl Into<String>, phone: impl Into<String>) -> Self {
        Self { name: name.into(), phone: phone.into() }
    }
}

impl Message {
    /// Returns the message's content. If the provider did not set it, this is [`Received::Text`]
    /// for a message with text and [`Received::Other`] otherwise.
    pub fn received(&self) -> Received {
        let found = self.extra.get(FIELD).map(Received::deserialize);
        match found {
            Some(Ok(received)) => received,
            _ if self.text.is_empty() => Received::Other,
            _ => Received::Text,
        }
    }

    /// Sets the message's content. Providers call this when they create a message.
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

    /// Returns the selected button or list row, if the message is a selection.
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
