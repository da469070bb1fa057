//! What a running conversation and the runtime share.
//!
//! Problem: a step is ordinary async code, suspended in the middle of `c.ask(..).await` for minutes;
//! the runtime has to know that it waits there (and does not merely compute), hand it the answer
//! under another turn, and be certain that a step which was cut says nothing any more.
//! Idea: one small locked record. The step writes where it stands; the runtime lends it a turn
//! ([`Core::lend`]) and takes it back ([`Core::take_back`]).
//! Invariants:
//! 1. Without a lent turn a conversation can neither say nor take anything.
//! 2. An interrupt is sticky: every later call fails with the first one.
//! 3. `sends` counts what was said in this visit of the step, in order, so that a step run again
//!    makes the same ids (guarantee G3).
//! 4. A wait's end acts only through [`Core::due`], asked under a turn: a timer only wakes (guarantee B6).

mod ending;
mod questions;
mod waits;

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::flow_id::Entering;
use super::identity::Identity;
pub use super::idle::Idle;
use super::lent_turn::LentTurn;
use super::log::Closure;
pub(crate) use super::position::{FirstAnswer, MidStep, StepPosition, Wait};
use super::recorder::{Progress, Recorder};
use super::shown::Shown;
use super::trail::{Passed, Trail};
use crate::bot::calls::position::Position;
use crate::bot::error::ConvoError;
use crate::content::Content;
use crate::content::taps::short_digest;
use crate::coordinator::error::LostReason;
use crate::provider::SendError;
use crate::types::Message;

/// What a wait gets.
#[derive(Clone, Debug)]
pub(crate) enum Given {
    /// A message.
    Message(Arc<Message>),
    /// Its time is over.
    Nothing,
    /// The platform did not deliver the question.
    Rejected(SendError),
}

/// How a conversation is begun from a checkpoint that waited at the first question of its step: the
/// step runs from its start up to there, silently, and the message is the answer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Replay {
    /// Things said in that visit before it waited.
    pub(crate) sends: u32,
    /// Answers the question refused before.
    pub(crate) tries: u32,
}

/// A question that was begun.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Question {
    pub(crate) number: u32,
    /// Answers it refused.
    pub(crate) tries: u32,
}

struct Inner {
    stand: StepPosition,
    scope: Option<Arc<dyn LentTurn>>,
    answers: VecDeque<Given>,
    interrupt: Option<ConvoError>,
    replay: Option<Replay>,
    waker: Option<Waker>,
    // Of the step; forgotten where the next one begins.
    idle: Option<(Duration, Idle)>,
    // The timeout of a question that has none of its own.
    timeout: Option<Duration>,
    waited: u64,
    // The last message it was given.
    heard: Option<Arc<Message>>,
    switch: Option<Entering>,
    // A question gave up and nothing was done about it since.
    exhausted: bool,
    // The questions that were not delivered since the user's last answer.
    rejections: u32,
    // What was asked last, and how the user saw it.
    question: Option<Arc<Content>>,
    shown: Option<Arc<Shown>>,
    identity: Option<Arc<Identity>>,
    // The open question as it was first asked, before any invalid answer.
    opening: Option<Arc<Content>>,
    // Said in other chats in this step, since the message at work came.
    posts: u32,
    // The message at work, and the visit at which it came.
    origin: String,
    came_at: Option<u32>,
    trail: Trail,
    recorder: Recorder,
    // Whether the step's next waits let it run cleanup code, and the reason that it is doing so.
    cleans_up: bool,
    closure: Option<Closure>,
}

/// See the module.
pub(crate) struct Core {
    /// Stable name of the conversation: made from the message that began it.
    pub(crate) id: String,
    pub(crate) calls: Position,
    // One lock for all of it: held for a few assignments, never across an await.
    inner: Mutex<Inner>,
}

impl Core {
    /// A conversation whose next step entry is visit `visit` + 1.
    pub(crate) fn new(
        id: String,
        visit: u32,
        replay: Option<Replay>,
        trail: Trail,
        recorder: Recorder,
    ) -> Arc<Self> {
        Arc::new(Self {
            id,
            calls: Position::default(),
            inner: Mutex::new(Inner {
                stand: StepPosition::entered("", visit, Ok(Value::Null)),
                scope: None,
                answers: VecDeque::new(),
                interrupt: None,
                replay,
                waker: None,
                idle: None,
                timeout: None,
                waited: 0,
                heard: None,
                switch: None,
                exhausted: false,
                rejections: 0,
                question: None,
                shown: None,
                identity: None,
                opening: None,
                posts: 0,
                origin: String::new(),
                came_at: None,
                trail,
                recorder,
                cleans_up: false,
                closure: None,
            }),
        })
    }

