//! The errors with which a handler or step reports the failure of a service that it depends on.

use std::error::Error;

use super::{BoxError, NoRetry, SOURCES_MAX};

/// An error that makes the message wait until a service is available again, without using an attempt.
///
/// Return it from a hook, a handler or a step of a persistent flow, for example after a refused
/// connection. Botmesh discards the attempt and handles the message again later, for as long as
/// necessary. The chat's later messages wait behind it. Botmesh also detects this error if it is the
/// [`source`](Error::source) of your own error type.
///
/// Without durability, and in a job, it is an ordinary failure.
///
/// ```
/// use botmesh::bot::{Result, ServiceDown};
///
/// fn check(status: u16) -> Result {
///     match status {
///         503 => Err(ServiceDown::new("shop", "it responded with status 503").into()),
///         _ => Ok(()),
///     }
/// }
/// ```
#[doc(alias("outage", "unavailable", "circuit_breaker", "503"))]
#[derive(Debug, thiserror::Error)]
#[error("the service {service:?} is unavailable: {source}")]
pub struct ServiceDown {
    service: &'static str,
    source: BoxError,
}

impl ServiceDown {
    /// Creates an error from the service's name and the cause, which can be an error or a string.
    ///
    /// Messages that wait for the same name take turns at testing the service, and all continue when
    /// one of them succeeds.
    pub fn new(service: &'static str, cause: impl Into<BoxError>) -> Self {
        Self { service, source: cause.into() }
    }
}

/// An error that reports that a service crashed while it was working on the message.
///
/// Return it if a connection breaks after the request was delivered. Any of the messages in flight
/// may have caused the crash, so it uses no attempt. Instead, fewer of these messages are retried at
/// once after each crash, and finally one at a time in the whole cluster. A message becomes a dead
/// letter at its fifth crash, and only if it was retried alone. Botmesh also detects this error if
/// it is the [`source`](Error::source) of your own error type.
///
/// Without durability, and in a job, it is an ordinary failure.
#[doc(alias("poison", "interruption"))]
#[derive(Debug, thiserror::Error)]
#[error("{source}")]
pub struct ServiceCrashed {
    source: BoxError,
}

impl ServiceCrashed {
    /// Creates an error from its cause, which can be an error or a string.
    pub fn new(cause: impl Into<BoxError>) -> Self {
        Self { source: cause.into() }
    }
}

/// The failure of a service, as a handler or step has reported it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServiceFailure {
    Down(&'static str),
    Crashed,
}

impl ServiceFailure {
    /// Returns the failure that the error or one of its sources reports. [`NoRetry`] takes precedence.
    pub(crate) fn of(error: &(dyn Error + 'static)) -> Option<Self> {
        let sources = std::iter::successors(Some(error), |&error| error.source());
        let found = sources.take(SOURCES_MAX).find_map(|error| match error.downcast_ref() {
            Some(ServiceDown { service, .. }) => Some(Self::Down(service)),
            None => error.is::<ServiceCrashed>().then_some(Self::Crashed),
        });
        found.filter(|_| !NoRetry::is_requested_by(error))
    }
}
