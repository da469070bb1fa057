//! What a bot says, as data with builders.

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::media::{Media, MediaKind, Source};
use super::part::Part;
use super::run::Run;

/// The maximum length of a button or row id in bytes, which is Telegram's limit.
pub const ID_BYTES_MAX: usize = 64;

/// The content of an outgoing message. See the [module documentation](crate::content) for examples.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Content {
    /// The message's text, or the caption of its attachment.
    pub text: String,
    /// The text as formatted spans. Empty for plain text.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub runs: Vec<Run>,
    /// The Markdown that the runs come from. It is empty if they are only a part of it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) markdown: Option<String>,
    /// An attached image, recording or other file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub media: Option<Media>,
    /// A geographic location.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub location: Option<Location>,
    /// A contact's name and phone number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub contact: Option<Contact>,
    /// The buttons displayed with the message.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub buttons: Vec<Button>,
    /// An expandable list of choices.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub list: Option<List>,
    /// A message template approved by the platform.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub template: Option<Template>,
    /// The platform's id of the message being replied to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quote: Option<String>,
    /// A raw, platform-specific JSON payload.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub native: Option<Native>,
    /// A name by which later messages can edit or delete this one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tag: Option<String>,
    /// The change to apply to the earlier message with the same tag.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub change: Option<Change>,
    /// The message's place among the parts of a tagged reply that was split.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) part: Option<Box<Part>>,
    /// A question is asked however many answers it has: those that the platform has no room for are
    /// numbered, not refused.
    #[serde(skip)]
    pub(crate) numbers_many: bool,
    /// The token of the question that these choices belong to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) question: Option<String>,
    /// It asks for an answer.
    #[serde(skip)]
    pub(crate) is_question: bool,
    /// The answer is heard only as a reply to this message.
    #[serde(skip_serializing_if = "is_false")]
    pub(crate) awaits_reply: bool,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde requires this signature")]
fn is_false(flag: &bool) -> bool {
    !flag
}

/// A change to a previously sent message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Change {
    /// Replaces the earlier message.
    Replace,
    /// Deletes the earlier message without sending a new one.
    Delete,
}

/// A geographic location.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Location {
    /// The latitude in degrees north.
    pub latitude: f64,
    /// The longitude in degrees east.
    pub longitude: f64,
    /// The name of the place.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The street address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
}

/// A contact's name and phone number.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Contact {
    /// The contact's name.
    pub name: String,
    /// The phone number with its country code, such as `+43 316 123`.
    #[serde(default)]
    pub phone: String,
}

/// A button in a message. A string converts to a button with that title.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Button {
    /// The id that the bot receives when the user taps the button. Unused for links.
    pub id: String,
    /// The button's label.
    pub title: String,
    /// The URL to open, if this is a link button.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// Whether only the first tap counts. See [`Button::single_use()`].
    #[serde(default, skip_serializing_if = "is_false")]
    pub single_use: bool,
}

/// An expandable list of choices.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct List {
    /// The label of the button that opens the list.
    pub opener: String,
    /// The list's sections, in order.
    pub sections: Vec<Section>,
}

/// A titled group of rows in a [`List`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Section {
    /// The section's title. It can be empty if the list has only one section.
    #[serde(default)]
    pub title: String,
    /// The section's choices, in order.
    pub rows: Vec<Row>,
}

/// One choice in a [`List`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Row {
    /// The id that the bot receives when the user selects the row.
    pub id: String,
    /// The row's label.
    pub title: String,
    /// Secondary text displayed below the title.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
}

/// A message template approved by the platform. WhatsApp requires one to start a conversation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Template {
    /// The template's name.
    pub name: String,
    /// The template's language code, such as `en` or `de_AT`.
    pub language: String,
    /// The values for the template's placeholders, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub parameters: Vec<String>,
}

/// A raw JSON payload for one platform.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Native {
    /// The [name](super::Platform::name) of the platform, such as `Telegram` or `WhatsApp`.
    pub platform: String,
    /// The payload for the platform's API. The provider adds the recipient.
    pub json: serde_json::Value,
}

impl<T: Into<String>> From<T> for Content {
    fn from(text: T) -> Self {
        Self { text: text.into(), ..Self::default() }
    }
}

impl Content {
    /// Creates a plain text message.
    pub fn text(text: impl Into<String>) -> Self {
        text.into().into()
    }

    /// Creates a message from formatted spans. See also [`markup!`](crate::markup).
    pub fn runs(runs: Vec<Run>) -> Self {
        let text = runs.iter().map(|run| run.text.as_str()).collect();
        let plain = runs.iter().all(|run| run.by_hand && run.is_plain());
        let runs = if plain { Vec::new() } else { runs };
        Self { text, runs, ..Self::default() }
    }

    fn media(kind: MediaKind, source: impl Into<Source>) -> Self {
        Self { media: Some(Media::new(kind, source.into())), ..Self::default() }
    }