    /// Where it stands.
    pub(crate) fn stand(&self) -> StepPosition {
        self.inner.lock().stand.clone()
    }

    /// Returns the name that the author gave to this conversation of `flow`.
    pub(crate) fn name(&self, flow: &str) -> String {
        let inner = self.inner.lock();
        super::position::name_of(flow, inner.stand.state.as_ref().unwrap_or(&Value::Null))
            .to_owned()
    }

    /// The step it is in, and which visit.
    pub(crate) fn step(&self) -> (&'static str, u32) {
        let inner = self.inner.lock();
        (inner.stand.step, inner.stand.visit)
    }

    /// See [`StepPosition::midway`]; with the visit.
    pub(crate) fn midway(&self) -> Option<(u32, MidStep)> {
        let inner = self.inner.lock();
        // Until it has got back to where its checkpoint says, that says more. A cleanup is repeated from its wait.
        if inner.replay.is_some() || inner.closure.is_some() {
            return None;
        }
        let midway = match inner.recorder.progress() {
            Progress::NoOutcome => inner.stand.midway(),
            Progress::Outcomes(count) => Some(MidStep::Logged(count)),
            Progress::Unsettled => None,
        };
        midway.map(|midway| (inner.stand.visit, midway))
    }

    /// The last message it was given.
    pub(crate) fn heard(&self) -> Option<Arc<Message>> {
        self.inner.lock().heard.clone()
    }

    /// Lends it a turn, with what it is to be given.
    pub(crate) fn lend(&self, scope: Arc<dyn LentTurn>, given: Vec<Given>) {
        let mut inner = self.inner.lock();
        if inner.heard.is_none() {
            let mut message = scope.message().clone();
            inner.recorder.share_lang(&mut message.lang);
            inner.heard = Some(Arc::new(message));
        }
        inner.recorder.store_if(|| scope.has_durable_steps());
        if inner.origin != scope.origin() {
            let resumed = inner.origin.is_empty().then_some(inner.came_at).flatten();
            scope.origin().clone_into(&mut inner.origin);
            inner.came_at = resumed.or(Some(inner.stand.visit));
            inner.posts = 0;
            inner.recorder.begin_turn();
        }
        inner.scope = Some(scope);
        if !given.is_empty() {
            inner.stand.waits = None;
            inner.answers.extend(given);
        }
        if let Some(waker) = inner.waker.take() {
            waker.wake();
        }
    }

    /// Takes the turn back: from here on it can say nothing. Answers what it did not take.
    pub(crate) fn take_back(&self) -> Vec<Given> {
        let mut inner = self.inner.lock();
        inner.scope = None;
        inner.answers.drain(..).collect()
    }

    /// Ends all it could say, for good. The first interrupt stays.
    pub(crate) fn interrupt(&self, why: ConvoError) {
        let mut inner = self.inner.lock();
        inner.scope = None;
        inner.stand.waits = None;
        inner.interrupt.get_or_insert(why);
    }

    /// Why it was interrupted.
    pub(crate) fn interrupted(&self) -> Option<ConvoError> {
        self.inner.lock().interrupt.clone()
    }

    /// Whether it ended because a question gave up and its step did nothing about that.
    pub(crate) fn gave_up(&self) -> bool {
        self.inner.lock().exhausted
    }

    /// The conversation to go on with.
    pub(crate) fn take_switch(&self) -> Option<Entering> {
        self.inner.lock().switch.take()
    }

    pub(crate) fn switch_to(&self, entering: Entering) {
        let mut inner = self.inner.lock();
        inner.leave_replay();
        inner.switch = Some(entering);
    }

    /// A step begins with this state; `false` where this turn has begun too many.
    pub(crate) fn enter_step(&self, step: &'static str, state: Result<Value, String>) -> bool {
        let mut inner = self.inner.lock();
        if !inner.stand.step.is_empty() {
            inner.leave_replay();
            let Inner { recorder, heard, .. } = &mut *inner;
            recorder.enter_step(heard.as_ref().and_then(|heard| heard.lang.as_deref()));
        }
        let now = &mut *inner;
        // One that asked nothing would lead on at once.
        if now.stand.questions > 0 {
            now.trail.leave(now.stand.step, &now.stand.state);
        }
        now.trail.enter(step);
        self.calls.enter();
        let visit = inner.stand.visit + 1;
        inner.stand = StepPosition::entered(step, visit, state);
        (inner.idle, inner.cleans_up) = (None, false);
        inner.shown = None;
        inner.posts = 0;
        match &inner.scope {
            Some(scope) => scope.step_started(),
            None => true,
        }
    }

    /// The way it came.
    pub(crate) fn trail(&self) -> Trail {
        self.inner.lock().trail.clone()
    }

