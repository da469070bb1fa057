//! The builder of a recorded call.

use std::error::Error;
use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::error::CallError;
use super::failure::{ErrorType, type_name};
use super::run::{Perform, Request, Run};
use crate::bot::error::{BoxError, Result};
use crate::store::row_kinds::digest;

const NAME_BYTES_MAX: usize = 128;
const RESULT_BYTES_MAX: usize = 64 * 1024;

/// The argument of a [recorded call](Once)'s closure.
#[derive(Clone, Debug)]
pub struct Call {
    pub(crate) key: String,
}

impl Call {
    /// Returns the call's idempotency key, which has 32 hexadecimal digits.
    ///
    /// The key is the same whenever this call is repeated, and differs from the key of every other
    /// call in any cluster. Pass the key to the external service.
    #[doc(alias = "idempotency_key")]
    pub fn key(&self) -> &str {
        &self.key
    }
}

/// A call whose result is recorded. Created by [`Ctx::once`](crate::Ctx::once),
/// [`Convo::once`](crate::Convo::once) and [`Tick::once`](crate::bot::Tick::once).
///
/// Awaiting the call runs the closure and commits the result. If the handler, step or job runs
/// again, on any replica, the call returns that result without running the closure. If the closure
/// fails or is interrupted, it runs again with the same [key](Call::key).
///
/// ```no_run
/// # async fn charge(cents: u32, key: &str) -> botmesh::Result<String> { Ok(format!("{cents}{key}")) }
/// # async fn pay(ctx: &mut botmesh::Ctx) -> botmesh::Result {
/// let total = 2_000;
/// let receipt = ctx.once("charge", async |call| charge(total, call.key()).await).about(&total).await?;
/// ctx.reply(format!("Paid. Your receipt is {receipt}.")).await?;
/// # Ok(()) }
/// ```
///
/// Calls are identified by their name and by the number of earlier calls with that name. A failed
/// call is not counted. The next call with the same name and [input](Once::about) is treated as its
/// retry, and has the same key.
///
/// # Errors
///
/// Returns the closure's error unchanged, or a [`CallError`] if the call cannot be recorded or
/// does not match its record.
#[must_use = "a call is not made until it is awaited"]
#[doc(alias("activity", "side_effect", "idempotent"))]
pub struct Once<'c, T> {
    run: Result<Run>,
    request: Request<'c>,
    result: PhantomData<fn() -> T>,
}

impl<T> fmt::Debug for Once<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Once").field("name", &self.request.name).finish_non_exhaustive()
    }
}

impl<'c, T: Serialize + DeserializeOwned + 'c> Once<'c, T> {
    /// Boxes the closure at once. Stable Rust cannot require that the future of an `AsyncFnOnce` is `Send`, but an
    /// async closure is also an `FnOnce`.
    pub(crate) fn new<F, Fut, E>(run: Result<Run>, name: String, call: F) -> Self
    where
        F: FnOnce(Call) -> Fut + Send + 'c,
        Fut: Future<Output = Result<T, E>> + Send + 'c,
        E: Into<BoxError>,
    {
        let run = check_name(&name).and(run);
        let own_name = name.clone();
        let perform: Perform<'c> = Box::new(move |key| {
            let called = call(Call { key });
            Box::pin(async move {
                let result: T = called.await.map_err(Into::<BoxError>::into)?;
                Ok((encode(own_name, &result)?, Vec::new()))
            })
        });
        let request = Request::new(name, type_name::<T>(), perform);
        Self { run, request, result: PhantomData }
    }

    /// Records a digest of the call's input. If the code runs again with a different input, the
    /// call fails with [`CallError::InputChanged`] instead of returning a result for the wrong
    /// input. A persistent conversation is held instead.
    ///
    /// The input must serialize to the same JSON on every run, so do not pass a `HashSet`.
    pub fn about<I: Serialize + ?Sized>(mut self, input: &I) -> Self {
        match input_digest(&self.request.name, input) {
            Ok(about) => self.request.about = Some(about),
            Err(error) => self.run = Err(error),
        }
        self
    }

    /// Declares an error type that the step handles, so that a replay returns the same error.
    ///
    /// A replay returns any other error as [`CallError::FailedBefore`]. The error must serialize to
    /// at most 4 KiB of JSON.
    pub fn error<E>(mut self) -> Self
    where
        E: Error + Serialize + DeserializeOwned + Send + Sync + 'static,
    {
        self.request.errors.push(ErrorType::declared::<E, false>());
        self
    }

    /// Declares an error type which proves that the call had no effect, such as a declined card.
    ///
    /// Such an error is recorded like a result, and the next call with this name gets a new key.
    pub fn definite_error<E>(mut self) -> Self
    where
        E: Error + Serialize + DeserializeOwned + Send + Sync + 'static,
    {
        self.request.errors.insert(0, ErrorType::declared::<E, true>());
        self
    }

    /// Marks the call as running in the task `lane` of another process, which sends one operation at a time.
    pub(crate) fn remote(
        mut self,
        lane: Option<String>,
        siblings: Vec<String>,
        knows_failures: bool,
    ) -> Self {
        self.request.siblings = siblings;
        self.request.knows_failures = knows_failures;
        (self.request.lane, self.request.awaits_others) = (lane, false);
        self.request.errors.push(ErrorType::REMOTE);
        self
    }

    /// Returns `true` if the call should let concurrent calls claim their records first.
    pub(crate) fn is_contested(&self) -> bool {
        self.run.as_ref().is_ok_and(|run| run.is_contested(&self.request))
    }

    /// Ensures that the closure runs at most once. Use this if the service has no idempotency keys.
    ///
    /// The call then returns `None` if an earlier run started the closure but recorded no result,
    /// because it crashed or the closure failed. This option adds a second commit, which is made
    /// before the closure runs.
    pub fn at_most_once(mut self) -> AtMostOnce<'c, T> {
        self.request.at_most_once = true;
        AtMostOnce(self)
    }

    async fn finish(self) -> Result<Option<T>> {
        let Self { run, request, .. } = self;
        let (name, expected) = (request.name.clone(), request.result_type.clone());
        let run = run?;
        let Some(result) = run.call(request).await? else { return Ok(None) };
        let why = match serde_json::from_str(&result) {
            Ok(result) => return Ok(Some(result)),
            Err(error) => error.to_string(),
        };
        Err(run.reject(CallError::ResultChanged { name, expected, why }).await)
    }
}

