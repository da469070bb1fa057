//! The waits of a step that are not questions: sleeps and signals.

use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use serde::de::DeserializeOwned;

use super::convo::Convo;
use super::core::Core;
use super::log::{Awaited, Ending, OpenWait, Outcome};
use super::position::first_id;
use super::signals::{check_wait, take_signal};
use crate::bot::error::ConvoError;

/// A shorter sleep holds the chat's turn, so that a typing indicator stays on and early answers wait in the queue.
const DURABLE_SLEEP_MIN: Duration = Duration::from_secs(5);
/// After this total, even a short sleep releases the turn, so that the user can cancel a loop that polls.
const PAUSES_MAX: Duration = Duration::from_secs(10);

impl<S> Convo<S> {
    /// Pauses the step for `time`.
    ///
    /// In a [persistent](crate::Flow::persistent) flow with durability, a sleep of five seconds or
    /// more is a replicated timer. It may last for days, and ends on time after a failover or
    /// restart. Meanwhile, the user can [cancel](crate::Flow::cancel_on) the conversation, and
    /// their other messages go to the routes. See also
    /// [`Flow::busy_message`](crate::Flow::busy_message).
    ///
    /// Any other sleep holds the chat's turn, so the user's messages wait until it ends. Once a
    /// persistent flow has slept for ten seconds in one turn, its next sleep is a replicated timer.
    ///
    /// # Errors
    ///
    /// Returns [`ConvoError::SleepTooLong`] if the sleep holds the turn and `time` is not shorter
    /// than the [step timeout](crate::bot::Coordination::step_timeout).
    #[doc(alias("delay", "timer"))]
    pub async fn sleep(&mut self, time: Duration) -> Result<(), ConvoError> {
        Box::pin(sleep(self.core().clone(), time)).await
    }

    /// Waits for the signal `name`, and returns its value.
    ///
    /// Send a signal with [`BotHandle::signal`](crate::bot::BotHandle::signal) or over HTTP. A
    /// signal that arrived earlier in this conversation is returned immediately. If a signal's
    /// value is not a `T`, the bot stores the signal for the operator and emits an error event, and
    /// the wait continues.
    ///
    /// The wait has no timeout unless you add [`within`](WaitFor::within). The user's messages are
    /// handled as they are during a long [`sleep`](Convo::sleep).
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn step(c: &mut botmesh::Convo<()>) -> botmesh::Result {
    /// match c.wait_for::<bool>("approved").within(Duration::from_secs(48 * 3600)).await? {
    ///     Some(true) => c.say("Your refund was approved.").await?,
    ///     Some(false) | None => c.say("Your refund was not approved.").await?,
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Awaiting the result returns [`ConvoError::Signal`] if the name is invalid, the flow is not
    /// [persistent](crate::Flow::persistent), durability is off, or an upgrade is not finished.
    #[doc(alias("signal", "awakeable", "recv"))]
    pub fn wait_for<T: DeserializeOwned>(&mut self, name: impl Into<String>) -> WaitFor<'_, T> {
        WaitFor { core: self.core().clone(), name: name.into(), borrow: PhantomData }
    }

    /// Returns the id of this conversation, which is the same on every replica and every attempt.
    ///
    /// Pass the id to [`SendSignal::conversation`](crate::bot::SendSignal::conversation), so that a
    /// late signal cannot reach a later conversation in the same chat.
    pub fn conversation_id(&self) -> &str {
        first_id(&self.core().id)
    }
}

