//! The in-memory timers of conversations that have no replicated deadline (guarantee B6).
//!
//! Problem: when a wait's time is over, another replica may have the chat, or the answer may be in
//! the queue already.
//! Idea: a timer decides nothing. When it fires it takes a ticket in the chat's queue like a message,
//! and under that turn it is seen whether this memory is still the chat's conversation and still in
//! that wait. If not, the copy is dropped: nothing is said and nothing stored is touched.
//! Where this node already sees that the conversation has moved on elsewhere, the copy is dropped
//! without a ticket: a turn taken for nothing would make the other replica's memory look stale.

use std::sync::{Arc, Weak};
use std::time::Duration;

use super::kind::Kind;
use super::runtime::Runtime;
use super::state::TurnRun;
use super::turn_loop;
use crate::bot::conversation::checkpoint;
use crate::bot::conversation::core::Core;
use crate::bot::delivery::send::back_off;
use crate::bot::services::Phase;
use crate::bot::services::live_chats::{Held, Live, Matching, Sleeper};
use crate::clock::BootInstant;
use crate::store::Consistency;
use crate::store::row_kinds::{HANDOFFS, PAUSES};
use crate::types::{ChatKey, Message};

/// How often a timer that is due checks whether its chat is still handed off.
const HANDOFF_CHECK: Duration = Duration::from_secs(2);
/// The wait before a timer that could not act is retried.
const RETRY_WAIT_MAX: Duration = Duration::from_secs(1);

/// Arms the timer of a conversation that waits, to fire at this instant or later; `None` where
/// nothing will be due.
fn arm(
    runtime: &Arc<Runtime>,
    chat: &ChatKey,
    live: &Live,
    earliest: BootInstant,
) -> Option<Sleeper> {
    if live.row.is_some_and(|row| row.is_logged) {
        // Its timers are a replicated deadline.
        return None;
    }
    let (at, number) = live.core.due_at()?;
    let core = Arc::downgrade(&live.core);
    let matches = live.matching();
    let timer = Timer { chat: chat.clone(), core, number, matches };
    let task = runtime.tasks.spawn(sleep(runtime.clone(), timer, at.max(earliest)));
    Some(Sleeper(task.abort_handle()))
}

struct Timer {
    chat: ChatKey,
    /// The conversation, unless it went meanwhile.
    core: Weak<Core>,
    /// Its wait.
    number: u64,
    /// What is stored of it.
    matches: Matching,
}

impl Timer {
    /// Whether the conversation still waits for this.
    fn waits(&self) -> Option<Arc<Core>> {
        self.core.upgrade().filter(|core| core.due_at().is_some_and(|(_, n)| n == self.number))
    }

    /// Whether this node has seen that the conversation went on elsewhere. A look at what it has
    /// applied, which only moves on, and is never behind what this replica itself wrote.
    async fn is_stale(&self, runtime: &Runtime, matches: Matching) -> bool {
        let row = checkpoint::row(&self.chat);
        match runtime.store.read(&row, Consistency::Local).await {
            Ok(row) => !matches.with(row.map(|row| row.revision)),
            Err(_) => false,
        }
    }

    /// Drops the copy, unless a turn of this replica was what moved the stored conversation on: then
    /// the memory that turn left matches it.
    async fn drop_copy(&self, runtime: &Runtime) {
        let mut held = runtime.chats.hold(&self.chat, runtime.clock.now()).await;
        let Some(live) = held.take() else { return };
        let same = self.core.as_ptr() == Arc::as_ptr(&live.core);
        let waits = same && self.waits().is_some();
        if !waits || !self.is_stale(runtime, live.matching()).await {
            held.put(live);
        }
    }
}

/// Returns whether a human has the chat, and its conversation is already paused.
async fn is_paused_by_handoff(runtime: &Runtime, chat: &ChatKey) -> bool {
    let exists = |row| async move {
        matches!(runtime.store.read(&row, Consistency::Local).await, Ok(Some(_)))
    };
    runtime.people.person && exists(HANDOFFS.of(chat)).await && exists(PAUSES.of(chat)).await
}

async fn sleep(runtime: Arc<Runtime>, timer: Timer, at: BootInstant) {
    tokio::select! {
        biased;
        () = runtime.reached(Phase::Closing) => return,
        () = runtime.clock.sleep_until(at) => {}
    }
    // The turn that ends a handoff replaces this timer. The checks matter only if that turn does not come.
    while is_paused_by_handoff(&runtime, &timer.chat).await {
        tokio::select! {
            biased;
            () = runtime.reached(Phase::Closing) => return,
            () = runtime.clock.sleep_until(runtime.clock.now() + HANDOFF_CHECK) => {}
        }
    }
    // A task of its own: this one ends with the memory it was armed for, and the turn it takes may
    // be what ends that.
    runtime.tasks.spawn(fire(runtime.clone(), timer));
}

async fn fire(runtime: Arc<Runtime>, timer: Timer) {
    let closing = runtime.reached(Phase::Closing);
    tokio::pin!(closing);
    for attempt in 0.. {
        let Some(core) = timer.waits() else { return };
        // In the name of the message that was heard last: what is said now follows from it.
        let Some(heard) = core.heard() else { return };
        drop(core);
        if timer.is_stale(&runtime, timer.matches).await {
            timer.drop_copy(&runtime).await;
            if timer.waits().is_none() {
                return;
            }
        }
        let taking = async {
            let mut ticket = runtime.coordinator.take_ticket(&timer.chat).await?;
            ticket.is_gated = true;
            let until = runtime.clock.now() + runtime.turn_wait;
            runtime.coordinator.wait_turn(&mut ticket, until).await
        };
        let turn = tokio::select! {
            biased;
            () = &mut closing => return,
            turn = taking => turn,
        };
        match turn {
            Ok(turn) => {
                let message = Message { text: String::new(), ..Message::clone(&heard) };
                let (attempt, kind) = (turn_loop::Attempt::first(), Kind::Timer(timer.number));
                return turn_loop::work(runtime, turn, message.into(), attempt, kind).await;
            }
            // Without a session nothing acts; where it is lost, so is this memory.
            Err(error) => {
                tracing::debug!(
                    chat = %timer.chat, %error,
                    "failed to acquire the chat's turn for a timer; retrying"
                )
            }
        }
        let again = runtime.clock.now() + back_off(attempt);
        tokio::select! {
            biased;
            () = &mut closing => return,
            () = runtime.clock.sleep_until(again) => {}
        }
    }
}

impl TurnRun {
    /// Keeps a conversation that waits, its timer armed.
    pub(crate) fn put(&self, held: &mut Held, mut live: Box<Live>) {
        let now = self.runtime.clock.now();
        live.sleeper = arm(&self.runtime, self.scope.chat(), &live, now);
        held.put(live);
    }

    /// Arms its timer anew where what was due could not be done; a little later than now.
    pub(crate) fn put_later(&self, held: &mut Held) {
        let Some(mut live) = held.take() else { return };
        let later = self.runtime.clock.now() + RETRY_WAIT_MAX;
        live.sleeper = arm(&self.runtime, self.scope.chat(), &live, later);
        held.put(live);
    }
}
