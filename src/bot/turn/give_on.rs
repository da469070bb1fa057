//! Gives a message to a replica that knows its conversation.
//!
//! Problem: while a bot is upgraded replica by replica, a conversation may be at a step, or in a flow, that
//! only the other version has. A replica that does not know it would end it, though another could go on.
//! Idea: the message, with which nothing was done yet, goes to the replicas one after another, the youngest
//! first, for in an upgrade that is the newest. Who has looked is noted.
//! Where nobody knows it, the replica that had the chat last may have known: if it is gone, and was younger
//! than one of those who looked, it may be about to come back. The message waits for that, for a bounded time.
//!
//! Without durability a message is in the memory of the replica that got it, and stays there.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::runtime::Runtime;
use super::state::{End, Exit, OpenConversation, TurnRun};
use crate::bot::context::Ctx;
use crate::bot::error::RuntimeError;
use crate::bot::events::Interruption;
use crate::bot::handover::{Fallback, Interrupted};
use crate::bot::services::Phase;
use crate::coordinator::Turn;
use crate::store::row_kinds::ROUTING;
use crate::store::{Expect, Op, RowKey};
use crate::types::{Incarnation, TicketId};

/// How long a message waits for a replica that knows its conversation.
pub(super) const PATIENCE: Duration = Duration::from_secs(30);
/// How often it looks for one that has come.
const LOOK: Duration = Duration::from_millis(200);
/// How long the note of who has looked is kept.
const NOTED_MS: u64 = 10 * 60 * 1_000;

/// Who has looked at a message.
#[derive(Debug, Serialize, Deserialize)]
struct Looked {
    ticket: TicketId,
    /// Who had the chat before.
    before: Option<Incarnation>,
    by: Vec<Incarnation>,
    waited_ms: u64,
}

impl Looked {
    /// Whether somebody who knows it may come back: whoever had it is younger than one who does not know it.
    fn may_come(&self) -> bool {
        self.before.is_some_and(|before| self.by.iter().any(|looked| *looked < before))
    }
}

/// Where a message is.
pub(crate) enum Given {
    /// With another replica, or lost with the turn.
    Away,
    /// Still here: nobody else knows its conversation. Whether it waited for somebody.
    Here { waited: bool },
}

/// Ends the turn if another replica may be able to resume a conversation that this one cannot.
pub(super) async fn if_unknown(run: &TurnRun, found: &mut OpenConversation, ctx: &Ctx) -> Exit<()> {
    let lost = match &*found {
        OpenConversation::Nothing | OpenConversation::Memory(_) => return Ok(()),
        _ if found.is_held() => return Ok(()),
        OpenConversation::Garbage(_) => ("?".to_owned(), Interruption::Undecodable),
        OpenConversation::Stored(checkpoint) => match run.revive(checkpoint, ctx) {
            Err((reason, _)) if checkpoint.stub.is_none() => (checkpoint.flow.clone(), reason),
            _ => return Ok(()),
        },
    };
    let given = Box::pin(give_on(run, PATIENCE)).await.map_err(End::NotRun)?;
    let Given::Here { waited } = given else { return Err(End::Skipped) };
    let is_held = matches!(found, OpenConversation::Stored(stored) if run.must_hold(stored));
    if !waited || is_held || !matches!(run.runtime.handover.fallback, Fallback::Drop) {
        return Ok(());
    }
    // Who was kept waiting is told, and does not hear an answer to something else.
    let (name, reason) = lost;
    let lost = Interrupted { name, reason, step: None, state: None, initial: None };
    Err(Box::pin(run.notify(lost, ctx)).await)
}

/// Passes the message to a replica that has not seen it, and waits up to `patience` for one that is restarting.
pub(super) async fn give_on(run: &TurnRun, patience: Duration) -> Result<Given, RuntimeError> {
    let (turn, coordinator) = (run.scope.turn(), &run.runtime.coordinator);
    if run.scope.journaled().is_none() {
        return Ok(Given::Here { waited: false });
    }
    let row = ROUTING.of(run.scope.chat());
    let mut looked = load(run, &row).await?;
    looked.by.push(turn.incarnation());
    loop {
        let others = coordinator.others();
        if let Some(next) = others.into_iter().find(|other| !looked.by.contains(other)) {
            note(run, &row, &looked).await?;
            if coordinator.reassign(turn, next).await || turn.check().is_err() {
                tracing::debug!(chat = %run.scope.shown(), to = %next, "forwarded a message to another replica, which may be able to resume its \
                         conversation");
                return Ok(Given::Away);
            }
            looked.by.push(next); // It ended meanwhile.
            continue;
        }
        let waited = Duration::from_millis(looked.waited_ms);
        if !looked.may_come() || waited >= patience {
            return Ok(Given::Here { waited: looked.waited_ms > 0 });
        }
        let began = run.runtime.clock.now();
        tokio::select! {
            biased;
            _ = turn.lost() => return Ok(Given::Away),
            // Whoever has it next begins again.
            () = run.runtime.reached(Phase::Closing) => return Ok(Given::Away),
            () = run.runtime.clock.sleep_until(began + LOOK) => {}
        }
        looked.waited_ms += (run.runtime.clock.now() - began).as_millis() as u64;
    }
}

/// Ends the turn if another replica has yet to try the message, because its code may match the conversation.
pub(super) async fn offer(run: &TurnRun) -> Exit<()> {
    match give_on(run, Duration::ZERO).await? {
        Given::Away => Err(End::Skipped),
        Given::Here { .. } => Ok(()),
    }
}

/// Returns `true` if another replica has passed the message to this one, whose code may be the only one that matches.
pub(super) async fn is_offered(runtime: &Runtime, turn: &Turn) -> bool {
    let row = runtime.store.read(&ROUTING.of(turn.key()), runtime.mode.consistency(turn)).await;
    let looked = row.ok().flatten().and_then(|row| serde_json::from_slice(&row.value).ok());
    looked.is_some_and(|looked: Looked| {
        looked.ticket == turn.ticket() && !looked.by.contains(&turn.incarnation())
    })
}

/// Returns a message that was passed to this replica, whose handler is down. Returns `true` if it has done so.
pub(super) async fn give_back(run: &TurnRun) -> bool {
    let (turn, row) = (run.scope.turn(), ROUTING.of(run.scope.chat()));
    let Ok(mut looked) = load(run, &row).await else { return false };
    let Some(&first) = looked.by.first().filter(|_| !looked.by.contains(&turn.incarnation()))
    else {
        return false;
    };
    looked.by.push(turn.incarnation());
    note(run, &row, &looked).await.is_ok() && run.runtime.coordinator.reassign(turn, first).await
}

async fn load(run: &TurnRun, row: &RowKey) -> Result<Looked, RuntimeError> {
    let turn = run.scope.turn();
    let stored: Option<Looked> = run.scope.read_json(row).await?;
    let (ticket, before) = (turn.ticket(), turn.previous_holder());
    let new = || Looked { ticket, before, by: Vec::new(), waited_ms: 0 };
    Ok(stored.filter(|looked| looked.ticket == ticket).unwrap_or_else(new))
}

async fn note(run: &TurnRun, row: &RowKey, looked: &Looked) -> Result<(), RuntimeError> {
    let value = serde_json::json!(looked).to_string().into_bytes();
    let (row, expect, ttl_ms) = (row.clone(), Expect::Any, Some(NOTED_MS));
    let written = run.scope.write_now(&[Op::Put { row, value, expect, ttl_ms }]).await;
    written.map(drop).map_err(|source| run.scope.commit_error(source))
}
