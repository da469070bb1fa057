//! A part of a text that is shown in one way.

use serde::{Deserialize, Serialize};

/// A part of a text, and how it is shown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Run {
    /// The text.
    pub text: String,
    /// In bold letters.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub bold: bool,
    /// In italic letters.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub italic: bool,
    /// As code.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub code: bool,
    /// Where it leads.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub link: Option<String>,
    /// Goes out as it stands where a platform reads marks out of a text: its author may have written some.
    /// Elsewhere they are kept from being any.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub by_hand: bool,
}

impl Run {
    /// A text as it is.
    pub fn plain(text: impl Into<String>) -> Self {
        Self { text: text.into(), ..Self::default() }
    }

    /// As an author wrote it.
    pub(crate) fn by_hand(text: impl Into<String>) -> Self {
        Self { by_hand: true, ..Self::plain(text) }
    }

    /// Whether it is shown as any text.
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
