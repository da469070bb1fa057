//! Gathers several messages into one run of a handler (guarantees AG1 to AG4).
//!
//! Each message has its own turn, in which it passes the access rules and the hooks. If another message for the same
//! route follows, the turn ends by moving its message into that message's journal record. The last turn fixes the
//! batch in its own record and runs the handler. If the carrying message turns out not to reach the route, its turn
//! queues the carried messages again.

use std::sync::Once;
use std::time::Duration;

use super::addressing::{as_follow_up, as_next, is_for_routes};
use super::state::{End, OpenConversation, TurnRun};
use super::taps::Tapped;
use crate::bot::context::Ctx;
use crate::bot::conversation::shown::CALLBACK;
use crate::bot::delivery::gathered::{Gathered, Journaled, Part, encode};
use crate::bot::delivery::record::OWN_KINDS;
use crate::bot::route::Routed;
use crate::bot::services::Phase;
use crate::coordinator::Admit;
use crate::store::{CommitError, JournalRecord, Op, StoreError};
use crate::types::{ChatKey, Message, TicketId};

/// The number of messages in a batch.
const MESSAGES_MAX: usize = 50;
/// The size of a batch of several messages, as JSON.
const BYTES_MAX: usize = 256 * 1024;
/// A batch stops waiting after this many of its route's quiet periods.
const PERIODS_MAX: u32 = 10;

/// What a turn does after its message has been routed.
pub(super) enum Next {
    /// It runs the handler.
    Handle,
    /// It ends: the message was passed on, or was a stop word with nothing to stop.
    Skip,
}

fn warn_of_no_support() {
    static WARNED: Once = Once::new();
    WARNED.call_once(|| {
        tracing::warn!(
            "Route::gather and Route::stop_on have no effect, so each message is handled \
             separately; they need durability, a store that forwards Store::waiting_messages, and \
             protocol version 11 on all nodes and bots"
        );
    });
}

/// The messages that a turn's message carries, until a handler or the next message takes them.
pub(super) struct Batch(Option<Box<Gathered>>);

impl Batch {
    pub(super) fn new(gathered: Option<Box<Gathered>>) -> Self {
        Self(gathered)
    }

    /// Returns `true` if the message has passed the hooks in an earlier turn.
    pub(super) fn is_requeued(&self) -> bool {
        self.0.as_ref().is_some_and(|gathered| gathered.requeued.is_some())
    }

    pub(super) fn is_answer(&self) -> bool {
        self.0.as_ref().is_some_and(|gathered| gathered.is_answer)
    }

    /// Stores in the journal that the message is an answer, in case it becomes a dead letter.
    pub(super) async fn mark_as_answer(&mut self, run: &TurnRun) {
        if self.is_answer() || !run.scope.stops().can_see_queue() {
            return;
        }
        let gathered = self.0.get_or_insert_default();
        gathered.is_answer = true;
        let body = encode(run.scope.message(), gathered, run.scope.retried);
        let write = body.map(|body| Op::amend(run.scope.turn().ticket(), body));
        if let Err(error) = run.scope.write_now(write.as_slice()).await {
            tracing::warn!(chat = %run.scope.shown(), %error, "failed to mark a message as an answer");
        }
    }

    /// Gives a retry the message that the hooks had produced when the batch was fixed. `received` is the message
    /// before the hooks.
    pub(super) fn restore_fixed(&self, run: &TurnRun, ctx: &mut Ctx, received: &Message) {
        match self.0.as_deref() {
            Some(Gathered { hooked: Some(hooked), .. }) => ctx.set_heard(hooked.clone()),
            Some(Gathered { is_fixed: true, .. }) if Tapped::of(run).is_none() => {
                ctx.set_received(received.clone());
            }
            _ => {}
        }
    }

