//! Replies that their platform did not take: kept, told of, and sent again when somebody says so.

use crate::bot::events::Event;
use crate::bot::services::Services;
use crate::content::Content;
use crate::store::{Authority, CommitError, Expect, Op};
use crate::types::ChatKey;

pub use super::undelivered_rows::Undelivered;

/// How long they are kept: as long as the files that they may show.
const KEPT_MS: u64 = 30 * 24 * 3_600_000;
pub(crate) async fn keep(
    services: &Services,
    chat: &ChatKey,
    id: &str,
    content: Content,
    why: String,
) -> Result<(), CommitError> {
    let at_ms = services.store.now_ms();
    let (id, chat) = (id.to_owned(), chat.clone());
    let kept = Undelivered { id, chat, content, why, at_ms };
    let row = kept.row();
    // Strings, numbers and the JSON of a native form always serialise.
    let value = serde_json::to_vec(&kept).unwrap_or_default();
    let put = Op::Put { row, value, expect: Expect::Any, ttl_ms: Some(KEPT_MS) };
    match services.store.commit(Authority::Nobody, vec![put]).await {
        // A store of the user's own may keep no such rows: the event tells of it all the same.
        Ok(_) | Err(CommitError::Unsupported { .. } | CommitError::TooLarge { .. }) => {}
        Err(error) => return Err(error),
    }
    let Undelivered { id, chat, why, .. } = kept;
    services.events.emit(Event::Undelivered { key: chat.to_string(), id, why });
    Ok(())
}
