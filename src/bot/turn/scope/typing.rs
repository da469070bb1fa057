//! Repeats the typing indicator until the next reply or the end of the turn.
//!
//! The repetition runs in the turn's own task, so it cannot outlive the turn.

use std::convert::Infallible;
use std::sync::atomic::Ordering;

use super::Scope;
use crate::bot::error::ReplyError;
use crate::provider::Gesture;

impl Scope {
    pub(crate) fn stop_typing(&self) {
        self.typing.stop();
    }

    /// Shows the typing indicator now, and has [`Scope::repeat_typing`] renew it.
    pub(crate) async fn start_typing(&self) -> Result<(), ReplyError> {
        self.typing.is_on.store(true, Ordering::Release);
        self.typing.started.notify_one();
        self.gesture(Gesture::Typing).await
    }

    /// Renews the indicator whenever it is on. The caller drops this future at the end of the turn.
    pub(crate) async fn repeat_typing(&self) -> Infallible {
        loop {
            self.typing.started.notified().await;
            // Boxed, because most turns never get here.
            Box::pin(self.renew_typing()).await;
        }
    }

    async fn renew_typing(&self) {
        let Some((_, platform)) = self.services.provider(&self.chat().channel) else { return };
        let mut due = self.now() + platform.typing_interval;
        loop {
            self.services.clock.sleep_until(due).await;
            due = self.now() + platform.typing_interval;
            // A gesture fails only if the turn is lost.
            if !self.typing.is_on.load(Ordering::Acquire)
                || self.gesture(Gesture::Typing).await.is_err()
            {
                return;
            }
        }
    }
}
