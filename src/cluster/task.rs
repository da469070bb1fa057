//! Starts tasks.
//!
//! tokio compiles its machinery anew for each type of future, and copies a future several times on its way into a
//! task. Boxed, all futures with one output are one type, and the size of a pointer.
//!
//! A future is compiled in the codegen unit that boxes it. These functions are inline and call `Box::pin` directly, so
//! that this is the caller's unit. Otherwise, one very large unit would contain all tasks.

use futures_util::future::{BoxFuture, LocalBoxFuture};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use tokio_util::task::TaskTracker;

/// As [`tokio::spawn`].
#[inline]
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(Box::pin(task) as BoxFuture<'static, T>)
}

/// Runs a future to completion, like [`Runtime::block_on`], which would compile it once for each scheduler.
#[inline]
pub fn block_on<T>(runtime: &Runtime, future: impl Future<Output = T>) -> T {
    runtime.block_on(Box::pin(future) as LocalBoxFuture<'_, T>)
}

/// Tasks whose end their owner waits for.
#[derive(Clone, Debug, Default)]
pub struct Tasks(TaskTracker);

impl Tasks {
    #[inline]
    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.0.spawn(Box::pin(task) as BoxFuture<'static, T>)
    }
}

impl std::ops::Deref for Tasks {
    type Target = TaskTracker;

    fn deref(&self) -> &TaskTracker {
        &self.0
    }
}
