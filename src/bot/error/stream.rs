//! The errors of streamed answers.

use std::time::Duration;

use super::BoxError;

/// The reason that a [streamed answer](crate::bot::Streaming) did not finish. Nothing was recorded,
/// and no final reply was sent.
///
/// Use `downcast_ref::<StreamError>()` to find this type. In every variant, `name` is the name of
/// the stream, and `partial` is the text that had arrived.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the error messages describe the fields")]
pub enum StreamError {
    /// The stream yielded an error.
    #[error("stream {name:?} failed after {} bytes: {source}", partial.len())]
    Failed { name: String, partial: String, source: BoxError },
    /// The stream made no progress within its idle timeout.
    #[error(
        "stream {name:?} made no progress for {limit:?}; if the model needs longer, raise the \
         limit with `idle_timeout`"
    )]
    Stalled { name: String, partial: String, limit: Duration },
    /// The stream did not end within its overall time limit. The message is not retried.
    #[error(
        "stream {name:?} did not end within {limit:?}; limit the model's output, or raise the \
         limit with `timeout`"
    )]
    TimedOut { name: String, partial: String, limit: Duration },
    /// The text is too long. The message is not retried.
    #[error("stream {name:?} exceeds the limit of {max} bytes; limit the model's output")]
    TooLong { name: String, partial: String, max: usize },
    /// The stream ended without any visible text.
    #[error(
        "stream {name:?} ended without any visible text; if the model can respond with only a \
         tool call, use `with_data`"
    )]
    Empty { name: String },
}
