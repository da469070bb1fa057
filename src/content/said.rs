//! What a bot says, as data with builders.

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::media::{Media, MediaKind, Source};
use super::run::Run;

/// The longest id of a button or row, in bytes: what Telegram carries.
pub const ID_BYTES_MAX: usize = 64;

/// What a bot says: a text, or more than that. See the [module](super).
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Content {
    /// The text; beside a picture or a file its caption.
    pub text: String,
    /// The text in parts, where some of them are shown in a way of their own; else empty.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub runs: Vec<Run>,
    /// A picture, a recording or a file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub media: Option<Media>,
    /// A place.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub location: Option<Location>,
    /// Somebody's name and number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub contact: Option<Contact>,
    /// What can be pressed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub buttons: Vec<Button>,
    /// What can be chosen from a list that opens.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub list: Option<List>,
    /// A text that the platform has approved.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub template: Option<Template>,
    /// The platform's id of a message that this answers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quote: Option<String>,
    /// A form of one platform, as its own JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub native: Option<Native>,
    /// What later messages call this one by, to change it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tag: Option<String>,
    /// What this one does to the message that has its tag.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub change: Option<Change>,
    /// A question is asked however many answers it has: those that the platform has no room for are
    /// numbered, not refused.
    #[serde(skip)]
    pub(crate) numbers_many: bool,
    /// It asks for an answer.
    #[serde(skip)]
    pub(crate) is_question: bool,
    /// The answer is heard only as a reply to this message.
    #[serde(skip_serializing_if = "is_false")]
    pub(crate) awaits_reply: bool,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde calls it so")]
fn is_false(flag: &bool) -> bool {
    !flag
}

/// What a message does to an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Change {
    /// It takes its place.
    Replace,
    /// It takes it away, and says nothing.
    Delete,
}

/// A place.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Location {
    /// Degrees north.
    pub latitude: f64,
    /// Degrees east.
    pub longitude: f64,
    /// What it is called.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Its address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
}

/// Somebody's name and number.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Contact {
    /// The name.
    pub name: String,
    /// The number, with its country's: `+43 316 123`.
    #[serde(default)]
    pub phone: String,
}

/// Something to press.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Button {
    /// What comes back when it is pressed; of a link nothing does.
    pub id: String,
    /// What stands on it.
    pub title: String,
    /// Where it leads, if it is a link.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
}

/// A list that opens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct List {
    /// What opens it.
    pub opener: String,
    /// Its sections.
    pub sections: Vec<Section>,
}

/// A part of a [`List`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Section {
    /// Its title; may be empty where there is one section.
    #[serde(default)]
    pub title: String,
    /// What can be chosen.
    pub rows: Vec<Row>,
}

/// What can be chosen from a [`List`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Row {
    /// What comes back when it is chosen.
    pub id: String,
    /// What it says.
    pub title: String,
    /// A line below that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
}

/// A text that the platform has approved beforehand: WhatsApp's way to write first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Template {
    /// Its name.
    pub name: String,
    /// Its language: `en`, `de_AT`.
    pub language: String,
    /// What stands in the places it leaves open, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub parameters: Vec<String>,
}

/// A form of one platform, as its own JSON.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Native {
    /// The platform's name, as its [`Platform`] has it: `Telegram`, `WhatsApp`.
    pub platform: String,
    /// What its API is given; the chat is added.
    pub json: serde_json::Value,
}

impl<T: Into<String>> From<T> for Content {
    fn from(text: T) -> Self {
        Self { text: text.into(), ..Self::default() }
    }
}

impl Content {
    /// A text.
    pub fn text(text: impl Into<String>) -> Self {
        text.into().into()
    }

    /// A text in parts that are shown in ways of their own; see [`markup!`](crate::markup).
    pub fn runs(runs: Vec<Run>) -> Self {
        let text = runs.iter().map(|run| run.text.as_str()).collect();
        let plain = runs.iter().all(|run| run.by_hand && run.is_plain());
        let runs = if plain { Vec::new() } else { runs };
        Self { text, runs, ..Self::default() }
    }

    fn media(kind: MediaKind, source: impl Into<Source>) -> Self {
        Self { media: Some(Media::new(kind, source.into())), ..Self::default() }
    }