async fn sleep(core: Arc<Core>, time: Duration) -> Result<(), ConvoError> {
    let scope = core.scope()?;
    let limit = scope.step_timeout();
    let is_pause =
        !core.is_logged() || (time < DURABLE_SLEEP_MIN.min(limit) && scope.slept() < PAUSES_MAX);
    let ending = match core.recall(&Awaited::Sleep, is_pause).await? {
        Some(ending) => ending,
        None if is_pause && !core.is_at_stored_sleep() => {
            if time >= limit {
                return Err(ConvoError::SleepTooLong { asked: time, settle: limit });
            }
            scope.sleep(time).await;
            core.scope()?;
            Ending::Paused(1)
        }
        // The checkpoint waits at a later question, so this sleep has ended before.
        None if core.is_replaying_without_log() => Ending::Paused(1),
        None => {
            // The turn ends during the wait, and must not stay in memory.
            drop(scope);
            let waiting = core.begin_wait(OpenWait::new(Awaited::Sleep), None, Some(time))?;
            std::future::poll_fn(|cx| waiting.poll_elapsed(cx)).await?;
            Ending::Elapsed
        }
    };
    core.record(Awaited::Sleep, || ending);
    Ok(())
}

/// A wait for a signal, which starts when you await it. Created by [`Convo::wait_for`].
#[must_use = "the wait does not start until it is awaited"]
pub struct WaitFor<'c, T> {
    core: Arc<Core>,
    name: String,
    borrow: PhantomData<&'c mut fn() -> T>,
}

/// A wait for a signal with a timeout. Created by [`WaitFor::within`].
#[must_use = "the wait does not start until it is awaited"]
pub struct WaitWithin<'c, T> {
    wait: WaitFor<'c, T>,
    time: Duration,
}

impl<T> fmt::Debug for WaitFor<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WaitFor").field("name", &self.name).finish_non_exhaustive()
    }
}

impl<T> fmt::Debug for WaitWithin<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WaitWithin").field("wait", &self.wait).field("time", &self.time).finish()
    }
}

impl<'c, T> WaitFor<'c, T> {
    /// Sets a timeout. The wait then returns `None` if the signal does not arrive within `time`.
    pub fn within(self, time: Duration) -> WaitWithin<'c, T> {
        WaitWithin { wait: self, time }
    }

    /// Sets a timeout. This is an alias for [`within`](Self::within), named like the corresponding
    /// method on questions.
    pub fn timeout(self, time: Duration) -> WaitWithin<'c, T> {
        self.within(time)
    }
}

async fn receive<T: DeserializeOwned>(
    core: Arc<Core>,
    name: String,
    within: Option<Duration>,
) -> Result<Option<T>, ConvoError> {
    check_wait(&core, &name)?;
    let awaited = Awaited::Signal(name.clone());
    if let Some(ending) = core.recall(&awaited, false).await? {
        let value = match &ending {
            Ending::Signal(signal) => {
                core.calls.signaled(&signal.id);
                T::deserialize(&signal.value).ok().map(Some)
            }
            Ending::Elapsed if within.is_some() => Some(None),
            _ => None,
        };
        if let Some(value) = value {
            core.record(awaited, || ending);
            return Ok(value);
        }
        return core.diverge(Some(Box::new(Outcome { awaited, ending, identity: None }))).await;
    }
    let waiting = core.begin_wait(OpenWait::new(awaited.clone()), None, within)?;
    let received =
        std::future::poll_fn(|cx| match take_signal::<T>(&core, std::slice::from_ref(&name)) {
            Some(found) => Poll::Ready(Ok(Some(found))),
            None => waiting.poll_elapsed(cx).map_ok(|()| None),
        })
        .await?;
    drop(waiting);
    let (value, signal) = received.unzip();
    core.record(awaited, || signal.map_or(Ending::Elapsed, Ending::Signal));
    Ok(value)
}

type Received<'c, T> = Pin<Box<dyn Future<Output = Result<T, ConvoError>> + Send + 'c>>;

impl<'c, T: DeserializeOwned + Send + 'static> IntoFuture for WaitFor<'c, T> {
    type Output = Result<T, ConvoError>;
    type IntoFuture = Received<'c, T>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { core, name, .. } = self;
        Box::pin(async move { receive(core, name, None).await?.ok_or(ConvoError::TimedOut) })
    }
}

impl<'c, T: DeserializeOwned + Send + 'static> IntoFuture for WaitWithin<'c, T> {
    type Output = Result<Option<T>, ConvoError>;
    type IntoFuture = Received<'c, Option<T>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(receive(self.wait.core, self.wait.name, Some(self.time)))
    }
}
