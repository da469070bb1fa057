//! Messages that can be changed later: what the platform calls them is kept under their tag.

use sha2::{Digest, Sha256};

use crate::content::{Change, Content};
use crate::provider::{Delivery, Provider, SendError, SendLease, SentId};
use crate::store::{Authority, Consistency, Expect, Op, RowKey, Store, Table};
use crate::types::ChatKey;

/// What the keys of their rows begin with.
const ROWS: &str = "botmesh.said/";
/// How long a message can be changed: longer than any platform allows it.
const KNOWN_MS: u64 = 30 * 24 * 3_600_000;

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

/// Sends a content, or changes the message that it names.
pub(crate) async fn send(
    store: &dyn Store,
    provider: &dyn Provider,
    (delivery, content): (&Delivery, &Content),
    lease: &SendLease,
) -> Result<SentId, SendError> {
    let Some(tag) = &content.tag else {
        return provider.send_content(delivery, content, lease).await;
    };
    let row = RowKey::new(Table::Kv, format!("{}{}", rows_of(&delivery.chat), digest(tag)));
    let known = match content.change {
        None => None,
        Some(_) => {
            let known = store.read(&row, Consistency::Linearizable).await;
            known.map_err(|error| SendError::Transport { why: error.to_string() })?
        }
    };
    let known = known.map(|row| SentId(String::from_utf8_lossy(&row.value).into_owned()));
    if content.change == Some(Change::Delete) {
        let Some(known) = known else { return Ok(SentId::default()) };
        return Ok(provider.edit(delivery, &known, None).await?.unwrap_or(known));
    }
    let edited = match &known {
        Some(known) => provider.edit(delivery, known, Some(content)).await?,
        None => None,
    };
    let sent = match edited {
        Some(sent) => sent,
        None => provider.send_content(delivery, content, lease).await?,
    };
    if known.as_ref() != Some(&sent) {
        let value = sent.0.clone().into_bytes();
        let put = Op::Put { row, value, expect: Expect::Any, ttl_ms: Some(KNOWN_MS) };
        if let Err(error) = store.commit(Authority::Nobody, vec![put]).await {
            // It was said. Only, what is to take its place will stand below it.
            tracing::warn!(%error, "failed to store a tagged message's id; it cannot be edited or deleted");
        }
    }
    Ok(sent)
}
