//! A bot's life: start, run, stop (guarantee A7).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::broadcast;
use tokio::task::JoinHandle;

use super::transports::{leading, providing};
use super::{eviction, slow_stop};
use crate::bot::delivery::admission;
use crate::bot::delivery::admission::BotInbox;
use crate::bot::error::BotError;
use crate::bot::events::Event;
use crate::bot::options::ProviderSession;
use crate::bot::outreach;
use crate::bot::schedule::{Scheduled, scheduler};
use crate::bot::services::Phase;
use crate::bot::services::dead_causes;
use crate::bot::services::send_state::Sender;
use crate::bot::turn::failure_notice::tell_of_failure;
use crate::bot::turn::runtime::Runtime;
use crate::bot::turn::turn_loop;
use crate::coordinator::error::CoordinatorEvent;
use crate::provider::Link;
use crate::store::StoreError;
use crate::task;
use crate::watch;

/// What [`crate::bot::Bot`] holds.
pub(crate) struct Lifecycle {
    pub(crate) runtime: Arc<Runtime>,
    pub(crate) link: Link,
    pub(crate) provider_session: ProviderSession,
    pub(crate) provider_down: Duration,
    jobs: Vec<Arc<Scheduled>>,
    started: AtomicBool,
    ready: watch::Sender<bool>,
    // Not among the bot's tasks: it goes on until the last of them has ended.
    listener: Mutex<Option<JoinHandle<()>>>,
}

impl Lifecycle {
    pub(crate) fn new(
        runtime: Runtime,
        jobs: Vec<Arc<Scheduled>>,
        provider_session: ProviderSession,
        provider_down: Duration,
    ) -> Self {
        let runtime = Arc::new(runtime);
        let bot = Arc::downgrade(&runtime);
        let begin_turn = move |ticket, message| {
            // A bot that is gone has withdrawn its tickets.
            if let Some(runtime) = bot.upgrade() {
                runtime.tasks.spawn(turn_loop::ticketed(runtime.clone(), ticket, message));
            }
        };
        // Set once, here: the runtime is new.
        let _ = runtime.begin_turn.set(Box::new(begin_turn));
        let inbox =
            Arc::new(BotInbox { services: runtime.services.clone(), lead: None, later: None });
        let link = Link::new(inbox, runtime.closing.subscribe());
        let started = AtomicBool::new(false);
        let ready = watch::channel(false).0;
        let listener = Mutex::default();
        Self { runtime, link, provider_session, provider_down, jobs, started, ready, listener }
    }

    /// Resolves once the bot has its session and runs, whether it leads any provider or stands by.
    pub(crate) async fn started(&self) {
        // The sender is `self`'s own.
        let _ = self.ready.subscribe().wait_for(|ready| *ready).await;
    }

    pub(crate) async fn ready(&self) {
        self.started().await;
        let mut connected = self.runtime.connected.subscribe();
        // So is this one. Nobody is connected that does not lead.
        let _ = connected.wait_for(|all| all.values().all(|connected| *connected)).await;
    }

    pub(crate) async fn start(&self) -> Result<(), BotError> {
        if self.started.swap(true, Ordering::AcqRel) {
            return Err(BotError::Started);
        }
        let runtime = &self.runtime;
        // Subscribed before the session opens, so that nothing it is told falls in between.
        let events = runtime.coordinator.events();
        *self.listener.lock() = Some(task::spawn(listening(runtime.clone(), events)));
        // With durability every message has a ticket in the log, and nothing stays held.
        runtime.coordinator.keep_turns(runtime.sticky.filter(|_| !runtime.mode.is_journaled()));
        runtime.coordinator.declare_bot();
        runtime.coordinator.open().await?;
        runtime.scheduler.open().await?;
        // If this fails, `watch_health` repeats it.
        runtime.exchange_conditions().await;
        if runtime.mode.is_journaled() {
            runtime.tasks.spawn(admission::admitting(runtime.services.clone()));
            runtime.tasks.spawn(admission::watching(runtime.services.clone()));
            runtime.tasks.spawn(outreach::watch(runtime.services.clone()));
            runtime.tasks.spawn(turn_loop::journaled(runtime.clone()));
            runtime.tasks.spawn(dead_causes::prune_periodically(runtime.services.clone()));
            runtime.coordinator.renew_by(runtime.pulse.clone());
        }
        runtime.tasks.spawn(tend_files(runtime.clone()));
        runtime.tasks.spawn(eviction::run(runtime.clone()));
        for provider in runtime.providers.values() {
            let exclusive = match self.provider_session {
                ProviderSession::Auto => provider.capabilities().exclusive_session,
                ProviderSession::Leader => true,
                ProviderSession::Shared => false,
            };
            let (runtime, provider) = (runtime.clone(), provider.clone());
            if exclusive {
                self.runtime.leads(provider.id(), false);
                self.runtime.connected(provider.id(), false);
                self.runtime.tasks.spawn(leading(runtime, provider, self.provider_down));
            } else {
                self.runtime.tasks.spawn(providing(runtime, provider, self.link.clone()));
            }
        }
        runtime.tasks.spawn(runtime.services.clone().watch_health());
        for job in &self.jobs {
            let (shared, job) = (runtime.clone(), job.clone());
            match job.job.durable_id() {
                Some(_) => runtime.tasks.spawn(scheduler::durable(shared, job)),
                None => runtime.tasks.spawn(scheduler::local(shared, job)),
            };
        }
        self.ready.send_replace(true);
        Ok(())
    }

