//! The error with which a handler, step or job delays its retry.

use std::error::Error;
use std::fmt;
use std::time::Duration;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::fmt::rfc2822::DateTimeParser;
use jiff::tz::TimeZone;

use super::{BoxError, RuntimeError, SOURCES_MAX};

/// The bytes of a header that are read. A valid value is much shorter.
const HEADER_BYTES_MAX: usize = 64;

/// An error that delays the retry of a handler, step or job, for example after an HTTP 429 response.
///
/// The failure counts as an attempt. The next attempt starts after the delay or after the usual
/// backoff, whichever is longer, even if it runs on another replica. Botmesh also detects this
/// error if it is the [`source`](Error::source) of your own error type.
///
/// ```
/// use botmesh::bot::{Result, RetryAfter};
///
/// fn check(status: u16, retry_after: &str) -> Result {
///     match status {
///         429 => Err(RetryAfter::from_header(retry_after).because("the model is busy").into()),
///         _ => Ok(()),
///     }
/// }
/// ```
#[doc(alias("backoff", "rate_limit", "429"))]
#[derive(Debug)]
pub struct RetryAfter {
    when: When,
    cause: Option<BoxError>,
}

#[derive(Debug)]
enum When {
    After(Duration),
    At(Timestamp),
    /// The text of an invalid header.
    Invalid(String),
}

impl RetryAfter {
    /// The longest delay: one hour. Longer delays are shortened, because the chat's later messages
    /// wait for the retry.
    pub const MAX: Duration = Duration::from_secs(3_600);

    /// Creates an error that delays the retry by `delay`, up to [`RetryAfter::MAX`].
    pub fn new(delay: Duration) -> Self {
        Self { when: When::After(delay), cause: None }
    }

    /// Creates an error from the value of a `Retry-After` header, given as a string or as a
    /// `HeaderValue`.
    ///
    /// Accepts seconds (`120` or `1.5`), an HTTP date (`Wed, 21 Oct 2026 07:28:00 GMT`) and an
    /// RFC 3339 timestamp. With any other value, the usual backoff applies, and the error's message
    /// includes the value.
    pub fn from_header(value: impl AsRef<[u8]>) -> Self {
        let value = value.as_ref().trim_ascii();
        let text = String::from_utf8_lossy(&value[..value.len().min(HEADER_BYTES_MAX)]);
        let when = seconds(&text).map(When::After).or_else(|| date(&text).map(When::At));
        Self { when: when.unwrap_or_else(|| When::Invalid(text.into_owned())), cause: None }
    }

    /// Sets the cause, which can be an error or a string. The log shows it with the delay.
    #[must_use]
    pub fn because(mut self, cause: impl Into<BoxError>) -> Self {
        self.cause = Some(cause.into());
        self
    }

    /// Returns the delay that the failed handler, step or job requested, if it is not zero.
    pub(crate) fn requested_by(error: &RuntimeError, wall_ms: u64) -> Option<Duration> {
        let found = sources(error).find_map(|error| error.downcast_ref::<Self>())?;
        Some(found.delay(wall_ms)).filter(|delay| !delay.is_zero())
    }

    fn delay(&self, wall_ms: u64) -> Duration {
        let delay = match &self.when {
            When::After(delay) => *delay,
            When::At(time) => {
                let at_ms = u64::try_from(time.as_millisecond()).unwrap_or(0);
                Duration::from_millis(at_ms.saturating_sub(wall_ms))
            }
            When::Invalid(_) => Duration::ZERO,
        };
        delay.min(Self::MAX)
    }
}

/// Returns the error of a failed handler, step or job, followed by its sources.
fn sources(error: &RuntimeError) -> impl Iterator<Item = &(dyn Error + 'static)> {
    let first: Option<&(dyn Error + 'static)> = match error {
        RuntimeError::Handler { source, .. }
        | RuntimeError::Step { source, .. }
        | RuntimeError::Job { source, .. } => Some(&**source),
        _ => None,
    };
    std::iter::successors(first, |&error| error.source()).take(SOURCES_MAX)
}

fn seconds(text: &str) -> Option<Duration> {
    if !text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        return None;
    }
    Some(Duration::try_from_secs_f64(text.parse().ok()?).unwrap_or(Duration::MAX))
}

fn date(text: &str) -> Option<Timestamp> {
    // RFC 9110 requires a recipient to accept these two obsolete formats as well.
    let obsolete = || {
        let formats = ["%A, %d-%b-%y %H:%M:%S GMT", "%a %b %e %H:%M:%S %Y"];
        let time = formats.iter().find_map(|format| DateTime::strptime(format, text).ok())?;
        TimeZone::UTC.to_timestamp(time).ok()
    };
    let current = DateTimeParser::new().relaxed_weekday(true).parse_timestamp(text).ok();
    current.or_else(|| text.parse().ok()).or_else(obsolete)
}

impl fmt::Display for RetryAfter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(cause) = &self.cause {
            write!(f, "{cause}; ")?;
        }
        let max = Self::MAX;
        match &self.when {
            When::After(delay) if *delay > max => {
                write!(f, "retry after {max:?}, which is the limit ({delay:?} was requested)")
            }
            When::After(delay) => write!(f, "retry after {delay:?}"),
            When::At(time) => write!(f, "retry at {time}, or after at most {max:?}"),
            When::Invalid(text) => write!(
                f,
                "ignoring the invalid Retry-After value {text:?}: expected seconds or an HTTP date"
            ),
        }
    }
}

impl Error for RetryAfter {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.cause.as_deref().map(|cause| cause as &(dyn Error + 'static))
    }
}
