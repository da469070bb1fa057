//! Why a content is not taken, at the call that says it.

use super::platform::{Kind, Unit};

/// Why something cannot be said. Nothing of it was sent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ContentError {
    /// There is nothing in it.
    #[error("{platform} takes no empty message; give it a text")]
    Empty {
        /// The platform.
        platform: String,
    },
    /// Something to press or choose says nothing.
    #[error("{kind} without a title; nobody could tell what it is for")]
    Untitled {
        /// What.
        kind: Kind,
    },
    /// Two choices of one message could not be told apart.
    #[error("two choices of one message have the id {id:?}; give each its own")]
    SameId {
        /// The id.
        id: String,
    },
    /// There are more than the platform takes.
    #[error("{given} {kind}, and {platform} takes {max}; ask in two steps, or say it in the text")]
    TooMany {
        /// The platform.
        platform: String,
        /// Of what.
        kind: Kind,
        /// How many there are.
        given: usize,
        /// The bound.
        max: usize,
    },
    /// Something is longer than it may be.
    #[error("{what} has {given} {unit}, and {platform} takes {max}; shorten it")]
    TooLong {
        /// The platform.
        platform: String,
        /// What.
        what: &'static str,
        /// How long it is.
        given: usize,
        /// The bound.
        max: usize,
        /// In what both are counted.
        unit: Unit,
    },
    /// The platform has no such thing, and nothing stands in for it.
    #[error("{platform} has no {kind}; {instead}")]
    Unsupported {
        /// The platform.
        platform: String,
        /// What.
        kind: Kind,
        /// What would be taken.
        instead: &'static str,
    },
    /// An address that nobody could load.
    #[error("{url:?} is no address that {platform} could load ({why}); write https://host/path")]
    Url {
        /// The platform.
        platform: String,
        /// What was given.
        url: String,
        /// What is wrong.
        why: &'static str,
    },
    /// A file that cannot be read.
    #[error("the file {path} cannot be read ({why}); it has to be on the machine that says it")]
    File {
        /// Where it should be.
        path: String,
        /// What the system says.
        why: String,
    },
    /// A file with nothing in it.
    #[error("the {kind} has 0 bytes; {platform} would show nothing")]
    EmptyFile {
        /// The platform.
        platform: String,
        /// What.
        kind: Kind,
    },
    /// A file that is larger than the platform takes.
    #[error(
        "the {kind} has {bytes} bytes, and {platform} takes {max}; make it smaller, or send a link"
    )]
    LargeFile {
        /// The platform.
        platform: String,
        /// What.
        kind: Kind,
        /// How many it has.
        bytes: u64,
        /// The bound.
        max: u64,
    },
    /// A place that is nowhere.
    #[error(
        "{latitude}, {longitude} is no place; give degrees north (-90 to 90) and east (-180 to 180)"
    )]
    Nowhere {
        /// What was given.
        latitude: String,
        /// What was given.
        longitude: String,
    },
}
