//! What every part of a running bot may use: store, coordinator, clock, events, providers, tasks.
//!
//! It knows nothing of handlers, flows or turns; those stand on top of it, in [`super::turn::runtime::Runtime`].
//!
//! | file | job |
//! |---|---|
//! | `commit_mode` | journaled or direct committing |
//! | `drain`, `hand_on` | hands on what this replica does, before its stop |
//! | `health` | what this replica can do, compared with its peers |
//! | `live_chats` | conversations that wait in this process's memory |
//! | `intake` | what waits for its admission |
//! | `seen` | message ids that a bot without durability remembers |
//! | `send_state` | which chats are being sent to, and how far |
//! | `tries` | paces and limits the retries of a reply |
//! | `backlog` | counts unsent replies, and warns about failing ones |
//! | `dead_causes` | stores the time and error of dead letters |
//! | `gate` | applies the platform's rate limits, and lets urgent messages go first |
//! | `outgoing` | the hooks for outgoing messages |
//! | `retry_delay` | stores the delay that a failed attempt requested |
//! | `recent` | recent sends, to which a late failure report can refer |

pub(crate) mod backlog;
pub(crate) mod commit_mode;
pub(crate) mod dead_causes;
pub(crate) mod drain;
pub(crate) mod gate;
mod hand_on;
pub(crate) mod health;
pub(crate) mod intake;
pub(crate) mod live_chats;
pub(crate) mod outgoing;
pub(crate) mod recent;
pub(crate) mod retry_delay;
pub(crate) mod seen;
pub(crate) mod send_state;
pub(crate) mod tries;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::bot::activity::Activity;
use crate::bot::calendar::Calendar;
use crate::bot::calls::running::RunningCalls;
use crate::bot::conversation::flow::SignalCheck;
use crate::bot::events::Emitter;
use crate::bot::options::OnUnknown;
use crate::bot::people::Switches;
use crate::bot::people::chat_rows::ChatData;
use crate::bot::update_queue::UpdateQueues;
use crate::bot::work_metrics::WorkMetrics;
use crate::clock::Clock;
use crate::content::{File, Platform};
use crate::coordinator::{CoordinationError, Coordinator, Lead, Permit, Pulse, Sticky, Ticket};
use crate::provider::webchat::{ChatPage, visitor};
use crate::provider::{FileError, Provider, Secret, SendError};
use crate::store::Store;
use crate::store::{CommitError, RekeyError, Taken};
use crate::task::Tasks;
use crate::types::ChatKey;
use crate::types::Message;
use crate::watch;
use commit_mode::CommitMode;
use drain::Drain;
use intake::Intake;
use live_chats::LiveChats;
use send_state::Sender;

/// Chats handled at once; further turns wait, granted, until one is done.
pub(crate) const TURNS_AT_ONCE_MAX: usize = 4096;
/// Turns that pause at once before their messages are tried again. Each costs some kilobytes.
pub(crate) const PAUSES_AT_ONCE_MAX: usize = 65_536;
/// Finished streams whose results are committed at once. Each commit holds about ten copies of its text.
pub(crate) const STREAM_COMMITS_AT_ONCE_MAX: usize = 64;

/// How far a stop has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    /// Takes messages.
    Open,
    /// Takes none; what runs may end.
    Closing,
    /// Running work is slow to end, so other replicas take over everything else.
    Leaving,
    /// What still runs is cut.
    Cutting,
}

/// The lead of a provider that allows one session.
pub(crate) fn lead_of(provider: &str) -> String {
    format!("provider:{provider}")
}

/// The author's settings for signals.
pub(crate) struct SignalOptions {
    /// The signals that each flow declares.
    pub(crate) declared: BTreeMap<&'static str, Vec<(&'static str, SignalCheck)>>,
    /// The token of the HTTP endpoint. Without one, the endpoint is off.
    pub(crate) token: Option<Secret>,
}

