//! Handlers: the code that answers a message.

use std::pin::Pin;

use super::context::Ctx;
use super::error::Result;

/// The trait bound for message handlers.
///
/// It is implemented for async functions and closures that take `&mut Ctx` and return a `Send`
/// future, so you do not need to implement it. See [`Script`](super::conversation::script::Script)
/// for why this trait exists.
pub trait Handler<'a>: Send + Sync + 'static {
    /// The future that the handler returns.
    type Fut: Future<Output = Result> + Send + 'a;

    /// Handles one message.
    fn run(self, ctx: &'a mut Ctx) -> Self::Fut;
}

impl<'a, F, Fut> Handler<'a> for F
where
    F: FnOnce(&'a mut Ctx) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result> + Send + 'a,
{
    type Fut = Fut;

    fn run(self, ctx: &'a mut Ctx) -> Fut {
        self(ctx)
    }
}

/// A handler whose type is forgotten.
pub(crate) trait AnyHandler: Send + Sync {
    fn call<'a>(&self, ctx: &'a mut Ctx) -> Pin<Box<dyn Future<Output = Result> + Send + 'a>>;
}

/// Clones the closure for each message, so that it may own what it captured.
pub(crate) struct Cloned<F>(pub(crate) F);

impl<F> AnyHandler for Cloned<F>
where
    F: Clone + for<'a> Handler<'a>,
{
    fn call<'a>(&self, ctx: &'a mut Ctx) -> Pin<Box<dyn Future<Output = Result> + Send + 'a>> {
        Box::pin(self.0.clone().run(ctx))
    }
}
