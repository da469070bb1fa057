//! The code of a conversation, as bounds that async functions and closures meet.

use super::convo::Convo;
use super::steps::Next;
use crate::bot::error::Result;

/// The trait bound for the function passed to [`Flow::new`](crate::Flow::new).
///
/// It is implemented for async functions and closures that take a step and a [`Convo`], so you do
/// not need to implement it. The closure is cloned for each run, so it can own the values that it
/// captures.
///
/// This trait requires the returned future to be `Send`, which stable Rust cannot express for an
/// async closure. The accompanying `AsyncFnOnce` bound drives type inference.
pub trait Script<'a, S: 'a, K>: Send + Sync + 'static {
    /// The future that the function returns.
    type Fut: Future<Output = Result<Next<K>>> + Send + 'a;

    /// Runs one step.
    fn run(self, at: K, c: &'a mut Convo<S>) -> Self::Fut;
}

impl<'a, S: 'a, K, F, Fut> Script<'a, S, K> for F
where
    F: FnOnce(K, &'a mut Convo<S>) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<Next<K>>> + Send + 'a,
{
    type Fut = Fut;

    fn run(self, at: K, c: &'a mut Convo<S>) -> Fut {
        self(at, c)
    }
}

/// The trait bound for a conversation written as a single function. See [`Script`] for why this
/// trait exists.
pub trait Dialogue<'a, S: 'a>: Send + Sync + 'static {
    /// The future that the function returns.
    type Fut: Future<Output = Result> + Send + 'a;

    /// Runs the conversation.
    fn run(self, c: &'a mut Convo<S>) -> Self::Fut;
}

impl<'a, S: 'a, F, Fut> Dialogue<'a, S> for F
where
    F: FnOnce(&'a mut Convo<S>) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result> + Send + 'a,
{
    type Fut = Fut;

    fn run(self, c: &'a mut Convo<S>) -> Fut {
        self(c)
    }
}
