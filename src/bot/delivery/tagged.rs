//! Sends, replaces and deletes tagged messages (guarantees X1, X2).
//!
//! Each part of a reply is an outbox entry. A replacement edits the old message with the same index. If there is
//! none, or it cannot be edited, the part is sent as a new message, and so are the parts after it, to keep their
//! order. Old messages are deleted only after the last part has arrived.

use super::tag_rows::{Record, Shown, TagRow};
use super::tags::{STREAM_PREFIX, digest};
use crate::bot::services::Services;
use crate::content::{Change, Content, Part};
use crate::provider::{Delivery, Provider, SendError, SendLease, SentId};
use crate::store::Feature;

/// Returns a digest of what the user sees of a part.
pub(super) fn content_digest(content: &Content) -> String {
    let mut content = content.clone();
    (content.tag, content.change, content.part, content.quote) = (None, None, None, None);
    // Strings, numbers and the JSON of a native form always serialize.
    digest(&serde_json::to_string(&content).unwrap_or_default())
}

/// Returns whether the part's message is known to have this content already.
pub(super) fn is_shown(record: &Record, part: &Part, content: &Content) -> bool {
    let known = record.parts.get(&part.index).and_then(|shown| shown.content.as_ref());
    known.is_some_and(|known| *known == content_digest(content))
}

/// Sends content, or changes the messages that its tag covers.
pub(crate) async fn send(
    services: &Services,
    provider: &dyn Provider,
    (delivery, content): (&Delivery, &Content),
    lease: &SendLease,
) -> Result<SentId, SendError> {
    let Some(part) = Part::of(content, &delivery.id) else {
        return provider.send_content(delivery, content, lease).await;
    };
    // Boxed, because it would make every send's future large.
    Box::pin(async move {
        let mut row = TagRow::new(services, &delivery.chat, &part.tag);
        // The first part of a new message does not depend on the record.
        if let Err(error) = row.read().await
            && (part.change.is_some() || part.index > 0)
        {
            return Err(SendError::Transport { why: error.to_string() });
        }
        let mut tagged = Tagged { services, provider, delivery, part, row };
        let sent = if tagged.part.change == Some(Change::Delete) {
            tagged.delete().await
        } else {
            tagged.show(content, lease).await
        };
        tagged.save().await;
        sent
    })
    .await
}

/// The delivery of one tagged part.
struct Tagged<'a> {
    services: &'a Services,
    provider: &'a dyn Provider,
    delivery: &'a Delivery,
    part: Part,
    row: TagRow<'a>,
}

impl Tagged<'_> {
    async fn save(&mut self) {
        if let Err(error) = self.row.write().await {
            // The message has arrived, so an error would cause a duplicate.
            tracing::warn!(%error, "failed to store a tagged message's id, so the message cannot be edited or deleted");
        }
    }

    async fn delete(&mut self) -> Result<SentId, SendError> {
        // A deletion is no response, so the placeholder would stay.
        if let Some(placeholder) = self.provider.placeholder(self.delivery).await? {
            self.provider.edit(self.delivery, &placeholder, None).await?;
        }
        self.row.record.outdate_from(0);
        let first = self.row.record.outdated.first().cloned().unwrap_or_default();
        self.delete_outdated().await?;
        Ok(SentId(first))
    }

    /// Deletes the outdated messages. A message whose deletion is rejected does not hold up the others.
    async fn delete_outdated(&mut self) -> Result<(), SendError> {
        let mut result = Ok(());
        while let Some(id) = self.row.record.outdated.last() {
            match self.provider.edit(self.delivery, &SentId(id.clone()), None).await {
                Ok(_) => {}
                Err(error) if is_final(&error) => result = Err(error),
                Err(error) => return Err(error),
            }
            self.row.record.outdated.pop();
        }
        result
    }

    async fn show(&mut self, content: &Content, lease: &SendLease) -> Result<SentId, SendError> {
        let (reply, index) = (Some(digest(&self.part.reply)), self.part.index);
        let record = &mut self.row.record;
        // A replica of an earlier release may have sent the first part, and has not named the reply.
        let is_continued = record.reply == reply || (record.reply.is_none() && index > 0);
        if self.part.change.is_none() {
            let earlier = if is_continued { record.clone() } else { std::mem::take(record) };
            let sent = self.edit_or_send(content, lease).await;
            if sent.is_err() {
                self.row.record = earlier;
            }
            return sent;
        }
        let sent = self.edit_or_send(content, lease).await;
        let record = &mut self.row.record;
        if sent.as_ref().is_err_and(is_final) && !self.part.is_last() {
            // The remaining parts must not overwrite the old message.
            record.outdate_from(index);
            record.rejected.clone_from(&reply);
        }
        let sent = sent?;
        if self.part.is_last() && record.rejected != reply {
            record.outdate_from(self.part.count);
            if !record.outdated.is_empty() {
                self.save().await;
            }
            match self.delete_outdated().await {
                Err(error) if is_final(&error) => {
                    tracing::warn!(%error, "failed to delete a replaced message; it stays in the chat");
                }
                deleted => deleted?,
            }
        }
        Ok(sent)
    }

    async fn edit_or_send(
        &mut self,
        content: &Content,
        lease: &SendLease,
    ) -> Result<SentId, SendError> {
        let (index, delivery) = (self.part.index, digest(&self.delivery.id));
        let digest_now = self.remembers_content().then(|| content_digest(content));
        if let Some(old) = self.row.record.parts.get(&index).cloned() {
            let id = SentId(old.id.clone());
            if old.delivery == delivery {
                // An earlier attempt has delivered this part.
                return Ok(id);
            }
            if self.part.change.is_some()
                && self.provider.placeholder(self.delivery).await?.is_none()
            {
                if is_shown(&self.row.record, &self.part, content) {
                    return Ok(id);
                }
                if old.content.is_some() {
                    // The edit may arrive without a response, so the digest is removed first.
                    self.row.record.parts.insert(index, Shown { content: None, ..old.clone() });
                    let written = self.row.write().await;
                    written.map_err(|error| SendError::Transport { why: error.to_string() })?;
                }
                if let Some(sent) = self.provider.edit(self.delivery, &id, Some(content)).await? {
                    let shown = Shown { id: sent.0.clone(), content: digest_now, ..old };
                    self.row.record.parts.insert(index, shown);
                    return Ok(sent);
                }
            }
        }
        let sent = self.provider.send_content(self.delivery, content, lease).await?;
        let record = &mut self.row.record;
        record.outdate_from(index);
        // A platform may give a resent message its first id.
        record.outdated.retain(|id| *id != sent.0);
        record.parts.insert(index, Shown { id: sent.0.clone(), delivery, content: digest_now });
        record.reply = Some(digest(&self.part.reply));
        Ok(sent)
    }

    /// Returns whether to store the digest of this part, which saves the call for an unchanged part.
    ///
    /// The last part changes with every draft, so its digest would cost two writes per edit. A replica of an
    /// earlier release edits a message without updating the digest. Nothing edits the final reply of a stream.
    fn remembers_content(&self) -> bool {
        !self.part.is_last()
            && !self.part.tag.starts_with(STREAM_PREFIX)
            && self.services.store.supports(Feature::Version9)
            && self.services.platforms.get(self.provider.id()).is_some_and(|one| one.edits)
    }
}

/// Returns whether a send that fails with this error is not retried.
pub(crate) fn is_final(error: &SendError) -> bool {
    matches!(error, SendError::Refused { .. } | SendError::WindowClosed { .. })
}
