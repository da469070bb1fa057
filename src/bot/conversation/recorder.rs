//! Records the outcomes of a step's waits, and returns them in order when the step is replayed.
//!
//! A replay is silent until it is back at the position of its [`Log`]. If the step takes another path before that, it
//! has *diverged*: some of its suppressed replies may never have been sent. The runtime then drops that run, and
//! either holds the conversation or starts another run with only the outcomes that matched.

use std::collections::VecDeque;

use super::log::{
    Awaited, Ending, Log, Mark, OUTCOME_BYTES_MAX, OUTCOMES_MAX, OpenWait, Outcome, Signal, json_of,
};
use super::shown::Shown;

/// See the module.
#[derive(Default)]
pub(crate) struct Recorder {
    /// Whether outcomes are recorded. They are for a persistent flow with durability.
    is_on: bool,
    /// Whether the log is written to the checkpoint. This starts when the cluster supports it.
    is_stored: bool,
    /// The open wait is not part of this value, and the mark is set only between an outcome and the next wait.
    log: Log,
    /// Whether this turn's message is the last answer among the outcomes.
    answered: bool,
    /// The number of outcomes other than sleeps.
    position: u32,
    /// The size of their endings.
    bytes: usize,
    replay: Option<Box<Replaying>>,
    has_diverged: bool,
}

struct Replaying {
    outcomes: VecDeque<Outcome>,
    goal: Goal,
}

/// The position at which a replay ends.
pub(crate) enum Goal {
    /// At the open wait, after all outcomes.
    Wait(Box<StoredWait>),
    /// Right after the last outcome.
    Mark(Mark),
}

/// The open wait of a checkpoint.
pub(crate) struct StoredWait {
    pub(crate) wait: OpenWait,
    /// The number of the send that contained the question.
    pub(crate) asked: Option<u32>,
    pub(crate) shown: Option<Shown>,
    /// Whether the user's answer follows. It refers to the question as it was shown.
    pub(crate) is_answered: bool,
}

/// The result of looking up a wait in the log.
pub(crate) enum Recalled {
    /// The wait ended like this. The caller passes it to [`Recorder::record`] if it is still valid.
    Ended(Ending),
    /// The wait has no outcome yet.
    Open,
    /// The log expects another wait.
    Diverged,
}

impl Recorder {
    /// Returns a recorder that continues `log`. With a `goal`, it first replays the log's outcomes.
    pub(crate) fn new(is_on: bool, mut log: Log, goal: Option<Goal>) -> Self {
        let outcomes = std::mem::take(&mut log.outcomes).into();
        let replay = goal.map(|goal| Box::new(Replaying { outcomes, goal }));
        Self { is_on, log: log.for_new_visit(), replay, ..Self::default() }
    }

    pub(crate) fn is_stored(&self) -> bool {
        self.is_stored
    }

    /// Starts writing the log, if outcomes are recorded and `is_supported` returns `true`.
    pub(crate) fn store_if(&mut self, is_supported: impl FnOnce() -> bool) {
        self.is_stored = self.is_stored || (self.is_on && is_supported());
    }

    pub(crate) fn is_on(&self) -> bool {
        self.is_on
    }

    pub(crate) fn position(&self) -> u32 {
        self.position
    }

    pub(crate) fn has_pages(&self) -> bool {
        self.is_stored && super::pages::is_full(self.position, self.bytes)
    }

    /// Returns `true` if the visit cannot store another outcome.
    pub(crate) fn is_full(&self) -> bool {
        self.log.outcomes.len() >= OUTCOMES_MAX || self.bytes >= OUTCOME_BYTES_MAX
    }

    /// Returns `true` if a signal is pending, or the rest of the replay receives or awaits one.
    pub(crate) fn expects_signal(&self) -> bool {
        let mut ahead = self.replay.iter().flat_map(|replay| &replay.outcomes);
        !self.log.signals.is_empty()
            || self.goal().is_some_and(|wait| !wait.signals().is_empty())
            || ahead.any(|outcome| outcome.signal().is_some())
    }

