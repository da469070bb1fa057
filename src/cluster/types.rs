//! The identifiers and keys that the state machine stores.

use std::fmt;
use std::str::FromStr;

use compact_str::CompactString;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use serde::{Deserialize, Serialize};

/// The id of a node. The cluster assigns ids starting at 1 and never reuses them.
pub type NodeId = u64;

/// The maximum length in bytes of a chat key, row key, lock name or leader lease name.
pub const KEY_BYTES_MAX: usize = 512;

/// The maximum size in bytes of a row's value, a journaled message or a reply.
pub const VALUE_BYTES_MAX: usize = 1024 * 1024;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
        )]
        #[serde(transparent)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number! {
    /// A fencing token. It increases with every grant of a turn, leader lease or lock in the
    /// cluster, so a resource can reject requests from a previous holder.
    Fence
}
number! {
    /// The id of one session of a replica. The cluster assigns it when the session opens and never
    /// reuses it. The HTTP API calls it the session id.
    Incarnation
}
number! {
    /// The id of a position in a queue. ids are unique within a namespace and increase in queue
    /// order.
    TicketId
}
number! {
    /// The version of a row. A key never has the same revision twice, even after a delete.
    Revision
}

/// An error for an invalid name or key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NameError {
    /// The value is empty.
    #[error("{what} is empty; use at least one character")]
    Empty {
        /// The kind of name or key.
        what: &'static str,
    },
    /// The value is too long.
    #[error("{what} is {len} bytes long; use at most {max}")]
    TooLong {
        /// The kind of name or key.
        what: &'static str,
        /// The value's length in bytes.
        len: usize,
        /// The maximum length in bytes.
        max: usize,
    },
    /// The value contains an invalid character.
    #[error("{what} contains the invalid character {found:?}; {allowed}")]
    Character {
        /// The kind of name or key.
        what: &'static str,
        /// The invalid character.
        found: char,
        /// A description of the valid characters.
        allowed: &'static str,
    },
    /// The value is not a valid chat key.
    #[error("{text:?} is not a chat key; use channel:chat or channel:chat:participant")]
    NotAChatKey {
        /// The invalid value, truncated to 64 characters.
        text: String,
    },
}

/// A namespace that isolates bots that share a cluster. It consists of 1 to 64 characters from
/// `A-Z a-z 0-9 . _ -`.
#[doc(alias = "Namespace")]
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(transparent)]
// Nearly every command and effect has one, and a short one costs no allocation so.
pub struct Prefix(CompactString);

impl<'de> Deserialize<'de> for Prefix {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = CompactString::deserialize(deserializer)?;
        check_name("prefix", &text).map_err(serde::de::Error::custom)?;
        Ok(Self(text))
    }
}

impl Prefix {
    /// Creates a prefix, or returns an error if `text` is not a valid name.
    ///
    /// ```
    /// use botmesh::types::Prefix;
    /// assert!(Prefix::new("shop").is_ok());
    /// assert!(Prefix::new("a/b").is_err());
    /// ```
    pub fn new(text: impl Into<String>) -> Result<Self, NameError> {
        let text = text.into();
        check_name("prefix", &text)?;
        Ok(Self(text.into()))
    }

    /// Returns the prefix as a string slice.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Prefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl TryFrom<String> for Prefix {
    type Error = NameError;
    fn try_from(text: String) -> Result<Self, NameError> {
        Self::new(text)
    }
}

impl From<Prefix> for String {
    fn from(prefix: Prefix) -> String {
        prefix.0.into()
    }
}