    /// A picture: at an address, in a file, or as bytes (see [`Source`]).
    pub fn photo(source: impl Into<Source>) -> Self {
        Self::media(MediaKind::Photo, source)
    }

    /// A film; see [`Content::photo`].
    pub fn video(source: impl Into<Source>) -> Self {
        Self::media(MediaKind::Video, source)
    }

    /// Music; see [`Content::photo`].
    pub fn audio(source: impl Into<Source>) -> Self {
        Self::media(MediaKind::Audio, source)
    }

    /// A voice message; see [`Content::photo`].
    pub fn voice(source: impl Into<Source>) -> Self {
        Self::media(MediaKind::Voice, source)
    }

    /// Any file; see [`Content::photo`]. [`Content::file_name`] says what it is called.
    pub fn document(source: impl Into<Source>) -> Self {
        Self::media(MediaKind::Document, source)
    }

    /// A sticker; see [`Content::photo`].
    pub fn sticker(source: impl Into<Source>) -> Self {
        Self::media(MediaKind::Sticker, source)
    }

    /// What the platform itself has already, by its own id: a `file_id` of Telegram's, a media id of
    /// Meta's.
    pub fn from_file_id(kind: MediaKind, id: impl Into<String>) -> Self {
        Self { media: Some(Media::known(kind, id.into())), ..Self::default() }
    }

    #[doc(hidden)]
    pub fn known(kind: MediaKind, id: impl Into<String>) -> Self {
        Self::from_file_id(kind, id)
    }

    /// A place, in degrees north and east.
    pub fn location(latitude: f64, longitude: f64) -> Self {
        let location = Location { latitude, longitude, name: None, address: None };
        Self { location: Some(location), ..Self::default() }
    }

    /// Somebody's name and number.
    pub fn contact(name: impl Into<String>, phone: impl Into<String>) -> Self {
        let contact = Contact { name: name.into(), phone: phone.into() };
        Self { contact: Some(contact), ..Self::default() }
    }

    /// A template that the platform has approved, in this language. A platform without templates shows
    /// [`Content::caption`]'s text instead.
    pub fn template(name: impl Into<String>, language: impl Into<String>) -> Self {
        let (name, language) = (name.into(), language.into());
        let template = Template { name, language, parameters: Vec::new() };
        Self { template: Some(template), ..Self::default() }
    }

    /// A form of one platform, as its own JSON: `Content::native("Telegram", json!({"method": "sendDice"}))`.
    /// Elsewhere [`Content::caption`]'s text is shown.
    pub fn native(platform: impl Into<String>, json: serde_json::Value) -> Self {
        let native = Native { platform: platform.into(), json };
        Self { native: Some(native), ..Self::default() }
    }

    /// The text beside it.
    #[must_use]
    pub fn caption(self, text: impl Into<Content>) -> Self {
        let Content { text, runs, .. } = text.into();
        Self { text, runs, ..self }
    }

    /// Adds buttons: titles, or [`Button`]s.
    #[must_use]
    pub fn buttons<B: Into<Button>>(mut self, buttons: impl IntoIterator<Item = B>) -> Self {
        self.buttons.extend(buttons.into_iter().map(Into::into));
        self
    }

    /// Adds a button that leads to this address.
    #[must_use]
    pub fn link(mut self, title: impl Into<String>, url: impl Into<String>) -> Self {
        self.buttons.push(Button { id: String::new(), title: title.into(), url: Some(url.into()) });
        self
    }

    /// Adds a list that opens under this title.
    #[must_use]
    pub fn list(
        mut self,
        opener: impl Into<String>,
        sections: impl IntoIterator<Item = Section>,
    ) -> Self {
        let (opener, sections) = (opener.into(), sections.into_iter().collect());
        self.list = Some(List { opener, sections });
        self
    }

    /// What stands in the places that a template leaves open, in order.
    #[must_use]
    pub fn parameters<P: Into<String>>(mut self, given: impl IntoIterator<Item = P>) -> Self {
        if let Some(template) = &mut self.template {
            template.parameters.extend(given.into_iter().map(Into::into));
        }
        self
    }

    /// What a file is called.
    #[must_use]
    pub fn file_name(mut self, name: impl Into<String>) -> Self {
        if let Some(media) = &mut self.media {
            media.name = Some(name.into());
        }
        self
    }

