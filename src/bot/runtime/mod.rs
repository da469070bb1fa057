//! Starts and stops a bot, and runs its background tasks.
//!
//! | file | job |
//! |---|---|
//! | `lifecycle` | start, run, stop |
//! | `slow_stop` | transfers the other chats while a shutdown waits for a long step |
//! | `transports` | runs providers; elects the replica that connects an exclusive one |
//! | `eviction` | frees those that are outdated or at rest |

mod eviction;
pub(crate) mod lifecycle;
mod slow_stop;
pub(crate) mod transports;