    /// Creates an image message from a URL, a file path or bytes. See [`Source`].
    #[doc(alias("image", "picture"))]
    pub fn photo(source: impl Into<Source>) -> Self {
        Self::media(MediaKind::Photo, source)
    }

    /// Creates a video message from a URL, a file path or bytes.
    pub fn video(source: impl Into<Source>) -> Self {
        Self::media(MediaKind::Video, source)
    }

    /// Creates an audio message from a URL, a file path or bytes.
    pub fn audio(source: impl Into<Source>) -> Self {
        Self::media(MediaKind::Audio, source)
    }

    /// Creates a voice message from a URL, a file path or bytes.
    pub fn voice(source: impl Into<Source>) -> Self {
        Self::media(MediaKind::Voice, source)
    }

    /// Creates a file attachment from a URL, a file path or bytes. Set its name with
    /// [`Content::file_name`].
    #[doc(alias("file", "attachment", "upload"))]
    pub fn document(source: impl Into<Source>) -> Self {
        Self::media(MediaKind::Document, source)
    }

    /// Creates a sticker from a URL, a file path or bytes.
    pub fn sticker(source: impl Into<Source>) -> Self {
        Self::media(MediaKind::Sticker, source)
    }

    /// Creates an attachment from a file that the platform already stores, such as a Telegram
    /// `file_id` or a Meta media id.
    #[doc(alias = "known")]
    pub fn from_file_id(kind: MediaKind, id: impl Into<String>) -> Self {
        Self { media: Some(Media::known(kind, id.into())), ..Self::default() }
    }

    #[doc(hidden)]
    pub fn known(kind: MediaKind, id: impl Into<String>) -> Self {
        Self::from_file_id(kind, id)
    }

    /// Creates a location message from a latitude and longitude in degrees.
    pub fn location(latitude: f64, longitude: f64) -> Self {
        let location = Location { latitude, longitude, name: None, address: None };
        Self { location: Some(location), ..Self::default() }
    }

    /// Creates a contact message from a name and phone number.
    pub fn contact(name: impl Into<String>, phone: impl Into<String>) -> Self {
        let contact = Contact { name: name.into(), phone: phone.into() };
        Self { contact: Some(contact), ..Self::default() }
    }

    /// Creates a message from a template approved by the platform. Platforms without templates
    /// display the [`caption`](Content::caption) instead.
    pub fn template(name: impl Into<String>, language: impl Into<String>) -> Self {
        let (name, language) = (name.into(), language.into());
        let template = Template { name, language, parameters: Vec::new() };
        Self { template: Some(template), ..Self::default() }
    }

    /// Creates a raw JSON payload for one platform, such as
    /// `Content::native("Telegram", json!({"method": "sendDice"}))`. Other platforms display the
    /// [`caption`](Content::caption) instead.
    #[doc(alias = "raw")]
    pub fn native(platform: impl Into<String>, json: serde_json::Value) -> Self {
        let native = Native { platform: platform.into(), json };
        Self { native: Some(native), ..Self::default() }
    }

    /// Sets the caption of an attachment, or the fallback text of a template or native payload.
    #[must_use]
    pub fn caption(self, text: impl Into<Content>) -> Self {
        let Content { text, runs, markdown, .. } = text.into();
        Self { text, runs, markdown, ..self }
    }

    /// Adds buttons, given as titles or [`Button`]s.
    #[doc(alias("keyboard", "quick_replies"))]
    #[must_use]
    pub fn buttons<B: Into<Button>>(mut self, buttons: impl IntoIterator<Item = B>) -> Self {
        self.buttons.extend(buttons.into_iter().map(Into::into));
        self
    }

    /// Adds a button that opens `url`.
    #[must_use]
    pub fn link(mut self, title: impl Into<String>, url: impl Into<String>) -> Self {
        self.buttons.push(Button { url: Some(url.into()), ..Button::new("", title) });
        self
    }

    /// Adds a list of choices that opens from a button labeled `opener`.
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

    /// Adds values for a template's placeholders, in order. Has no effect on other content.
    #[must_use]
    pub fn parameters<P: Into<String>>(mut self, given: impl IntoIterator<Item = P>) -> Self {
        if let Some(template) = &mut self.template {
            template.parameters.extend(given.into_iter().map(Into::into));
        }
        self
    }

    /// Sets the attachment's file name. Has no effect without an attachment.
    #[must_use]
    pub fn file_name(mut self, name: impl Into<String>) -> Self {
        if let Some(media) = &mut self.media {
            media.name = Some(name.into());
        }
        self
    }

