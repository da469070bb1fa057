//! Declares which of a provider's rows belong to a chat.

use crate::types::ChatKey;

/// A kind of row that a provider writes with [`Link::keep`](super::Link::keep) or
/// [`Link::change`](super::Link::change). See [`Provider::stored_rows`](super::Provider::stored_rows).
///
/// ```
/// use botmesh::provider::StoredRows;
///
/// const ROWS: &[StoredRows] = &[
///     StoredRows::account("login"),
///     StoredRows::per_chat("thread:", |chat| Some(chat.chat.clone())),
/// ];
/// ```
#[derive(Clone, Copy, Debug)]
pub struct StoredRows {
    pub(crate) prefix: &'static str,
    pub(crate) owner: RowOwner,
}

/// Returns how the names of a chat's aliases continue after the prefix, and the value that they hold.
type AliasOf = fn(&ChatKey) -> Option<(String, String)>;

#[derive(Clone, Copy, Debug)]
pub(crate) enum RowOwner {
    Account,
    Chat(fn(&ChatKey) -> Option<String>),
    /// The rows map a user's other ids to the chat.
    Alias(AliasOf),
}

impl StoredRows {
    /// Declares that the rows whose names start with `prefix` belong to the provider's account.
    /// They are never moved, exported or deleted with a chat.
    pub const fn account(prefix: &'static str) -> Self {
        Self { prefix, owner: RowOwner::Account }
    }

    /// Declares one row per chat. The row's name is `prefix` followed by the result of `name`,
    /// which returns `None` if the chat has no such row.
    ///
    /// The bot moves the row if the chat's key changes, and exports and deletes it with the chat's
    /// other data. The provider should therefore not cache the row for long.
    pub const fn per_chat(prefix: &'static str, name: fn(&ChatKey) -> Option<String>) -> Self {
        Self { prefix, owner: RowOwner::Chat(name) }
    }
}
