//! What every call of the coordination API shares: the group, time limits, and writes under a key.

use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use crate::clock::BootInstant;
use crate::group::{Group, Unavailable, look};
use crate::http::error::ApiError;
use crate::http::gate::Gate;
use crate::machine::{Command, IdempotencyKey, Reply, SessionKind};
use crate::types::{Incarnation, Prefix};

/// Run once, whatever the number of times it is asked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Once {
    /// The caller's key.
    pub(crate) key: String,
    /// Hash of the whole request.
    pub(crate) fingerprint: [u8; 16],
}

/// Timeouts for the coordination API.
#[derive(Clone, Debug)]
pub struct Options {
    /// The timeout for one command or linearizable read.
    pub deadline: Duration,
    /// The maximum duration of a long poll, regardless of the caller's `wait_ms`.
    pub wait_max: Duration,
    /// Cancel this token at shutdown to make pending long polls return their current status.
    pub stop: CancellationToken,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            deadline: Duration::from_secs(5),
            wait_max: Duration::from_secs(60),
            stop: CancellationToken::new(),
        }
    }
}

/// What every handler works with.
#[derive(Clone)]
pub(crate) struct Api {
    pub(crate) group: Arc<dyn Group>,
    pub(crate) options: Arc<Options>,
    pub(crate) gate: Gate,
}

impl Api {
    /// Until when the group may take over a call that came in now.
    pub(crate) fn deadline(&self) -> BootInstant {
        self.group.clock().now() + self.options.deadline
    }

    /// Rejects a call at once if this node knows that it has no quorum. During an election, a call waits.
    fn check_quorum(&self) -> Result<(), ApiError> {
        match self.group.outage() {
            Some(why @ Unavailable::NoQuorum { .. }) => Err(ApiError::NotExecuted(why)),
            _ => Ok(()),
        }
    }

    /// Executes a command, once for its idempotency key where the caller sent one. What refuses
    /// any command alike comes back as an error; the rest is the caller's to read.
    pub(crate) async fn execute(
        &self,
        prefix: &Prefix,
        session: Option<Incarnation>,
        once: Option<Once>,
        command: Command,
        deadline: BootInstant,
    ) -> Result<Reply, ApiError> {
        self.check_quorum()?;
        let command = match once {
            None => command,
            Some(Once { key, fingerprint }) => Command::Keyed {
                key: IdempotencyKey { prefix: prefix.clone(), session, key },
                fingerprint,
                command: Box::new(command),
            },
        };
        match self.group.execute(command, deadline).await? {
            Reply::SessionExpired => Err(ApiError::SessionExpired),
            Reply::KeyReused => Err(ApiError::KeyReused),
            Reply::Full(limit) => Err(ApiError::Full(limit)),
            reply => Ok(reply),
        }
    }

    /// Returns once this node has applied all that was committed when it was called.
    pub(crate) async fn barrier(&self) -> Result<(), ApiError> {
        self.check_quorum()?;
        // A read that was not made changed nothing, so this is certain.
        self.group.barrier(self.deadline()).await.map_err(ApiError::NotExecuted)
    }

    /// Refuses a session that lives under another prefix than the path's, and one that is a bot's
    /// or a lock's own: those are none of this API's. One this node does not know may be dead or
    /// not have reached it yet; the command itself finds out.
    pub(crate) async fn check_prefix(
        &self,
        prefix: &Prefix,
        session: Incarnation,
    ) -> Result<(), ApiError> {
        let known = |api: &Self| {
            look(&*api.group, |machine| {
                let found = machine.session(session)?;
                Some(found.kind == SessionKind::Remote && found.prefix == *prefix)
            })
        };
        let same = match known(self) {
            Some(same) => Some(same),
            None => {
                self.barrier().await?;
                known(self)
            }
        };
        if same == Some(false) { Err(ApiError::SessionExpired) } else { Ok(()) }
    }
}