    /// Where to go back to, and the way that is left then: the step at work, where there was none before.
    /// `None` where its state is not known.
    pub(crate) fn back(&self) -> Option<(Passed, Trail)> {
        let inner = self.inner.lock();
        let mut trail = inner.trail.clone();
        let here = || Some(Passed::new(inner.stand.step, inner.stand.state.clone().ok()?));
        Some((trail.back().or_else(here)?, trail))
    }

    /// The step that the one at work returns to.
    pub(crate) fn returns_to(&self) -> Option<String> {
        self.inner.lock().trail.returns_to.clone()
    }

    /// The next step returns to this one.
    pub(crate) fn return_to(&self, step: &str) {
        self.inner.lock().trail.returns_to = Some(step.to_owned());
    }

    /// A question begins.
    pub(crate) fn begin_question(&self, identity: Option<Identity>) -> Question {
        let mut inner = self.inner.lock();
        (inner.exhausted, inner.opening, inner.identity) = (false, None, identity.map(Arc::new));
        let number = inner.stand.questions;
        inner.stand.questions += 1;
        // The first question may continue the one in the checkpoint.
        inner.shown.take_if(|_| number > 0);
        let continues = number == 0 && !inner.recorder.is_replaying();
        let tries = inner.replay.filter(|_| continues).map_or(0, |replay| replay.tries);
        Question { number, tries }
    }

