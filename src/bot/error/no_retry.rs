//! The error with which a handler or step declines a retry.

use std::error::Error;

use super::{BoxError, SOURCES_MAX, StreamError};

/// An error that turns the message into a dead letter at once, because a retry cannot succeed.
///
/// Return it from a handler or step, for example after an HTTP 400 response. Botmesh also detects
/// this error if it is the [`source`](std::error::Error::source) of your own error type. It takes
/// precedence over [`retry_if`](crate::BotBuilder::retry_if), and has no effect on a job.
///
/// ```
/// use botmesh::bot::{NoRetry, Result};
///
/// fn check(status: u16) -> Result {
///     match status {
///         400 => Err(NoRetry::new("the prompt is too long").into()),
///         _ => Ok(()),
///     }
/// }
/// ```
#[doc(alias("permanent", "terminal", "non_retryable"))]
#[derive(Debug, thiserror::Error)]
#[error("{source}")]
pub struct NoRetry {
    source: BoxError,
}

impl NoRetry {
    /// Creates an error from its cause, which can be an error or a string.
    pub fn new(cause: impl Into<BoxError>) -> Self {
        Self { source: cause.into() }
    }

    /// Returns `true` if the error of a handler or step, or one of its sources, is never retried.
    pub(super) fn is_requested_by(error: &(dyn Error + 'static)) -> bool {
        std::iter::successors(Some(error), |&error| error.source()).take(SOURCES_MAX).any(|error| {
            error.is::<Self>()
                || matches!(
                    error.downcast_ref(),
                    Some(StreamError::TooLong { .. } | StreamError::TimedOut { .. })
                )
        })
    }
}
