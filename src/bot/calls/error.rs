//! The errors of recorded calls.

use std::time::Duration;

use crate::coordinator::error::LostReason;

/// The reason that Botmesh could not make, record or replay a [recorded call](super::Once).
///
/// A call returns the errors of its closure unchanged, so use `downcast_ref::<CallError>()` to
/// find this type. In every variant, `name` is the name of the call.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the error messages describe the fields")]
pub enum CallError {
    /// The name is empty or too long. The call was not made.
    #[error("invalid call name {name:?}: use 1 to {max} bytes")]
    InvalidName { name: String, max: usize },
    /// The value passed to [`about`](super::Once::about) cannot be serialized. The call was not
    /// made.
    #[error(
        "failed to serialize the input of call {name:?}: {why}; pass a value that JSON can \
         represent to `about`"
    )]
    InvalidInput { name: String, why: String },
    /// The call was made, but its result cannot be serialized to JSON and deserialized again.
    #[error(
        "failed to record the result of call {name:?}: {why}; return a value that JSON can \
         represent"
    )]
    InvalidResult { name: String, why: String },
    /// The call was made, but its result is too large to record.
    #[error(
        "the result of call {name:?} is {bytes} bytes as JSON, but the limit is {max}; return \
         only the fields that you need"
    )]
    TooLarge { name: String, bytes: usize, max: usize },
    /// The message, visit or job occurrence has too many calls. The call was not made.
    #[error(
        "call {name:?} exceeds the limit of {max} calls for one message, visit of a step or run \
         of a job; combine calls, or continue in another step or with `enter`"
    )]
    TooMany { name: String, max: usize },
    /// The records of the chat or job are too large in total. The call was not made.
    #[error(
        "cannot record call {name:?} because earlier records use {bytes} bytes, and the limit is \
         {max}; return smaller results, continue in another step, or drop the chat's dead \
         letters"
    )]
    Full { name: String, bytes: usize, max: usize },
    /// The call was recorded with a different input. The recorded result was not reused, and the
    /// call was not made again.
    #[error(
        "call {name:?} is recorded with a different input, so its result cannot be reused; \
         compute the input in a recorded call or in an earlier step"
    )]
    InputChanged { name: String },
    /// The call was recorded with a different result type. The recorded result was not reused, and
    /// the call was not made again.
    #[error(
        "the recorded result of call {name:?} cannot be read as {expected}: {why}; deploy the \
         previous result type until the message or step has finished"
    )]
    ResultChanged { name: String, expected: String, why: String },
    /// The call failed in an earlier turn, and the step handled that error. The step is being
    /// replayed, so the call fails again without being made.
    #[error("call {name:?} failed when this step first ran: {why}")]
    FailedBefore { name: String, why: String },
    /// In a persistent step, the call started while an earlier one with its name was running, and
    /// neither has an [input](super::Once::about). The call was not made.
    #[error(
        "call {name:?} started while another call with that name was running, so a replay could \
         swap their results; give each call its own name or `about`"
    )]
    Unordered { name: String },
    /// This replica lost the chat's turn or the job's claim.
    #[error(
        "cannot continue call {name:?} because the lease was lost ({reason:?}); return this \
         error so that the next holder can resume"
    )]
    LeaseLost { name: String, reason: LostReason },
    /// The store cannot record calls. The call was not made.
    #[error(
        "cannot record call {name:?} because the store lacks Feature::DurableSteps or \
         Feature::AtomicCommit; use a cluster's store together with its coordinator"
    )]
    Unsupported { name: String },
    /// The call timed out while waiting for an older node or bot to be upgraded. The call was not
    /// made.
    #[error(
        "cannot record call {name:?} because the store still lacks Feature::DurableSteps after \
         {waited:?}; finish upgrading all nodes and all replicas of this bot"
    )]
    UpgradePending { name: String, waited: Duration },
    /// The records could not be read or written.
    #[error("failed to access the record of call {name:?}: {source}")]
    Store { name: String, source: crate::bot::error::SharedError },
}
