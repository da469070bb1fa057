//! The builder's method for hooks on outgoing messages.

use super::BotBuilder;
use crate::bot::hooks::Pass;
use crate::bot::services::outgoing::OutgoingMessage;

impl BotBuilder {
    /// Adds a hook (middleware) that can inspect, change or drop every outgoing message.
    ///
    /// The hook sees replies, questions, posts, reminders, broadcasts, edits, the bot's own notices,
    /// and streamed answers with each of their previews. It does not see deletions, reactions,
    /// typing indicators or read marks. Hooks run in the order they were added, before a message is
    /// split to fit the platform, and they must not block.
    ///
    /// The outbox stores the result, so resending a message does not run the hook again. A handler
    /// that is retried does, with the original content.
    ///
    /// [`Pass::Stop`] drops the message, and the call that sent it returns `Ok`. If the hook
    /// panics, the message is not sent and the call returns
    /// [`ReplyError::Hook`](crate::bot::ReplyError::Hook).
    ///
    /// ```
    /// use botmesh::bot::{Bot, Pass};
    ///
    /// let bot = Bot::builder().before_send(|message| {
    ///     message.set_text(message.text().replace("hunter2", "[redacted]"));
    ///     Pass::Continue
    /// });
    /// ```
    #[doc(alias("outgoing", "outbound", "transformer", "middleware"))]
    pub fn before_send(
        mut self,
        hook: impl Fn(&mut OutgoingMessage<'_>) -> Pass + Send + Sync + 'static,
    ) -> Self {
        self.send_hooks.push(Box::new(move |message| hook(message) == Pass::Continue));
        self
    }
}
