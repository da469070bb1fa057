//! One run of a crash test: two replicas on a hub, in a runtime whose clock is paused.
//!
//! A paused runtime advances its clock only when every task is idle, so a sleep also waits for the bot.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::calls::Calls;
use super::observation::Observation;
use super::process::{Crash, Process};
use super::script::Action;
use crate::bot::{Bot, BotBuilder, Coordination, Durability};
use crate::clock::{BootInstant, Clock, ManualClock};
use crate::coordinator::{CoordinatorOptions, GroupCoordinator};
use crate::env::seeded;
use crate::group::{Group, MemoryHub, look};
use crate::machine::{Command, Machine, SessionView};
use crate::provider::scripted::ScriptedProvider;
use crate::store::GroupStore;

pub(super) type Configure = dyn Fn(BotBuilder, Calls) -> BotBuilder;

/// A crash is reported at once, so the lease can be long, which makes simulated days cheap.
const LEASE: Duration = Duration::from_secs(3_600);
/// How often the run checks whether the bot has finished an action.
const POLL: Duration = Duration::from_millis(50);
/// How long the bot may work on one action, including all retries.
const BUSY_MAX: Duration = Duration::from_secs(3_600);

#[derive(Default)]
pub(super) struct Run {
    /// The first replica's commits.
    pub(super) commits: Vec<String>,
    /// One observation for each action that was completed.
    pub(super) observations: Vec<Observation>,
    /// Why the script was not completed.
    pub(super) failure: Option<String>,
}

impl Run {
    pub(super) fn of(configure: &Configure, script: &[Action], crash: Option<Crash>) -> Self {
        // Every run has the same ids and the same commits until its crash.
        let _seeded = seeded::begin(0);
        let mut run = Self::default();
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
        run.failure = match runtime {
            Ok(runtime) => runtime.block_on(run.play(configure, script, crash)).err(),
            Err(error) => Some(format!("failed to start a runtime: {error}")),
        };
        run
    }

    async fn play(
        &mut self,
        configure: &Configure,
        script: &[Action],
        crash: Option<Crash>,
    ) -> Result<(), String> {
        let world = World::new(configure).await?;
        world.first.bot.start().await.map_err(|error| error.to_string())?;
        world.settle().await?;
        world.first.arm(crash);
        let play = async {
            for (number, action) in (1..).zip(script) {
                let observation = world.perform(&format!("m{number}"), action).await;
                let failed = |why| format!("action {number} ({action}) failed: {why}");
                self.observations.push(observation.map_err(failed)?);
            }
            Ok(())
        };
        let result = tokio::select! {
            biased;
            Err(why) = world.fail_over() => Err(why),
            result = play => result,
        };
        self.commits = world.first.process.disarm();
        result
    }
}

struct World {
    hub: MemoryHub,
    first: Replica,
    /// Starts when the first replica crashes.
    second: Replica,
}

impl World {
    async fn new(configure: &Configure) -> Result<Self, String> {
        let hub = MemoryHub::with_clock(PausedClock::new());
        let (platform, calls) = (ScriptedProvider::new("chat"), Calls::default());
        let second = Replica::new(configure, &hub, platform.replica(), calls.replica()).await?;
        let first = Replica::new(configure, &hub, platform, calls).await?;
        Ok(Self { hub, first, second })
    }

    async fn fail_over(&self) -> Result<(), String> {
        self.first.process.crashed.cancelled().await;
        self.second.bot.start().await.map_err(|error| error.to_string())?;
        let dead = Command::DeclareDead { process: self.first.process.token };
        let declared = self.hub.execute(dead, BootInstant::never()).await;
        declared.map(drop).map_err(|error| error.to_string())
    }

    async fn perform(&self, id: &str, action: &Action) -> Result<Observation, String> {
        let Self { first, second, .. } = self;
        if let Action::Advance(time) = action {
            sleep(*time).await;
        }
        let input = action.input(id, &first.platform)?;
        tokio::select! {
            biased;
            // Like a platform, the script retries a request that got no response.
            () = first.process.crashed.cancelled() => {
                second.bot.started().await;
                input.send(&second.bot).await?;
            }
            sent = input.send(&first.bot) => sent?,
        }
        self.settle().await?;
        let store = self.hub.store(MemoryHub::default_prefix());
        let observation = Observation::take(&store, &first.platform, &first.calls).await;
        observation.map_err(|error| error.to_string())
    }

    /// Waits until no turn is running or queued, and every reply is sent.
    async fn settle(&self) -> Result<(), String> {
        let is_idle = |machine: &Machine| {
            let has_sent_all = |it: &SessionView| machine.outboxes_of(it.session).is_empty();
            machine.turn_counts() == (0, 0) && machine.sessions().iter().all(has_sent_all)
        };
        let began = Instant::now();
        while began.elapsed() < BUSY_MAX {
            let applied = self.hub.applied();
            sleep(POLL).await;
            if self.hub.applied() == applied && look(&self.hub, is_idle) {
                return Ok(());
            }
        }
        Err(format!("the bot is still busy after {BUSY_MAX:?} of simulated time"))
    }
}

struct Replica {
    bot: Bot,
    process: Arc<Process>,
    coordinator: GroupCoordinator,
    platform: ScriptedProvider,
    calls: Calls,
}

impl Replica {
    async fn new(
        configure: &Configure,
        hub: &MemoryHub,
        platform: ScriptedProvider,
        calls: Calls,
    ) -> Result<Self, String> {
        let process = Process::new(hub);
        let store = GroupStore::new(process.clone(), MemoryHub::default_prefix());
        let coordinator = store.coordinator(CoordinatorOptions { lease: LEASE, replica_id: None });
        let mut builder = configure(Bot::builder(), calls.clone());
        let (_, options) = builder.take_store_and_coordination();
        let mut options = options.unwrap_or_else(|| Coordination::new(coordinator.clone()));
        options.coordinator = Arc::new(coordinator.clone());
        // A retained turn would look like a running one.
        options.sticky = options.sticky.filter(|_| options.durability != Some(Durability::Off));
        let builder = builder.only_provider(platform.clone()).store(store).coordination(options);
        let bot = builder.build().await.map_err(|error| error.to_string())?;
        Ok(Self { bot, process, coordinator, platform, calls })
    }

    fn arm(&self, crash: Option<Crash>) {
        let (coordinator, platform) = (self.coordinator.clone(), self.platform.clone());
        let calls = self.calls.clone();
        let on_crash = move || {
            platform.set_stalled(true);
            calls.crash();
            coordinator.crash();
        };
        self.process.arm(crash, Box::new(on_crash));
    }
}

/// Follows the runtime's clock, so that `tokio::time::sleep` in a bot and the bot's timers agree.
#[derive(Debug)]
struct PausedClock {
    began: Instant,
    /// Supplies the time at which the run begins. It is never advanced.
    origin: ManualClock,
}

impl PausedClock {
    fn new() -> Self {
        Self { began: Instant::now(), origin: ManualClock::new() }
    }
}

impl Clock for PausedClock {
    fn now(&self) -> BootInstant {
        self.origin.now() + self.began.elapsed()
    }

    fn wall_ms(&self) -> u64 {
        self.origin.wall_ms() + self.began.elapsed().as_millis() as u64
    }

    fn sleep_until(&self, at: BootInstant) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(async move {
            // One tokio sleep is limited to about two years.
            while self.now() < at {
                sleep((at - self.now()).min(Duration::from_secs(365 * 86_400))).await;
            }
        })
    }
}
