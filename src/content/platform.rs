//! What a platform takes: data, so that one function fits a content to any of them, and one test
//! holds the table of the manual to what is done.

use std::fmt;

use unicode_segmentation::UnicodeSegmentation;

/// In what a platform counts a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Unit {
    /// Code points.
    Characters,
    /// UTF-16 code units.
    Utf16,
    /// Bytes of UTF-8.
    Bytes,
}

impl fmt::Display for Unit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Characters => "characters",
            Self::Utf16 => "UTF-16 units",
            Self::Bytes => "bytes",
        })
    }
}

impl Unit {
    /// The length of one character.
    pub(crate) fn of(self, character: char) -> usize {
        match self {
            Self::Characters => 1,
            Self::Utf16 => character.len_utf16(),
            Self::Bytes => character.len_utf8(),
        }
    }

    /// The length of a text.
    pub fn len(self, text: &str) -> usize {
        match self {
            Self::Bytes => text.len(),
            _ => text.chars().map(|character| self.of(character)).sum(),
        }
    }
}

/// How long something may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bound {
    /// So much.
    pub max: usize,
    /// Of that.
    pub unit: Unit,
}

impl Bound {
    /// So many of that.
    pub const fn new(max: usize, unit: Unit) -> Self {
        Self { max, unit }
    }

    /// Whether a text is no longer.
    pub fn holds(&self, text: &str) -> bool {
        // A character has one unit at least and four bytes at most.
        text.len() <= self.max || self.unit.len(text) <= self.max
    }

    /// The text, cut where it is longer, at the end of what people take for a character.
    pub fn cut(&self, text: &str) -> String {
        if self.holds(text) {
            return text.to_owned();
        }
        let (mut cut, mut len) = (String::new(), self.unit.len("…"));
        for grapheme in text.graphemes(true) {
            len += self.unit.len(grapheme);
            if len > self.max {
                break;
            }
            cut.push_str(grapheme);
        }
        cut.push('…');
        cut
    }
}

/// A kind of content, as errors and the manual's table name it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Kind {
    /// A text.
    Text,
    /// A text with bold, italic, code and links in it.
    Markup,
    /// A picture.
    Photo,
    /// A film.
    Video,
    /// Music.
    Audio,
    /// A voice message.
    Voice,
    /// Any file.
    Document,
    /// A sticker.
    Sticker,
    /// A place.
    Location,
    /// Somebody's name and number.
    Contact,
    /// What can be pressed.
    Buttons,
    /// A button that leads somewhere.
    Links,
    /// What can be chosen from a list that opens.
    List,
    /// A text that the platform has approved.
    Template,
    /// What a message answers.
    Quote,
    /// A form of the platform's own.
    Native,
}

impl Kind {
    /// All of them, in the order of the manual's table.
    pub const ALL: [Self; 16] = [
        Self::Text,
        Self::Markup,
        Self::Photo,
        Self::Video,
        Self::Audio,
        Self::Voice,
        Self::Document,
        Self::Sticker,
        Self::Location,
        Self::Contact,
        Self::Buttons,
        Self::Links,
        Self::List,
        Self::Template,
        Self::Quote,
        Self::Native,
    ];
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Text => "text",
            Self::Markup => "markup",
            Self::Photo => "photo",
            Self::Video => "video",
            Self::Audio => "audio",
            Self::Voice => "voice",
            Self::Document => "document",
            Self::Sticker => "sticker",
            Self::Location => "location",
            Self::Contact => "contact",
            Self::Buttons => "buttons",
            Self::Links => "links",
            Self::List => "list",
            Self::Template => "template",
            Self::Quote => "quote",
            Self::Native => "native form",
        })
    }
}

/// How a platform shows a kind of content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Support {
    /// As what it is.
    Native,
    /// As buttons, one for each row of a list.
    AsButtons,
    /// In the text: choices by number, a file or a place as a link.
    AsText,
    /// Without it.
    LeftOut,
}

/// What a platform takes. Made from [`Platform::text_only`], which shows everything as text.
#[derive(Clone, Debug)]
pub struct Platform {
    pub(crate) name: String,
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
}

/// What comes as a file.
pub(crate) const MEDIA: [Kind; 6] =
    [Kind::Photo, Kind::Video, Kind::Audio, Kind::Voice, Kind::Document, Kind::Sticker];

