//! Why a content is not taken, at the call that says it.

use super::bound::Unit;
use super::kind::Kind;

/// An error for content that cannot be sent. No part of the content was sent.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ContentError {
    /// The message has no content.
    #[error("{platform} does not accept empty messages; add text")]
    Empty {
        /// The platform's name.
        platform: String,
    },
    /// A button, link or list row has an empty title.
    #[error("empty title in {kind}; give every item a title")]
    Untitled {
        /// The kind of item that lacks a title.
        kind: Kind,
    },
    /// Two choices in one message have the same id.
    #[error("two choices in one message have the id {id:?}; give each a unique id")]
    SameId {
        /// The duplicate id.
        id: String,
    },
    /// The message has more choices than the platform allows.
    #[error(
        "too many choices in {kind}: {given}, but {platform} allows {max}; ask in two steps, or \
         list them in the text"
    )]
    TooMany {
        /// The platform's name.
        platform: String,
        /// The kind of content that holds the choices.
        kind: Kind,
        /// The number of choices.
        given: usize,
        /// The platform's limit.
        max: usize,
    },
    /// A value exceeds its length limit.
    #[error("{what} is {given} {unit} long, but {platform} allows {max}; shorten it")]
    TooLong {
        /// The platform's name.
        platform: String,
        /// The value that is too long.
        what: &'static str,
        /// The value's length.
        given: usize,
        /// The length limit.
        max: usize,
        /// The unit of `given` and `max`.
        unit: Unit,
    },
    /// The platform does not support this kind of content, and there is no fallback.
    #[error("{platform} does not support {kind} content; {instead}")]
    Unsupported {
        /// The platform's name.
        platform: String,
        /// The unsupported kind of content.
        kind: Kind,
        /// A suggested alternative.
        instead: &'static str,
    },
    /// A URL is invalid.
    #[error("invalid URL {url:?} for {platform}: {why}; use the form https://host/path")]
    Url {
        /// The platform's name.
        platform: String,
        /// The invalid URL.
        url: String,
        /// The problem with the URL.
        why: &'static str,
    },
    /// A local file could not be read.
    #[error(
        "failed to read the file {path}: {why}; it must be readable on the replica that sends it"
    )]
    File {
        /// The file's path.
        path: String,
        /// The error from the operating system.
        why: String,
    },
    /// A file is empty.
    #[error("the {kind} is empty (0 bytes), so {platform} cannot display it; check the file")]
    EmptyFile {
        /// The platform's name.
        platform: String,
        /// The kind of file.
        kind: Kind,
    },
    /// A file exceeds the size limit of the platform or the cluster.
    #[error(
        "the {kind} is {bytes} bytes, but {platform} allows {max}; make it smaller, or send \
             a link"
    )]
    LargeFile {
        /// The platform's name, or `the cluster`.
        platform: String,
        /// The kind of file.
        kind: Kind,
        /// The file's size in bytes.
        bytes: u64,
        /// The limit in bytes.
        max: u64,
    },
    /// The platform does not accept a file's format.
    #[error(
        "{platform} does not accept this {kind} ({mime}): {requirement}; convert the file, or send \
         it by URL"
    )]
    FileFormat {
        /// The platform's name.
        platform: String,
        /// The kind of file.
        kind: Kind,
        /// The file's MIME type.
        mime: String,
        /// The requirement that the file does not meet.
        requirement: &'static str,
    },
    /// A value, such as a template's name or a MIME type, has an invalid form.
    #[error("invalid {what} {value:?} for {platform}; {fix}")]
    Invalid {
        /// The platform's name.
        platform: String,
        /// The name of the invalid value.
        what: &'static str,
        /// The value that was passed.
        value: String,
        /// How to correct the value.
        fix: &'static str,
    },
    /// A location's coordinates are out of range.
    #[error(
        "invalid location {latitude}, {longitude}; use a latitude from -90 to 90 and a \
             longitude from -180 to 180"
    )]
    Nowhere {
        /// The latitude that was passed.
        latitude: String,
        /// The longitude that was passed.
        longitude: String,
    },
}
