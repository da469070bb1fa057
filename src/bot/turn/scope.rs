//! One turn at work: the message, the right to act, and what was said so far.
//!
//! Invariant: whatever acts for a chat goes through a [`Scope`] and asks [`Scope::check`] first. With
//! durability, what is said is only gathered here; it enters the chat's outbox in the commit that
//! ends the turn, or, from a step that takes long, in an early one under the same fence. Without, it
//! is sent at once; but what a checkpointed conversation says is gathered too, and sent after the
//! write that says how far it is: who hears a question has its answer taken for that question, also
//! where the replica dies right after asking.

mod buttons;
mod handoff;
mod notes;
mod parts;
mod pause;
mod reply;
mod run_state;
mod sent;
mod store;
mod streams;
mod typing;
mod waits;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;

use super::effects::{Effects, sends};
use super::kind::Kind;
use super::stop::{StopSignal, Stops};
use crate::bot::calendar::Calendar;
use crate::bot::calls::ledger::Ledger;
use crate::bot::conversation::lent_turn::LentTurn;
use crate::bot::delivery::failures::notify_conversation;
use crate::bot::delivery::record::OWN_KINDS;
use crate::bot::error::{BoxError, ReplyError, RuntimeError, SignalError};
use crate::bot::events::Event;
use crate::bot::handle::BotHandle;
use crate::bot::services::{Phase, Services};
use crate::bot::user_state::{RowAccess, Rows};
use crate::clock::BootInstant;
use crate::content::{Content, File, Platform};
use crate::coordinator::Turn;
use crate::coordinator::error::LostReason;
use crate::provider::{FileError, Gesture, Provider, SendError};
use crate::store::{Authority, CommitError, Expect, Op, Outgoing};
use crate::types::{ChatKey, Fence, Message, Revision, TicketId, hidden};

/// Steps one turn goes through; more are a circle that never waits.
pub(crate) const STEPS_MAX: u32 = 10_000;

/// The chat's stored conversation, as far as this turn knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stored {
    /// At this revision, or absent.
    Known(Option<Revision>),
    /// A write of this turn may have been made or not. The fence alone guards the next.
    Unknown,
}

/// See the module.
pub(crate) struct Scope {
    turn: Turn,
    message: Message,
    /// Stable name of the message: its id and its ticket, which a replay keeps.
    origin: String,
    services: Arc<Services>,
    pub(super) kind: Kind,
    journaled: Option<TicketId>,
    stored: Mutex<Stored>,
    // Whether the turn's loss was told.
    told: AtomicBool,
    // Whether what is said waits for a write, though there is no outbox.
    holding: AtomicBool,
    pauses: handoff::Pauses,
    pub(super) effects: Mutex<Effects>,
    /// The number of replies under this fencing token.
    reply_count: AtomicU64,
    step_clock: Mutex<parts::StepClock>,
    typing: parts::Typing,
    sent: Mutex<sent::Sent>,
    pub(super) waits: Mutex<parts::FoundWaits>,
    pub(super) calls: Ledger,
    stops: Stops,
    /// The message's first ticket, if it is a retried dead letter.
    pub(super) retried: Option<TicketId>,
    run: parts::RunState,
    streams: parts::Streams,
}

impl Scope {
    pub(crate) fn new(
        services: Arc<Services>,
        turn: Turn,
        message: Message,
        kind: Kind,
        journaled: Option<TicketId>,
        attempt: u32,
        retried: Option<TicketId>,
    ) -> Arc<Self> {
        let escaped = percent_encoding::utf8_percent_encode(&message.id, ID_PART);
        // A turn that stayed has one ticket for many messages, and a timer speaks in the name of a
        // message that had a turn before.
        let origin = match (retried, turn.nth()) {
            // `first_id` removes the new ticket of a retried dead letter.
            (Some(first), _) => format!("{escaped}.{first}~{}", turn.ticket()),
            (None, 0) => format!("{escaped}.{}", turn.ticket()),
            (None, nth) => format!("{escaped}.{}+{nth}", turn.ticket()),
        };
        Arc::new(Self {
            reply_count: turn.said_before().into(),
            run: parts::RunState::new(attempt, services.health.hangs()),
            step_clock: parts::StepClock::new(services.clock.now()).into(),
            turn,
            message,
            origin,
            services,
            kind,
            journaled,
            stored: Mutex::new(Stored::Known(None)),
            told: AtomicBool::new(false),
            holding: AtomicBool::new(false),
            effects: Mutex::default(),
            typing: parts::Typing::default(),
            sent: Mutex::default(),
            waits: Mutex::default(),
            streams: parts::Streams::default(),
            pauses: handoff::Pauses::default(),
            calls: Ledger::default(),
            stops: Stops::default(),
            retried,
        })
    }

