//! The last commit of a turn. Every kind of turn ends here unless it fails.

use super::early_commit::Progress;
use super::effects::{Closing, Commit};
use super::gather::Batch;
use super::scope::{Scope, Stored};
use super::state::TurnRun;
use super::{leftovers, recent, stored};
use crate::bot::calls::ledger::Host;
use crate::bot::conversation::checkpoint::{self, Keeping};
use crate::bot::delivery::send::back_off;
use crate::bot::error::{EnterError, RuntimeError};
use crate::bot::events::Event;
use crate::bot::people::history;
use crate::bot::services::Phase;
use crate::bot::services::commit_mode::CommitMode;
use crate::bot::services::live_chats::{Held, Live, LiveRow};
use crate::bot::services::send_state::Sender;
use crate::coordinator::error::LostReason;
use crate::provider::room;
use crate::store::{CommitError, Expect, Op, Table};
use crate::types::Revision;

/// The chat's conversation after the commit.
pub(super) enum After {
    Waits(Box<Live>),
    Over,
    /// It is unchanged, in memory and in the store.
    Same(Option<Box<Live>>),
    /// It is unchanged, and so are the chat's recorded calls.
    Untouched,
}

/// Commits the turn's effects. An error means that they were dropped before any commit.
pub(super) async fn commit(
    run: &TurnRun,
    after: After,
    batch: Batch,
    held: &mut Held,
) -> Result<(), RuntimeError> {
    let (scope, mode) = (&*run.scope, run.runtime.mode);
    let (chat, turn) = (scope.chat(), scope.turn());
    recent::store_titles(scope).await;
    scope.stops().consume().await.into_iter().for_each(|write| scope.write_at_end(write));
    let unused = match &after {
        After::Waits(live) => {
            scope.discard_unclaimed_signals(Some(&live.core));
            run.settle_calls(Some(live), false)
        }
        After::Over => {
            scope.discard_unclaimed_signals(None);
            run.settle_calls(None, false)
        }
        After::Same(_) => run.settle_calls(None, true),
        After::Untouched => Vec::new(),
    };
    leftovers::of_inputs(scope).into_iter().for_each(|write| scope.write_at_end(write));
    let effects = std::mem::take(&mut *scope.effects.lock());
    let mut stored = Vec::new();
    if !effects.notes.is_empty() {
        stored = scope.read(&history::row(chat), scope.reader()).await?.unwrap_or_default();
    }
    let conversation = conversation_writes(run, &after)?;
    let has_checkpoint =
        matches!(conversation.first(), Some(Op::Put { row, .. }) if row.table == Table::Checkpoint);
    let (history, acknowledge) = ((&stored[..], scope.history_max()), scope.journaled());
    let Commit { separate, mut ops, direct } =
        effects.into_commit(Closing { chat, mode, conversation, history, acknowledge });

    // Direct replies are sent under the turn, so it has to outlast the commit.
    let may_end = !ops.is_empty() && !direct.iter().any(|reply| reply.deliver);
    let ending = may_end
        .then(|| mode.ending(turn, run.runtime.sticky.is_some(), scope.said_so_far()))
        .flatten();
    let releases = ending.is_some();
    // The batch follows the release, so that even a full queue has a free place.
    ops.extend(ending.into_iter().chain(batch.requeue(chat)));
    let sends = ops.iter().any(|op| matches!(op, Op::Send { send, .. } if send.deliver));
    let revision = match write(scope, separate, ops, mode == CommitMode::Direct && !releases).await
    {
        Ok(revisions) => revisions.first().copied().filter(|_| has_checkpoint),
        Err(error) => {
            report_rejection(scope, error);
            return Ok(());
        }
    };

    if releases {
        turn.mark_released();
    }
    for name in unused {
        run.runtime.events.emit(Event::CallUnused { key: run.chat(), name });
    }
    if sends || matches!(after, After::Untouched) {
        // The cluster reports this too, but later, and a stopping bot could miss that report.
        Sender::ready(&run.runtime.services, room(chat));
    }
    scope.deliver(&direct).await;
    match after {
        After::Waits(mut live) => {
            let stub = matches!(run.runtime.keeping(&live.flow, &live.core), Keeping::Stub(_));
            let row = revision.map(|revision| LiveRow {
                revision,
                stub,
                is_logged: live.core.is_logged(),
            });
            (live.row, live.stored) = (row.or(live.row.filter(|_| stub)), None);
            run.put(held, live);
        }
        After::Same(Some(live)) => run.put(held, live),
        After::Over | After::Same(None) | After::Untouched => {}
    }
    if !releases {
        turn.keep(scope.said_so_far());
    }
    Ok(())
}

/// Returns the writes of the chat's checkpoint and deadline, in that order.
fn conversation_writes(run: &TurnRun, after: &After) -> Result<Vec<Op>, RuntimeError> {
    let (scope, live) = match after {
        After::Waits(live) => (&run.scope, Some(live)),
        After::Over => (&run.scope, None),
        After::Same(_) | After::Untouched => return Ok(Vec::new()),
    };
    let write = match live.map(|live| (live, run.runtime.keeping(&live.flow, &live.core))) {
        None | Some((_, Keeping::Nothing)) => (scope.stored() != Stored::Known(None))
            .then(|| Op::Delete { row: checkpoint::row(scope.chat()), expect: scope.expect() })
            .into_iter()
            .chain(stored::obsolete(scope, None))
            .collect(),
        // A stub is written once.
        Some((live, Keeping::Stub(_))) if live.row.is_some_and(|row| row.stub) => Vec::new(),
        Some((live, _)) => Progress::new(run, live, false).put(false).map_err(|why| {
            let source = EnterError::State { flow: live.flow.plan.name.to_owned(), why };
            RuntimeError::Enter { chat: run.chat(), source }
        })?,
    };
    let deadline = scope.deadline_write(live.and_then(|live| live.core.deadline_ms()));
    Ok(write.into_iter().chain(deadline).collect())
}

/// Makes the commits. `insists` repeats one with an unknown outcome, because no redelivery would send its replies.
async fn write(
    scope: &Scope,
    separate: Vec<Op>,
    mut ops: Vec<Op>,
    insists: bool,
) -> Result<Vec<Revision>, CommitError> {
    for op in separate {
        scope.write_now(&[op]).await?;
    }
    loop {
        match scope.write_now(&ops).await {
            Err(CommitError::OutcomeUnknown { .. }) if insists && scope.check().is_ok() => {}
            written => return written,
        }
        scope.turn().mark_uncertain();
        for op in &mut ops {
            if let Op::Put { expect, .. } | Op::Delete { expect, .. } = op {
                *expect = Expect::Any;
            }
        }
        scope.wait(back_off(0), Phase::Cutting).await;
    }
}

/// Reports a commit that failed or may have failed. A message that was not acknowledged is redelivered.
fn report_rejection(scope: &Scope, error: CommitError) {
    match error {
        CommitError::Superseded { .. } | CommitError::Fenced { .. } => {
            scope.revoke(scope.check().err().unwrap_or(LostReason::Superseded));
        }
        source => scope.report_failure(scope.commit_error(source)),
    }
}
