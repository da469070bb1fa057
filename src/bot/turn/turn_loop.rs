//! Takes granted turns and has each worked on; messages whose process ended, apart from others
//! ([`super::interrupted`]).

use std::convert::Infallible;
use std::sync::Arc;

use tokio::sync::OwnedSemaphorePermit;
use tracing::Instrument;

use super::dispatch::dispatch;
use super::finish::Finisher;
use super::forward::forward;
use super::gather::Batch;
use super::interrupted::{pause, share};
use super::kind::Kind;
use super::placement::Placement;
use super::postpone::{CRASHES_MAX, Rerun};
use super::runtime::Runtime;
use super::scope::Scope;
use super::state::TurnRun;
use super::{blame, last_attempt, suspects};
use crate::bot::delivery::gathered::Journaled;
use crate::bot::delivery::spans;
use crate::bot::error::RuntimeError;
use crate::bot::recent_failures::FailedAttempt;
use crate::bot::services::{Phase, retry_delay};
use crate::coordinator::peers::take_received;
use crate::coordinator::{Interruptions, JournaledTurn, Ticket, Turn};
use crate::store::JournalRecord;
use crate::task;
use crate::types::{Message, TicketId, hidden};

/// An attempt at a message, and the permits that it holds.
pub(crate) struct Attempt {
    number: u32,
    /// The ticket, if the message is in the journal.
    journaled: Option<TicketId>,
    permits: Vec<OwnedSemaphorePermit>,
    rerun: Option<Box<Rerun>>,
}

impl Attempt {
    pub(crate) fn first() -> Self {
        Self { number: 1, journaled: None, permits: Vec::new(), rerun: None }
    }
}

/// Handles journaled messages as their turns are granted, until the bot closes.
pub(crate) async fn journaled(runtime: Arc<Runtime>) {
    let closing = runtime.reached(Phase::Closing);
    tokio::pin!(closing);
    loop {
        let next = async {
            // The semaphore is never closed.
            let permit = runtime.turns.clone().acquire_owned().await.ok()?;
            Some((permit, runtime.coordinator.next_journaled().await?))
        };
        let next = tokio::select! {
            biased;
            () = &mut closing => return,
            // Also while all permits are taken: many handlers at work are no standstill.
            never = runtime.pulse.beat() => match never {},
            next = next => next,
        };
        let Some((permit, journaled)) = next else { return };
        runtime.intake.came(journaled.turn.ticket());
        let postponed = runtime.postponed.take(journaled.turn.ticket());
        let is_received = take_received(&*runtime.coordinator, journaled.turn.ticket());
        let is_retry = journaled.record.attempts > 0 || postponed.is_some();
        if is_retry || is_received || !runtime.health.is_fit() {
            retry(runtime.clone(), journaled, Rerun::after(postponed.flatten()), is_retry);
            continue;
        }
        let JournaledTurn { turn, record } = journaled;
        runtime.tasks.spawn(journaled_turn(runtime.clone(), turn, record, vec![permit], None));
    }
}

async fn journaled_turn(
    runtime: Arc<Runtime>,
    turn: Turn,
    record: JournalRecord,
    mut permits: Vec<OwnedSemaphorePermit>,
    rerun: Option<Box<Rerun>>,
) {
    let attempt = record.attempts.saturating_add(1);
    match Journaled::decode(&record.body) {
        Ok(Journaled { mut message, gathered, retried }) => {
            // It may have come under a key that the chat has no more (guarantee B2).
            message.chat.clone_from(turn.key());
            let kind = Kind::of(&message);
            if kind == Kind::Post && attempt == 1 {
                // Thousands of posts can be granted at once. They wait in a separate queue, so users do not.
                permits.clear();
                permits.extend(tokio::select! {
                    biased;
                    permit = runtime.sender.post_turns.clone().acquire_owned() => permit.ok(),
                    _ = turn.lost() => return,
                    () = runtime.reached(Phase::Cutting) => return,
                });
            }
            let message = Journaled { message, gathered, retried };
            let attempt =
                Attempt { number: attempt, journaled: Some(turn.ticket()), permits, rerun };
            work(runtime, turn, message, attempt, kind).await;
        }
        Err(error) => {
            let why = error.to_string();
            let error = RuntimeError::Message { chat: record.chat.clone(), id: record.id, why };
            let during = FailedAttempt { ticket: Some(turn.ticket()), number: attempt, text: None };
            runtime.events.error_during(Some(record.chat), error, during);
            // Dropping the turn returns the record; after its last attempt it is a dead letter.
        }
    }
}

