//! What a platform takes: data, so that one function fits a content to any of them, and one test
//! holds the table of the manual to what is done.

use std::time::Duration;

use super::bound::{Bound, Unit};
use super::kind::Kind;
use super::rules::{NoRules, Rules};
use crate::types::ChatKey;

/// How a platform displays a kind of content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Support {
    /// The platform supports the content natively.
    Native,
    /// A list is displayed as one button per row.
    AsButtons,
    /// The content is converted to text: choices become a numbered list, and files and locations
    /// become links.
    AsText,
    /// The content is omitted, and the rest of the message is sent.
    LeftOut,
}

/// The content that a platform supports, and its limits.
///
/// A provider starts from [`Platform::text_only`] and adds capabilities with the builder methods.
#[derive(Clone, Debug)]
pub struct Platform {
    pub(crate) name: String,
    /// The rules that the limits below cannot express.
    pub(crate) rules: &'static dyn Rules,
    /// One message's text.
    pub(crate) text: Option<Bound>,
    /// The text beside a medium of those kinds that have one.
    pub(crate) caption: Option<Bound>,
    /// The text above buttons and lists.
    pub(crate) pressed: Option<Bound>,
    /// What it shows as what it is.
    pub(crate) native: Vec<Kind>,
    /// Kinds of media that stand alone: their text follows as a message of its own.
    pub(crate) without_caption: Vec<Kind>,
    /// How many buttons, and how long their titles may be.
    pub(crate) buttons: (usize, Option<Bound>),
    /// How many rows a list has in all, and how long their titles may be.
    pub(crate) rows: (usize, Option<Bound>),
    /// How many choices it takes at all, in whichever form.
    pub(crate) choices: usize,
    /// Whether each tap returns the id that was sent, and nothing else reads that id.
    pub(crate) echoes_ids: bool,
    /// If the user's app splits a long text, the least length of each part but the last, in UTF-16 units.
    pub(crate) paste_part_min: Option<usize>,
    /// How many link buttons.
    pub(crate) links: usize,
    /// Whether buttons and a medium go into one message.
    pub(crate) buttons_with_media: bool,
    /// Whether buttons and links go into one message.
    pub(crate) buttons_with_links: bool,
    /// The largest file of each kind that it takes from here; none where it loads them from an address only.
    pub(crate) files: Vec<(Kind, u64)>,
    /// It is a program: it gets all as JSON, and may be given nothing.
    pub(crate) program: bool,
    /// In a group it passes on only what answers the bot's own messages.
    pub(crate) hears_replies: bool,
    /// Whether sent messages can be edited and deleted.
    pub(crate) edits: bool,
    /// How often a typing indicator is renewed.
    pub(crate) typing_interval: Duration,
}

/// Choices that can be numbered in a text: more than anybody reads.
const NUMBERED_MAX: usize = 100;

