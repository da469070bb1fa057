//! The keys of the rows in which tagged messages are stored.

use crate::store::RowKey;
use crate::store::row_kinds::TAGS;
use crate::types::ChatKey;

pub(crate) use crate::store::row_kinds::digest;

/// The start of a streamed answer's id, which is also the tag of its messages.
pub(crate) const STREAM_PREFIX: &str = "botmesh.stream.";

/// Returns the row of a tag. In a group, each participant has their own tags.
pub(super) fn row_of(chat: &ChatKey, tag: &str) -> RowKey {
    TAGS.row(format_args!("{}/{}", digest(&chat.to_string()), digest(tag)))
}