    /// Returns the open wait of the checkpoint that is being replayed.
    pub(crate) fn goal(&self) -> Option<&OpenWait> {
        match &self.replay.as_ref()?.goal {
            Goal::Wait(open) => Some(&open.wait),
            Goal::Mark(_) => None,
        }
    }

    pub(crate) fn is_replaying(&self) -> bool {
        self.replay.is_some()
    }

    pub(crate) fn has_diverged(&self) -> bool {
        self.has_diverged
    }

    /// Reconciles the step's language with that of the first message that this replica gives it.
    pub(crate) fn share_lang(&mut self, lang: &mut Option<String>) {
        if self.is_replaying() || self.log.lang.is_some() {
            lang.clone_from(&self.log.lang);
        } else {
            self.set_lang(lang.as_deref());
        }
    }

    /// Notes that the user's answer follows the replay.
    pub(crate) fn expect_answer(&mut self) {
        if let Some(Replaying { goal: Goal::Wait(open), .. }) = self.replay.as_deref_mut() {
            open.is_answered = true;
        }
    }

    fn set_lang(&mut self, lang: Option<&str>) {
        self.log.lang = lang.filter(|_| self.is_on).map(str::to_owned);
    }

    /// Starts the record of another visit.
    pub(crate) fn enter_step(&mut self, lang: Option<&str>) {
        self.log = std::mem::take(&mut self.log).for_new_visit();
        self.set_lang(lang);
        (self.answered, self.position, self.bytes) = (false, 0, 0);
    }

    /// Notes that another message is being handled.
    pub(crate) fn begin_turn(&mut self) {
        self.answered = false;
    }

    /// Returns the next outcome to replay apart from sleeps, if it belongs to a question.
    pub(crate) fn next_question(&self) -> Option<&Outcome> {
        let next =
            self.replay.as_ref()?.outcomes.iter().find(|next| next.awaited != Awaited::Sleep);
        next.filter(|next| next.awaited.is_question())
    }

    /// Returns the stored outcome of the step's next wait. `is_pause` is set for a sleep that holds the turn.
    pub(crate) fn recall(&mut self, awaited: &Awaited, is_pause: bool) -> Recalled {
        let Some(replay) = &mut self.replay else { return Recalled::Open };
        // A loop that polls may need fewer sleeps this time.
        while *awaited != Awaited::Sleep
            && replay.outcomes.front().is_some_and(|next| {
                next.awaited == Awaited::Sleep && !matches!(next.ending, Ending::Closed(_))
            })
        {
            replay.outcomes.pop_front();
        }
        match (replay.outcomes.front_mut(), &replay.goal) {
            (Some(next), _) if next.awaited == *awaited => {
                if let Ending::Paused(times @ 2..) = &mut next.ending {
                    *times -= 1;
                    return Recalled::Ended(Ending::Paused(1));
                }
                let ending = std::mem::replace(&mut next.ending, Ending::Elapsed);
                replay.outcomes.pop_front();
                Recalled::Ended(ending)
            }
            (None, Goal::Wait(open)) if is_same_wait(&open.wait.awaited, awaited) => Recalled::Open,
            _ if is_pause => Recalled::Open,
            _ => Recalled::Diverged,
        }
    }

    /// Returns the open wait of the checkpoint, if all outcomes before it have been replayed.
    pub(crate) fn stored_wait(&self) -> Option<&StoredWait> {
        match self.replay.as_deref()? {
            Replaying { outcomes, goal: Goal::Wait(open), .. } if outcomes.is_empty() => Some(open),
            _ => None,
        }
    }

    /// Notes that a wait begins. If that ends a replay, returns the wait as it was stored.
    pub(crate) fn begin_wait(&mut self) -> Option<Box<StoredWait>> {
        self.log.mark = None;
        match self.replay.take()?.goal {
            Goal::Wait(open) => Some(open),
            Goal::Mark(_) => None,
        }
    }

