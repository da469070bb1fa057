//! Lists, resends and deletes undelivered replies.

use crate::bot::delivery::record::REDELIVERY;
use crate::bot::delivery::tags::digest;
use crate::bot::delivery::undelivered_rows::{self, Undelivered};
use crate::bot::handle::{BotHandle, PostError, unread};
use crate::store::{Authority, Expect, Op, RowKey, StoreError};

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
        let again = format!("{REDELIVERY}{}-{}", kept.at_ms, digest(id));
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