    /// Asks this, or asks it again.
    pub(crate) fn ask(&self, mut question: Arc<Content>) -> BoxFuture<'_, Result<(), ConvoError>> {
        if let Some(token) = self.shown().and_then(|shown| shown.token.clone()) {
            Arc::make_mut(&mut question).question = Some(token);
        }
        let said = Content { is_question: true, ..Content::clone(&question) };
        self.inner.lock().opening.get_or_insert_with(|| question.clone());
        self.inner.lock().question = Some(question);
        self.say(said)
    }

    /// Counts an undelivered question, and returns the number of consecutive ones.
    pub(crate) fn count_rejection(&self) -> u32 {
        let mut inner = self.inner.lock();
        inner.rejections += 1;
        inner.rejections
    }

    /// What it waits for an answer to.
    pub(crate) fn question(&self) -> Option<Content> {
        let inner = self.inner.lock();
        inner.question.as_deref().filter(|_| inner.stand.waits.is_some()).cloned()
    }

    /// Records how the user sees a question that is about to be asked or repeated.
    ///
    /// A repeated question keeps its token, or its lack of one, so that its earlier buttons stay valid.
    pub(crate) fn show(
        &self,
        question: Question,
        content: &Content,
    ) -> Result<Arc<Shown>, ConvoError> {
        let scope = self.scope()?;
        let mut shown = scope.platform().map(|to| Shown::new(content, to)).unwrap_or_default();
        let needs_token = shown.can_have_token() && scope.binds_taps();
        let mut inner = self.inner.lock();
        let is_answered = (inner.replay.is_some() && !inner.answers.is_empty())
            || inner.recorder.stored_wait().is_some_and(|stored| stored.is_answered);
        shown.identity.clone_from(&inner.identity);
        shown.token = match &inner.shown {
            Some(sent) if is_answered && sent.is_known() => return Ok(sent.clone()),
            Some(sent) => sent.token.clone(),
            // A step that runs again derives the same token, as it does the same reply ids.
            None => needs_token.then(|| {
                let (step, visit, number) = (inner.stand.step, inner.stand.visit, question.number);
                let identity =
                    shown.identity.as_ref().map(|one| json!(one).to_string()).unwrap_or_default();
                short_digest(&format!(
                    "{}/{step}.{visit}/{number}/{}{identity}",
                    self.id, shown.prompt
                ))
            }),
        };
        Ok(inner.shown.insert(Arc::new(shown)).clone())
    }

    /// Returns the question that this visit of the step asked last.
    pub(crate) fn shown(&self) -> Option<Arc<Shown>> {
        self.inner.lock().shown.clone()
    }

    /// Declares which earlier question the step's first question continues, if any.
    pub(crate) fn restore_shown(&self, shown: Option<Shown>) {
        self.inner.lock().shown = shown.map(Arc::new);
    }

    /// A question gave up.
    pub(crate) fn exhausted(&self) {
        self.inner.lock().exhausted = true;
    }

    pub(crate) fn set_timeout(&self, timeout: Option<Duration>) {
        self.inner.lock().timeout = timeout;
    }

    pub(crate) fn set_idle(&self, after: Duration, idle: Idle) {
        self.inner.lock().idle = Some((after, idle));
    }

    /// The turn, unless it is lost or the conversation was interrupted.
    pub(crate) fn scope(&self) -> Result<Arc<dyn LentTurn>, ConvoError> {
        let mut inner = self.inner.lock();
        if let Some(why) = &inner.interrupt {
            return Err(why.clone());
        }
        let lost = match &inner.scope {
            Some(scope) => match scope.check() {
                Ok(()) => return Ok(scope.clone()),
                Err(reason) => reason,
            },
            None => LostReason::Superseded,
        };
        // It is lent a turn, for a message of its chat, before any of its code runs.
        let chat = inner.heard.as_ref().map(|heard| heard.chat.to_string()).unwrap_or_default();
        let why = ConvoError::LeaseLost { chat, reason: lost };
        inner.interrupt = Some(why.clone());
        Err(why)
    }

    /// Takes the next number of what is said in this step.
    fn next_send(&self, scope: &dyn LentTurn) -> Option<String> {
        let mut inner = self.inner.lock();
        inner.exhausted = false;
        let number = inner.stand.sends;
        inner.stand.sends += 1;
        // It was said before the checkpoint this step was begun from.
        if inner.replay.is_some() {
            return None;
        }
        let (step, visit) = (inner.stand.step, inner.stand.visit);
        Some(format!("{}/{}/{step}.{visit}/{number}", scope.chat(), self.id))
    }

    /// The id of something said elsewhere, which a step run again makes again.
    ///
    /// Steps are counted from the one that the message at work came to: that is the same wherever it is
    /// handled again. `None` where it was done before.
    pub(crate) fn next_post(&self) -> Option<String> {
        let mut inner = self.inner.lock();
        if inner.replay.is_some() {
            return None;
        }
        inner.posts += 1;
        let StepPosition { step, visit, .. } = inner.stand;
        let since = visit.saturating_sub(inner.came_at.unwrap_or(visit));
        Some(format!("by-{}-{step}.{since}-{}", inner.origin, inner.posts))
    }

    /// Whether what runs now ran before, up to the question that its checkpoint waited at.
    pub(crate) fn is_replaying(&self) -> bool {
        self.inner.lock().replay.is_some()
    }

    /// The visit at which the message at work came.
    pub(crate) fn came_at(&self) -> Option<u32> {
        self.inner.lock().came_at
    }

    /// It came earlier than this conversation's code was begun here.
    pub(crate) fn has_come_at(&self, visit: Option<u32>) {
        self.inner.lock().came_at = visit;
    }

    /// Says something, unless it was said before. Boxed, or each step would keep room for it while it waits.
    pub(crate) fn say(&self, content: Content) -> BoxFuture<'_, Result<(), ConvoError>> {
        Box::pin(async move { self.say_in(&*self.scope()?, content).await })
    }

    /// The same for the runtime, under a turn that the conversation is not lent.
    pub(crate) async fn say_in(
        &self,
        scope: &dyn LentTurn,
        content: Content,
    ) -> Result<(), ConvoError> {
        let Some(id) = self.next_send(scope) else { return Ok(()) };
        if content.is_question {
            let stand = &mut self.inner.lock().stand;
            stand.asked = stand.sends.checked_sub(1);
        }
        match scope.send(id, content).await {
            Ok(()) => Ok(()),
            Err(error) => {
                let why = ConvoError::from(error);
                if matches!(why, ConvoError::LeaseLost { .. }) {
                    self.interrupt(why.clone());
                }
                Err(why)
            }
        }
    }
}

impl Inner {
    /// The step goes elsewhere without the question that its checkpoint waited at: its code is
    /// another now, or its way. From here on nothing was said before, and the answer to that
    /// question answers no other one.
    fn leave_replay(&mut self) {
        if !self.recorder.is_replaying()
            && self.replay.take().is_some()
            && let Some((Given::Message(answer), scope)) =
                self.answers.pop_front().zip(self.scope.as_ref())
        {
            scope.keep_unanswered(&answer);
        }
    }

    /// Takes what a question was given.
    fn take(
        &mut self,
        question: Question,
        given: Given,
    ) -> Result<Option<Arc<Message>>, ConvoError> {
        if let Some(replay) = self.replay.take() {
            self.stand.sends = replay.sends;
        }
        let (taken, first) = match given {
            Given::Message(message) => {
                self.heard = Some(message.clone());
                let (sends, tries) = (self.stand.sends, question.tries);
                self.rejections = 0;
                (Ok(Some(message.clone())), FirstAnswer::Answered { message, sends, tries })
            }
            Given::Nothing => (Ok(None), FirstAnswer::TimedOut),
            Given::Rejected(error) => (Err(ConvoError::Send(error.into())), FirstAnswer::TimedOut),
        };
        if question.number == 0 {
            self.stand.first = first;
        }
        taken
    }
}
