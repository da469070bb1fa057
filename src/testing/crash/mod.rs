//! Crashes a bot at every commit of a scripted conversation, and compares each run with an undisturbed one.

mod calls;
mod observation;
mod process;
mod run;
mod script;

use std::fmt;
use std::time::Duration;

use serde::Serialize;

pub use calls::Calls;
use process::Crash;
use run::{Configure, Run};
use script::Action;

use crate::bot::BotBuilder;

/// Tests that a failover at any point in a conversation does not change the outcome.
///
/// The test first runs the script without a crash, which is the *undisturbed run*. It then runs the script twice for
/// each commit of that run: the replica crashes just before the commit, or just after the commit is applied. A second
/// replica continues the script. After every action of the script, the replies, user, chat and shared state,
/// conversations, dead letters and [external calls](Calls) must equal those of the undisturbed run.
///
/// ```
/// use botmesh::Route;
/// use botmesh::testing::CrashTest;
///
/// let report = CrashTest::new(|builder, _calls| {
///     builder.on(Route::Any, async |ctx| Ok(ctx.reply(format!("echo: {}", ctx.text())).await?))
/// })
/// .says("ann", "hello")
/// .run();
/// assert_eq!(report.replies, ["echo: hello"]);
/// ```
///
/// The runs use an in-memory cluster and simulated time, which starts at 2026-01-01 00:00 UTC. The bot's
/// providers are replaced by a [`ScriptedProvider`](super::ScriptedProvider) with the id `chat`, so the chat of
/// the user `ann` is `chat:ann`. The bot's store and coordinator are replaced too, but its other
/// [`Coordination`](crate::bot::Coordination) options apply.
#[must_use = "a crash test does nothing until you call `run`"]
pub struct CrashTest {
    configure: Box<Configure>,
    script: Vec<Action>,
}

impl fmt::Debug for CrashTest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CrashTest").field("script", &self.script).finish_non_exhaustive()
    }
}

/// The undisturbed run of a [`CrashTest`] that passed.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct CrashReport {
    /// The number of commits. The bot was crashed before and after each of them.
    pub commits: usize,
    /// The text of every reply, ordered by chat and then by time.
    pub replies: Vec<String>,
    /// The external calls that took effect, in order.
    pub calls: Vec<String>,
}

/// The first run of a [`CrashTest`] that failed. Its message names the commit and the difference.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{run}: {problem}")]
pub struct CrashFailure {
    run: String,
    problem: String,
}

impl CrashTest {
    /// Creates a test with an empty script.
    ///
    /// `bot` adds your handlers and flows to a builder. The closure is called for every replica of every run. Your
    /// mocks of external systems should report their effects to the given [`Calls`].
    pub fn new(bot: impl Fn(BotBuilder, Calls) -> BotBuilder + 'static) -> Self {
        Self { configure: Box::new(bot), script: Vec::new() }
    }

    /// Adds a text message from `user` to the script.
    pub fn says(self, user: &str, text: &str) -> Self {
        self.then(Action::Says { user: user.to_owned(), text: text.to_owned() })
    }

    /// Adds a tap on the button with this title in the last reply to `user`.
    pub fn taps(self, user: &str, title: &str) -> Self {
        self.then(Action::Taps { user: user.to_owned(), title: title.to_owned() })
    }

    /// Adds a signal for the conversation of `user` to the script.
    ///
    /// # Panics
    ///
    /// Panics if `value` does not serialize to JSON.
    pub fn signal(self, user: &str, name: &str, value: impl Serialize) -> Self {
        let value = serde_json::to_value(value)
            .unwrap_or_else(|error| panic!("failed to serialize the signal {name:?}: {error}"));
        self.then(Action::Signal { user: user.to_owned(), name: name.to_owned(), value })
    }

    /// Advances simulated time, so that timers, reminders and jobs become due.
    pub fn advance(self, time: Duration) -> Self {
        self.then(Action::Advance(time))
    }

    fn then(mut self, action: Action) -> Self {
        self.script.push(action);
        self
    }

    /// Runs the test. This method blocks, so call it from a plain `#[test]`.
    ///
    /// # Panics
    ///
    /// Panics with the [`CrashFailure`] if a run fails. Also panics if called from async code.
    #[track_caller]
    pub fn run(&self) -> CrashReport {
        match self.try_run() {
            Ok(report) => report,
            Err(failure) => panic!("{failure}"),
        }
    }

    /// Runs the test like [`run`](Self::run), but returns a failure instead of panicking.
    ///
    /// # Errors
    ///
    /// Fails if a run differs from the undisturbed one, the bot does not build, or an action of the script is
    /// impossible.
    pub fn try_run(&self) -> Result<CrashReport, CrashFailure> {
        let undisturbed = Run::of(&*self.configure, &self.script, None);
        if let Some(problem) = undisturbed.failure {
            return Err(CrashFailure { run: "the undisturbed run".to_owned(), problem });
        }
        let crashes = (1..=undisturbed.commits.len())
            .flat_map(|commit| [false, true].map(|applied| Some(Crash { commit, applied })));
        // A second undisturbed run comes first, so that a nondeterministic bot is not blamed on a crash.
        for crash in [None].into_iter().chain(crashes) {
            let run = Run::of(&*self.configure, &self.script, crash);
            if let Some(problem) = self.difference(&undisturbed, &run) {
                return Err(CrashFailure { run: describe(crash, &run), problem });
            }
        }
        let last = undisturbed.observations.last().cloned().unwrap_or_default();
        Ok(CrashReport {
            commits: undisturbed.commits.len(),
            replies: last.texts,
            calls: last.calls.into_iter().map(|call| call.what).collect(),
        })
    }

    fn difference(&self, undisturbed: &Run, run: &Run) -> Option<String> {
        let pairs = undisturbed.observations.iter().zip(&run.observations);
        for (number, (action, (expected, found))) in (1..).zip(self.script.iter().zip(pairs)) {
            if let Some(difference) = expected.difference(found) {
                return Some(format!("after action {number} ({action}), {difference}"));
            }
        }
        run.failure.clone()
    }
}

fn describe(crash: Option<Crash>, run: &Run) -> String {
    let crashed = crash.and_then(|crash| Some((crash, run.commits.get(crash.commit - 1)?)));
    let Some((Crash { commit, applied }, contents)) = crashed else {
        return "the bot is not deterministic, even without a crash".to_owned();
    };
    let when = if applied { "after" } else { "before" };
    format!("crash just {when} commit {commit} ({contents})")
}
