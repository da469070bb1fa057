//! Links the parts of a tagged message that is sent as several messages.
//!
//! Only the first part has `tag` and `change`. A replica of an earlier release ignores [`Part`], and would
//! overwrite the first part with each later one if they had these fields too.

use serde::{Deserialize, Serialize};

use super::said::{Change, Content};

/// The place of one message among the parts of a tagged reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Part {
    pub(crate) tag: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) change: Option<Change>,
    /// The id of the whole reply.
    pub(crate) reply: String,
    pub(crate) index: usize,
    pub(crate) count: usize,
}

impl Part {
    /// Marks the `parts` into which `whole` was split. A part that is redelivered keeps its place.
    pub(crate) fn mark(parts: &mut [Content], whole: &Content, reply: &str) {
        if let [only] = parts {
            only.part.clone_from(&whole.part);
        } else if let Some(first) = Self::of(whole, reply) {
            let count = parts.len();
            for (index, part) in parts.iter_mut().enumerate() {
                part.part = Some(Box::new(Self { index, count, ..first.clone() }));
            }
        }
    }

    /// Returns the place of the message with this id, or `None` if no tag covers it.
    pub(crate) fn of(content: &Content, id: &str) -> Option<Self> {
        if let Some(part) = &content.part {
            return Some(Self::clone(part));
        }
        let (tag, change) = (content.tag.clone()?, content.change);
        Some(Self { tag, change, reply: id.to_owned(), index: 0, count: 1 })
    }

    pub(crate) fn is_last(&self) -> bool {
        self.index + 1 >= self.count
    }
}