    /// Stops intake, lets what runs end or settle, gives everything back and closes the session.
    pub(crate) async fn stop(&self) -> Result<(), BotError> {
        let runtime = &self.runtime;
        runtime.phase.send_if_modified(|phase| {
            let first = *phase < Phase::Closing;
            *phase = (*phase).max(Phase::Closing);
            first
        });
        runtime.closing.send_replace(true);
        runtime.coordinator.keep_turns(None);
        runtime.pulse.rest();
        runtime.tasks.close();
        let mut blocks = false;
        let ended = tokio::select! {
            biased;
            ended = tokio::time::timeout(runtime.stop_within, runtime.tasks.wait()) => ended,
            never = slow_stop::transfer(runtime) => match never {},
        };
        if ended.is_err() {
            runtime.phase.send_replace(Phase::Cutting);
            blocks = tokio::time::timeout(CUT_WAIT, runtime.tasks.wait()).await.is_err();
            if blocks {
                tracing::error!(
                    "a handler, step or send is blocking its thread during shutdown; stopping \
                     without waiting for it"
                );
            }
        }
        runtime.phase.send_replace(Phase::Cutting);
        // What may have gone out unrecorded is for whoever has the outboxes next to decide (
        // guarantee G3).
        let closed = match runtime.mode.is_journaled() && (blocks || runtime.sender.is_in_doubt()) {
            true => runtime.coordinator.give_up().await,
            false => runtime.coordinator.close().await,
        };
        runtime.retained_leads.lock().clear();
        runtime.leads.send_modify(|all| all.values_mut().for_each(|leads| *leads = false));
        // The same one, as a rule; closing twice is closing once.
        let closed = closed.and(runtime.scheduler.close().await);
        let listener = self.listener.lock().take();
        if let Some(listener) = listener {
            // It ends by the phase alone, and cannot fail.
            let _ = listener.await;
        }
        runtime.chats.clear();
        Ok(closed?)
    }
}

/// Between two looks at the files that the store keeps.
const TEND_FILES: Duration = Duration::from_secs(60);

/// Lets go of files whose time is over, and fetches those that this replica lacks.
async fn tend_files(runtime: Arc<Runtime>) {
    loop {
        let next = runtime.clock.now() + TEND_FILES;
        tokio::select! {
            biased;
            () = runtime.reached(Phase::Closing) => return,
            () = runtime.clock.sleep_until(next) => {}
        }
        let tended = tokio::select! {
            biased;
            () = runtime.reached(Phase::Closing) => return,
            tended = runtime.store.tend_files() => tended,
        };
        match tended {
            Ok(()) => {}
            Err(StoreError::Unsupported { .. }) => return,
            Err(error) => tracing::debug!(%error, "file cleanup failed; retrying later"),
        }
    }
}

/// How long what was cut may take to end.
const CUT_WAIT: Duration = Duration::from_secs(2);

/// Passes on what the coordinator tells.
async fn listening(runtime: Arc<Runtime>, mut events: broadcast::Receiver<CoordinatorEvent>) {
    let ended = runtime.reached(Phase::Cutting);
    tokio::pin!(ended);
    loop {
        let event = tokio::select! {
            biased;
            () = &mut ended => return,
            event = events.recv() => event,
        };
        match event {
            Ok(event) => on_coordinator_event(&runtime, event),
            Err(broadcast::error::RecvError::Lagged(missed)) => {
                tracing::error!(
                    %missed,
                    "this replica fell behind and missed coordinator events; checking for unsent \
                     replies that it has taken over"
                );
                Sender::adopt(&runtime.services);
            }
            Err(broadcast::error::RecvError::Closed) => return,
        }
    }
}

fn on_coordinator_event(runtime: &Arc<Runtime>, event: CoordinatorEvent) {
    match event {
        CoordinatorEvent::Opened { incarnation } => {
            tracing::info!(%incarnation, "opened a coordinator session");
            runtime.health.changed.notify_one();
        }
        CoordinatorEvent::Lost { incarnation, reason } => {
            tracing::warn!(
                %incarnation, ?reason,
                "session lost; this replica is releasing its chats and will reload them from the \
                 store"
            );
            runtime.sender.session_lost();
            runtime.events.emit(Event::LeaseLost { key: "session".to_owned(), reason });
            // What others handle meanwhile makes this memory stale; its checkpoints stay (guarantee E3).
            runtime.chats.clear();
        }
        CoordinatorEvent::ReplicaIdShared { other } => {
            runtime.events.emit(Event::ReplicaIdShared { other });
        }
        CoordinatorEvent::OutboxAdopted { chat } => {
            tracing::debug!(%chat, "took over sending a chat's replies");
            if !Sender::adopt(&runtime.services) {
                runtime.sender.doubt(chat);
            }
        }
        CoordinatorEvent::OutboxReady { chat } => Sender::ready(&runtime.services, chat),
        CoordinatorEvent::DeadLettered { chat, ticket, id } => {
            runtime.health.outcomes.lock().dead_lettered(ticket);
            tell_of_failure(runtime, &chat, ticket, &id);
            let (services, key) = (runtime.services.clone(), chat.clone());
            runtime.tasks.spawn(async move { dead_causes::record(&services, key, ticket).await });
            runtime.events.emit(Event::DeadLetter { key: chat, ticket, id });
        }
    }
}
