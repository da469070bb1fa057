//! Replies that their platform did not take: kept, told of, and sent again when somebody says so.

use super::tags::digest;
use super::undelivered_rows;
use crate::bot::events::Event;
use crate::bot::handle::{BotHandle, PostError, unread};
use crate::bot::runtime::services::Services;
use crate::content::Content;
use crate::store::{Authority, CommitError, Expect, Op, RowKey, StoreError};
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

impl BotHandle {
    /// Lists the replies from the last 30 days that could not be delivered, oldest first.
    pub async fn undelivered(&self) -> Result<Vec<Undelivered>, StoreError> {
        let mut all = Vec::new();
        self.visit_undelivered(None, |_, kept| {
            all.push(kept);
            true
        })
        .await?;
        Ok(all)
    }

    /// See [`undelivered_rows::visit`].
    pub(crate) async fn visit_undelivered(
        &self,
        after: Option<&str>,
        take: impl FnMut(RowKey, Undelivered) -> bool,
    ) -> Result<(), StoreError> {
        undelivered_rows::visit(&*self.services.store, after, take).await
    }

    /// Queues an [undelivered](Self::undelivered) reply again, after the chat's other pending
    /// replies.
    ///
    /// Returns `false` if no undelivered reply has this id.
    #[doc(alias("resend", "retry"))]
    pub async fn redeliver(&self, id: &str) -> Result<bool, PostError> {
        let kept = undelivered_rows::find(&*self.services.store, id).await.map_err(unread)?;
        let Some((row, kept)) = kept else {
            return Ok(false);
        };
        // Under its own id and time: whoever asks twice sends it once.
        let again = format!("again-{}-{}", kept.at_ms, digest(id));
        self.post_as(again, &kept.chat, kept.content).await?;
        let delete = Op::Delete { row, expect: Expect::Any };
        self.services.store.commit(Authority::Nobody, vec![delete]).await?;
        Ok(true)
    }

    /// Deletes an [undelivered](Self::undelivered) reply. Returns `false` if no undelivered reply
    /// has this id.
    pub async fn drop_undelivered(&self, id: &str) -> Result<bool, PostError> {
        let kept = undelivered_rows::find(&*self.services.store, id).await.map_err(unread)?;
        let Some((row, _)) = kept else {
            return Ok(false);
        };
        let delete = Op::Delete { row, expect: Expect::Any };
        self.services.store.commit(Authority::Nobody, vec![delete]).await?;
        Ok(true)
    }
}