/// Without durability: waits for the ticket's turn, then handles the message.
pub(crate) async fn ticketed(runtime: Arc<Runtime>, mut ticket: Ticket, message: Message) {
    ticket.is_gated = true;
    let until = runtime.clock.now() + runtime.turn_wait;
    let turn = tokio::select! {
        biased;
        () = runtime.reached(Phase::Cutting) => return,
        turn = runtime.coordinator.wait_turn(&mut ticket, until) => turn,
    };
    let kind = Kind::of(&message);
    match turn {
        Ok(turn) => work(runtime, turn, message.into(), Attempt::first(), kind).await,
        // The dropped ticket is withdrawn (guarantee B4).
        Err(error) => {
            runtime.intake.forget(&message);
            runtime.events.error(Some(message.chat.to_string()), error);
        }
    }
}

/// Does the work of one turn, to its end: an attempt at a message, and the permits that it has for it.
pub(crate) async fn work(
    runtime: Arc<Runtime>,
    turn: Turn,
    Journaled { message, gathered, retried }: Journaled,
    Attempt { number: attempt, journaled, permits, rerun }: Attempt,
    kind: Kind,
) {
    let (services, began) = (runtime.services.clone(), runtime.clock.now());
    let _at_work = services.drain.handles(&message.chat.channel);
    let mut held = runtime.chats.hold(&message.chat, began).await;
    // The author's code sees a crash of its service as an attempt.
    let shown = attempt.saturating_add(rerun.as_ref().map_or(0, |rerun| rerun.crashes));
    let span = spans::turn(&services, &message, shown, matches!(kind, Kind::Timer(_))).await;
    let scope = Scope::new(services.clone(), turn, message, kind, journaled, shown, retried);
    let run = TurnRun { runtime, scope, attempt, is_first_run: attempt == 1 && rerun.is_none() };
    let retries = journaled.map(|_| rerun.map(|rerun| *rerun).unwrap_or_default());
    let finisher = Finisher { run: &run, began, retries, places: permits.into() };
    let turn = async {
        let mut batch = Batch::new(gathered);
        let end = dispatch(&run, &mut batch, &mut held).await;
        let end = blame::review(&run, end).await;
        finisher.finish(end, batch, &mut held).await;
    };
    tokio::select! {
        biased;
        () = turn.instrument(span) => {}
        never = run.scope.repeat_typing() => match never {},
        never = make_room_once_streaming(&run, &finisher), if shown > 1 => match never {},
    }
    // The turn ends before its permits and its isolation do.
    let Finisher { retries, places, .. } = finisher;
    drop((run, retries, places));
    let now = services.clock.now();
    services.activity.handled(now, now - began);
}

/// Lets the next interrupted message start when this one begins to stream. A stream takes seconds, so most answers
/// would otherwise stand still after a failover. A message that was interrupted repeatedly stays isolated.
async fn make_room_once_streaming(run: &TurnRun, finisher: &Finisher<'_>) -> Infallible {
    run.scope.stream_started().await;
    let room = &run.runtime.apart.room;
    finisher
        .places
        .lock()
        .retain(|one| one.num_permits() > 1 || !Arc::ptr_eq(one.semaphore(), room));
    std::future::pending().await
}

