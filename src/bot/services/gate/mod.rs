//! Decides when a message may be sent, and which waiting message goes first (guarantees P4, Z1 to Z5).
//!
//! Problem: each chat sends on its own, but a platform limits or rejects the whole account. In the order of arrival, a
//! reply would wait behind every reminder that is due.
//! Idea: each account has one gate, which queues messages by priority and releases them at the [`Pace`] that the
//! provider declares. While messages wait, one task per account keeps the time, so a waiting message needs no timer.
//!
//! | file | job |
//! |---|---|
//! | `queue` | assigns an account's slots to waiting messages |
//! | `lanes` | orders messages by priority |
//! | `usage` | counts messages against a rate |
//! | `health` | detects that the platform rejects or limits the whole account |

mod health;
mod lanes;
mod queue;
mod usage;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{Phase, Services};
use crate::clock::BootInstant;
use crate::content::{Content, MediaKind};
use crate::provider::{Pace, Priority, Provider, Rate, SendError};
use crate::types::ChatKey;
use health::Health;
use queue::{Queue, Subset};

/// How long the number of replicas is cached.
const COUNTED: Duration = Duration::from_secs(1);
/// Background messages in flight for one account. The rest of a provider's 1,024 concurrent sends is left to replies.
const BACKGROUND_MAX: usize = 768;
/// How long a slot stays valid. Slots that were saved up and used together would exceed the rate.
const SLOT_VALID: Duration = Duration::from_secs(1);

/// The gates of all accounts.
#[derive(Debug, Default)]
pub(crate) struct Gates {
    /// By provider and account.
    accounts: Mutex<HashMap<(String, String), Arc<Gate>>>,
    /// The number of replicas, and when they were counted.
    replicas: Mutex<Option<(BootInstant, u32)>>,
    /// Without durability: the chats whose turn is waiting to send a background message.
    held_turns: Mutex<HashMap<ChatKey, Arc<Notify>>>,
}

#[derive(Debug, Default)]
struct Gate {
    state: Mutex<State>,
    /// Wakes [`keep_time`].
    changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    queue: Queue,
    health: Health,
    /// The account's rate before it is divided among the replicas.
    rate: Option<Rate>,
    /// Identifies the last pause that the provider reported.
    last_pause: Option<Instant>,
    /// Whether [`keep_time`] is running.
    has_timer: bool,
}

impl Gates {
    fn of(&self, provider: &str, pace: &Pace) -> Arc<Gate> {
        self.accounts.lock().entry((provider.to_owned(), pace.account.clone())).or_default().clone()
    }

    /// Returns this replica's share of a rate. The shares are fixed, so the replicas need not coordinate.
    fn share(&self, services: &Services, provider: &str, rate: Option<Rate>) -> Option<Rate> {
        let rate = rate?;
        if services.leads.borrow().contains_key(provider) {
            // Only the elected replica sends.
            return Some(rate);
        }
        let (now, mut known) = (services.clock.now(), self.replicas.lock());
        let replicas = match *known {
            Some((since, count)) if now < since + COUNTED => count,
            _ => {
                let others = services.coordinator.others().len();
                let count = u32::try_from(others).unwrap_or(u32::MAX).saturating_add(1);
                *known = Some((now, count));
                count
            }
        };
        Some(rate.shared_by(replicas))
    }

    /// Records the result of a send.
    pub(crate) fn ended<T>(
        &self,
        provider: &str,
        pace: &Pace,
        chat: &str,
        sent: &Result<T, SendError>,
        now: BootInstant,
    ) {
        let gate = self.of(provider, pace);
        let State { queue, health, last_pause, .. } = &mut *gate.state.lock();
        health.ended(chat, sent, now);
        if let Some((reported, wait)) = pace.pause.filter(|(at, _)| *last_pause < Some(*at)) {
            *last_pause = Some(reported);
            let until = now + wait.saturating_sub(reported.elapsed());
            queue.paused_until = queue.paused_until.max(until);
        }
        let Err(SendError::RateLimited { retry_after }) = sent else { return };
        let until = now + *retry_after;
        if let Some(recipient) = &pace.recipient {
            queue.pause_recipient(recipient, until);
        }
        let recipient = pace.recipient.as_deref().unwrap_or(chat);
        if pace.evidence > 0 && health.limited(recipient, until, pace.evidence, now) {
            queue.paused_until = queue.paused_until.max(until);
        }
    }

