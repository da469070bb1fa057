//! Reports what only this replica knows: why replies are held, which providers are down, and recent errors.

use serde::{Deserialize, Serialize};

use crate::bot::handle::BotHandle;
use crate::bot::recent_failures::{Failure, wall_ms};
use crate::bot::services::backlog::HeldReplies;
use crate::types::ChatKey;

const FAILURES_MAX: usize = 50;
/// A provider that fails is restarted within seconds, so it has recovered if its last error is older.
const PROVIDER_ERROR_LASTS_MS: u64 = 60_000;

/// Nodes of different versions exchange this as JSON, so a new field needs a default.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ReplicaReport {
    pub(crate) providers: Vec<ProviderReport>,
    pub(crate) held: Vec<HeldReplies>,
    /// Newest first.
    pub(crate) failures: Vec<Failure>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ProviderReport {
    pub(crate) id: String,
    /// `false` if the provider is on standby, is connecting, or has failed.
    pub(crate) is_up: bool,
    /// When and why it stopped, if it is not up.
    pub(crate) error: Option<(u64, String)>,
}

impl BotHandle {
    /// Returns this replica's report, limited to one chat if `chat` is set. It contains no message texts.
    pub(crate) fn replica_report(&self, chat: Option<&ChatKey>) -> ReplicaReport {
        let services = &*self.services;
        let provider = |id: &String| {
            let is_disconnected = services.connected.borrow().get(id) == Some(&false);
            let error = services.events.failures.of_provider(id).filter(|(at_ms, _)| {
                is_disconnected || wall_ms().saturating_sub(*at_ms) < PROVIDER_ERROR_LASTS_MS
            });
            ProviderReport { id: id.clone(), is_up: !is_disconnected && error.is_none(), error }
        };
        let (key, room) = (chat.map(ChatKey::canonical), chat.map(ChatKey::room));
        let is_wanted = |failure: &Failure| key.is_none() || failure.chat == key;
        ReplicaReport {
            providers: services.providers.keys().map(provider).collect(),
            held: services.sender.backlog.held(room.as_deref(), services.clock.now()),
            failures: services.events.failures.latest(FAILURES_MAX, is_wanted),
        }
    }
}