/// A recorded call that is never repeated. Created by [`Once::at_most_once`].
#[must_use = "a call is not made until it is awaited"]
pub struct AtMostOnce<'c, T>(Once<'c, T>);

impl<T> fmt::Debug for AtMostOnce<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("AtMostOnce").field(&self.0).finish()
    }
}

impl<'c, T: Serialize + DeserializeOwned + 'c> AtMostOnce<'c, T> {
    /// Records a digest of the call's input. See [`Once::about`].
    pub fn about<I: Serialize + ?Sized>(self, input: &I) -> Self {
        Self(self.0.about(input))
    }
}

impl<'c, T: Serialize + DeserializeOwned + 'c> IntoFuture for Once<'c, T> {
    type Output = Result<T>;
    type IntoFuture = Pin<Box<dyn Future<Output = Result<T>> + Send + 'c>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            Ok(self.finish().await?.expect("only an at-most-once call can be in doubt"))
        })
    }
}

impl<'c, T: Serialize + DeserializeOwned + 'c> IntoFuture for AtMostOnce<'c, T> {
    type Output = Result<Option<T>>;
    type IntoFuture = Pin<Box<dyn Future<Output = Result<Option<T>>> + Send + 'c>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.0.finish())
    }
}

pub(crate) fn check_name(name: &str) -> Result {
    match name.len() {
        1..=NAME_BYTES_MAX => Ok(()),
        _ => Err(CallError::InvalidName { name: name.to_owned(), max: NAME_BYTES_MAX }.into()),
    }
}

/// Returns the digest of the input of the call `name`.
pub(crate) fn input_digest<I: Serialize + ?Sized>(name: &str, input: &I) -> Result<String> {
    let invalid = |why: String| CallError::InvalidInput { name: name.to_owned(), why };
    let mut input = serde_json::to_value(input).map_err(|error| invalid(error.to_string()))?;
    input.sort_all_objects();
    Ok(digest(&input.to_string()))
}

/// Returns a result as JSON. It must also decode, or every later run would fail.
pub(crate) fn encode<T: Serialize + DeserializeOwned>(
    name: String,
    result: &T,
) -> Result<String, CallError> {
    let json = serde_json::to_string(result);
    match json.and_then(|json| serde_json::from_str::<T>(&json).map(drop).map(|()| json)) {
        Ok(json) if json.len() <= RESULT_BYTES_MAX => Ok(json),
        Ok(json) => Err(CallError::TooLarge { name, bytes: json.len(), max: RESULT_BYTES_MAX }),
        Err(error) => Err(CallError::InvalidResult { name, why: error.to_string() }),
    }
}