    /// Returns whether to report that an account is misconfigured: once, until a send succeeds.
    pub(crate) fn tell(&self, provider: &str, pace: &Pace) -> bool {
        self.of(provider, pace).state.lock().health.should_report()
    }

    /// Without durability: promotes the message that the chat's turn is waiting to send, because a user's message is
    /// waiting for that turn.
    pub(crate) fn user_waits(&self, chat: &ChatKey) {
        if let Some(promoted) = self.held_turns.lock().get(chat) {
            promoted.notify_one();
        }
    }
}

/// Assigns slots as they become due, until no message is waiting.
async fn keep_time(services: Arc<Services>, provider: String, gate: Arc<Gate>) {
    loop {
        let due = {
            let state = &mut *gate.state.lock();
            state.queue.rate = services.sender.gates.share(&services, &provider, state.rate);
            state.queue.advance(services.clock.now());
            if state.queue.is_empty() {
                state.has_timer = false;
                return;
            }
            state.queue.due()
        };
        match due {
            None => gate.changed.notified().await,
            Some(due) => tokio::select! {
                biased;
                () = gate.changed.notified() => {}
                () = services.clock.sleep_until(due) => {}
            },
        }
    }
}

/// A message's entry in a gate's queue.
#[derive(Debug)]
struct Ticket {
    gate: Arc<Gate>,
    id: u64,
    is_audio_or_video: bool,
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut state = self.gate.state.lock();
        state.queue.remove(self.id);
        if state.has_timer {
            self.gate.changed.notify_one();
        }
    }
}

/// Allows one send. Hold it until the send has ended.
#[derive(Debug)]
pub(crate) struct Permit {
    _ticket: Option<Ticket>,
}

/// Why a message cannot be sent now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Blocked {
    /// The message is in the queue. Call [`Place::enter`] again after [`Place::woken`].
    Queued,
    /// The platform rejects the account. Retry after this delay.
    Closed(Duration),
}

/// One sender's place at a gate. Dropping it leaves the queue.
#[derive(Debug)]
pub(crate) struct Place {
    /// The priority of the sender's next message.
    pub(crate) priority: Priority,
    wake: Arc<Notify>,
    ticket: Option<Ticket>,
}

impl Place {
    /// Creates a place that notifies `wake` when its slot has come.
    pub(crate) fn new(priority: Priority, wake: Arc<Notify>) -> Self {
        Self { priority, wake, ticket: None }
    }

    pub(crate) async fn woken(&self) {
        self.wake.notified().await;
    }

    pub(crate) fn leave(&mut self) {
        self.ticket = None;
    }

