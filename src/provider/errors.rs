//! The errors of sending replies, downloading files and delivering incoming messages.

use std::time::Duration;

/// An error returned when a reply was not sent, or may not have been. The variant determines
/// whether the bot retries.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    /// The platform's rate limit was reached. The bot retries after the delay and preserves the
    /// order of replies.
    #[error("rate limited; retry in {retry_after:?}")]
    RateLimited {
        /// How long to wait before retrying.
        retry_after: Duration,
    },
    /// The provider allows only one session, and this replica does not hold it.
    #[error(
        "this replica does not hold the provider's session (current holder: {}); send from the \
         holder, or wait for Bot::ready()",
        leader.as_deref().unwrap_or("none")
    )]
    ProviderNotLeader {
        /// The replica that holds the session, if any.
        leader: Option<String>,
    },
    /// The platform rejected the reply permanently. It is not retried.
    #[error("rejected: {why}")]
    Refused {
        /// The reason for the rejection.
        why: String,
    },
    /// The platform's messaging window has closed because the user has not written recently. The
    /// reply is not retried.
    #[error(
        "the messaging window has closed: {why}; send a template, or wait for the user's next \
         message"
    )]
    WindowClosed {
        /// The platform's error message.
        why: String,
    },
    /// The reply may or may not have arrived, for example after a timeout.
    #[error("delivery status unknown: {why}")]
    OutcomeUnknown {
        /// The cause of the failure.
        why: String,
    },
    /// The reply did not arrive because of a temporary failure. It is retried.
    #[error("not sent: {why}")]
    Transport {
        /// The cause of the failure.
        why: String,
    },
    /// The reply cannot be sent until the configuration is fixed. It keeps its place and is
    /// retried, so it is delivered after the fix.
    #[error("not sent: {why}")]
    Misconfigured {
        /// A description of the problem and its fix.
        why: String,
    },
}

/// An error returned when an incoming attachment cannot be downloaded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FileError {
    /// The message has no attachment.
    #[error("this message has no attachment; check message.received() first")]
    NoFile,
    /// The provider does not support downloading files.
    #[error("{provider} cannot download files: {why}")]
    Unsupported {
        /// The provider's id.
        provider: String,
        /// A description of the problem and its fix.
        why: &'static str,
    },
    /// The file exceeds the size limit. The download stopped at the limit.
    #[error("the file exceeds the limit of {max} bytes; raise the limit or ask for a smaller file")]
    TooLarge {
        /// The limit in bytes.
        max: u64,
    },
    /// The bot is not allowed to download files from this address.
    #[error("downloading from {address} is not allowed: {why}")]
    NotAllowed {
        /// The host that serves the file.
        address: String,
        /// A description of the problem and its fix.
        why: String,
    },
    /// The file no longer exists.
    #[error("the file is no longer available: {why}")]
    Gone {
        /// The platform's error message.
        why: String,
    },
    /// The download failed temporarily and can be retried.
    #[error("failed to download the file: {why}; retry later")]
    Unavailable {
        /// The cause of the failure.
        why: String,
    },
}

/// An error returned when the bot cannot accept incoming messages.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum DeliverError {
    /// The messages were not accepted and should be redelivered later.
    #[error("the bot is unavailable: {why}; retry in {retry_after:?}")]
    Unavailable {
        /// The cause of the failure.
        why: String,
        /// How long to wait before retrying.
        retry_after: Duration,
    },
    /// A message is invalid. Retrying will not help.
    #[error("message {id} is invalid: {why}")]
    Invalid {
        /// The message's id.
        id: String,
        /// The validation error.
        why: String,
    },
    /// This replica has lost the provider's leader lease.
    #[error(
        "this replica has lost the provider's leader lease; stop receiving so that another \
         replica can take over"
    )]
    Deposed,
}