/// Choices that can be numbered in a text: more than anybody reads.
const NUMBERED_MAX: usize = 100;

impl Platform {
    /// One that takes text, of any length, and nothing else.
    pub fn text_only(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            text: None,
            caption: None,
            pressed: None,
            native: vec![Kind::Text],
            without_caption: Vec::new(),
            buttons: (0, None),
            rows: (0, None),
            choices: NUMBERED_MAX,
            links: 0,
            buttons_with_media: true,
            buttons_with_links: true,
            files: Vec::new(),
            program: false,
            hears_replies: false,
        }
    }

    /// A program that reads a [`Content`](super::Content) as JSON and shows it as it likes.
    pub fn program(name: impl Into<String>) -> Self {
        let native = Kind::ALL.to_vec();
        let (buttons, rows) = ((NUMBERED_MAX, None), (NUMBERED_MAX, None));
        let (links, program) = (NUMBERED_MAX, true);
        Self { native, buttons, rows, links, program, ..Self::text_only(name) }
            .files(&MEDIA, u64::MAX)
    }

    /// Its name, as errors say it and as [`Content::native`](super::Content::native) names it.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// How long the text of one message may be. A longer one goes out in parts.
    #[must_use]
    pub fn text_max(mut self, max: usize, unit: Unit) -> Self {
        self.text = Some(Bound::new(max, unit));
        self
    }

    /// How long the text beside a picture or file may be. A longer one follows by itself.
    #[must_use]
    pub fn caption_max(mut self, max: usize, unit: Unit) -> Self {
        self.caption = Some(Bound::new(max, unit));
        self
    }

    /// How long the text above buttons or a list may be. What comes before goes ahead by itself.
    #[must_use]
    pub fn text_with_buttons_max(mut self, max: usize, unit: Unit) -> Self {
        self.pressed = Some(Bound::new(max, unit));
        self
    }

    /// What it shows as what it is.
    #[must_use]
    pub fn native(mut self, kinds: &[Kind]) -> Self {
        self.native.extend(kinds);
        self
    }

    /// Kinds of media that take no text beside them.
    #[must_use]
    pub fn without_caption(mut self, kinds: &[Kind]) -> Self {
        self.without_caption.extend(kinds);
        self
    }

    /// Takes files of these kinds from here, of so many bytes at most: the provider sends
    /// [`Media::bytes`](super::Media::bytes). Else files have to have an address.
    #[must_use]
    pub fn files(mut self, kinds: &[Kind], bytes_max: u64) -> Self {
        self.files.extend(kinds.iter().map(|kind| (*kind, bytes_max)));
        self
    }

    /// The largest file of that kind that it takes from here.
    pub fn file_max(&self, kind: Kind) -> Option<u64> {
        self.files.iter().find(|known| known.0 == kind).map(|known| known.1)
    }

    /// In groups it passes on only what is a reply to the bot: questions are asked so that the answer is one.
    #[must_use]
    pub fn hears_replies(mut self) -> Self {
        self.hears_replies = true;
        self
    }

    /// Has so many buttons with titles of this length. Longer ones are shown as a numbered text.
    #[must_use]
    pub fn buttons(mut self, max: usize, title: Bound) -> Self {
        self.native.push(Kind::Buttons);
        self.buttons = (max, Some(title));
        self.choices = self.choices.min(max);
        self
    }

    /// Has lists of so many rows in all, with titles of this length. What is too much for buttons goes
    /// there.
    #[must_use]
    pub fn rows(mut self, max: usize, title: Bound) -> Self {
        self.native.push(Kind::List);
        self.rows = (max, Some(title));
        self.choices = self.buttons.0.max(max);
        self
    }

    /// Has so many buttons that lead somewhere.
    #[must_use]
    pub fn links(mut self, max: usize) -> Self {
        self.native.push(Kind::Links);
        self.links = max;
        self
    }

    /// Buttons and media are messages of their own there.
    #[must_use]
    pub fn buttons_apart_from_media(mut self) -> Self {
        self.buttons_with_media = false;
        self
    }

    /// Buttons and links are not in one message there: links go into the text.
    #[must_use]
    pub fn buttons_apart_from_links(mut self) -> Self {
        self.buttons_with_links = false;
        self
    }

    /// How it shows a kind; `None` where it is refused unless there is a text to show instead.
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
