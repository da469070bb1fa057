//! Compares each question of a replay with the question that the user saw.

use std::sync::Arc;

use super::{Core, Given, Inner, Question};
use crate::bot::conversation::identity::{Changed, is_same};
use crate::bot::conversation::log::{Awaited, Ending};
use crate::bot::conversation::shown::Shown;

impl Core {
    /// Returns the wait under which the log knows the question. Returns `None` if the log's next answer is for
    /// another question. `former` are the prompts of the question's former texts.
    pub(crate) fn match_answered(
        &self,
        question: Question,
        prompt: String,
        former: &[Awaited],
    ) -> Option<Awaited> {
        let (inner, awaited) = (&mut *self.inner.lock(), Awaited::Question(prompt));
        let Some(stored) = inner.recorder.next_question() else { return Some(awaited) };
        let is_same = is_same(
            stored.identity.as_deref(),
            inner.identity.as_deref(),
            stored.awaited == awaited || former.contains(&stored.awaited),
        ) || matches!(stored.ending, Ending::Closed(_));
        let awaited = is_same.then(|| stored.awaited.clone());
        inner.count_change(question, is_same);
        awaited
    }

    /// Continues the checkpoint's open question. Returns `false` if the user's answer is for another question.
    pub(crate) fn match_open(
        &self,
        question: &mut Question,
        awaited: &Awaited,
        has_prompt: impl FnOnce(&Shown) -> bool,
    ) -> bool {
        let inner = &mut *self.inner.lock();
        let stored = inner.recorder.stored_wait();
        if let Some(stored) = stored {
            question.tries = inner.replay.map_or(0, |replay| replay.tries);
            inner.shown = Some(Arc::new(stored.shown.clone().unwrap_or_default()));
        }
        let Some(shown) = &inner.shown else { return true };
        let is_same_prompt = if shown.is_known() {
            has_prompt(shown)
        } else {
            stored.is_none_or(|stored| stored.wait.awaited == *awaited)
        };
        let is_same = is_same(shown.identity.as_deref(), inner.identity.as_deref(), is_same_prompt);
        let is_answered = stored.is_some_and(|stored| stored.is_answered)
            || (inner.replay.is_some() && matches!(inner.answers.front(), Some(Given::Message(_))));
        // The buttons of the old question must not answer the new one.
        inner.shown.take_if(|_| !is_same);
        if is_answered {
            inner.count_change(*question, is_same);
        }
        is_same || !is_answered
    }

    /// Returns the question at which the last replays diverged.
    pub(crate) fn changed(&self) -> Option<Changed> {
        self.inner.lock().stand.changed
    }

    pub(crate) fn set_changed(&self, changed: Option<Changed>) {
        self.inner.lock().stand.changed = changed;
    }

    /// Returns `true` if the latest question has an id.
    pub(crate) fn has_question_id(&self) -> bool {
        self.inner.lock().identity.as_ref().is_some_and(|identity| identity.id.is_some())
    }
}

impl Inner {
    fn count_change(&mut self, Question { number, .. }: Question, is_same: bool) {
        let earlier = self.stand.changed.take_if(|changed| changed.question == number);
        if !is_same {
            let times = earlier.map_or(1, |earlier| earlier.times.saturating_add(1));
            self.stand.changed = Some(Changed { question: number, times });
        }
    }
}