    /// Requests a slot for `content`, without waiting. A message that is already queued keeps its position.
    pub(crate) fn enter(
        &mut self,
        services: &Arc<Services>,
        provider: &dyn Provider,
        chat: &ChatKey,
        content: &Content,
    ) -> Result<Permit, Blocked> {
        let (gates, now, pace) =
            (&services.sender.gates, services.clock.now(), provider.pace(chat));
        let gate = gates.of(provider.id(), &pace);
        let is_audio_or_video = pace.audio_and_video.is_some()
            && content.media.as_ref().is_some_and(|media| {
                matches!(media.kind, MediaKind::Audio | MediaKind::Voice | MediaKind::Video)
            });
        self.ticket.take_if(|ticket| {
            let granted_at = ticket.gate.state.lock().queue.granted_at(ticket.id);
            !Arc::ptr_eq(&ticket.gate, &gate)
                || ticket.is_audio_or_video != is_audio_or_video
                || granted_at.is_some_and(|at| at + SLOT_VALID < now)
        });
        // No ticket may be dropped while this lock is held.
        let mut state = gate.state.lock();
        if let Some(wait) = state.health.closed_for(now) {
            drop(state);
            self.leave();
            return Err(Blocked::Closed(wait));
        }
        let is_new = self.ticket.is_none();
        if is_new {
            let mut limits = Vec::new();
            if pace.chat.is_some() || pace.recipient.is_some() {
                let recipient = pace.recipient.unwrap_or_else(|| chat.chat.clone());
                limits.push((Subset::Recipient(recipient), pace.chat));
            }
            if is_audio_or_video {
                let rate = gates.share(services, provider.id(), pace.audio_and_video);
                limits.push((Subset::AudioAndVideo, rate));
            }
            let is_limited =
                pace.all.is_some() || !limits.is_empty() || now < state.queue.paused_until;
            if is_limited || self.priority != Priority::Reply {
                let id = state.queue.push(self.priority, limits, self.wake.clone(), now);
                self.ticket = Some(Ticket { gate: gate.clone(), id, is_audio_or_video });
            }
        }
        if let Some(Ticket { id, .. }) = self.ticket {
            let due = state.queue.due();
            state.rate = pace.all;
            state.queue.rate = gates.share(services, provider.id(), pace.all);
            state.queue.background_max = pace.background_max.unwrap_or(BACKGROUND_MAX);
            state.queue.promote(id, self.priority);
            state.queue.advance(now);
            let is_waiting = state.queue.granted_at(id).is_none();
            if state.has_timer && state.queue.due() != due {
                gate.changed.notify_one();
            }
            if is_waiting {
                if is_new {
                    services.metrics.throttled(provider.id());
                }
                if !std::mem::replace(&mut state.has_timer, true) {
                    let provider = provider.id().to_owned();
                    services.tasks.spawn(keep_time(services.clone(), provider, gate.clone()));
                }
                return Err(Blocked::Queued);
            }
        }
        state.health.begin(now);
        Ok(Permit { _ticket: self.ticket.take() })
    }
}

/// A chat's entry in [`Gates::held_turns`].
struct HeldTurn<'a>(&'a Gates, &'a ChatKey);

impl Drop for HeldTurn<'_> {
    fn drop(&mut self) {
        self.0.held_turns.lock().remove(self.1);
    }
}

/// Waits for a slot for a message that is sent without an outbox.
///
/// Fails if the platform rejects the account or the bot stops.
pub(crate) async fn pass(
    services: &Arc<Services>,
    provider: &dyn Provider,
    (chat, content): (&ChatKey, &Content),
    priority: Priority,
) -> Result<Permit, SendError> {
    let (gates, promoted) = (&services.sender.gates, Arc::new(Notify::new()));
    let mut place = Place::new(priority, Arc::default());
    let _held = (priority != Priority::Reply).then(|| {
        gates.held_turns.lock().insert(chat.clone(), promoted.clone());
        HeldTurn(gates, chat)
    });
    loop {
        match place.enter(services, provider, chat, content) {
            Ok(permit) => return Ok(permit),
            Err(Blocked::Queued) => {}
            Err(Blocked::Closed(_)) => {
                let why = "the platform is rejecting requests from this account; see the earlier error \
                     for the cause";
                return Err(SendError::Misconfigured { why: why.to_owned() });
            }
        }
        tokio::select! {
            biased;
            () = services.reached(Phase::Cutting) => {
                let why = "the bot stopped while the message was waiting for a rate limit";
                return Err(SendError::Transport { why: why.to_owned() });
            }
            () = promoted.notified() => place.priority = Priority::Reply,
            () = place.woken() => {}
        }
    }
}
