//! Hooks: what a bot does with every message before anything else sees it.

use std::pin::Pin;

use super::context::Ctx;
use super::error::Result;

/// The result of a hook. Return [`Pass::Continue`] or [`Pass::Stop`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pass {
    /// Continues processing the message. Prefer the equivalent [`Pass::Continue`].
    On,
    /// Stops processing the message. A conversation that is waiting for an answer keeps waiting.
    Stop,
}

impl Pass {
    /// Passes the message to the next hook, or to the conversation or handler after the last hook.
    #[allow(non_upper_case_globals, reason = "the constant is used like an enum variant")]
    pub const Continue: Self = Self::On;
}

/// The trait bound for hooks passed to
/// [`BotBuilder::before_message`](crate::BotBuilder::before_message).
///
/// It is implemented for async functions and closures that take `&mut Ctx`, so you do not need to
/// implement it. See [`Script`](super::conversation::script::Script) for why this trait exists.
pub trait Hook<'a>: Send + Sync + 'static {
    /// The future that the hook returns.
    type Fut: Future<Output = Result<Pass>> + Send + 'a;

    /// Runs the hook on one message.
    fn run(self, ctx: &'a mut Ctx) -> Self::Fut;
}

impl<'a, F, Fut> Hook<'a> for F
where
    F: FnOnce(&'a mut Ctx) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<Pass>> + Send + 'a,
{
    type Fut = Fut;

    fn run(self, ctx: &'a mut Ctx) -> Fut {
        self(ctx)
    }
}

pub(crate) type Passing<'a> = Pin<Box<dyn Future<Output = Result<Pass>> + Send + 'a>>;

/// A hook whose type is forgotten.
pub(crate) trait AnyHook: Send + Sync {
    fn call<'a>(&self, ctx: &'a mut Ctx) -> Passing<'a>;
}

/// Clones the closure for each message, so that it may own what it captured.
pub(crate) struct ClonedHook<F>(pub(crate) F);

impl<F: Clone + for<'a> Hook<'a>> AnyHook for ClonedHook<F> {
    fn call<'a>(&self, ctx: &'a mut Ctx) -> Passing<'a> {
        Box::pin(self.0.clone().run(ctx))
    }
}