    /// Waits for further messages if the route gathers them.
    pub(super) async fn gather(
        &mut self,
        run: &TurnRun,
        routed: &Routed,
        ctx: &Ctx,
    ) -> Result<Next, End> {
        let quiet = routed.gather();
        if quiet.is_none() && routed.stop_words().is_none() {
            return Ok(Next::Handle);
        }
        if routed.is_stop_word(ctx.message()) {
            run.scope.remember_input(&[]);
            return Ok(Next::Skip);
        }
        if !run.scope.stops().can_see_queue() {
            warn_of_no_support();
            return Ok(Next::Handle);
        }
        match quiet {
            Some(quiet) => Box::pin(self.pass_on_or_fix(run, routed, quiet, ctx)).await,
            None => Ok(Next::Handle),
        }
    }

    async fn pass_on_or_fix(
        &mut self,
        run: &TurnRun,
        routed: &Routed,
        quiet: Duration,
        ctx: &Ctx,
    ) -> Result<Next, End> {
        let mut gathered = self.0.as_deref().cloned().unwrap_or_default();
        if gathered.is_fixed {
            return Ok(Next::Handle);
        }
        let may_grow = is_for(run, routed, ctx.message())
            && Tapped::of(run).is_none()
            && !ctx.is_entering()
            && are_for(run, routed, &gathered.others)
            && gathered.others.len() + 1 < MESSAGES_MAX;
        let now_ms = run.runtime.store.now_ms();
        let since_ms = *gathered.since_ms.get_or_insert(now_ms);
        let waited = Duration::from_millis(now_ms.saturating_sub(since_ms));
        let wait = quiet.min((quiet * PERIODS_MAX).saturating_sub(waited));
        let next = match next_message(run, if may_grow { wait } else { Duration::ZERO }).await {
            Ok(next) => next.filter(|_| may_grow),
            Err(StoreError::Unsupported { .. }) => {
                warn_of_no_support();
                return Ok(Next::Handle);
            }
            Err(source) => {
                run.scope.check().map_err(End::Lost)?;
                return Err(End::Failed(run.scope.read_error(source)));
            }
        };
        run.scope.check().map_err(End::Lost)?;
        if let Some(write) = next.and_then(|next| move_into(run, routed, &gathered, ctx, next)) {
            run.scope.write_at_end(write);
            run.scope.remember_input(&[]);
            run.scope.stops().leave();
            self.0 = None;
            return Ok(Next::Skip);
        }
        fix(run, gathered, ctx).await.map(|()| Next::Handle)
    }

    /// Gives the carried messages to a handler that gathers them.
    pub(super) fn hand_over(&mut self, run: &TurnRun, routed: &Routed, ctx: &mut Ctx) {
        if !routed.may_gather() {
            return;
        }
        let Some(gathered) = self.0.as_deref_mut() else { return };
        if gathered.others.is_empty() || !are_for(run, routed, &gathered.others) {
            return;
        }
        let mut parts = std::mem::take(&mut gathered.others);
        parts.push(own_part(run, gathered, ctx));
        parts.sort_by_key(|part| part.ticket);
        // The chat may have had another key when they arrived.
        let in_chat = |part: Part| Message { chat: run.scope.chat().clone(), ..part.message };
        let messages: Vec<Message> = parts.into_iter().map(in_chat).collect();
        run.scope.remember_input(&messages);
        ctx.set_batch(messages);
    }

    /// Accounts for the carried messages if an earlier attempt gave them to a handler that then entered a flow.
    pub(super) fn hand_over_again(&mut self, run: &TurnRun, found: &OpenConversation, ctx: &Ctx) {
        let is_fixed = self.0.as_ref().is_some_and(|gathered| gathered.is_fixed);
        if is_fixed
            && matches!(found, OpenConversation::Stored(its) if run.was_written_for_this(its))
            && let Some(routed) = run.runtime.routes.find(ctx.message(), false)
        {
            let mut copy = run.ctx();
            copy.set_received(ctx.message().clone());
            self.hand_over(run, routed, &mut copy);
        }
    }

    /// Returns the write that queues the carried messages again, if no handler has taken them.
    pub(super) fn requeue(self, chat: &ChatKey) -> Option<Op> {
        let Gathered { mut others, since_ms, .. } = *self.0?;
        others.sort_by_key(|part| part.ticket);
        let Part { ticket, message } = (!others.is_empty()).then(|| others.remove(0))?;
        let rest = Gathered { others, since_ms, requeued: Some(ticket), ..Gathered::default() };
        let body = encode(&message, &rest, None).expect("a part of a stored batch can be stored");
        let id = format!("gathered-{}", crate::env::uuid());
        Some(Op::Post(Admit { id, channel: chat.channel.clone(), chat: chat.canonical(), body }))
    }
}

