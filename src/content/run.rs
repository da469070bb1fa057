//! A part of a text that is shown in one way.

use serde::{Deserialize, Serialize};

/// A span of text with uniform formatting.
#[doc(alias = "Span")]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Run {
    /// The span's text.
    pub text: String,
    /// Whether the text is bold.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub bold: bool,
    /// Whether the text is italic.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub italic: bool,
    /// Whether the text is formatted as code.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub code: bool,
    /// The URL that the text links to, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub link: Option<String>,
    /// Whether the text is sent unescaped, so that the platform interprets any markup in it. If
    /// `false`, markup characters are escaped.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub by_hand: bool,
    // Only Markdown sets the remaining fields. A provider or an earlier release can ignore them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) strikethrough: bool,
    /// Whether the text is in a block quote.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) quote: bool,
    /// The level of the heading that the text is in, or 0.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) heading: u8,
    /// The language of the code block that the text is. It is empty if the language is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) block: Option<String>,
    /// Whether the text is the `>` or `~` that stands in for a quote or a strikethrough. A provider
    /// that shows both omits it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) fallback: bool,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde requires this signature")]
fn is_zero(level: &u8) -> bool {
    *level == 0
}

impl Run {
    /// Creates an unformatted span whose text is displayed literally.
    pub fn plain(text: impl Into<String>) -> Self {
        Self { text: text.into(), ..Self::default() }
    }

    /// As an author wrote it.
    pub(crate) fn by_hand(text: impl Into<String>) -> Self {
        Self { by_hand: true, ..Self::plain(text) }
    }

    /// Returns `true` if the span has no formatting and no link.
    pub fn is_plain(&self) -> bool {
        !(self.bold || self.italic || self.code || self.link.is_some())
    }

    /// This text, shown as this run is.
    pub(crate) fn with(&self, text: impl Into<String>) -> Self {
        Self { text: text.into(), link: self.link.clone(), block: self.block.clone(), ..*self }
    }

    pub(crate) fn looks_like(&self, other: &Self) -> bool {
        (self.bold, self.italic, self.code, &self.link, self.by_hand)
            == (other.bold, other.italic, other.code, &other.link, other.by_hand)
            && (self.strikethrough, self.quote, self.heading, &self.block, self.fallback)
                == (other.strikethrough, other.quote, other.heading, &other.block, other.fallback)
    }
}
