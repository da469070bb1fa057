//! Adds to the bot's own health what a deploy has to know: whether the bot has started, whether a new HTTP handler
//! stays up, and whether idle providers would work.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::bot::Bot;
use crate::http::health::OwnHealth;
use crate::http::health::rules::NodeHealth;
use crate::task;

/// How long an HTTP handler has to work, after a start or a fault, before a deploy relies on it.
const TRIAL: Duration = Duration::from_secs(10);
/// The same for any handler that has failed within this time. The bot's verdict on a handler expires, which must not
/// let a waiting deploy continue.
const SECOND_TRIAL: Duration = Duration::from_secs(60);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
const SAMPLE_INTERVAL_IN_PROCESS: Duration = Duration::from_secs(5);
/// The shortest time between two probes of the providers.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// How long a request waits for a probe. Other nodes wait five seconds for the response.
const PROBE_WAIT: Duration = Duration::from_secs(2);
/// How long the previous result is used while a probe is slow.
const PROBE_VALID: Duration = Duration::from_secs(30);

/// The port of an HTTP handler.
#[derive(Clone)]
pub(crate) struct HandlerPort {
    pub(crate) has_listened: CancellationToken,
    /// Blocks while it connects.
    pub(crate) is_listening: Arc<dyn Fn() -> bool + Send + Sync>,
}

pub(crate) struct BotHealth {
    handler: Option<HandlerPort>,
    is_witness: bool,
    bot: OnceLock<Bot>,
    trial: Mutex<Trial>,
    probes: Arc<Mutex<Probes>>,
}

#[derive(Default)]
struct Trial {
    up_since: Option<Instant>,
    /// How long the handler had worked before its last fault.
    lasted: Option<Duration>,
}

impl Trial {
    fn has_worked(&self, time: Duration) -> bool {
        self.up_since.is_some_and(|since| since.elapsed() >= time)
    }

    /// Returns `true` if the handler has failed sooner than `time`, and has not worked that long since.
    fn has_failed(&self, time: Duration) -> bool {
        self.lasted.is_some_and(|lasted| lasted < time) && !self.has_worked(time)
    }

    fn record(&mut self, is_up: bool) {
        if is_up {
            self.up_since.get_or_insert_with(Instant::now);
        } else if let Some(since) = self.up_since.take() {
            self.lasted = Some(since.elapsed());
        }
    }
}

#[derive(Default)]
struct Probes {
    /// Canceled when the latest probe ends.
    latest: Option<CancellationToken>,
    finished: Option<Instant>,
}

impl Probes {
    fn has_result_within(&self, age: Duration) -> bool {
        self.finished.is_some_and(|at| at.elapsed() < age)
    }
}

impl std::fmt::Debug for BotHealth {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BotHealth").finish_non_exhaustive()
    }
}

impl BotHealth {
    pub(crate) fn new(handler: Option<HandlerPort>, is_witness: bool) -> Arc<Self> {
        let (bot, trial, probes) = Default::default();
        Arc::new(Self { handler, is_witness, bot, trial, probes })
    }

    /// Reports on `bot` from now on, and observes its handler until the process ends.
    pub(crate) fn watch(self: &Arc<Self>, bot: &Bot) {
        let (this, bot) = (self.clone(), self.bot.get_or_init(|| bot.clone()).clone());
        let interval =
            self.handler.as_ref().map_or(SAMPLE_INTERVAL_IN_PROCESS, |_| SAMPLE_INTERVAL);
        task::spawn(async move {
            bot.started().await;
            loop {
                let mut is_up = bot.health().handler.is_none();
                // An idle bot would miss the quick restart of a handler that runs as a separate service.
                let is_on_trial = is_up && !this.trial.lock().has_worked(TRIAL);
                if is_on_trial && let Some(handler) = this.handler.clone() {
                    let listens = tokio::task::spawn_blocking(move || (handler.is_listening)());
                    is_up = listens.await.unwrap_or(false);
                }
                this.trial.lock().record(is_up);
                sleep(interval).await;
            }
        });
    }

    /// Returns the node's health without probing, or `None` for a witness.
    pub(crate) fn current(&self) -> Option<NodeHealth> {
        if self.is_witness {
            return None;
        }
        let bot = self.bot.get();
        let mut health = NodeHealth {
            replica: bot.map(Bot::health).unwrap_or_default(),
            starting: bot.and_then(|bot| bot.started().now_or_never()).is_none(),
            pending: None,
        };
        let (trial, fault) = (self.trial.lock(), &mut health.replica.handler);
        if self.handler.as_ref().is_some_and(|handler| !handler.has_listened.is_cancelled()) {
            *fault = Some("its command is not listening yet".to_owned());
        } else if fault.is_some() || trial.has_failed(TRIAL) {
            fault.get_or_insert_with(|| format!("it failed within {TRIAL:?} of starting"));
        } else if trial.has_failed(SECOND_TRIAL) {
            health.pending = Some(format!("the handler failed less than {SECOND_TRIAL:?} ago"));
        } else if self.handler.is_some() && !trial.has_worked(TRIAL) {
            health.pending = Some(format!("the handler has worked for less than {TRIAL:?}"));
        }
        Some(health)
    }

    /// Starts a probe if one is due. Returns a token that is canceled when the latest probe has ended.
    fn probe(&self, bot: &Bot) -> CancellationToken {
        let mut probes = self.probes.lock();
        if let Some(latest) = &probes.latest
            && (!latest.is_cancelled() || probes.has_result_within(PROBE_INTERVAL))
        {
            return latest.clone();
        }
        let ended = probes.latest.insert(CancellationToken::new()).clone();
        let (bot, shared, guard) = (bot.clone(), self.probes.clone(), ended.clone().drop_guard());
        task::spawn(async move {
            bot.probe_providers().await;
            shared.lock().finished = Some(Instant::now());
            drop(guard);
        });
        ended
    }
}

#[async_trait]
impl OwnHealth for BotHealth {
    async fn probed(&self) -> Option<NodeHealth> {
        if let Some(bot) = self.bot.get() {
            let _elapsed = timeout(PROBE_WAIT, self.probe(bot).cancelled()).await;
        }
        let has_result = self.probes.lock().has_result_within(PROBE_VALID);
        let mut health = self.current()?;
        if !has_result {
            health.pending.get_or_insert_with(|| "a platform has not responded yet".to_owned());
        }
        Some(health)
    }
}