    /// The ticket of the journaled message, which the turn's last commit acknowledges.
    pub(crate) fn journaled(&self) -> Option<TicketId> {
        self.journaled
    }

    pub(crate) fn set_stored(&self, stored: Stored) {
        *self.stored.lock() = stored;
    }

    pub(crate) fn stored(&self) -> Stored {
        *self.stored.lock()
    }

    /// The condition of the next write of the chat's row.
    pub(crate) fn expect(&self) -> Expect {
        match self.stored() {
            Stored::Known(None) => Expect::Absent,
            Stored::Known(Some(revision)) => Expect::Revision(revision),
            Stored::Unknown => Expect::Any,
        }
    }

    pub(crate) fn now(&self) -> BootInstant {
        self.services.clock.now()
    }

    /// Whether what runs here should have been cut a while ago; whoever cuts it goes first.
    pub(crate) fn is_overdue(&self) -> bool {
        let step_timeout = self.step_timeout();
        let grace = (step_timeout / 10).clamp(Duration::from_millis(20), Duration::from_secs(1));
        self.check().is_ok() && self.now() >= self.step_started_at() + step_timeout + grace
    }

    /// Takes the turn from a step that does not let go of its thread. Called from outside of the
    /// services; what the step tries from now on is refused. The turn is under way: the chat's slot
    /// is its own.
    pub(crate) fn fence_off(&self) {
        self.services.chats.abandon(self.chat());
        self.turn.abandon(LostReason::Settled);
    }

    /// Tells that it was.
    pub(crate) fn tell_blocked(&self) {
        self.tell_lost(LostReason::Settled);
        let chat = self.chat().to_string();
        self.report_failure(RuntimeError::Blocked { chat, settle: self.step_timeout() });
    }

    /// Ends the turn without a commit, and reports its loss.
    pub(super) fn revoke(&self, reason: LostReason) {
        self.turn.revoke(reason);
        self.tell_lost(reason);
    }

    /// Tells once that the turn is lost.
    pub(crate) fn tell_lost(&self, reason: LostReason) {
        if !self.told.swap(true, Ordering::AcqRel) {
            self.services.events.emit(Event::LeaseLost { key: self.chat().to_string(), reason });
        }
    }

    pub(crate) fn turn(&self) -> &Turn {
        &self.turn
    }

    pub(crate) fn message(&self) -> &Message {
        &self.message
    }

    pub(crate) fn chat(&self) -> &ChatKey {
        &self.message.chat
    }

    /// The chat as logs show it.
    pub(crate) fn shown(&self) -> String {
        hidden(&self.chat().to_string())
    }

    pub(crate) fn origin(&self) -> &str {
        &self.origin
    }

    pub(crate) fn fence(&self) -> Fence {
        self.turn.fence()
    }

    pub(crate) fn check(&self) -> Result<(), LostReason> {
        self.turn.check()
    }

    /// The error of what was to be said under a turn that is lost.
    pub(crate) fn lost_reply(&self, reason: LostReason) -> ReplyError {
        ReplyError::LeaseLost { chat: self.chat().to_string(), reason }
    }