    /// Appends an outcome that the step reached at `at`. If that ends a replay, returns the position to continue from.
    pub(crate) fn record(
        &mut self,
        outcome: impl FnOnce() -> Outcome,
        mut at: Mark,
    ) -> Option<Mark> {
        if !self.is_on && self.replay.is_none() {
            return None;
        }
        let outcome = outcome();
        let outcomes = &mut self.log.outcomes;
        if outcome.is_pause() {
            // A pause sets no mark, so the replies around it are repeated under their ids and not suppressed.
            match outcomes.last_mut() {
                Some(Outcome { ending: Ending::Paused(times), .. }) => {
                    *times = times.saturating_add(1);
                }
                _ => outcomes.push(outcome),
            }
            return None;
        }
        self.answered |= outcome.is_answer() && self.replay.is_none();
        if matches!(outcome.ending, Ending::Closed(_)) {
            self.position += 1;
        } else if outcome.awaited != Awaited::Sleep {
            self.position += 1;
            self.bytes += json_of(&outcome.ending).len();
        }
        outcomes.push(outcome);
        let reached = match self.replay.as_deref() {
            Some(Replaying { outcomes, goal: Goal::Mark(mark), .. }) if outcomes.is_empty() => {
                Some(*mark)
            }
            _ => None,
        };
        if let Some(mark) = reached {
            (self.replay, self.answered, at) = (None, mark.answered, mark);
        }
        self.log.mark = Some(Mark { answered: self.answered, ..at });
        reached
    }

    /// Marks the replay as diverged. `unused` is an outcome that was recalled but is no longer valid.
    pub(crate) fn diverge(&mut self, unused: Option<Outcome>) {
        self.has_diverged = true;
        if let Some((replay, outcome)) = self.replay.as_mut().zip(unused) {
            replay.outcomes.push_front(outcome);
        }
    }

    /// Returns the log up to the point at which the replay diverged, and the outcomes after that point.
    pub(crate) fn take_matched(&mut self) -> (Log, Vec<Outcome>) {
        let mut log = std::mem::take(&mut self.log);
        log.outcomes.truncate(without_last_pause(&log.outcomes).len());
        (log, self.replay.take().map(|replay| replay.outcomes.into()).unwrap_or_default())
    }

    /// Returns how much of a running step a checkpoint can hold.
    pub(crate) fn progress(&self) -> Progress {
        let settled = without_last_pause(&self.log.outcomes).len();
        match self.log.mark {
            _ if !self.is_stored => Progress::NoOutcome,
            _ if settled == 0 => Progress::NoOutcome,
            Some(_) => Progress::Outcomes(settled),
            None => Progress::Unsettled,
        }
    }

    /// Returns the log for a checkpoint, or `None` if the checkpoint is complete without one.
    pub(crate) fn log(&self, wait: Option<OpenWait>, cause: Option<&str>) -> Option<Log> {
        if !self.is_stored {
            return None;
        }
        let is_plain = |wait: &OpenWait| {
            wait.awaited.is_question() && *wait == OpenWait::new(wait.awaited.clone())
        };
        let Log { outcomes, signals, received, .. } = &self.log;
        let is_empty = outcomes.is_empty() && signals.is_empty() && received.is_empty();
        if is_empty && cause.is_none() && wait.as_ref().is_none_or(is_plain) {
            return None;
        }
        let mut log = Log { wait, cause: cause.map(str::to_owned), ..self.log.clone() };
        if log.wait.is_none() {
            log.outcomes.truncate(without_last_pause(&log.outcomes).len());
        }
        Some(log)
    }

    pub(crate) fn received(&self) -> &[String] {
        &self.log.received
    }

    pub(crate) fn signals(&mut self) -> &mut Vec<Signal> {
        &mut self.log.signals
    }
}

/// See [`Recorder::progress`].
pub(crate) enum Progress {
    /// No wait has ended, or the log is not stored.
    NoOutcome,
    /// The step is running after this number of outcomes.
    Outcomes(usize),
    /// A checkpoint cannot describe the position, for example while an answer is validated.
    Unsettled,
}

/// Any two questions pass here, because `Core::match_open` compares them.
fn is_same_wait(stored: &Awaited, now: &Awaited) -> bool {
    stored == now || (stored.is_question() && now.is_question())
}

/// Consecutive pauses are one outcome, so at most one follows the last real wait.
fn without_last_pause(outcomes: &[Outcome]) -> &[Outcome] {
    match outcomes {
        [before @ .., last] if last.is_pause() => before,
        all => all,
    }
}
