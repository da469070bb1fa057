//! How a conversation waits for an answer, a timer or a signal, and how a replay returns to its wait.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use super::{Core, Given, Question};
use crate::bot::conversation::log::{
    Awaited, Ending, Log, Mark, OUTCOME_BYTES_MAX, OUTCOMES_MAX, OpenWait, Outcome, Signal,
};
use crate::bot::conversation::position::Wait;
use crate::bot::conversation::recorder::Recalled;
use crate::bot::conversation::timeouts::{Due, Timeouts};
use crate::bot::error::ConvoError;
use crate::clock::BootInstant;
use crate::types::Message;

/// An open wait. Dropping it ends the wait, also if it lost a `select!`.
pub(crate) struct Waiting<'a>(&'a Core);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.inner.lock().stand.waits = None;
    }
}

impl Waiting<'_> {
    /// Polls for the end of a wait that is not a question. Only its timer ends it.
    pub(crate) fn poll_elapsed(&self, cx: &Context<'_>) -> Poll<Result<(), ConvoError>> {
        let mut inner = self.0.inner.lock();
        if let Some(why) = inner.interrupt.clone().or(inner.closure.map(ConvoError::from)) {
            return Poll::Ready(Err(why));
        }
        if matches!(inner.answers.front(), Some(Given::Nothing)) {
            inner.answers.pop_front();
            return Poll::Ready(Ok(()));
        }
        inner.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl Core {
    /// Returns `true` if the step cannot continue in this turn: it waits, is halted, or its replay has diverged.
    pub(crate) fn waits(&self) -> bool {
        let (is_halted, inner) = (self.calls.halt().is_some(), self.inner.lock());
        is_halted || inner.stand.waits.is_some() || inner.recorder.has_diverged()
    }

    pub(crate) fn open_wait(&self) -> Option<OpenWait> {
        Some(self.inner.lock().stand.waits.as_ref()?.open.clone())
    }

    /// See [`StepPosition::opened`](super::StepPosition::opened).
    pub(crate) fn opened(&self) -> Option<u64> {
        self.inner.lock().stand.opened
    }

    pub(crate) fn set_opened(&self, opened: Option<u64>) {
        self.inner.lock().stand.opened = opened;
    }

    /// Returns `true` if the conversation sleeps or waits for a signal.
    pub(crate) fn is_busy(&self) -> bool {
        self.inner.lock().stand.waits.as_ref().is_some_and(|wait| !wait.open.awaited.is_question())
    }

    /// Returns `true` if a replay has brought the conversation back to the wait of its checkpoint.
    pub(crate) fn is_restored(&self) -> bool {
        self.inner.lock().stand.waits.as_ref().is_some_and(|wait| wait.is_restored)
    }

    /// Notes that the user's answer follows the replay.
    pub(crate) fn expect_answer(&self) {
        self.inner.lock().recorder.expect_answer();
    }

    /// Starts storing the log if the cluster supports it by now.
    pub(crate) fn log_if(&self, is_supported: impl FnOnce() -> bool) {
        self.inner.lock().recorder.store_if(is_supported);
    }

    /// Returns when the next timer is due by this replica's clock, and the number of its wait.
    pub(crate) fn due_at(&self) -> Option<(BootInstant, u64)> {
        let inner = self.inner.lock();
        let wait = inner.stand.waits.as_ref()?;
        let after = wait.open.timeouts.as_ref()?.next_after_ms()?;
        Some((wait.since + Duration::from_millis(after), wait.number))
    }

    /// Returns the cluster time of the next timer, if timers are replicated.
    pub(crate) fn deadline_ms(&self) -> Option<u64> {
        let inner = self.inner.lock();
        let wait = inner.stand.waits.as_ref().filter(|_| inner.recorder.is_stored())?;
        wait.open.timeouts.as_ref()?.deadline_ms()
    }

    /// Returns when the open wait times out.
    pub(crate) fn waits_until(&self) -> Option<BootInstant> {
        let inner = self.inner.lock();
        let wait = inner.stand.waits.as_ref()?;
        Some(wait.since + Duration::from_millis(wait.open.timeouts.as_ref()?.lasts_ms?))
    }

    /// Returns the action that is due in the wait with this number, by this replica's clock.
    pub(crate) fn due(&self, number: u64, now: BootInstant) -> Due {
        let mut inner = self.inner.lock();
        let Some(wait) = inner.stand.waits.as_mut().filter(|wait| wait.number == number) else {
            return Due::Nothing;
        };
        let elapsed = u64::try_from((now - wait.since).as_millis()).unwrap_or(u64::MAX);
        let Some(timeouts) = &mut wait.open.timeouts else { return Due::Nothing };
        timeouts.take_due(timeouts.since_ms.saturating_add(elapsed))
    }

    /// Returns the action that is due at this cluster time.
    pub(crate) fn due_by_deadline(&self, now_ms: u64) -> Due {
        let mut inner = self.inner.lock();
        let timeouts = inner.stand.waits.as_mut().and_then(|wait| wait.open.timeouts.as_mut());
        timeouts.map_or(Due::Nothing, |timeouts| timeouts.take_due(now_ms))
    }

    /// Restarts the timers of the open wait after a handoff. A replay ends here.
    pub(crate) fn restart_wait(&self, now: BootInstant, now_ms: u64) {
        let inner = &mut *self.inner.lock();
        inner.question.clone_from(&inner.opening);
        inner.stand.sends = inner.replay.take().map_or(inner.stand.sends, |replay| replay.sends);
        if let Some(wait) = &mut inner.stand.waits {
            wait.since = now;
            wait.open.restart(now_ms);
        }
    }

    /// Begins to wait. `own` is the wait's own timeout. A replay that arrives here keeps the stored timers.
    pub(crate) fn begin_wait(
        &self,
        wait: OpenWait,
        question: Option<Question>,
        own: Option<Duration>,
    ) -> Result<Waiting<'_>, ConvoError> {
        let scope = self.scope()?;
        let inner = &mut *self.inner.lock();
        let (flow, idle) = match question {
            Some(_) => (inner.timeout, inner.idle.as_ref()),
            None => (None, None),
        };
        let mut timeouts = Timeouts::new(own, flow, idle, || scope.now_ms());
        if inner.replay.is_none() && question.is_none_or(|question| question.tries == 0) {
            inner.stand.opened = scope.answers_from();
        }
        let stored = inner.recorder.begin_wait();
        let is_restored = stored.is_some();
        if let Some(stored) = stored {
            inner.stand.sends = inner.replay.take().map_or(0, |replay| replay.sends);
            inner.stand.asked = stored.asked;
            timeouts = stored.wait.timeouts.or(timeouts);
            if let Some(timeouts) = &mut timeouts {
                // The code may have changed since the timers were stored.
                timeouts.resumes = own.is_some();
            }
        }
        if question.is_none() {
            inner.leave_replay();
            (inner.stand.asked, inner.shown, inner.question, inner.opening) =
                (None, None, None, None);
        }
        inner.waited += 1;
        inner.stand.waits = Some(Wait {
            question: question.map_or(inner.stand.questions, |question| question.number),
            tries: question.map_or(0, |question| question.tries),
            number: inner.waited,
            since: scope.now(),
            is_restored,
            open: OpenWait { timeouts, cleans_up: inner.cleans_up, ..wait },
        });
        Ok(Waiting(self))
    }

    /// Waits for the answer to a question. Returns `None` if the question's own timeout ends first.
    pub(crate) async fn answer(
        &self,
        wait: OpenWait,
        question: Question,
        within: Option<Duration>,
    ) -> Result<Option<Arc<Message>>, ConvoError> {
        let _waiting = self.begin_wait(wait, Some(question), within)?;
        let answer = std::future::poll_fn(|cx| {
            let mut inner = self.inner.lock();
            if let Some(why) = inner.interrupt.clone().or(inner.closure.map(ConvoError::from)) {
                return Poll::Ready(Err(why));
            }
            if let Some(given) = inner.answers.pop_front() {
                return Poll::Ready(inner.take(question, given));
            }
            inner.waker = Some(cx.waker().clone());
            Poll::Pending
        })
        .await;
        self.calls.answered(answer.as_ref().ok().cloned().flatten());
        answer
    }

    /// Returns how this wait ended before the step was interrupted. Never returns if the log expects another wait.
    pub(crate) async fn recall(
        &self,
        awaited: &Awaited,
        is_pause: bool,
    ) -> Result<Option<Ending>, ConvoError> {
        if let Some(closure) = self.closure().filter(|_| !is_pause) {
            return Err(closure.into());
        }
        if !is_pause && self.inner.lock().recorder.is_full() {
            self.calls.with_tally(|tally| tally.is_full = true);
            return Err(ConvoError::TooLong { max: OUTCOMES_MAX, bytes_max: OUTCOME_BYTES_MAX });
        }
        let recalled = self.inner.lock().recorder.recall(awaited, is_pause);
        match recalled {
            Recalled::Ended(Ending::Closed(closure)) => Err(self.close(awaited.clone(), closure)),
            Recalled::Ended(ending) => Ok(Some(ending)),
            Recalled::Open => self.check_new_wait(awaited).await.map(|()| None),
            Recalled::Diverged => self.diverge(None).await,
        }
    }

    /// Stops a replay that no longer matches its log. The runtime drops the step, so this never returns.
    pub(crate) async fn diverge<T>(&self, unused: Option<Box<Outcome>>) -> T {
        self.inner.lock().recorder.diverge(unused.map(|outcome| *outcome));
        std::future::pending().await
    }

    /// Called when a step returns. Never returns if the step has skipped a part of its log.
    pub(crate) async fn finish_step(&self) {
        if self.calls.halt().is_some() || self.inner.lock().recorder.is_replaying() {
            self.diverge::<()>(None).await;
        }
    }

    pub(crate) fn has_diverged(&self) -> bool {
        self.inner.lock().recorder.has_diverged()
    }

    /// Returns `true` if a replay has arrived at the stored wait, and that wait is a sleep.
    pub(crate) fn is_at_stored_sleep(&self) -> bool {
        let inner = self.inner.lock();
        inner.recorder.stored_wait().is_some_and(|stored| stored.wait.awaited == Awaited::Sleep)
    }

    /// Returns `true` if the step is replayed from a checkpoint that has no log.
    pub(crate) fn is_replaying_without_log(&self) -> bool {
        let inner = self.inner.lock();
        inner.replay.is_some() && !inner.recorder.is_replaying()
    }

    /// Makes a replayed answer the last message that the conversation received.
    pub(crate) fn hear_again(&self, message: Arc<Message>) {
        self.calls.answered(Some(message.clone()));
        self.inner.lock().heard = Some(message);
    }

    /// Records how a wait ended. This may end a replay.
    pub(crate) fn record(&self, awaited: Awaited, ending: impl FnOnce() -> Ending) {
        let inner = &mut *self.inner.lock();
        let at = Mark { sends: inner.stand.sends, posts: inner.posts, answered: false };
        let identity = inner.identity.clone().filter(|_| awaited.is_question());
        if let Some(mark) =
            inner.recorder.record(|| Outcome { awaited, ending: ending(), identity }, at)
        {
            (inner.replay, inner.stand.sends, inner.posts) = (None, mark.sends, mark.posts);
        }
    }

    /// Returns `true` if the checkpoint stores the outcomes and timers of this conversation.
    pub(crate) fn is_logged(&self) -> bool {
        self.inner.lock().recorder.is_stored()
    }

    pub(crate) fn has_pages(&self) -> bool {
        self.inner.lock().recorder.has_pages()
    }

    /// Returns the log for a checkpoint. `cause` is the id of a deadline or signal that is still being handled.
    pub(crate) fn log(&self, cause: Option<&str>) -> Option<Log> {
        let inner = &mut *self.inner.lock();
        let wait = inner.stand.waits.as_ref().filter(|_| inner.recorder.is_stored());
        let wait = wait.map(|wait| wait.open.clone());
        inner.recorder.log(wait, cause)
    }

    /// See [`Recorder::take_matched`](crate::bot::conversation::recorder::Recorder::take_matched).
    pub(crate) fn take_matched(&self) -> (Log, Vec<Outcome>) {
        self.inner.lock().recorder.take_matched()
    }

    /// Returns the ids of the received signals that are dead letters.
    pub(crate) fn received(&self) -> Vec<String> {
        self.inner.lock().recorder.received().to_vec()
    }

    /// Gives access to the signals that no wait has received yet.
    pub(crate) fn with_signals<T>(&self, access: impl FnOnce(&mut Vec<Signal>) -> T) -> T {
        access(self.inner.lock().recorder.signals())
    }
}