/// See the module.
pub(crate) struct Services {
    pub(crate) providers: BTreeMap<String, Arc<dyn Provider>>,
    /// What their platforms take, by provider.
    pub(crate) platforms: BTreeMap<String, Platform>,
    pub(crate) store: Arc<dyn Store>,
    pub(crate) coordinator: Arc<dyn Coordinator>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) calendar: Calendar,
    pub(crate) send_hooks: outgoing::SendHooks,
    /// Whether other replicas may take a chat.
    pub(crate) coordinated: bool,
    pub(crate) mode: CommitMode,
    /// Whose sessions claim the occurrences of durable jobs: the coordinator, where nothing else is
    /// said.
    pub(crate) scheduler: Arc<dyn Coordinator>,
    pub(crate) turn_wait: Duration,
    pub(crate) step_timeout: Duration,
    /// How long a stop waits for what runs.
    pub(crate) stop_within: Duration,
    /// How turns stay with this replica (guarantee B10).
    pub(crate) sticky: Option<Sticky>,
    /// What is done with a reply that may have arrived.
    pub(crate) on_unknown: OnUnknown,
    /// Of each provider that only an elected replica connects: whether this one leads it.
    pub(crate) leads: watch::Sender<BTreeMap<String, bool>>,
    /// Of each such provider: whether the outside has let this replica in.
    pub(crate) connected: watch::Sender<BTreeMap<String, bool>>,
    /// Leads kept until the session closes, while what still runs ends.
    pub(crate) retained_leads: Mutex<Vec<Arc<Lead>>>,
    pub(crate) events: Emitter,
    /// What it had to do within the last hour.
    pub(crate) activity: Activity,
    pub(crate) metrics: WorkMetrics,
    pub(crate) running_calls: RunningCalls,
    pub(crate) update_queues: UpdateQueues,
    /// Conversations that wait in this process's memory.
    pub(crate) chats: LiveChats,
    pub(crate) intake: Intake,
    /// Wakes the task that deletes the causes of resolved dead letters.
    pub(crate) prune_causes: tokio::sync::Notify,
    /// Shows that journaled turns are taken: without it their session is not renewed.
    pub(crate) pulse: Pulse,
    pub(crate) sender: Sender,
    pub(crate) phase: watch::Sender<Phase>,
    /// Whether others are to take over what this replica does, though it goes on.
    pub(crate) drain: Drain,
    pub(crate) health: health::Health,
    /// True once providers are to stop; what [`crate::provider::Link::closing`] waits for.
    pub(crate) closing: tokio::sync::watch::Sender<bool>,
    /// One permit a running turn.
    pub(crate) turns: Arc<Semaphore>,
    /// One permit for a turn that pauses before its message is tried again: it has none of `turns` meanwhile.
    pub(crate) pauses: Semaphore,
    /// One permit for each finished stream whose result is being committed.
    pub(crate) stream_commits: Semaphore,
    /// Every task of this bot, so that a stop can await them.
    pub(crate) tasks: Tasks,
    /// What is asked and kept of people.
    pub(crate) people: Switches,
    /// The flows that can be entered, with their versions.
    pub(crate) flows: BTreeMap<&'static str, u32>,
    pub(crate) signals: SignalOptions,
    pub(crate) page: ChatPage,
    /// Without durability: has a message handled once its ticket's turn comes.
    pub(crate) begin_turn: OnceLock<Box<dyn Fn(Ticket, Message) + Send + Sync>>,
}

impl Services {
    /// The provider of a channel, and what its platform takes.
    pub(crate) fn provider(&self, channel: &str) -> Option<(&Arc<dyn Provider>, &Platform)> {
        Some((self.providers.get(channel)?, self.platforms.get(channel)?))
    }

    /// Returns `true` if the bot may store logs, deadlines and signals.
    pub(crate) fn has_durable_steps(&self) -> bool {
        self.mode.is_journaled() && self.store.supports(crate::store::Feature::DurableSteps)
    }

    /// Returns `true` if every node and every bot of the namespace supports protocol version 11.
    pub(crate) fn has_version_11(&self) -> bool {
        self.store.supports(crate::store::Feature::Version11)
    }

    /// Returns the permit that gates the sends of a session.
    pub(crate) fn permit(&self, session: crate::types::Incarnation) -> Permit {
        self.coordinator.takeover().map(|takeover| takeover.permit(session)).unwrap_or_default()
    }

