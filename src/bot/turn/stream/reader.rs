//! Collects the text of a stream, and enforces its limits (guarantee AS7).

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use parking_lot::Mutex;

use crate::bot::calls::Call;
use crate::bot::error::{Result, StreamError};
use crate::bot::turn::scope::Scope;
use crate::clock::{BootInstant, ended};
use crate::types::append_text;

const BYTES_MAX: usize = 64 * 1024;
const TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// The items after which the reader yields, so that a stream that is always ready cannot block its thread.
const ITEMS_AT_ONCE: u64 = 256;

/// The author's closure.
pub(super) type Open<'c> =
    Box<dyn FnOnce(Call) -> BoxFuture<'c, Result<BoxStream<'c, Result<String>>>> + Send + 'c>;

/// The time limits that the author has set.
#[derive(Clone, Copy, Default)]
pub(super) struct Limits {
    pub(super) idle: Option<Duration>,
    pub(super) total: Option<Duration>,
}

/// The text so far.
///
/// A new item wakes no task. A future that waits for the text must be polled after [`Text::read`], in the same task.
#[derive(Default)]
pub(super) struct Text {
    text: Mutex<String>,
    progress: Mutex<BootInstant>,
    is_ended: AtomicBool,
}

impl Text {
    pub(super) fn bytes(&self) -> usize {
        self.text.lock().len()
    }

    pub(super) fn copy(&self) -> String {
        self.text.lock().clone()
    }

    pub(super) fn take(&self) -> String {
        std::mem::take(&mut self.text.lock())
    }

    /// Resolves once the text has more than `bytes` bytes.
    pub(super) async fn longer_than(&self, bytes: usize) {
        ended(|| (self.bytes() > bytes).then_some(()), std::future::pending()).await;
    }

    /// Runs `work`, and cancels it if the stream ends first.
    pub(super) async fn unless_ended<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let is_over = || self.is_ended.load(Ordering::Acquire).then_some(None);
        ended(is_over, async { Some(work.await) }).await
    }

    /// Reads the stream to its end, and drops it. Returns `true` if `stopped` resolves first.
    pub(super) async fn read(
        &self,
        (scope, stopped): (&Scope, impl Future<Output = ()>),
        name: &str,
        limits: Limits,
        open: Open<'_>,
        call: Call,
    ) -> Result<bool> {
        *self.progress.lock() = scope.now();
        let is_stopped = tokio::select! {
            biased;
            () = stopped => Ok(true),
            read = self.collect(scope, name, open, call) => read.map(|()| false),
            error = self.timed_out(scope, name, limits) => Err(error.into()),
        };
        self.is_ended.store(true, Ordering::Release);
        is_stopped
    }

    async fn collect(&self, scope: &Scope, name: &str, open: Open<'_>, call: Call) -> Result {
        let mut chunks = open(call).await?;
        for count in 1.. {
            *self.progress.lock() = scope.now();
            if count % ITEMS_AT_ONCE == 0 {
                tokio::task::yield_now().await;
            }
            let error = match chunks.next().await {
                None => break,
                Some(Ok(chunk)) if self.bytes() + chunk.len() <= BYTES_MAX => {
                    append_text(&mut self.text.lock(), &chunk);
                    continue;
                }
                Some(Ok(_)) => {
                    StreamError::TooLong { name: name.into(), partial: self.copy(), max: BYTES_MAX }
                }
                Some(Err(source)) => {
                    StreamError::Failed { name: name.into(), partial: self.copy(), source }
                }
            };
            return Err(error.into());
        }
        Ok(())
    }

    async fn timed_out(&self, scope: &Scope, name: &str, limits: Limits) -> StreamError {
        let idle = limits.idle.unwrap_or_else(|| scope.step_timeout());
        let total = limits.total.unwrap_or_else(|| TIMEOUT.max(scope.step_timeout()));
        let ends_at = scope.now() + total;
        loop {
            let (now, stalls_at) = (scope.now(), *self.progress.lock() + idle);
            if now >= stalls_at {
                return StreamError::Stalled {
                    name: name.into(),
                    partial: self.copy(),
                    limit: idle,
                };
            }
            if now >= ends_at {
                return StreamError::TimedOut {
                    name: name.into(),
                    partial: self.copy(),
                    limit: total,
                };
            }
            scope.services().clock.sleep_until(stalls_at.min(ends_at)).await;
        }
    }
}
