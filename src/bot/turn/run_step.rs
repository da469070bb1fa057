//! Runs a handler or a step until it ends, waits for an answer, or has to be cut.

use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use super::runtime::Runtime;
use super::scope::Scope;
use crate::bot::error::panic_text;
use crate::bot::services::Phase;
use crate::coordinator::Permit;
use crate::coordinator::error::LostReason;
use crate::store::CommitError;

/// What is said in a longer step leaves after this much of it.
const FLUSH_AFTER: Duration = Duration::from_millis(100);

/// How a run went.
pub(crate) enum Driven<T> {
    /// It returned.
    Done(T),
    /// It waits for an answer.
    Waits,
    /// It was cut, or has to be dropped: the turn is lost.
    Aborted(LostReason),
    /// It panicked.
    Panicked(String),
}

impl<T> Driven<T> {
    /// Marks the span of a handler or step that has failed or was canceled.
    pub(crate) fn mark(&self, span: &tracing::Span, is_error: impl Fn(&T) -> bool) {
        match self {
            Self::Done(result) if is_error(result) => crate::trace::fail(span, "failed"),
            Self::Panicked(_) => crate::trace::fail(span, "failed"),
            Self::Aborted(_) => crate::trace::fail(span, "canceled"),
            Self::Done(_) | Self::Waits => {}
        }
    }
}

type Step<'a, T> = Pin<&'a mut (dyn Future<Output = T> + Send)>;
pub(crate) type Flush = Pin<Box<dyn Future<Output = Result<(), LostReason>> + Send>>;

/// Whether something should be committed before the turn's end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wants {
    /// Nothing.
    Nothing,
    /// With the next early commit.
    Soon,
    /// Before the step goes on.
    Now,
}

/// What a run may have to commit before the turn's end.
pub(crate) trait Early: Send + Sync {
    /// Asked wherever the run waits for something.
    fn wants(&self) -> Wants;

    /// Commits it. An error means that the turn is lost.
    fn write(self: Arc<Self>) -> Flush;
}

/// Polls once, panics caught.
pub(crate) fn poll<T>(
    step: &mut Step<'_, T>,
    waits: &dyn Fn() -> bool,
    cx: &mut Context<'_>,
) -> Poll<Driven<T>> {
    // A step that panicked is dropped, so nobody sees what it left half done.
    match std::panic::catch_unwind(AssertUnwindSafe(|| step.as_mut().poll(cx))) {
        Ok(Poll::Ready(value)) => Poll::Ready(Driven::Done(value)),
        Ok(Poll::Pending) if waits() => Poll::Ready(Driven::Waits),
        Ok(Poll::Pending) => Poll::Pending,
        Err(panic) => Poll::Ready(Driven::Panicked(panic_text(&*panic))),
    }
}

/// Lets a step be polled only while the replica has a permit.
struct Gate<'a> {
    scope: &'a Scope,
    permit: Permit,
    is_paused: bool,
}

impl Gate<'_> {
    fn pass<T>(
        &mut self,
        cx: &mut Context<'_>,
        poll: impl FnOnce(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        let is_paused = !self.permit.admits(cx);
        if std::mem::replace(&mut self.is_paused, is_paused) != is_paused {
            self.scope.set_paused(is_paused);
        }
        if is_paused { Poll::Pending } else { self.permit.measure(|| poll(cx)) }
    }
}

