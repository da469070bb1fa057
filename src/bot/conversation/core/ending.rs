//! The ways in which a step is stopped before it returns: for its cleanup, or because its code has changed.

use super::Core;
use crate::bot::calls::matching;
use crate::bot::calls::tally::Halt;
use crate::bot::conversation::log::{Awaited, Closure, Ending, OpenWait};
use crate::bot::error::ConvoError;

impl Core {
    pub(crate) fn set_cleanup(&self, cleans_up: bool) {
        self.inner.lock().cleans_up = cleans_up;
    }

    /// Returns the reason that the step is running its cleanup code.
    pub(crate) fn closure(&self) -> Option<Closure> {
        self.inner.lock().closure
    }

    /// Ends the wait for `awaited`, and returns the error of that wait and all later ones.
    pub(crate) fn close(&self, awaited: Awaited, closure: Closure) -> ConvoError {
        self.record(awaited, || Ending::Closed(closure));
        let mut inner = self.inner.lock();
        (inner.closure, inner.stand.waits) = (Some(closure), None);
        closure.into()
    }

    /// Stops the step. The runtime drops it, so this never returns.
    pub(crate) async fn halt<T>(&self, halt: Halt) -> T {
        self.calls.with_tally(|tally| tally.halt = Some(halt));
        std::future::pending().await
    }

    /// Never returns if a wait without an outcome has been inserted before a started call or the open question.
    pub(super) async fn check_new_wait(&self, awaited: &Awaited) -> Result<(), ConvoError> {
        if matches!(awaited, Awaited::Signal(_)) && self.is_replaying_without_log() {
            return self.diverge(None).await;
        }
        if *awaited == Awaited::Sleep || self.is_replaying() || !self.calls.take_first_wait() {
            return Ok(());
        }
        let records = self.scope()?.calls().records_of(&self.calls.owner(&self.id, self.step().0));
        let position = self.position();
        let Some(name) =
            self.calls.with_tally(|tally| matching::overtaken(&records, tally, position))
        else {
            return Ok(());
        };
        let why = format!(
            "the code waits without making the started call {name:?}; deploy the previous code"
        );
        self.halt(Halt::Mismatch(why)).await
    }

    /// Returns `true` if the step has the outcomes that a replay needs, whether or not they are stored.
    pub(crate) fn can_replay(&self) -> bool {
        self.inner.lock().recorder.is_on()
    }

    /// Returns the number of questions and waits for a signal that have ended in this visit.
    pub(crate) fn position(&self) -> u32 {
        self.inner.lock().recorder.position()
    }

    pub(crate) fn expects_signal(&self) -> bool {
        self.inner.lock().recorder.expects_signal()
    }

    /// Returns the open wait of the checkpoint that is being replayed.
    pub(crate) fn replay_goal(&self) -> Option<OpenWait> {
        self.inner.lock().recorder.goal().cloned()
    }
}