/// Validates a prefix, node name or replica id: 1 to 64 characters from `A-Z a-z 0-9 . _ -`. `what`
/// names the value in the error.
pub fn check_name(what: &'static str, text: &str) -> Result<(), NameError> {
    if text.is_empty() {
        return Err(NameError::Empty { what });
    }
    if text.len() > 64 {
        return Err(NameError::TooLong { what, len: text.len(), max: 64 });
    }
    match text.chars().find(|c| !(c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-'))) {
        Some(found) => {
            Err(NameError::Character { what, found, allowed: "only A-Z a-z 0-9 . _ - are allowed" })
        }
        None => Ok(()),
    }
}

/// Validates a key: 1 to [`KEY_BYTES_MAX`] bytes without control characters. `what` names the value
/// in the error.
pub fn check_key(what: &'static str, text: &str) -> Result<(), NameError> {
    if text.is_empty() {
        return Err(NameError::Empty { what });
    }
    if text.len() > KEY_BYTES_MAX {
        return Err(NameError::TooLong { what, len: text.len(), max: KEY_BYTES_MAX });
    }
    match text.chars().find(|c| c.is_control()) {
        Some(found) => {
            Err(NameError::Character { what, found, allowed: "no control characters are allowed" })
        }
        None => Ok(()),
    }
}

/// What is escaped inside one part of a canonical string.
const PART: &AsciiSet = &CONTROLS.add(b':').add(b'%');

/// Identifies a chat, or one participant in a group chat. Each key has its own message queue, turn
/// and conversation.
///
/// The string form is `channel:chat` or `channel:chat:participant`. Within each part, `:`, `%` and
/// control characters are percent-encoded, so different keys never have the same string.
///
/// ```
/// use botmesh::types::ChatKey;
/// let key = ChatKey::new("demo", "room:1").participant("ann");
/// assert_eq!(key.to_string(), "demo:room%3A1:ann");
/// assert_eq!(key.to_string().parse::<ChatKey>().unwrap(), key);
/// ```
#[doc(alias = "ChatId")]
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ChatKey {
    /// The provider's id, such as `telegram`.
    pub channel: String,
    /// The chat's id on the platform.
    pub chat: String,
    /// The user's id in a group chat.
    pub participant: Option<String>,
}

impl ChatKey {
    /// Creates a key without a participant, as used for a private chat.
    pub fn new(channel: impl Into<String>, chat: impl Into<String>) -> Self {
        Self { channel: channel.into(), chat: chat.into(), participant: None }
    }

    /// Narrows the key to one participant in a group chat.
    #[must_use]
    pub fn participant(mut self, participant: impl Into<String>) -> Self {
        self.participant = Some(participant.into());
        self
    }

    /// As `to_string`, in one allocation.
    #[doc(hidden)]
    pub fn canonical(&self) -> String {
        canonical(&self.channel, &self.chat, self.participant.as_deref())
    }

    /// The same without the participant.
    #[doc(hidden)]
    pub fn room(&self) -> String {
        canonical(&self.channel, &self.chat, None)
    }

    /// Returns an error if a part is empty or the string form exceeds [`KEY_BYTES_MAX`] bytes.
    pub fn check(&self) -> Result<(), NameError> {
        for (what, part) in [("channel", &self.channel), ("chat", &self.chat)] {
            if part.is_empty() {
                return Err(NameError::Empty { what });
            }
        }
        if self.participant.as_deref() == Some("") {
            return Err(NameError::Empty { what: "participant" });
        }
        // Escaping leaves no control character, and at most triples a byte.
        let bytes =
            self.channel.len() + self.chat.len() + self.participant.as_ref().map_or(0, String::len);
        if 3 * bytes + "::".len() <= KEY_BYTES_MAX {
            return Ok(());
        }
        check_key("chat key", &self.to_string())
    }
}

/// The canonical string of these parts.
fn canonical(channel: &str, chat: &str, participant: Option<&str>) -> String {
    let mut text =
        String::with_capacity(channel.len() + chat.len() + participant.map_or(0, str::len) + 2);
    text.extend(utf8_percent_encode(channel, PART));
    for part in std::iter::once(chat).chain(participant) {
        text.push(':');
        text.extend(utf8_percent_encode(part, PART));
    }
    text
}

impl fmt::Display for ChatKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.canonical())
    }
}

