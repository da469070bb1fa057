//! Starts and stops a bot, and runs its background tasks.
//!
//! | file | job |
//! |---|---|
//! | `lifecycle` | start, run, stop |
//! | `transports` | runs providers; elects the replica that connects an exclusive one |
//! | `eviction` | frees those that are outdated or at rest |

mod eviction;
pub(crate) mod lifecycle;
pub(crate) mod transports;