impl Platform {
    /// Describes a platform that supports only plain text, of any length.
    pub fn text_only(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            rules: &NoRules,
            text: None,
            caption: None,
            pressed: None,
            native: vec![Kind::Text],
            without_caption: Vec::new(),
            buttons: (0, None),
            rows: (0, None),
            choices: NUMBERED_MAX,
            echoes_ids: false,
            paste_part_min: None,
            links: 0,
            buttons_with_media: true,
            buttons_with_links: true,
            files: Vec::new(),
            program: false,
            hears_replies: false,
            edits: false,
            typing_interval: Duration::from_secs(4),
        }
    }

    /// Describes a client application that receives every kind of [`Content`](super::Content) as
    /// JSON and renders it itself.
    pub fn program(name: impl Into<String>) -> Self {
        let native = Kind::ALL.to_vec();
        let (buttons, rows) = ((NUMBERED_MAX, None), (NUMBERED_MAX, None));
        let (links, program) = (NUMBERED_MAX, true);
        Self { native, buttons, rows, links, program, ..Self::text_only(name) }
            .files(&Kind::MEDIA, u64::MAX)
    }

    /// Returns the platform's name, as used in errors and by
    /// [`Content::native`](super::Content::native).
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the description that applies in `chat`. A group can support less than a direct chat.
    pub(crate) fn in_chat(&self, chat: &ChatKey) -> &Self {
        self.rules.in_chat(&chat.chat).unwrap_or(self)
    }

    /// Sets the [`Rules`] that the other limits cannot express.
    #[must_use]
    pub fn rules(self, rules: &'static dyn Rules) -> Self {
        Self { rules, ..self }
    }

    /// Removes the support for buttons, links, lists, locations and contacts.
    #[allow(dead_code, reason = "only optional providers use it")]
    pub(crate) fn without_interactive_content(mut self) -> Self {
        let removed = [Kind::Buttons, Kind::Links, Kind::List, Kind::Location, Kind::Contact];
        self.native.retain(|kind| !removed.contains(kind));
        Self { buttons: (0, None), rows: (0, None), links: 0, choices: NUMBERED_MAX, ..self }
    }

    /// Sets the maximum text length of one message. Longer text is split into several messages.
    #[must_use]
    pub fn text_max(mut self, max: usize, unit: Unit) -> Self {
        self.text = Some(Bound::new(max, unit));
        self
    }

    /// Sets the maximum length of an attachment's caption. A longer caption is sent as a separate
    /// message.
    #[must_use]
    pub fn caption_max(mut self, max: usize, unit: Unit) -> Self {
        self.caption = Some(Bound::new(max, unit));
        self
    }

    /// Sets the maximum text length of a message with buttons or a list. If the text is longer, its
    /// beginning is sent first, as separate messages.
    #[must_use]
    pub fn text_with_buttons_max(mut self, max: usize, unit: Unit) -> Self {
        self.pressed = Some(Bound::new(max, unit));
        self
    }

    /// Declares the kinds of content that the platform supports natively.
    #[must_use]
    pub fn native(mut self, kinds: &[Kind]) -> Self {
        self.native.extend(kinds);
        self
    }

    /// Declares the kinds of media that cannot have a caption.
    #[must_use]
    pub fn without_caption(mut self, kinds: &[Kind]) -> Self {
        self.without_caption.extend(kinds);
        self
    }

    /// Declares that the provider can upload these kinds of files, up to `bytes_max` bytes each. It
    /// gets the contents from [`Media::bytes`](super::Media::bytes). Other kinds must be sent by
    /// URL.
    #[must_use]
    pub fn files(mut self, kinds: &[Kind], bytes_max: u64) -> Self {
        self.files.extend(kinds.iter().map(|kind| (*kind, bytes_max)));
        self
    }

    /// Returns the upload limit in bytes, or `None` if this kind of file cannot be uploaded.
    pub fn file_max(&self, kind: Kind) -> Option<u64> {
        self.files.iter().find(|known| known.0 == kind).map(|known| known.1)
    }

    /// Declares that the provider can edit and delete sent messages. When it replaces a message,
    /// the bot then skips the parts that have not changed. It also skips edits to a message that is
    /// about to be deleted.
    #[must_use]
    pub fn edits(mut self) -> Self {
        self.edits = true;
        self
    }

    /// Sets how often the bot renews a typing indicator. Choose an interval short enough that the
    /// indicator does not expire on the platform. Defaults to 4 seconds. The value is clamped to
    /// between 1 second and 1 hour.
    #[must_use]
    pub fn typing_interval(mut self, interval: Duration) -> Self {
        self.typing_interval = interval.clamp(Duration::from_secs(1), Duration::from_secs(3_600));
        self
    }

    /// Declares that in group chats, the bot receives only replies to its own messages. Questions
    /// are then sent in a way that prompts a reply.
    #[must_use]
    pub fn hears_replies(mut self) -> Self {
        self.hears_replies = true;
        self
    }

    /// Declares support for up to `max` buttons whose titles fit within `title`. Buttons with
    /// longer titles become a numbered list.
    #[must_use]
    pub fn buttons(mut self, max: usize, title: Bound) -> Self {
        self.native.push(Kind::Buttons);
        self.buttons = (max, Some(title));
        self.choices = self.choices.min(max);
        self
    }

    /// Declares support for lists of up to `max` rows in total. `title` limits the length of a title.
    /// Choices that do not fit as buttons become a list.
    #[must_use]
    pub fn rows(mut self, max: usize, title: Bound) -> Self {
        self.native.push(Kind::List);
        self.rows = (max, Some(title));
        self.choices = self.buttons.0.max(max);
        self
    }

    /// Declares that the provider treats button ids as opaque, and reports each tap with exactly
    /// the id that it was given.
    ///
    /// The bot can then always distinguish a question's buttons from other buttons with the same
    /// title. By default, a tap that does not identify its question is matched by the button's id
    /// or title.
    #[must_use]
    pub fn echoes_button_ids(mut self) -> Self {
        self.echoes_ids = true;
        self
    }

    /// Declares that the user's app sends a long text as several messages. Each message except the
    /// last has at least `part_min` UTF-16 code units.
    ///
    /// The provider must set `at_ms` in each message's `extra` field to the time it was sent.
    #[must_use]
    pub fn splits_long_input(mut self, part_min: usize) -> Self {
        self.paste_part_min = Some(part_min);
        self
    }

    /// Declares support for up to `max` link buttons.
    #[must_use]
    pub fn links(mut self, max: usize) -> Self {
        self.native.push(Kind::Links);
        self.links = max;
        self
    }

    /// Declares that buttons and media must be sent in separate messages.
    #[must_use]
    pub fn buttons_apart_from_media(mut self) -> Self {
        self.buttons_with_media = false;
        self
    }

    /// Declares that a message cannot have both buttons and link buttons. The links are then added
    /// to the text.
    #[must_use]
    pub fn buttons_apart_from_links(mut self) -> Self {
        self.buttons_with_links = false;
        self
    }

    /// Returns how the platform displays `kind`, or `None` if it is rejected unless the content has
    /// fallback text.
    pub fn support(&self, kind: Kind) -> Option<Support> {
        if self.native.contains(&kind) {
            return Some(Support::Native);
        }
        match kind {
            Kind::Template | Kind::Native => None,
            Kind::Quote | Kind::Markup => Some(Support::LeftOut),
            Kind::List if self.native.contains(&Kind::Buttons) => Some(Support::AsButtons),
            _ => Some(Support::AsText),
        }
    }
}