    /// In whose name writes of this turn are made.
    pub(crate) fn authority(&self) -> Authority<'_> {
        self.services.mode.authority(&self.turn)
    }

    /// What was said and not committed, taken out in order.
    pub(crate) fn take_said(&self) -> Vec<Outgoing> {
        std::mem::take(&mut self.effects.lock().replies)
    }

    /// Puts back what a failed early commit had taken.
    pub(crate) fn put_back(&self, sends: Vec<Outgoing>) {
        self.effects.lock().replies.splice(..0, sends);
    }

    /// From here on what is said waits for the write that holds how far the conversation is, and
    /// goes out after it, in order.
    pub(crate) fn hold(&self) {
        self.holding.store(true, Ordering::Release);
    }

    /// Returns `true` if replies wait for a commit, as they do in any code that a failover runs again.
    pub(crate) fn queues_replies(&self) -> bool {
        self.services.mode.is_journaled() || self.holding.load(Ordering::Acquire)
    }

    /// Whether what is said goes out only with the turn's last commit, or one the step asks for.
    pub(crate) fn is_holding(&self) -> bool {
        !self.services.mode.is_journaled() && self.holding.load(Ordering::Acquire)
    }

    /// Commits this much of what was said, ahead of the turn's end, after these writes.
    pub(crate) async fn commit_said(
        &self,
        writes: Vec<Op>,
        said: &[Outgoing],
    ) -> Result<Vec<Revision>, CommitError> {
        let (outbox, direct) = self.services.mode.divide(said.to_vec());
        let listed = outbox.len();
        let ops: Vec<Op> = writes
            .into_iter()
            .chain(sends(self.chat(), outbox))
            .chain(self.sent_write(said))
            .collect();
        let written = match ops.is_empty() {
            true => Ok(Vec::new()),
            false => self.services.store.commit(self.authority(), ops).await,
        };
        match &written {
            Ok(_) => {
                self.deliver(&direct).await;
                self.count_listed(listed);
                self.streams.committed(said.len());
            }
            Err(CommitError::OutcomeUnknown { .. }) => self.turn.mark_uncertain(),
            Err(_) => {}
        }
        written
    }

    /// Sends what waited for a write that is made; with durability the outbox does. It takes no longer
    /// than a step may. What is not sent is reported.
    pub(crate) async fn deliver(&self, said: &[Outgoing]) {
        if said.is_empty() {
            return;
        }
        let Some(provider) = self.services.providers.get(&self.chat().channel) else { return };
        let over = self.over();
        tokio::pin!(over);
        let mut late = false;
        for send in said {
            let sent = match late {
                true => Err(self.late()),
                false => tokio::select! {
                    biased;
                    sent = self.deliver_one(provider.as_ref(), send) => sent,
                    () = &mut over => {
                        late = true;
                        // It was under way.
                        let why = "the turn ended before the platform responded".to_owned();
                        Err(SendError::OutcomeUnknown { why }.into())
                    }
                },
            };
            if let Err(source) = sent {
                // If the outcome is unknown, the user may have received the reply.
                if let ReplyError::Provider(error) = &source
                    && !matches!(error, SendError::OutcomeUnknown { .. })
                {
                    Box::pin(notify_conversation(&self.services, self.chat(), &send.id, error))
                        .await;
                }
                let (chat, id) = (self.chat().to_string(), send.id.clone());
                self.report(RuntimeError::Send { chat, id, source });
            }
        }
    }

    async fn deliver_one(
        &self,
        provider: &dyn Provider,
        send: &Outgoing,
    ) -> Result<(), ReplyError> {
        if send.keep > 0 {
            self.list(send.clone()).await?;
        }
        match send.deliver {
            true => Box::pin(self.send_now(provider, send)).await,
            false => Ok(()),
        }
    }

    /// Returns when nothing more is to be sent under this turn.
    async fn over(&self) {
        let until = self.now() + self.services.step_timeout;
        tokio::select! {
            biased;
            _ = self.turn.lost() => {}
            () = self.services.clock.sleep_until(until) => {}
            () = self.services.reached(Phase::Cutting) => {}
        }
    }

    /// The error of what was not sent in time.
    fn late(&self) -> ReplyError {
        match self.check() {
            Err(reason) => self.lost_reply(reason),
            Ok(()) => self.lost_reply(LostReason::Settled),
        }
    }

    /// How much was said under this turn's fence so far.
    pub(crate) fn said_so_far(&self) -> u64 {
        self.reply_count.load(Ordering::Acquire)
    }

    pub(crate) fn has_said(&self) -> bool {
        !self.effects.lock().replies.is_empty()
    }

    pub(crate) fn services(&self) -> &Arc<Services> {
        &self.services
    }

    /// Returns the stop signal of this turn.
    pub(crate) fn stops(&self) -> StopSignal<'_> {
        self.stops.of(&self.services, &self.turn)
    }

    /// Does something about the message without saying anything.
    pub(crate) async fn gesture(&self, gesture: Gesture) -> Result<(), ReplyError> {
        self.check().map_err(|reason| self.lost_reply(reason))?;
        let provider = self.services.provider(&self.chat().channel);
        // No platform knows what the bot told itself.
        let Some((provider, _)) = provider.filter(|_| !self.message.kind.starts_with(OWN_KINDS))
        else {
            return Ok(());
        };
        let made = match self.services.check_lead(provider.id()) {
            Ok(()) => self.turn.permit().gate(provider.gesture(&self.message, &gesture)).await,
            Err(error) => Err(error),
        };
        if let (Gesture::React(emoji), Err(error @ SendError::Refused { .. })) = (&gesture, &made) {
            tracing::warn!(chat = %self.shown(), %emoji, %error, "the platform rejected a reaction");
        } else if let Err(error) = made {
            // It is worth no second try, and no message of the user's.
            tracing::debug!(chat = %self.chat(), ?gesture, %error, "failed to send a typing indicator, read receipt or reaction");
        }
        Ok(())
    }
}

