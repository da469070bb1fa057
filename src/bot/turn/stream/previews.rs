//! Decides when to show a stream's text, and how (guarantees AS2, AS4, AS5).
//!
//! The text is copied and rendered only when a preview is due. The end of the stream cancels every wait, but never a
//! call to the platform, so the final reply follows the last preview.

use std::time::Duration;

use futures_util::future::join;

use super::reader::Text;
use crate::bot::delivery::preview::Target;
use crate::bot::delivery::preview_edits::Editor;
use crate::bot::delivery::tagged::is_final;
use crate::bot::turn::scope::Scope;
use crate::content::{Content, fit};
use crate::provider::{SendError, render_preview};

/// The time between two edits. Telegram and Discord both allow about one per second in a chat.
const EDIT_INTERVAL: Duration = Duration::from_secs(1);
/// The time before the next look at a text of which nothing is visible yet.
const INVISIBLE_WAIT: Duration = Duration::from_millis(50);
/// The time after which an unchanged preview is repeated.
const REPEAT: Duration = Duration::from_secs(4);
/// The wait after a temporary failure.
const FAILURE_WAIT: Duration = Duration::from_secs(2);
/// The first and the longest wait between two checks for earlier replies.
const CHECK_MIN: Duration = Duration::from_millis(2);
const CHECK_MAX: Duration = Duration::from_millis(100);

/// Returns `true` if the chat's previews are messages, which the final reply has to replace.
pub(super) fn uses_edits(scope: &Scope) -> bool {
    let Some((provider, platform)) = scope.services().provider(&scope.chat().channel) else {
        return false;
    };
    platform.edits
        && !platform.program
        && provider.capabilities().sends
        && provider.preview_interval(scope.chat()).is_none()
}

/// Shows previews until the stream has ended.
pub(super) async fn show(scope: &Scope, id: &str, text: &Text, is_markdown: bool) {
    let Some(target) = scope.preview_target() else { return };
    let previews = Previews { scope, target, id, text, is_markdown };
    let shown = match target.provider.preview_interval(scope.chat()) {
        Some(interval) => Box::pin(previews.natively(interval)).await,
        None if uses_edits(scope) => join(previews.typing(), Box::pin(previews.by_edits())).await.1,
        None => return previews.typing().await,
    };
    if let Some(error) = shown {
        tracing::warn!(
            chat = %scope.shown(), %error,
            "failed to show a preview; the answer is sent when it is complete"
        );
        previews.typing().await;
    }
}

struct Previews<'a> {
    scope: &'a Scope,
    target: Target<'a>,
    id: &'a str,
    text: &'a Text,
    is_markdown: bool,
}