    /// What a place is called, and its address.
    #[must_use]
    pub fn place(mut self, name: impl Into<String>, address: impl Into<String>) -> Self {
        if let Some(location) = &mut self.location {
            (location.name, location.address) = (Some(name.into()), Some(address.into()));
        }
        self
    }

    /// The platform's id of the message that this answers.
    #[must_use]
    pub fn quoting(mut self, message: impl Into<String>) -> Self {
        self.quote = Some(message.into());
        self
    }

    /// A name for this message, so that a later one can take its place: the newest of that name in its chat.
    ///
    /// ```
    /// use botmesh::Content;
    ///
    /// let first = Content::text("Looking for a table…").tagged("search");
    /// let then = Content::text("There are three.").replacing("search");
    /// let or = Content::deleting("search");
    /// ```
    #[must_use]
    pub fn tagged(mut self, tag: impl Into<String>) -> Self {
        self.tag = Some(tag.into());
        self
    }

    /// Takes the place of the message of that tag, and its tag. On a platform that changes no messages, and
    /// where there is none of that tag, it is said like any other.
    #[must_use]
    pub fn replacing(self, tag: impl Into<String>) -> Self {
        Self { change: Some(Change::Replace), ..self.tagged(tag) }
    }

    /// Takes the message of that tag away. A platform that takes none away keeps it.
    pub fn deleting(tag: impl Into<String>) -> Self {
        Self { change: Some(Change::Delete), ..Self::default().tagged(tag) }
    }

    /// Whether it is a text and nothing else.
    pub fn is_plain(&self) -> bool {
        let Self {
            text: _,
            runs,
            media,
            location,
            contact,
            buttons,
            list,
            template,
            quote,
            native,
            tag,
            change,
            numbers_many: _,
            is_question: _,
            awaits_reply,
        } = self;
        runs.is_empty()
            && media.is_none()
            && location.is_none()
            && contact.is_none()
            && buttons.is_empty()
            && list.is_none()
            && template.is_none()
            && quote.is_none()
            && native.is_none()
            && tag.is_none()
            && change.is_none()
            && !awaits_reply
    }

    /// The text in parts, also where nothing is marked in it.
    pub fn as_runs(&self) -> Vec<Run> {
        match self.runs.is_empty() {
            true => vec![Run::by_hand(self.text.clone())],
            false => self.runs.clone(),
        }
    }

    /// What can be pressed or chosen in it, links left out: (id, title), in order.
    pub fn choices(&self) -> Vec<(&str, &str)> {
        let buttons = self.buttons.iter().filter(|button| button.url.is_none());
        let buttons = buttons.map(|button| (button.id.as_str(), button.title.as_str()));
        let rows = self.list.iter().flat_map(|list| &list.sections).flat_map(|part| &part.rows);
        buttons.chain(rows.map(|row| (row.id.as_str(), row.title.as_str()))).collect()
    }
}

/// The id of something whose author gave it none: its title, or a digest of one that is too long.
fn id_of(title: &str) -> String {
    if title.len() <= ID_BYTES_MAX {
        return title.to_owned();
    }
    Sha256::digest(title).iter().take(12).map(|byte| format!("{byte:02x}")).collect()
}

impl Button {
    /// A button that sends this id back.
    pub fn new(id: impl Into<String>, title: impl Into<String>) -> Self {
        Self { id: id.into(), title: title.into(), url: None }
    }
}

impl<T: Into<String>> From<T> for Button {
    /// Its title is its id.
    fn from(title: T) -> Self {
        let title = title.into();
        Self { id: id_of(&title), title, url: None }
    }
}

impl Section {
    /// A section of these rows: titles, or [`Row`]s.
    pub fn new<R: Into<Row>>(title: impl Into<String>, rows: impl IntoIterator<Item = R>) -> Self {
        Self { title: title.into(), rows: rows.into_iter().map(Into::into).collect() }
    }
}

impl Row {
    /// A row that sends this id back.
    pub fn new(id: impl Into<String>, title: impl Into<String>) -> Self {
        Self { id: id.into(), title: title.into(), description: None }
    }

    /// A line below its title.
    #[must_use]
    pub fn description(mut self, text: impl Into<String>) -> Self {
        self.description = Some(text.into());
        self
    }
}

impl<T: Into<String>> From<T> for Row {
    /// Its title is its id.
    fn from(title: T) -> Self {
        let title = title.into();
        Self { id: id_of(&title), title, description: None }
    }
}