/// What is escaped inside a message id when it becomes part of a reply's id.
const ID_PART: &percent_encoding::AsciiSet =
    &percent_encoding::CONTROLS.add(b'/').add(b'%').add(b' ');

impl Rows for Scope {
    fn access(&self) -> RowAccess<'_> {
        let (store, queues) = (&self.services.store, &self.services.update_queues);
        RowAccess { store, queues, writer: self.authority() }
    }
}

/// What a conversation may ask: it knows no more of its turn than this.
#[async_trait]
impl LentTurn for Scope {
    fn check(&self) -> Result<(), LostReason> {
        Self::check(self)
    }

    fn confirm(&self) -> Result<(), LostReason> {
        Self::confirm(self)
    }

    fn message(&self) -> &Message {
        Self::message(self)
    }

    fn origin(&self) -> &str {
        Self::origin(self)
    }

    fn chat(&self) -> &ChatKey {
        Self::chat(self)
    }

    fn platform(&self) -> Option<&Platform> {
        Self::platform(self)
    }

    fn binds_taps(&self) -> bool {
        Self::binds_taps(self)
    }

    fn now(&self) -> BootInstant {
        Self::now(self)
    }

    fn step_timeout(&self) -> Duration {
        Self::step_timeout(self)
    }

    fn now_ms(&self) -> u64 {
        self.services.store.now_ms()
    }

    fn has_durable_steps(&self) -> bool {
        self.services.has_durable_steps()
    }

    fn signal_taken(&self, id: &str, error: Option<SignalError>) {
        Self::signal_taken(self, id, error);
    }

    fn answers_from(&self) -> Option<u64> {
        Some(self.journaled?.0.max(self.waits.lock().answers_from))
    }

    fn slept(&self) -> Duration {
        self.step_clock.lock().slept
    }

    fn calls(&self) -> &Ledger {
        &self.calls
    }

    fn keep_unanswered(&self, answer: &Message) {
        self.keep_message(answer, "the question that this message answered is no longer open");
    }

    fn calendar(&self) -> Calendar {
        self.current_calendar()
    }

    fn knows_flow(&self, name: &str) -> bool {
        self.services.flows.contains_key(name)
    }

    fn step_started(&self) -> bool {
        Self::step_started(self)
    }

    async fn sleep(&self, time: Duration) {
        self.step_clock.lock().slept += time;
        self.services.clock.sleep_until(Self::now(self) + time).await;
    }

    async fn post(&self, id: String, chat: &ChatKey, content: Content) -> Result<(), BoxError> {
        let handle = BotHandle { services: self.services.clone() };
        Ok(handle.post_as(id, chat, content).await?)
    }

    async fn remind(&self, key: &str, what: Option<(SystemTime, Content)>) -> Result<(), BoxError> {
        Ok(self.set_reminder(key, what).await?)
    }

    async fn hand_to_person(&self) -> Result<(), BoxError> {
        Ok(self.give_to_person().await?)
    }

    async fn typing(&self) -> Result<(), ReplyError> {
        self.start_typing().await
    }

    async fn load_file(&self, file: &File, bytes_max: u64) -> Result<Bytes, FileError> {
        self.services.load_file(Self::chat(self), file, bytes_max).await
    }

    async fn send(&self, id: String, content: Content) -> Result<(), ReplyError> {
        Self::send(self, id, content).await
    }
}
