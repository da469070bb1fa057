//! Shows a streamed answer by sending and editing messages (guarantees AS3, AS4).
//!
//! The messages' ids are stored in the row of the stream's tag. The final reply is an ordinary replacement of that
//! tag, so any replica can deliver it, and it corrects whatever the previews have left. Only the last message is
//! edited. A write is needed only for a new message, and also stores the digest of the message before it.

use std::time::Duration;

use super::preview::Target;
use super::tag_rows::{Shown, TagRow};
use super::tagged::{content_digest, is_final};
use super::tags::digest;
use crate::clock::BootInstant;
use crate::content::Content;
use crate::provider::{SendError, SentId};
use crate::store::{Authority, Op, StoreError};

/// How long an edit without a response is assumed to be able to take effect.
const IN_DOUBT: Duration = Duration::from_secs(60);

/// Returns an operation to commit together with the ids.
type With<'a> = &'a (dyn Fn() -> Option<Op> + Sync);

/// The preview messages of one attempt.
pub(crate) struct Editor<'a> {
    target: Target<'a>,
    tag: &'a str,
    row: TagRow<'a>,
    writer: Authority<'a>,
    with: With<'a>,
    /// The index of the message that is growing.
    index: usize,
    /// The digest of that message's content, if this attempt has shown it.
    shown: Option<String>,
    /// The first message with an edit in doubt, and the time of the latest such edit.
    doubt: Option<(usize, BootInstant)>,
}

/// The next call that brings the chat closer to the text.
enum Step {
    /// Sends or edits the message with this index.
    Show(usize),
    /// Deletes a message that only an earlier attempt needed.
    Delete(SentId),
}

impl<'a> Editor<'a> {
    /// Continues with the messages of earlier attempts, if there are any.
    pub(crate) async fn load(
        target: Target<'a>,
        tag: &'a str,
        writer: Authority<'a>,
        with: With<'a>,
    ) -> Result<Self, StoreError> {
        let mut row = TagRow::new(target.services, &target.message.chat, tag);
        row.read().await?;
        row.record.outdate_from(1);
        row.record.parts.values_mut().for_each(|first| first.content = None);
        Ok(Self { target, tag, row, writer, with, index: 0, shown: None, doubt: None })
    }

    pub(crate) fn has_shown(&self) -> bool {
        self.shown.is_some()
    }

    /// Returns `true` if the chat does not show these parts yet.
    pub(crate) fn is_behind(&self, parts: &[Content]) -> bool {
        self.next(parts).is_some()
    }

    fn next(&self, parts: &[Content]) -> Option<Step> {
        if let Some(id) = self.row.record.outdated.last().filter(|_| self.has_shown()) {
            return Some(Step::Delete(SentId(id.clone())));
        }
        if self.shown != Some(content_digest(parts.get(self.index)?)) {
            return Some(Step::Show(self.index));
        }
        (self.index + 1 < parts.len()).then_some(Step::Show(self.index + 1))
    }

    /// Makes one call to the platform. After a final error, the attempt must show no more previews.
    pub(crate) async fn advance(&mut self, parts: &[Content], seq: u64) -> Result<(), SendError> {
        match self.next(parts) {
            None => Ok(()),
            Some(Step::Delete(id)) => self.delete(&id, seq).await,
            Some(Step::Show(index)) => match self.row.record.parts.get(&index) {
                Some(old) => self.edit(&SentId(old.id.clone()), &parts[index], seq).await,
                None => self.send(index, &parts[index], seq).await,
            },
        }
    }

    /// Prepares the row for the final reply. A message that a late edit could still overwrite is not reused.
    pub(crate) async fn finish(&mut self) {
        let now = self.target.services.clock.now();
        if let Some((index, _)) = self.doubt.filter(|(_, at)| now < *at + IN_DOUBT) {
            self.row.record.outdate_from(index);
        }
        if let Err(error) = self.save().await {
            tracing::warn!(%error, "a preview may stay in the chat");
        }
    }

    async fn save(&mut self) -> Result<(), SendError> {
        let written = self.row.write_as(&self.writer, self.with).await;
        let why = |error| format!("failed to store the id of a preview: {error}");
        written.map_err(|error| SendError::Transport { why: why(error) })
    }

    async fn send(&mut self, index: usize, part: &Content, seq: u64) -> Result<(), SendError> {
        let target = self.target;
        let delivery = &target.delivery(self.tag, seq, Some(part));
        let send =
            |lease| async move { target.provider.send_content(delivery, part, &lease).await };
        let sent = target.call(send).await.map_err(|error| match error {
            // The message may exist, so each further try could leave another one.
            SendError::OutcomeUnknown { why } => SendError::Refused { why },
            error => error,
        })?;
        let parts = &mut self.row.record.parts;
        if let Some(full) = index.checked_sub(1).and_then(|full| parts.get_mut(&full)) {
            full.content = self.shown.take();
        }
        parts.insert(index, Shown { id: sent.0, delivery: digest(&delivery.id), content: None });
        (self.index, self.shown) = (index, Some(content_digest(part)));
        self.save().await
    }

    async fn edit(&mut self, id: &SentId, part: &Content, seq: u64) -> Result<(), SendError> {
        // The digest that an earlier attempt stored must be gone before the message changes.
        self.save().await?;
        let target = self.target;
        let delivery = target.delivery(self.tag, seq, Some(part));
        let edited = target.call(|_| target.provider.edit(&delivery, id, Some(part))).await;
        if let Err(SendError::OutcomeUnknown { .. }) = &edited {
            let now = target.services.clock.now();
            let earlier = self.doubt.filter(|(_, at)| now < *at + IN_DOUBT);
            self.doubt = Some((earlier.map_or(self.index, |(first, _)| first), now));
        }
        let why = "the message was deleted or cannot be edited";
        let edited = edited?.ok_or_else(|| SendError::Refused { why: why.to_owned() })?;
        self.row.record.parts.entry(self.index).and_modify(|shown| shown.id = edited.0);
        self.shown = Some(content_digest(part));
        self.save().await
    }

    async fn delete(&mut self, id: &SentId, seq: u64) -> Result<(), SendError> {
        let target = self.target;
        let delivery = target.delivery(self.tag, seq, None);
        match target.call(|_| target.provider.edit(&delivery, id, None)).await {
            Ok(_) => {}
            Err(error) if is_final(&error) => {
                tracing::warn!(%error, "failed to delete a preview; it stays in the chat");
            }
            Err(error) => return Err(error),
        }
        // The next write stores this. Until then, a repeated deletion is harmless.
        self.row.record.outdated.pop();
        Ok(())
    }
}
