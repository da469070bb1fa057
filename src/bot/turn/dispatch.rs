//! Finds the chat's conversation, and runs the work for the turn's kind.

use futures_util::future::join;

use super::gather::Batch;
use super::inbound::Inbound;
use super::kind::Kind;
use super::scope::Stored;
use super::state::{End, Exit, OpenConversation, TurnRun};
use super::{blame, command, enter, failures, give_on, handoff, hold, stored, wake};
use crate::bot::calls::ledger::{self, Host};
use crate::bot::conversation::checkpoint::{self, Checkpoint};
use crate::bot::conversation::position::first_id;
use crate::bot::delivery::record;
use crate::bot::error::{RuntimeError, ServiceFailure};
use crate::bot::services::live_chats::Held;

pub(super) async fn dispatch(run: &TurnRun, batch: &mut Batch, held: &mut Held) -> End {
    let mut found = OpenConversation::Nothing;
    let (Ok(end) | Err(end)) = work(run, batch, &mut found, held).await;
    let (Ok(end) | Err(end)) = match end {
        End::Mismatch(mismatch) => Box::pin(hold::hold(run, mismatch)).await,
        end => Ok(end),
    };
    if let End::Failed(error) = &end
        && matches!(error.service_failure(), Some(ServiceFailure::Down(_)))
        && run.runtime.current_overrides().is_err()
        && Box::pin(give_on::give_back(run)).await
    {
        return End::Skipped;
    }
    // A conversation that the work has not taken stays in memory for the next turn.
    match (found.into_live(), &end) {
        (Some(live), End::Done) => held.put(live),
        (Some(live), End::Failed(_) | End::Skipped) => run.put(held, live),
        _ => {}
    }
    end
}

async fn work(
    run: &TurnRun,
    batch: &mut Batch,
    found: &mut OpenConversation,
    held: &mut Held,
) -> Exit {
    let scope = &run.scope;
    if scope.is_canceled() {
        return Err(blame::canceled(run));
    }
    read_overrides(run)?;
    if scope.kind != Kind::Forget {
        *found = look(run, held).await.map_err(|error| match scope.kind {
            Kind::Timer(_) => {
                scope.report(error);
                run.put_later(held);
                End::Skipped
            }
            _ => End::NotRun(error),
        })?;
    }
    match scope.kind {
        Kind::Message => Inbound::new(run, batch).handle(found).await,
        Kind::Timer(wait) => Box::pin(wake::timer(run, wait, found, held)).await,
        Kind::Deadline => Box::pin(wake::deadline(run, found)).await,
        Kind::Command => Box::pin(command::execute(run, found)).await,
        Kind::Signal => Box::pin(wake::signal(run, found)).await,
        Kind::Enter => Box::pin(enter::enter(run, found.take())).await,
        Kind::Handoff => Box::pin(handoff::changed(run, found)).await,
        Kind::FailedReply => Box::pin(failures::reply_failed(run, found)).await,
        Kind::Post => {
            let sent = Box::pin(scope.notify("post", record::posted(scope.message()))).await;
            sent.unwrap_or_else(|error| scope.report(error));
            Ok(End::Done)
        }
        Kind::Forget => {
            drop(held.take());
            let deleted =
                Box::pin(run.runtime.chat_data(scope.chat()).delete(scope.authority())).await;
            deleted.map(|()| End::Done).map_err(|source| End::NotRun(scope.commit_error(source)))
        }
        Kind::Stop => Ok(End::Done),
    }
}

/// Fixes the bot's settings for this turn. Fails if the turn has to wait for them.
fn read_overrides(run: &TurnRun) -> Result<(), RuntimeError> {
    match run.runtime.current_overrides() {
        Ok(Some(current)) => run.scope.set_overrides(current),
        Ok(None) => {}
        Err(_) if run.scope.journaled().is_none() => {}
        // These turns run none of the author's code.
        Err(_) if matches!(run.scope.kind, Kind::Post | Kind::Forget | Kind::Stop) => {}
        // An operator gets the error at once, and can end a conversation while its handler is down.
        Err(_) if run.scope.kind == Kind::Command => {}
        Err(down) => {
            let (route, source) = ("overrides".to_owned(), std::sync::Arc::new(down));
            let (chat, attempt) = (run.chat(), run.attempt);
            return Err(RuntimeError::Handler { chat, route, attempt, source });
        }
    }
    Ok(())
}

/// Looks at memory and store. Where the store cannot be read, what is in memory stays there: the
/// next turn looks again whether it still is the chat's conversation.
async fn look(run: &TurnRun, held: &mut Held) -> Result<OpenConversation, RuntimeError> {
    let turn = run.scope.turn();
    let mine = match turn.previous_holder() {
        Some(holder) => holder == turn.incarnation(),
        // Forgotten over other chats. There is nobody else where the bot is one process.
        None => !run.runtime.coordinated,
    };
    let key = checkpoint::row(run.scope.chat());
    // A remote bot waits for one round trip, not two.
    let (row, calls) =
        join(run.runtime.store.read(&key, run.scope.reader()), ledger::load(&*run.scope)).await;
    let row = calls.and(row);
    let row = row.map_err(|source| run.scope.read_error(source))?;
    let stored = row.as_ref().map(|row| row.revision);
    run.scope.set_stored(Stored::Known(stored));
    if !run.is_first_run || !mine {
        let loaded = run.scope.load_sent().await;
        loaded.map_err(|source| run.scope.read_error(source))?;
    }
    let fenced = run.runtime.mode.is_fenced();
    if let Some(live) = held.take().filter(|live| live.is_current(stored, mine, fenced)) {
        if live.core.is_logged() {
            let has_deadline = live.deadline_ms().is_some();
            live.core.with_signals(|pending| run.scope.found_waits(has_deadline, pending));
        }
        if let Some(Ok(paged)) =
            row.filter(|_| live.core.has_pages()).map(|row| Checkpoint::decode(&row.value))
        {
            stored::found_pages(&run.scope, &paged);
        }
        let name = live.core.name(live.flow.plan.name);
        run.scope.waits.lock().conversation = Some((name, first_id(&live.core.id).to_owned()));
        return Ok(OpenConversation::Memory(live));
    }
    Ok(match row.map(|row| Checkpoint::decode(&row.value)) {
        None => OpenConversation::Nothing,
        Some(Ok(mut checkpoint)) => {
            if !checkpoint.pages.is_empty() {
                Box::pin(stored::load_pages(&run.scope, &mut checkpoint, run.scope.reader()))
                    .await?;
            }
            let id = first_id(&checkpoint.conversation).to_owned();
            run.scope.waits.lock().conversation = Some((checkpoint.name().to_owned(), id));
            run.scope.waits.lock().held_since_ms =
                checkpoint.held.as_ref().map(|hold| hold.since_ms);
            if let Some(log) = &mut checkpoint.log {
                log.note_message(&run.scope.message().id);
            }
            // A checkpoint in the middle of a step does not show the deadline of the wait before it.
            let has_deadline = checkpoint.deadline_ms().is_some()
                || checkpoint.waits.is_none()
                || checkpoint.held.is_some();
            let pending = checkpoint.log.as_ref().map_or(&[][..], |log| &log.signals);
            run.scope.found_waits(has_deadline, pending);
            OpenConversation::Stored(Box::new(checkpoint))
        }
        Some(Err(why)) => OpenConversation::Garbage(why),
    })
}
