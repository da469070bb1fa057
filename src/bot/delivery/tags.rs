//! The keys of the rows in which tagged messages are stored.

use sha2::{Digest, Sha256};

use crate::types::ChatKey;

/// What the keys of their rows begin with.
const ROWS: &str = "botmesh.said/";

/// A text of any length as a part of a key.
pub(crate) fn digest(text: &str) -> String {
    Sha256::digest(text).iter().take(16).map(|byte| format!("{byte:02x}")).collect()
}

/// What stands for a chat in a key. In a group that of a participant begins with the group's, so all of them are
/// found when the group's key changes.
pub(crate) fn name_of(chat: &ChatKey) -> String {
    let room = digest(&ChatKey { participant: None, ..chat.clone() }.to_string());
    match &chat.participant {
        None => room,
        Some(participant) => format!("{room}/{}", digest(participant)),
    }
}

/// What the keys of a chat's tags begin with; in a group each participant has their own.
pub(crate) fn rows_of(chat: &ChatKey) -> String {
    format!("{ROWS}{}/", digest(&chat.to_string()))
}
