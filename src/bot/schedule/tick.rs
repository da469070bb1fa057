//! What a job's handler is lent, and how handlers are called.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::calls::JobCalls;
use crate::bot::calls::{Call, Once};
use crate::bot::error::{BoxError, Result};
use crate::bot::handle::{BotHandle, PostError};
use crate::bot::handler::Cloned;
use crate::content::Content;
use crate::coordinator::error::LostReason;
use crate::types::{ChatKey, Fence, Incarnation};

/// The context of one run of a job.
///
/// A `Tick` is only borrowed and cannot be cloned, so a canceled run cannot use it to post more
/// messages.
pub struct Tick {
    pub(crate) handle: BotHandle,
    pub(crate) id: Option<String>,
    pub(crate) due_ms: u64,
    pub(crate) attempt: u32,
    pub(crate) claim: Option<(Incarnation, Fence)>,
    pub(crate) posts: u32,
    pub(crate) calls: Arc<JobCalls>,
}

impl fmt::Debug for Tick {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tick")
            .field("id", &self.id)
            .field("due_ms", &self.due_ms)
            .field("attempt", &self.attempt)
            .finish_non_exhaustive()
    }
}

impl Tick {
    /// Returns the job's id, if it has one.
    pub fn id(&self) -> Option<&str> {
        self.id.as_deref()
    }

    /// Returns the time for which this occurrence was scheduled.
    pub fn due(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_millis(self.due_ms)
    }

    /// Returns the scheduled time in milliseconds since the Unix epoch.
    ///
    /// The value stays the same across retries.
    pub fn due_ms(&self) -> u64 {
        self.due_ms
    }

    /// Returns the attempt number of this occurrence, starting at 1.
    pub fn attempt(&self) -> u32 {
        self.attempt
    }

    /// Returns the fencing token of a durable job, which increases with every claim. Pass it to
    /// external systems that can reject writes with an older token.
    #[doc(alias = "fencing_token")]
    pub fn fence(&self) -> Option<Fence> {
        self.claim.map(|(_, fence)| fence)
    }

    /// Returns an error if this replica has lost its claim on the occurrence. Call it during
    /// long-running work.
    ///
    /// If the replica is paused because it cannot confirm that no other replica has taken over, the method blocks until
    /// that is known. On a single-threaded runtime, it returns an error instead.
    pub fn check(&self) -> Result<(), LostReason> {
        let Some((claimer, _)) = self.claim else { return Ok(()) };
        let services = &self.handle.services;
        let is_lost = || services.scheduler.incarnation() != Some(claimer);
        let is_held = services.job_permit(Some(claimer)).confirm(is_lost) && !is_lost();
        if is_held { Ok(()) } else { Err(LostReason::Expired) }
    }

    /// Sends a message to a chat, like [`BotHandle::post`].
    ///
    /// In a durable job, posts are deduplicated by their order within the occurrence, so a retry
    /// does not repeat them.
    pub async fn post(
        &mut self,
        chat: &ChatKey,
        content: impl Into<Content>,
    ) -> Result<(), PostError> {
        let id = match &self.id {
            Some(id) => format!("job-{id}-{}-{}", self.due_ms, self.posts),
            None => format!("job-{}", crate::env::uuid()),
        };
        self.posts += 1;
        self.handle.post_as(id, chat, content.into()).await
    }

    /// Makes an external call and records its result, so that no other attempt at this occurrence
    /// repeats the call. See [`Once`].
    ///
    /// A job without an id is never retried, so its calls are not recorded.
    pub fn once<'c, T, E, F, Fut>(&'c self, name: impl Into<String>, call: F) -> Once<'c, T>
    where
        T: Serialize + DeserializeOwned + 'c,
        E: Into<BoxError>,
        F: FnOnce(Call) -> Fut + Send + 'c,
        Fut: Future<Output = Result<T, E>> + Send + 'c,
    {
        Once::new(Ok(self.calls.run()), name.into(), call)
    }

    /// Returns a handle to the bot. Clone the handle if you need it after this run.
    pub fn handle(&self) -> &BotHandle {
        &self.handle
    }
}

/// The trait bound for job handlers.
///
/// It is implemented for async functions and closures that take `&mut Tick` and return a `Send`
/// future, so you do not need to implement it.
pub trait JobHandler<'a>: Send + Sync + 'static {
    /// The future that the handler returns.
    type Fut: Future<Output = Result> + Send + 'a;

    /// Runs one occurrence.
    fn run(self, tick: &'a mut Tick) -> Self::Fut;
}

impl<'a, F, Fut> JobHandler<'a> for F
where
    F: FnOnce(&'a mut Tick) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result> + Send + 'a,
{
    type Fut = Fut;

    fn run(self, tick: &'a mut Tick) -> Fut {
        self(tick)
    }
}

/// A handler whose type is forgotten.
pub(crate) trait AnyJobHandler: Send + Sync {
    fn call<'a>(&self, tick: &'a mut Tick) -> Pin<Box<dyn Future<Output = Result> + Send + 'a>>;
}

impl<F> AnyJobHandler for Cloned<F>
where
    F: Clone + for<'a> JobHandler<'a>,
{
    fn call<'a>(&self, tick: &'a mut Tick) -> Pin<Box<dyn Future<Output = Result> + Send + 'a>> {
        Box::pin(self.0.clone().run(tick))
    }
}
