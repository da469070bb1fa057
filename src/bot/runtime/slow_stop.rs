//! Keeps a shutdown that waits for a long step from delaying other chats (guarantee DL5).
//!
//! A stopping replica starts no turns and receives no messages, but its session holds tickets and providers' leader leases
//! until the last step ends. If that takes more than a moment, the replica transfers both and retains only its running
//! turns. Their replies go to the outbox, which the provider's next leader sends.
//!
//! A leader lease is released only after every send under it has finished and is recorded, so no reply is duplicated.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use crate::bot::services::{Phase, lead_of};
use crate::bot::turn::forward::{forward, successors};
use crate::bot::turn::runtime::Runtime;
use crate::task;

/// How long a shutdown may take before it counts as slow.
const SLOW_AFTER: Duration = Duration::from_millis(100);
/// The interval between checks for sends in flight.
const POLL: Duration = Duration::from_millis(10);

/// Transfers the work that has not started. The caller drops this future when the running work has ended.
pub(super) async fn transfer(runtime: &Arc<Runtime>) -> Infallible {
    tokio::time::sleep(SLOW_AFTER).await;
    // Without durability, messages are in this process's memory, and steps send their replies themselves.
    if runtime.mode.is_journaled() && runtime.coordinated {
        while successors(runtime).is_empty() {
            tokio::time::sleep(SLOW_AFTER).await;
        }
        tracing::info!("shutdown is waiting for running work; transferring the other chats now");
        runtime.phase.send_modify(|phase| *phase = (*phase).max(Phase::Leaving));
        tokio::join!(forward_messages(runtime), release_leads(runtime));
    }
    std::future::pending().await
}

async fn forward_messages(runtime: &Arc<Runtime>) {
    while let Some(journaled) = runtime.coordinator.next_journaled().await {
        let runtime = runtime.clone();
        // Not one of the bot's tasks, because it can last until the session ends.
        task::spawn(async move { forward(&runtime, journaled.turn).await });
    }
}

async fn release_leads(runtime: &Runtime) {
    let mut held: Vec<&String> =
        runtime.providers.keys().filter(|id| runtime.leaves_replies(id)).collect();
    while !held.is_empty() {
        held.retain(|provider| !release(runtime, provider));
        tokio::time::sleep(POLL).await;
    }
}

/// Releases a provider's leader lease if its connection is closed and no send is in flight. Returns `true` if it did.
fn release(runtime: &Runtime, provider: &str) -> bool {
    let (name, mut retained) = (lead_of(provider), runtime.retained_leads.lock());
    let Some(at) = retained.iter().position(|lead| lead.queue().name == name) else { return false };
    if runtime.sender.is_sending(provider) {
        return false;
    }
    runtime.leads(provider, false);
    retained.swap_remove(at);
    true
}
