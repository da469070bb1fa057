//! The kinds of content that routes, errors and platform descriptions refer to.

use std::fmt;

/// A kind of content, used in routes, errors and platform descriptions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Kind {
    /// Plain text.
    Text,
    /// Text with bold, italic, code or link formatting.
    Markup,
    /// An image, displayed inline.
    Photo,
    /// A video clip.
    Video,
    /// An audio file, such as music.
    Audio,
    /// A recorded voice message.
    Voice,
    /// A file of any type.
    Document,
    /// A sticker.
    Sticker,
    /// A geographic location.
    Location,
    /// A contact's name and phone number.
    Contact,
    /// Buttons that send a choice back to the bot.
    Buttons,
    /// Buttons that open a URL.
    Links,
    /// An expandable list of choices.
    List,
    /// A message template approved by the platform.
    Template,
    /// A reference to the message being replied to.
    Quote,
    /// A raw, platform-specific JSON payload.
    Native,
}

impl Kind {
    /// The kinds that are sent as files.
    pub const MEDIA: [Self; 6] =
        [Self::Photo, Self::Video, Self::Audio, Self::Voice, Self::Document, Self::Sticker];

    /// Every kind of content.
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