/// See the module. The caller drops the future after anything but `Waits`.
pub(crate) async fn drive<T>(
    runtime: &Arc<Runtime>,
    scope: &Arc<Scope>,
    mut step: Step<'_, T>,
    waits: impl Fn() -> bool + Send + Sync,
    early: Arc<dyn Early>,
) -> Driven<T> {
    scope.step_started();
    let watched = runtime.watch.over(scope);
    if let Err(reason) = scope.check() {
        return Driven::Aborted(reason);
    }
    // Most are done at the first poll; only the others need timers.
    let mut gate = Gate { scope, permit: scope.turn().permit(), is_paused: false };
    let first =
        std::future::poll_fn(|cx| Poll::Ready(gate.pass(cx, |cx| poll(&mut step, &waits, cx))))
            .await;
    if let Poll::Ready(driven) = first {
        return driven;
    }
    let lost = scope.turn().lost();
    let cutting = runtime.reached(Phase::Cutting);
    tokio::pin!(lost, cutting);
    let mut flush: Option<Flush> = None;
    let mut flush_at = runtime.clock.now() + FLUSH_AFTER;
    // What must be committed before the step goes on holds it; what may follow does not.
    let mut holding = false;
    let driven = loop {
        let now = early.wants() == Wants::Now;
        if now && flush.is_none() {
            (flush, holding) = (Some(early.clone().write()), true);
        }
        let times_out_at = scope.step_started_at() + scope.step_timeout();
        tokio::select! {
            biased;
            reason = &mut lost => break Driven::Aborted(reason),
            () = &mut cutting => break Driven::Aborted(LostReason::SteppedDown),
            driven = std::future::poll_fn(|cx| {
                gate.pass(cx, |cx| poll_once(&mut step, &waits, &early, cx))
            }),
                if !holding && !now =>
            {
                match driven {
                    Some(driven) => break driven,
                    None => continue,
                }
            }
            flushed = flushing(&mut flush) => {
                (flush, holding) = (None, false);
                if let Err(reason) = flushed {
                    break Driven::Aborted(reason);
                }
            }
            () = runtime.clock.sleep_until(times_out_at.min(flush_at)) => {
                let now = runtime.clock.now();
                if now >= scope.step_started_at() + scope.step_timeout() || scope.is_aborted() {
                    scope.note_timeout();
                    break Driven::Aborted(LostReason::Settled);
                }
                if now >= flush_at {
                    flush_at = now + FLUSH_AFTER;
                    if flush.is_none() && early.wants() != Wants::Nothing {
                        flush = Some(early.clone().write());
                    }
                }
            }
        }
    };
    // The step is done, or is dropped: what is still to be committed does not block a thread.
    drop(watched);
    match (&driven, flush) {
        (Driven::Aborted(_), _) | (_, None) => driven,
        // What an early commit is about to write comes before what the last one will.
        (_, Some(flush)) => match flush.await {
            Ok(()) => driven,
            Err(reason) => Driven::Aborted(reason),
        },
    }
}

/// Polls once more; `None` where the step now waits for something and must not go on before an
/// early commit.
fn poll_once<T>(
    step: &mut Step<'_, T>,
    waits: &dyn Fn() -> bool,
    early: &Arc<dyn Early>,
    cx: &mut Context<'_>,
) -> Poll<Option<Driven<T>>> {
    match poll(step, waits, cx) {
        Poll::Ready(driven) => Poll::Ready(Some(driven)),
        Poll::Pending if early.wants() == Wants::Now => Poll::Ready(None),
        Poll::Pending => Poll::Pending,
    }
}

async fn flushing(flush: &mut Option<Flush>) -> Result<(), LostReason> {
    match flush {
        Some(flush) => flush.await,
        None => std::future::pending().await,
    }
}

/// A handler: only what it said.
impl Early for Scope {
    fn wants(&self) -> Wants {
        // What a conversation said before goes out after the write that ends it.
        if self.has_said() && !self.is_holding() { Wants::Soon } else { Wants::Nothing }
    }

    fn write(self: Arc<Self>) -> Flush {
        Box::pin(async move { self.flush().await })
    }
}

impl Scope {
    /// Commits what was said so far. What was certainly or possibly not written is put back: an id
    /// the outbox knows is passed over.
    async fn flush(self: Arc<Self>) -> Result<(), LostReason> {
        let said = self.take_said();
        match self.commit_said(Vec::new(), &said).await {
            Ok(_) => Ok(()),
            Err(CommitError::Fenced { .. } | CommitError::Superseded { .. }) => {
                Err(self.check().err().unwrap_or(LostReason::Superseded))
            }
            Err(error) => {
                tracing::warn!(
                    chat = %self.shown(), %error,
                    "failed to store the replies of a running handler or step; they stay queued \
                     for the next commit"
                );
                self.put_back(said);
                Ok(())
            }
        }
    }
}