/// Returns the next message of the chat, and waits up to `wait` for one.
async fn next_message(
    run: &TurnRun,
    wait: Duration,
) -> Result<Option<(TicketId, JournalRecord)>, StoreError> {
    let (store, turn) = (&run.runtime.store, run.scope.turn());
    if !wait.is_zero() {
        tokio::select! {
            biased;
            _ = turn.lost() => {}
            arrived = store.wait_for_message(turn.key(), turn.ticket()) => arrived?,
            () = run.runtime.clock.sleep_until(run.scope.now() + wait) => {}
            () = run.runtime.reached(Phase::Closing) => {}
        }
    }
    Ok(store.waiting_messages(turn.key(), turn.ticket(), 1).await?.pop())
}

/// Returns `true` if the message can be part of a batch of this route.
fn is_for(run: &TurnRun, routed: &Routed, message: &Message) -> bool {
    let is_special = message.kind.starts_with(OWN_KINDS)
        || message.kind == CALLBACK
        || message.choice().is_some()
        || (message.text.starts_with('/') && !routed.is_command())
        || routed.is_stop_word(message);
    let is_routed = || {
        let found = run.runtime.routes.find(message, false);
        routed.is_handoff() || found.is_some_and(|found| std::ptr::eq(found, routed))
    };
    !is_special && is_routed()
}

fn are_for(run: &TurnRun, routed: &Routed, parts: &[Part]) -> bool {
    parts.iter().all(|part| is_for(run, routed, &part.message))
}

fn own_part(run: &TurnRun, gathered: &Gathered, ctx: &Ctx) -> Part {
    let ticket = gathered.requeued.unwrap_or(run.scope.turn().ticket().0);
    Part { ticket, message: ctx.message().clone() }
}

/// Returns the write that moves this turn's messages into the next one, if they can join it.
fn move_into(
    run: &TurnRun,
    routed: &Routed,
    own: &Gathered,
    ctx: &Ctx,
    (ticket, record): (TicketId, JournalRecord),
) -> Option<Op> {
    let Journaled { message, gathered, retried } = Journaled::decode(&record.body).ok()?;
    let mut next = gathered.map(|gathered| *gathered).unwrap_or_default();
    let message = as_follow_up(run, message, ctx.message());
    let seen = as_next(run, message.clone(), ctx.message());
    let is_ignored = !routed.is_handoff() && !is_for_routes(run, &seen);
    if next.is_fixed || is_ignored || !is_for(run, routed, &seen) {
        return None;
    }
    next.others.extend(own.others.iter().cloned().chain([own_part(run, own, ctx)]));
    next.since_ms = next.since_ms.into_iter().chain(own.since_ms).min();
    let body = encode(&message, &next, retried)?;
    (next.others.len() < MESSAGES_MAX && body.len() <= BYTES_MAX).then(|| Op::amend(ticket, body))
}

/// Stores that the batch is complete. Without this, a retry could not tell that the handler has already run.
async fn fix(run: &TurnRun, mut gathered: Gathered, ctx: &Ctx) -> Result<(), End> {
    let (message, retried) = (run.scope.message(), run.scope.retried);
    gathered.is_fixed = true;
    gathered.hooked = ctx.is_changed().then(|| ctx.message().clone());
    // A message that does not fit is too large to be passed on, so its batch cannot change either.
    let Some(body) = encode(message, &gathered, retried) else { return Ok(()) };
    let write = [Op::amend(run.scope.turn().ticket(), body)];
    loop {
        let source = match run.scope.write_now(&write).await {
            Ok(_) => return Ok(()),
            Err(source) => source,
        };
        run.scope.check().map_err(End::Lost)?;
        if !matches!(source, CommitError::OutcomeUnknown { .. }) {
            return Err(End::Failed(run.scope.commit_error(source)));
        }
        run.scope.wait(Duration::from_millis(100), Phase::Cutting).await;
    }
}