    /// Returns the permit that gates a job, given the session that has claimed it.
    pub(crate) fn job_permit(&self, claimer: Option<crate::types::Incarnation>) -> Permit {
        let claimed = self.scheduler.takeover().zip(claimer);
        claimed.map(|(takeover, session)| takeover.permit(session)).unwrap_or_default()
    }

    /// Waits for a leader lease that moves with a takeover, after at least `wait`. Work under it must be fenced by the
    /// store or gated by its permit.
    pub(crate) async fn campaign(
        &self,
        name: &str,
        wait: Duration,
    ) -> Result<Lead, CoordinationError> {
        match self.coordinator.takeover() {
            Some(takeover) => takeover.campaign(name, wait).await,
            None => self.coordinator.campaign(name).await,
        }
    }

    /// Loads a file that somebody sent in a chat.
    pub(crate) async fn load_file(
        &self,
        chat: &ChatKey,
        file: &File,
        bytes_max: u64,
    ) -> Result<Bytes, FileError> {
        if let Some(id) = visitor::uploaded(file) {
            return visitor::load(&*self.store, id, bytes_max).await;
        }
        let gone = || FileError::Gone { why: format!("no provider named {:?}", chat.channel) };
        let provider = self.providers.get(&chat.channel).ok_or_else(gone)?;
        provider.load_file(chat, file, bytes_max).await
    }

    /// Resolves once the bot is in this phase or past it.
    pub(crate) fn reached(&self, phase: Phase) -> impl Future<Output = ()> + Send + use<> {
        let mut now = self.phase.subscribe();
        async move {
            // A sender that is gone means that the bot is: past every phase.
            let _ = now.wait_for(|now| *now >= phase).await;
        }
    }

    /// Returns everything that is stored about a chat, to move, export or delete it.
    pub(crate) fn chat_data<'a>(&'a self, chat: &'a ChatKey) -> ChatData<'a> {
        let provider = self.providers.get(&chat.channel).map(|provider| &**provider);
        ChatData { store: &*self.store, provider, chat }
    }

    /// A chat goes on under another key.
    pub(crate) async fn rekey(
        &self,
        from: &ChatKey,
        to: &ChatKey,
        taken: Taken,
    ) -> Result<(), RekeyError> {
        // Asked again after a failure below, this moves nothing any more.
        let moved = self.store.rekey(from, to, taken).await;
        // A store that keeps nothing of chats has nothing to move; the chat has another key anyhow.
        let unsupported = matches!(moved, Err(RekeyError::Commit(CommitError::Unsupported { .. })));
        if moved.is_ok() {
            self.chat_data(from).move_to(to).await?;
        }
        if !self.mode.is_journaled() && (moved.is_ok() || unsupported) {
            self.intake.moves(from, to);
        }
        moved
    }

    /// Refuses what only the replica that leads the provider may do (guarantee D3).
    pub(crate) fn check_lead(&self, provider: &str) -> Result<(), SendError> {
        match self.leads.borrow().get(provider) {
            Some(false) => {}
            Some(true) | None => return Ok(()),
        }
        let leader = self.coordinator.leader(&lead_of(provider));
        Err(SendError::ProviderNotLeader { leader: leader.map(|replica| replica.0) })
    }

    /// Notes whether this replica leads a provider.
    pub(crate) fn leads(&self, provider: &str, leads: bool) {
        self.leads.send_modify(|all| {
            all.insert(provider.to_owned(), leads);
        });
    }

    /// Notes whether a provider is connected.
    pub(crate) fn connected(&self, provider: &str, connected: bool) {
        if connected {
            self.events.failures.provider_connected(provider);
        }
        self.connected
            .send_if_modified(|all| all.insert(provider.to_owned(), connected) != Some(connected));
    }

    /// Returns `true` if a slow shutdown leaves this provider's replies to its next leader.
    ///
    /// The next leader treats a chat's first unsent reply as in doubt, so [`OnUnknown::Drop`] would lose that reply.
    pub(crate) fn leaves_replies(&self, provider: &str) -> bool {
        self.phase() == Phase::Leaving
            && self.on_unknown == OnUnknown::Resend
            && self.leads.borrow().contains_key(provider)
    }

    pub(crate) fn phase(&self) -> Phase {
        *self.phase.borrow()
    }
}