/// Starts a message that may have to wait or move, or abandons it if crashes have used up its attempts.
fn retry(runtime: Arc<Runtime>, journaled: JournaledTurn, mut rerun: Rerun, is_retry: bool) {
    let JournaledTurn { turn, record } = journaled;
    let known = runtime.coordinator.interruptions(&turn);
    if let Some(Interruptions { times, left }) = known {
        let (chat, id) = (turn.key().to_string(), record.id.clone());
        if left == 0 {
            // Dropping the turn returns the message, which makes it a dead letter.
            let error = RuntimeError::Interrupted { chat: chat.clone(), id, times };
            let (ticket, number) = (Some(turn.ticket()), record.attempts);
            let during = FailedAttempt { ticket, number, text: None };
            runtime.events.error_during(Some(chat), error, during);
            runtime.tasks.spawn(last_attempt::conclude_interrupted(runtime.clone(), turn, record));
            return;
        }
        match times {
            _ if rerun.outage.is_some() => {}
            1 => tracing::debug!(%chat, %id, "retrying a message interrupted by a process exit"),
            _ => tracing::warn!(
                chat = %hidden(&chat), %id, times, left, pause = ?pause(times),
                "several processes exited while handling this message; retrying it in isolation"
            ),
        }
    }
    // Not one of the bot's tasks: a stop does not wait for what has not begun.
    task::spawn(async move {
        let begun = tokio::select! {
            biased;
            _ = turn.lost() => return,
            () = runtime.reached(Phase::Closing) => None,
            begun = place(&runtime, &turn, record.attempts, known, &mut rerun) => begun,
        };
        let Some(permits) = begun else {
            drop(rerun);
            return forward(&runtime, turn).await;
        };
        let rerun = (is_retry || rerun.crashes > 0).then(|| Box::new(rerun));
        runtime.tasks.spawn(journaled_turn(runtime.clone(), turn, record, permits, rerun));
    });
}

/// Like [`begin`], but also returns `None` after moving the message to a better replica.
async fn place(
    runtime: &Runtime,
    turn: &Turn,
    attempts: u32,
    known: Option<Interruptions>,
    rerun: &mut Rerun,
) -> Option<Vec<OwnedSemaphorePermit>> {
    rerun.load(runtime, turn).await;
    let Some(placement) = Placement::new(runtime, turn, attempts, rerun).await else {
        return begin(runtime, turn, known, rerun).await;
    };
    loop {
        let improves = placement.improves();
        if placement.try_move().await {
            return None;
        }
        tokio::select! {
            biased;
            permits = begin(runtime, turn, known, rerun) => return permits,
            () = improves => {}
        }
        rerun.end_isolation();
    }
}

/// Waits until the message may be retried, and announces an interrupted one. Returns `None` if its turn is lost.
async fn begin(
    runtime: &Runtime,
    turn: &Turn,
    known: Option<Interruptions>,
    rerun: &mut Rerun,
) -> Option<Vec<OwnedSemaphorePermit>> {
    let how = runtime.mode.consistency(turn);
    let delay = retry_delay::of_message(turn.ticket());
    retry_delay::wait(runtime, &delay, how).await;
    let crashed = (rerun.crashes > 0)
        .then_some(Interruptions { times: rerun.crashes.min(CRASHES_MAX - 1), left: u32::MAX });
    let interruptions = || known.into_iter().chain(crashed);
    if let Some(outage) = &rerun.outage {
        outage.wait(&*runtime.clock).await;
    } else if let Some(pause) = interruptions().map(|known| pause(known.times)).max() {
        runtime.clock.sleep_until(runtime.clock.now() + pause).await;
    }
    if rerun.crashes > 1 {
        suspects::spare_last_handler(runtime, turn.ticket()).await;
    }
    // Neither semaphore is ever closed.
    let mut permits = Vec::new();
    if let Some(share) = interruptions().map(share).max() {
        permits.push(runtime.apart.room.clone().acquire_many_owned(share).await.ok()?);
    }
    rerun.isolate(runtime).await;
    permits.push(runtime.turns.clone().acquire_owned().await.ok()?);
    if known.is_some() {
        runtime.coordinator.begin(turn).await.ok()?;
    }
    Some(permits)
}
