//! Declares to the cluster which protocol version this replica supports (see `machine/programs.rs`).

use std::convert::Infallible;
use std::time::Duration;

use super::shared::CoordinatorState;
use crate::group::Unavailable;
use crate::machine::{Command, LEVEL, LEVEL_DURABLE_STEPS, LEVEL_LOWEST, Program};
use crate::types::Incarnation;

/// How long a new cluster that has a leader may take to agree on a protocol version.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(2);
const AGREEMENT_POLL: Duration = Duration::from_millis(10);

/// How often an older cluster is checked for an upgrade.
const UPGRADE_POLL: Duration = Duration::from_millis(250);

/// Returns this replica's program, or `None` if the cluster is too old to accept a declaration.
pub(super) fn current(shared: &CoordinatorState) -> Option<Program> {
    let level = shared.group.command_level().min(LEVEL);
    let is_bot = *shared.is_bot.borrow();
    (level >= LEVEL_DURABLE_STEPS).then_some(Program { level, is_bot })
}

/// Waits briefly until a new cluster has agreed on a protocol version. A session that opened earlier would count as
/// outdated while the first messages are handled.
pub(super) async fn wait_for_agreement(shared: &CoordinatorState) -> Result<(), Unavailable> {
    let is_agreed = || shared.group.command_level() > LEVEL_LOWEST;
    if is_agreed() {
        return Ok(());
    }
    let barrier = shared.group.barrier(shared.clock.now() + AGREEMENT_TIMEOUT).await;
    barrier.inspect_err(|why| shared.note(Some(why.clone())))?;
    let deadline = shared.clock.now() + AGREEMENT_TIMEOUT;
    while !is_agreed() && shared.clock.now() < deadline {
        shared.clock.sleep_until(shared.clock.now() + AGREEMENT_POLL).await;
    }
    Ok(())
}

/// Declares the program again if it changes: after the cluster is upgraded, or when a bot adopts an open coordinator.
pub(super) async fn keep_declared(
    shared: &CoordinatorState,
    session: Incarnation,
    mut declared: Option<Program>,
) -> Infallible {
    let mut is_bot = shared.is_bot.subscribe();
    loop {
        let program = current(shared);
        if let Some(new) = program.filter(|_| program != declared) {
            let command = Command::DeclareProgram { session, program: new };
            match shared.group.execute(command, shared.until_patience_ends()).await {
                Ok(_) => declared = program,
                Err(fault) => {
                    tracing::debug!(%fault, "failed to declare the protocol version; retrying");
                }
            }
        }
        if declared == program && program.is_some_and(|program| program.level == LEVEL) {
            // `shared` holds the sender.
            let _ = is_bot.changed().await;
        } else {
            shared.clock.sleep_until(shared.clock.now() + UPGRADE_POLL).await;
        }
    }
}