impl Previews<'_> {
    async fn typing(&self) {
        // This fails only if the turn is lost.
        let _ = self.text.unless_ended(self.scope.start_typing()).await;
    }

    /// Returns `None` if the stream ends first.
    async fn sleep(&self, time: Duration) -> Option<()> {
        let until = self.scope.now() + time;
        self.text.unless_ended(self.target.services.clock.sleep_until(until)).await
    }

    /// Waits until the chat has received all earlier replies.
    async fn earlier_replies(&self) -> Option<()> {
        let mut wait = CHECK_MIN;
        while self.scope.has_uncommitted_replies()
            || !self.text.unless_ended(self.target.is_outbox_sent()).await?.unwrap_or(false)
        {
            self.sleep(wait).await?;
            wait = CHECK_MAX.min(wait * 2);
        }
        Some(())
    }

    /// Returns the wait after an error that is not final.
    fn wait_after(&self, error: &SendError) -> Duration {
        tracing::debug!(chat = %self.scope.chat(), %error, "skipping a preview");
        match error {
            SendError::RateLimited { retry_after } => INVISIBLE_WAIT.max(*retry_after),
            _ => FAILURE_WAIT,
        }
    }

    /// Passes previews to the provider. Returns the error that ended them, or `None` at the end of the stream.
    async fn natively(&self, interval: Duration) -> Option<SendError> {
        let Self { scope, target, id, text, .. } = *self;
        scope.open_preview(id);
        self.earlier_replies().await?;
        let mut shown = 0;
        loop {
            let slot = text.unless_ended(target.slot(shown > 0)).await?;
            let (bytes, (source, is_markdown)) = (text.bytes(), self.source());
            let preview = scope.preview(id, &source, is_markdown);
            let sent = target.call(|_| target.provider.preview(&preview)).await;
            drop((slot, source));
            match sent {
                Ok(()) => shown = bytes,
                Err(error) if is_final(&error) => return Some(error),
                Err(error) => {
                    self.sleep(self.wait_after(&error)).await?;
                    continue;
                }
            }
            // The first text is shown without delay.
            if shown > 0 {
                self.sleep(interval).await?;
            }
            tokio::select! {
                biased;
                () = text.longer_than(shown) => {}
                repeats = self.sleep(REPEAT) => repeats?,
            }
        }
    }

    /// Sends and edits messages. Returns the error that ended that, or `None` at the end of the stream.
    async fn by_edits(&self) -> Option<SendError> {
        let Self { scope, target, id, text, .. } = *self;
        self.earlier_replies().await?;
        let with = || scope.store_preview(id);
        let mut editor = loop {
            match text.unless_ended(Editor::load(target, id, scope.authority(), &with)).await? {
                Ok(editor) => break editor,
                Err(error) => tracing::debug!(%error, "failed to read the ids of earlier previews"),
            }
            self.sleep(FAILURE_WAIT).await?;
        };
        let error = self.edit(&mut editor).await;
        editor.finish().await;
        error
    }

    async fn edit(&self, editor: &mut Editor<'_>) -> Option<SendError> {
        let (text, mut shown) = (self.text, 0);
        loop {
            text.unless_ended(text.longer_than(shown)).await?;
            let (mut bytes, mut parts) = (text.bytes(), self.parts());
            let (mut wait, mut is_first) = (None, true);
            while wait.is_none() && editor.is_behind(&parts) {
                let _slot = text.unless_ended(self.target.slot(editor.has_shown())).await?;
                // The text may have grown during the wait for the slot. One look is enough, or a slow platform would
                // never catch up with the next message.
                if std::mem::take(&mut is_first) && text.bytes() > bytes {
                    (bytes, parts) = (text.bytes(), self.parts());
                }
                match editor.advance(&parts, self.scope.next_preview_seq()).await {
                    Ok(()) => self.scope.stop_typing(),
                    Err(error) if is_final(&error) => return Some(error),
                    Err(error) => wait = Some(self.wait_after(&error)),
                }
            }
            drop(parts);
            if wait.is_none() {
                shown = bytes;
            }
            let interval = if editor.has_shown() { EDIT_INTERVAL } else { INVISIBLE_WAIT };
            self.sleep(wait.unwrap_or(interval)).await?;
        }
    }

    /// Returns the messages that show the text so far. There are none if nothing is visible.
    fn parts(&self) -> Vec<Content> {
        let content = self.before_send(render_preview(&self.text.copy(), self.is_markdown));
        let parts = content.and_then(|content| fit(&content, self.scope.platform()?).ok());
        parts.unwrap_or_default()
    }

    /// Returns the text so far for a provider's own previews, and whether it is Markdown.
    fn source(&self) -> (String, bool) {
        let source = self.text.copy();
        if self.target.services.send_hooks.is_empty() || source.is_empty() {
            return (source, self.is_markdown);
        }
        let rendered = render_preview(&source, self.is_markdown);
        match self.before_send(rendered.clone()) {
            Some(content) if content == rendered => (source, self.is_markdown),
            Some(content) => match content.markdown_source() {
                Some(source) => (source.to_owned(), true),
                None => (content.text, false),
            },
            None => (String::new(), self.is_markdown),
        }
    }

    /// Runs the hooks on a preview. Returns `None` if it is not to be shown.
    fn before_send(&self, content: Content) -> Option<Content> {
        if content.text.is_empty() {
            return None;
        }
        let hooks = &self.target.services.send_hooks;
        let report =
            |error: &_| tracing::warn!(chat = %self.scope.shown(), %error, "skipping a preview");
        hooks.run((self.scope.chat(), self.id), content, true).inspect_err(report).ok()?
    }
}
