//! Hands a room's unsent replies to another replica (guarantee SN4).
//!
//! Only the room's own task does so, between two sends. A reply is therefore in doubt only if an attempt had no outcome.

use std::time::Duration;

use crate::bot::services::tries::Tries;
use crate::bot::services::{Phase, Services};
use crate::coordinator::peers::Peers;
use crate::machine::Heir;

/// The interval at which a send without a response raises a suspicion.
const SLOW_SEND: Duration = Duration::from_secs(3);
const REMEMBERED_MAX: usize = 10_000;

/// Transfers the room's outbox if that is due. Returns `true` if this replica no longer owns it.
pub(super) async fn if_due(
    services: &Services,
    (provider, room): (&str, &str),
    tries: &Tries,
    has_waited: bool,
) -> bool {
    // A draining replica sends what it can send at once.
    let is_due = |heir: &Heir| {
        has_waited || matches!(heir, Heir::NextLeader(_)) || services.health.cannot_reach(provider)
    };
    let Some(heir) = services.health.heir(provider).filter(is_due) else { return false };
    let Some(peers) = Peers::of(&*services.coordinator) else { return false };
    // The heir would repeat a reply that is not recorded as sent yet.
    if services.sender.unmarked(room, peers.me).is_some() {
        return false;
    }
    tokio::select! {
        biased;
        is_gone = Box::pin(peers.transfer_outbox(room, heir, tries.unknowns() > 0)) => is_gone,
        () = services.reached(Phase::Cutting) => true,
    }
}

/// Retains the attempts at a transferred reply, so that moving cannot make it exceed its limits indefinitely.
pub(super) fn remember(services: &Services, room: String, tries: Tries) {
    if tries.failing_since().is_some() || tries.unknowns() > 0 {
        let mut all = services.sender.transferred.lock();
        if all.len() >= REMEMBERED_MAX {
            all.clear();
        }
        all.insert(room, tries);
    }
}

/// Resolves when the provider has an heir other than `known`.
pub(super) async fn new_heir(services: &Services, provider: &str, known: Option<Heir>) {
    let mut heirs = services.health.heirs.subscribe();
    // `services` holds the sender.
    let _ = heirs.wait_for(|all| all.get(provider).is_some_and(|heir| Some(*heir) != known)).await;
}

/// Resolves when a send in flight should be canceled, because only another replica reaches the platform.
pub(super) async fn hopeless_send(services: &Services, provider: &str) {
    loop {
        services.clock.sleep_until(services.clock.now() + SLOW_SEND).await;
        if services.health.cannot_reach(provider) && services.health.heir(provider).is_some() {
            return;
        }
        services.health.suspect(provider);
    }
}
