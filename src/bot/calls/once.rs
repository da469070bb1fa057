//! The builder of a recorded call.

use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::error::CallError;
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
        let result_type = without_paths(std::any::type_name::<T>());
        let request = Request {
            name,
            about: None,
            result_type,
            at_most_once: false,
            is_stream: false,
            perform,
        };
        Self { run, request, result: PhantomData }
    }

    /// Records a digest of the call's input. If the code runs again with a different input, the
    /// call fails with [`CallError::InputChanged`] instead of returning a result for the wrong
    /// input.
    ///
    /// The input must serialize to the same JSON on every run, so do not pass a `HashSet`.
    pub fn about<I: Serialize + ?Sized>(mut self, input: &I) -> Self {
        match input_digest(&self.request.name, input) {
            Ok(about) => self.request.about = Some(about),
            Err(error) => self.run = Err(error),
        }
        self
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
        let changed = |why: String| CallError::ResultChanged { name, expected, why };
        Ok(Some(serde_json::from_str(&result).map_err(|error| changed(error.to_string()))?))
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

/// Removes the module paths from a type's name, because they change with refactorings and compiler versions.
fn without_paths(type_name: &str) -> String {
    let mut short = String::new();
    for part in type_name.split("::") {
        let path = short.trim_end_matches(|c: char| c.is_alphanumeric() || "_{}".contains(c));
        short.truncate(path.len());
        short.push_str(part);
    }
    short
}
