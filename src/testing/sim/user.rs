//! A user who speaks to whichever replica is there.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use super::Sim;
use crate::env::seeded;
use crate::provider::scripted::{Heard, ScriptedProvider};

/// For how long a user tries, and listens.
const PATIENCE: Duration = Duration::from_secs(180);
/// Between two tries.
const AGAIN: Duration = Duration::from_millis(200);

/// A simulated user.
///
/// Like a platform's webhook, it retries each message with the same id on one replica after
/// another, until one accepts it. Clones share their position in the list of received replies.
#[derive(Clone, Debug)]
pub struct SimUser {
    sim: Sim,
    provider: ScriptedProvider,
    channel: String,
    name: String,
    listened: Arc<AtomicUsize>,
}

impl SimUser {
    pub(super) fn new(sim: Sim, provider: ScriptedProvider, channel: &str, name: &str) -> Self {
        let (channel, name) = (channel.to_owned(), name.to_owned());
        Self { sim, provider, channel, name, listened: Arc::default() }
    }

    /// Sends a message and waits until a replica accepts it.
    ///
    /// # Panics
    ///
    /// Panics if no replica accepts it within three simulated minutes.
    pub async fn says(&self, text: &str) -> &Self {
        let first = self.sim.random(self.sim.hosts() as u64) as usize;
        self.says_at(first, text).await;
        self
    }

    /// Like [`SimUser::says`], but starts with the host `first` and returns the message's id.
    ///
    /// # Panics
    ///
    /// Panics if no replica accepts the message within three simulated minutes.
    pub async fn says_at(&self, first: usize, text: &str) -> String {
        let id = format!("{}-{}", self.name, seeded::number().unwrap_or_default());
        let began = self.sim.now();
        let mut host = first;
        while !self.offers(host, &id, text).await {
            assert!(
                self.sim.now() - began < PATIENCE,
                "{}: no replica accepted {text:?}",
                self.name
            );
            host = (host + 1) % self.sim.hosts();
            self.sim.sleep(AGAIN).await;
        }
        id
    }

    /// Sends a message to one replica without retrying. Returns `true` if the replica confirmed it.
    /// Even if it returns `false`, the message may have been accepted.
    pub async fn offers(&self, host: usize, id: &str, text: &str) -> bool {
        let (channel, name) = (self.channel.clone(), self.name.clone());
        let (id, text) = (id.to_owned(), text.to_owned());
        let offered = self.sim.on(host, |replica| async move {
            replica.provider(&channel).user(&name).offers(&id, &text).await
        });
        // Whoever sends a webhook does not wait for ever either.
        let within = tokio::time::timeout(Duration::from_secs(5), offered).await;
        matches!(within, Ok(Ok(true)))
    }

    /// Waits for the next reply and asserts that its text is `text`.
    ///
    /// # Panics
    ///
    /// Panics if the text differs, or if no reply arrives within three simulated minutes.
    pub async fn hears(&self, text: &str) -> &Self {
        let heard = self.next(&format!("{text:?}")).await;
        assert_eq!(heard.text, text, "{} received an unexpected reply", self.name);
        self
    }

    /// Waits for the next reply and returns it.
    ///
    /// # Panics
    ///
    /// Panics if no reply arrives within three simulated minutes.
    pub async fn hears_any(&self) -> Heard {
        self.next("any reply").await
    }

    /// Returns all replies that this user has received so far.
    pub fn heard(&self) -> Vec<Heard> {
        self.provider.user(&self.name).heard()
    }

    async fn next(&self, wanted: &str) -> Heard {
        let listened = self.listened.fetch_add(1, Ordering::Relaxed);
        let began = self.sim.now();
        loop {
            if let Some(heard) = self.heard().get(listened) {
                return heard.clone();
            }
            let waited = self.sim.now() - began;
            assert!(waited < PATIENCE, "{} waited {waited:?} for {wanted}", self.name);
            tokio::time::sleep(super::TICK).await;
        }
    }
}
