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
        Self { text: text.into(), ..self.clone() }
    }

    pub(crate) fn looks_like(&self, other: &Self) -> bool {
        (self.bold, self.italic, self.code, &self.link, self.by_hand)
            == (other.bold, other.italic, other.code, &other.link, other.by_hand)
    }
}