    /// Sets the attachment's MIME type, such as `text/csv`. Has no effect without an attachment.
    ///
    /// By default, the type is detected from an uploaded file's contents, or from the extension in
    /// a URL. The type determines how the attachment is sent to the platform. If `mime` is not a
    /// valid MIME type, the call that sends the content fails.
    ///
    /// ```
    /// use botmesh::Content;
    ///
    /// let report = Content::document(b"item;sold\n".to_vec()).mime_type("text/csv");
    /// let invoice = Content::document("https://shop.example/invoice/7").mime_type("application/pdf");
    /// ```
    #[doc(alias("mime", "content_type"))]
    #[must_use]
    pub fn mime_type(mut self, mime: impl Into<String>) -> Self {
        if let Some(media) = &mut self.media {
            match &mut media.file {
                Some(file) => file.mime = mime.into(),
                None => media.declared_type = Some(mime.into()),
            }
        }
        self
    }

    /// Sets a location's name and street address. Has no effect on other content.
    #[must_use]
    pub fn place(mut self, name: impl Into<String>, address: impl Into<String>) -> Self {
        if let Some(location) = &mut self.location {
            (location.name, location.address) = (Some(name.into()), Some(address.into()));
        }
        self
    }

    /// Sends the message as a reply to the message with this platform id.
    #[doc(alias = "reply_to")]
    #[must_use]
    pub fn quoting(mut self, message: impl Into<String>) -> Self {
        self.quote = Some(message.into());
        self
    }

    /// Tags the message so that you can edit or delete it later. A tag refers to the chat's most
    /// recent message with that tag, including all parts of a message that was split.
    ///
    /// ```
    /// use botmesh::Content;
    ///
    /// let first = Content::text("Looking for a table…").tagged("search");
    /// let edit = Content::text("Three tables are available.").replacing("search");
    /// let delete = Content::deleting("search");
    /// ```
    #[must_use]
    pub fn tagged(mut self, tag: impl Into<String>) -> Self {
        self.tag = Some(tag.into());
        self
    }

    /// Replaces the message with this tag, and keeps the tag.
    ///
    /// If no message has the tag or the platform does not support editing, the content is sent as a
    /// new message. An edit that is still waiting in the outbox is skipped if a later one supersedes
    /// it.
    #[doc(alias = "edit")]
    #[must_use]
    pub fn replacing(self, tag: impl Into<String>) -> Self {
        Self { change: Some(Change::Replace), ..self.tagged(tag) }
    }

    /// Creates a request to delete the message with this tag. It has no effect if the platform does
    /// not support deletion.
    #[doc(alias = "delete")]
    pub fn deleting(tag: impl Into<String>) -> Self {
        Self { change: Some(Change::Delete), ..Self::default().tagged(tag) }
    }

    /// Returns `true` if the content is only plain text.
    pub fn is_plain(&self) -> bool {
        let Self {
            text: _,
            runs,
            markdown: _,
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
            part,
            numbers_many: _,
            question: _,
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
            && part.is_none()
            && !awaits_reply
    }

    /// Returns the text as spans. Plain text yields a single span.
    pub fn as_runs(&self) -> Vec<Run> {
        match self.runs.is_empty() {
            true => vec![Run::by_hand(self.text.clone())],
            false => self.runs.clone(),
        }
    }

    /// Returns the id and title of each button and list row, in order, excluding link buttons.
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
    /// Creates a button that sends `id` to the bot when tapped.
    pub fn new(id: impl Into<String>, title: impl Into<String>) -> Self {
        Self { id: id.into(), title: title.into(), url: None, single_use: false }
    }

    /// Makes the button work once. Use this if a double tap must not repeat an action, such as a payment.
    ///
    /// Any further tap reaches no route, and the user is notified that the button is inactive. The
    /// same button in another message works again. This has no effect on a link.
    #[must_use]
    pub fn single_use(mut self) -> Self {
        self.single_use = true;
        self
    }
}

impl<T: Into<String>> From<T> for Button {
    /// Uses the title as the id, or a hash of the title if it is too long.
    fn from(title: T) -> Self {
        let title = title.into();
        Self::new(id_of(&title), title)
    }
}

impl Section {
    /// Creates a section from rows, given as titles or [`Row`]s.
    pub fn new<R: Into<Row>>(title: impl Into<String>, rows: impl IntoIterator<Item = R>) -> Self {
        Self { title: title.into(), rows: rows.into_iter().map(Into::into).collect() }
    }
}

impl Row {
    /// Creates a row that sends `id` to the bot when selected.
    pub fn new(id: impl Into<String>, title: impl Into<String>) -> Self {
        Self { id: id.into(), title: title.into(), description: None }
    }

    /// Sets the secondary text displayed below the title.
    #[must_use]
    pub fn description(mut self, text: impl Into<String>) -> Self {
        self.description = Some(text.into());
        self
    }
}

impl<T: Into<String>> From<T> for Row {
    /// Uses the title as the id, or a hash of the title if it is too long.
    fn from(title: T) -> Self {
        let title = title.into();
        Self { id: id_of(&title), title, description: None }
    }
}
