//! What a turn knows about its streamed answers: which have a preview, and whether earlier replies are committed.

use std::sync::atomic::Ordering;

use super::Scope;
use crate::bot::delivery::preview::Target;
use crate::bot::services::send_state::Sender;
use crate::bot::turn::effects::sends;
use crate::content::Content;
use crate::provider::{Preview, room};
use crate::store::{Op, Outgoing};
use crate::types::VALUE_BYTES_MAX;

/// A final reply that is being committed with its record. Unless that succeeds, it returns to the turn's queue.
pub(crate) struct Committing<'s> {
    scope: &'s Scope,
    said: Vec<Outgoing>,
}

impl Committing<'_> {
    pub(crate) fn succeeded(mut self) {
        let said = std::mem::take(&mut self.said);
        self.scope.streams.committed(said.len());
        self.scope.count_listed(said.len());
        if said.iter().any(|send| send.deliver) {
            Sender::ready(&self.scope.services, room(self.scope.chat()));
        }
    }
}

impl Drop for Committing<'_> {
    fn drop(&mut self) {
        self.scope.put_back(std::mem::take(&mut self.said));
    }
}

impl Scope {
    pub(crate) fn preview_target(&self) -> Option<Target<'_>> {
        let provider = self.services.providers.get(&self.chat().channel)?.as_ref();
        Some(Target {
            services: &self.services,
            provider,
            turn: &self.turn,
            message: &self.message,
        })
    }

    pub(crate) fn next_preview_seq(&self) -> u64 {
        self.streams.previews.fetch_add(1, Ordering::AcqRel)
    }

    pub(crate) fn preview<'a>(
        &'a self,
        id: &'a str,
        text: &'a str,
        is_markdown: bool,
    ) -> Preview<'a> {
        Preview {
            id,
            chat: self.chat(),
            in_reply_to: &self.message.id,
            text,
            is_markdown,
            fence: self.fence(),
            seq: self.next_preview_seq(),
            is_withdrawn: false,
            is_finished: false,
            store: &*self.services.store,
        }
    }

    pub(crate) fn has_uncommitted_replies(&self) -> bool {
        self.streams.uncommitted.load(Ordering::Acquire) > 0
    }

    pub(crate) fn stream_starts(&self) {
        self.streams.started.notify_one();
    }

    /// Resolves once a stream has started under this turn.
    pub(crate) async fn stream_started(&self) {
        self.streams.started.notified().await;
    }

    /// Records that the stream `id` may have a preview, which must be removed unless a final reply follows.
    pub(crate) fn open_preview(&self, id: &str) {
        let mut open = self.streams.open.lock();
        if !open.iter().any(|known| known == id) {
            open.push(id.to_owned());
        }
    }

    /// Like [`Scope::open_preview`], and returns the write that tells later attempts.
    pub(crate) fn store_preview(&self, id: &str) -> Option<Op> {
        self.open_preview(id);
        if self.has_uncommitted_replies() { None } else { self.sent_record() }
    }

    /// Returns `true` if the stream `id` may have had a preview.
    pub(crate) fn close_preview(&self, id: &str) -> bool {
        let mut open = self.streams.open.lock();
        open.iter().position(|known| known == id).map(|at| open.remove(at)).is_some()
    }

    pub(crate) fn has_open_previews(&self) -> bool {
        !self.streams.open.lock().is_empty()
    }

    /// Takes the queued replies and returns the operations that commit them, unless they are too large to share a
    /// commit with a record.
    pub(crate) fn commit_with_record(&self) -> (Committing<'_>, Vec<Op>) {
        let bytes: usize = self.effects.lock().replies.iter().map(|send| send.body.len()).sum();
        let said = if bytes <= VALUE_BYTES_MAX / 2 { self.take_said() } else { Vec::new() };
        let (outbox, _) = self.services.mode.divide(said.clone());
        let ops = sends(self.chat(), outbox).chain(self.sent_write(&said)).collect();
        (Committing { scope: self, said }, ops)
    }

    /// Removes the previews of all streams that have no final reply.
    pub(crate) async fn withdraw_previews(&self) {
        let open = std::mem::take(&mut *self.streams.open.lock());
        for id in open {
            // Boxed, because few turns get here.
            Box::pin(self.withdraw_preview(&id)).await;
        }
    }

    /// Tells the provider that a preview is finished or withdrawn. Returns `false` if it has no such previews.
    pub(crate) async fn end_native_preview(&self, stream: &str, is_finished: bool) -> bool {
        let is_native =
            |target: &Target<'_>| target.provider.preview_interval(self.chat()).is_some();
        let Some(target) = self.preview_target().filter(is_native) else { return false };
        let preview =
            Preview { is_finished, is_withdrawn: !is_finished, ..self.preview(stream, "", false) };
        if let Err(error) = target.call(|_| target.provider.preview(&preview)).await {
            tracing::debug!(chat = %self.chat(), %error, "failed to end a preview");
        }
        true
    }

    /// Removes a preview. A message is deleted by a reply, which the caller commits.
    pub(crate) async fn withdraw_preview(&self, stream: &str) {
        if self.end_native_preview(stream, false).await {
            return;
        }
        let id = format!("{stream}.x{}.{}", self.fence().0, self.next_preview_seq());
        self.send_own(id, Content::deleting(stream))
            .await
            .unwrap_or_else(|error| self.report(error));
    }
}