impl FromStr for ChatKey {
    type Err = NameError;
    fn from_str(text: &str) -> Result<Self, NameError> {
        let fault = || NameError::NotAChatKey { text: text.chars().take(64).collect() };
        let mut parts = text
            .split(':')
            .map(|part| percent_decode_str(part).decode_utf8().map(|part| part.into_owned()).ok());
        let mut next = || parts.next().map(|part| part.ok_or_else(fault)).transpose();
        let channel = next()?.ok_or_else(fault)?;
        let chat = next()?.ok_or_else(fault)?;
        let participant = next()?;
        if next()?.is_some() {
            return Err(fault());
        }
        let key = Self { channel, chat, participant };
        key.check()?;
        Ok(key)
    }
}

impl TryFrom<String> for ChatKey {
    type Error = NameError;
    fn try_from(text: String) -> Result<Self, NameError> {
        text.parse()
    }
}

impl From<ChatKey> for String {
    fn from(key: ChatKey) -> String {
        key.canonical()
    }
}

/// Identifies one run of an operating system process.
///
/// The supervisor creates the token. An unsupervised process creates its own. Sessions carry the
/// token, so that all of them can be ended at once when the process is known to have exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ProcessToken(pub u128);

impl ProcessToken {
    /// Generates a unique random token.
    pub fn random() -> Self {
        Self(crate::env::uuid().as_u128())
    }
}

impl fmt::Display for ProcessToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl FromStr for ProcessToken {
    type Err = NameError;
    fn from_str(text: &str) -> Result<Self, NameError> {
        let fault = |found| NameError::Character {
            what: "process token",
            found,
            allowed: "use 32 hexadecimal digits",
        };
        if let Some(found) = text.chars().find(|c| !c.is_ascii_hexdigit()) {
            return Err(fault(found));
        }
        if text.len() > 32 {
            return Err(NameError::TooLong { what: "process token", len: text.len(), max: 32 });
        }
        if text.is_empty() {
            return Err(NameError::Empty { what: "process token" });
        }
        // Checked above: nothing but digits, and no more of them than fit.
        u128::from_str_radix(text, 16).map(Self).map_err(|_| fault('?'))
    }
}

/// The name of a replica. It is a random UUID unless the operator sets it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ReplicaId(pub String);

impl ReplicaId {
    /// Generates an id from a random UUID.
    pub fn random() -> Self {
        Self(crate::env::uuid().to_string())
    }
}

impl fmt::Display for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A table in the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Table {
    /// Conversation checkpoints, keyed by chat.
    Checkpoint,
    /// User state, keyed by user.
    User,
    /// Other per-chat data, keyed by chat.
    Chat,
    /// General-purpose key-value data.
    Kv,
}

/// Identifies a row within a store's namespace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RowKey {
    /// The table that contains the row.
    pub table: Table,
    /// The row's key. For checkpoints and chat rows, this is the chat key as a string.
    pub key: String,
}

impl RowKey {
    /// Creates a key for a row in `table`.
    pub fn new(table: Table, key: impl Into<String>) -> Self {
        Self { table, key: key.into() }
    }
}

/// Shortens text from another program to a length that suits an error, a log line or a listing.
#[doc(hidden)]
pub fn excerpt(text: String) -> String {
    const CHARS_MAX: usize = 500;
    match text.char_indices().nth(CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

/// Appends `more` to the text of a stream, and leaves at most 512 bytes or a quarter of its length unused.
///
/// Thousands of these texts grow at once, each in several copies. `String` would double them from arbitrary sizes,
/// which also spreads them over all of the allocator's size classes.
#[doc(hidden)]
pub fn append_text(text: &mut String, more: &str) {
    let needed = text.len() + more.len();
    if needed > text.capacity() {
        let step = (needed.next_power_of_two() / 8).max(512);
        text.reserve_exact(needed.next_multiple_of(step) - text.len());
    }
    text.push_str(more);
}
