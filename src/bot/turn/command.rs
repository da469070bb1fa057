//! Ends, restarts or checks a conversation for an operator (guarantees CH3, CH14).

use std::sync::atomic::Ordering;

use serde::Deserialize;

use super::state::{End, Exit, Fresh, Mismatch, OpenConversation, TurnRun, cause};
use super::{late, leftovers, stored};
use crate::bot::calls::matching;
use crate::bot::conversation::checkpoint::Checkpoint;
use crate::bot::conversation::code::StartPoint;
use crate::bot::conversation::log::json_of;
use crate::bot::conversation::operator::{Action, Command, CommandResult};
use crate::bot::conversation::position::first_id;
use crate::store::row_kinds::COMMAND_RESULTS;
use crate::store::{Expect, Op};

const RESULT_TTL_MS: u64 = 600_000;

pub(super) async fn execute(run: &TurnRun, found: &mut OpenConversation) -> Exit {
    let command = Command::deserialize(&run.scope.message().extra);
    let (result, end) = match (command, stored::reload(&run.scope).await?) {
        (Err(error), _) => rejected(format!("unknown command ({error}); upgrade the bot")),
        (Ok(command), Some(stored))
            if first_id(&stored.conversation) == first_id(&command.conversation) =>
        {
            match command.action {
                Action::End => end(run, &stored).await?,
                Action::Restart { is_confirmed } => restart(run, stored, is_confirmed).await?,
                Action::Check => (check(run, stored).await?, None),
            }
        }
        // An earlier attempt has restarted the conversation.
        (_, Some(stored)) if run.was_written_for_this(&stored) => {
            (CommandResult::Done, Some(run.resume(stored, &mut run.ctx()).await))
        }
        _ => (CommandResult::Gone, None),
    };
    let (row, value) = (COMMAND_RESULTS.row(&run.scope.message().id), json_of(&result));
    run.scope.write_at_end(Op::Put {
        row,
        value,
        expect: Expect::Any,
        ttl_ms: Some(RESULT_TTL_MS),
    });
    Ok(end.unwrap_or(found.unchanged()))
}

/// A command's result, and the end of the turn if the conversation has changed.
type Executed = (CommandResult, Option<End>);

fn rejected(why: String) -> Executed {
    (CommandResult::Failed(why), None)
}

async fn end(run: &TurnRun, stored: &Checkpoint) -> Exit<Executed> {
    leftovers::abandon(&run.scope, "an operator ended the conversation").await?;
    let lang = stored.log.as_ref().and_then(|log| log.lang.as_deref());
    let notice = run.end_notice(Some(stored), lang);
    run.scope.notify("ended", notice.into()).await.unwrap_or_else(|error| run.scope.report(error));
    Ok((CommandResult::Done, Some(End::Over)))
}

async fn restart(run: &TurnRun, stored: Checkpoint, is_confirmed: bool) -> Exit<Executed> {
    if !is_confirmed && run.is_bound(&stored) {
        return Ok((CommandResult::NeedsConfirmation, None));
    }
    let flow = run.runtime.flows.get(stored.flow.as_str()).filter(|_| stored.stub.is_none());
    let Checkpoint { step, state, version, initial, .. } = stored;
    let live = flow.and_then(|flow| {
        let from = StartPoint::Checkpoint { step, state, same: version == flow.plan.version };
        run.live(flow, Fresh::new(run.scope.origin(), 0), None, from, initial).ok()
    });
    let Some(live) = live else {
        return Ok(rejected(
            "this bot cannot run the stored step; end the conversation instead".into(),
        ));
    };
    leftovers::abandon(&run.scope, "an operator requested a restart of the conversation").await?;
    late::outdate_queue(run).await?;
    let before = run.scope.stored();
    let why = match run.converse(live, Vec::new(), true, false).await {
        End::Mismatch(mismatch) if run.scope.stored() == before => mismatch.into_text(),
        End::Failed(error) if run.scope.stored() == before => cause(&error),
        end => return Ok((CommandResult::Done, Some(end))),
    };
    run.drop_step_effects(|_| true, true);
    Ok(rejected(why))
}

async fn check(run: &TurnRun, mut stored: Checkpoint) -> Exit<CommandResult> {
    run.scope.calls.is_check.store(true, Ordering::Release);
    run.scope.waits.lock().forbids_rewind = true;
    stored.log_first_question();
    let live = match run.revive(&stored, &run.ctx()) {
        Ok((live, _)) => live,
        Err((_, why)) if run.must_hold(&stored) => return Ok(CommandResult::WouldBeHeld(why)),
        Err((_, why)) => {
            return Ok(CommandResult::WouldAskAgain(format!("the fallback applies: {why}")));
        }
    };
    live.core.expect_answer();
    Ok(match run.converse(live, Vec::new(), true, false).await {
        End::Mismatch(Mismatch::Unrecorded(call)) => CommandResult::WouldCall(call),
        End::Mismatch(Mismatch::Rewindable(why)) => CommandResult::WouldAskAgain(why),
        End::Mismatch(mismatch) => CommandResult::WouldBeHeld(mismatch.into_text()),
        End::Failed(error) | End::FailedForGood(error) => CommandResult::Failed(cause(&error)),
        end @ End::Lost(_) => return Err(end),
        End::Waits(live) => {
            let core = &live.core;
            let records = run.scope.calls.records_of(&core.calls.owner(&core.id, core.step().0));
            let why = core.calls.with_tally(|tally| matching::pending_objection(&records, tally));
            why.map_or(CommandResult::Done, CommandResult::WouldBeHeld)
        }
        _ => CommandResult::Done,
    })
}
