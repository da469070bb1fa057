//! Compares the time at which a message arrived with the time at which a wait began (guarantees CH1, CH5).
//!
//! Tickets grow in the order of arrival, and a retried dead letter remembers its first one.

use super::failure_notice::REJECTED_RETRY;
use super::state::{End, Exit, OpenConversation, TurnRun};
use crate::bot::calls::ledger::Host;
use crate::bot::context::Ctx;
use crate::bot::conversation::log::OpenWait;
use crate::bot::conversation::position::first_id;
use crate::bot::delivery::gathered::Journaled;
use crate::bot::delivery::record::{KIND_SIGNAL, OWN_KINDS};
use crate::bot::error::NoRetry;
use crate::store::dead_letters::Letters;
use crate::store::{JournalRecord, Op, StoreError};
use crate::types::TicketId;

/// How often a timeout checks whether the dead letter before it has been dropped. The time grows with its delay.
const CHECK_MS_MIN: u64 = 10_000;
const CHECK_MS_MAX: u64 = 3_600_000;
const QUEUE_PAGE: usize = 64;

/// Ends the turn if the user's message was sent before the open question was asked.
pub(super) fn reject_outdated(run: &TurnRun, found: &mut OpenConversation, ctx: &Ctx) -> Exit<()> {
    let is_retried = run.scope.retried.is_some();
    let is_outdated = match &*found {
        OpenConversation::Nothing | OpenConversation::Garbage(_) => false,
        OpenConversation::Stored(stored) if stored.stub.is_some() || run.has_given(stored) => false,
        _ if found.is_busy() || run.scope.journaled().is_none() => false,
        _ => found.opened().map_or(is_retried, |opened| run.scope.first_ticket() < opened),
    };
    if !is_outdated {
        return Ok(());
    }
    let (name, _) = run.scope.found_conversation().unwrap_or_default();
    if is_retried {
        return Err(stay_dead(
            run,
            "the message is not an answer to the question that is open now",
        ));
    }
    run.report_unhandled(&name);
    let why = "the user sent this message before the open question was asked";
    run.scope.keep_message(ctx.message(), why);
    Err(found.unchanged())
}

/// Returns `true` if the chat's conversation expects an answer, and was not started by this message.
pub(super) fn expects_answer(run: &TurnRun, found: &OpenConversation) -> bool {
    match found {
        _ if found.is_busy() => false,
        OpenConversation::Memory(_) => true,
        OpenConversation::Stored(stored) => {
            stored.stub.is_none() && first_id(&stored.conversation) != first_id(run.scope.origin())
        }
        OpenConversation::Nothing | OpenConversation::Garbage(_) => false,
    }
}

/// Ends the turn of a retried answer if no question is open.
pub(super) fn require_question(run: &TurnRun, found: &OpenConversation) -> Exit<()> {
    let is_in_use = matches!(found, OpenConversation::Stored(stored) if run.has_given(stored));
    if is_in_use || expects_answer(run, found) {
        return Ok(());
    }
    Err(stay_dead(run, "the message is an answer to a question that is no longer open"))
}

/// Makes a retried dead letter that has no recipient a dead letter again.
pub(super) fn stay_dead(run: &TurnRun, why: &str) -> End {
    let source = std::sync::Arc::new(NoRetry::new(format!("{why}; {REJECTED_RETRY}")));
    let (chat, route) = (run.chat(), "retry".to_owned());
    End::Failed(crate::bot::error::RuntimeError::Handler {
        chat,
        route,
        attempt: run.attempt,
        source,
    })
}

/// Calls `visit` for each message that waits behind this turn.
async fn scan_queue(run: &TurnRun, mut visit: impl FnMut(TicketId, &JournalRecord)) -> Exit<()> {
    let Some(mut after) = run.scope.journaled().filter(|_| run.runtime.has_version_11()) else {
        return Ok(());
    };
    loop {
        let page =
            match run.runtime.store.waiting_messages(run.scope.chat(), after, QUEUE_PAGE).await {
                Err(StoreError::Unsupported { .. }) => Vec::new(),
                page => page.map_err(|source| run.scope.read_error(source))?,
            };
        let Some((last, _)) = page.last().filter(|(last, _)| *last > after) else { return Ok(()) };
        after = *last;
        page.iter().for_each(|(ticket, record)| visit(*ticket, record));
    }
}

/// Prevents the queued messages from answering this turn's question, which the user could not have expected.
pub(super) async fn outdate_queue(run: &TurnRun) -> Exit<()> {
    scan_queue(run, |ticket, _| run.scope.waits.lock().answers_from = ticket.0 + 1).await
}

/// Returns `true` if an answer or signal for a wait with a timeout arrived in time, and has failed.
pub(super) async fn has_failed_input(
    run: &TurnRun,
    wait: Option<OpenWait>,
    opened: Option<u64>,
) -> Exit<bool> {
    let has_input = |wait: &OpenWait| wait.awaited.is_question() || !wait.signals().is_empty();
    let wait = wait.filter(|wait| wait.timeouts.is_some() && has_input(wait));
    let Some((wait, opened)) = wait.zip(opened) else { return Ok(false) };
    let ends_wait = |ticket: Option<TicketId>, record: &JournalRecord| {
        let Ok(Journaled { message, retried, .. }) = Journaled::decode(&record.body) else {
            return false;
        };
        let is_awaited = match &*message.kind {
            KIND_SIGNAL => wait.signals().iter().any(|name| message.extra["name"] == *name),
            kind => wait.awaited.is_question() && !kind.starts_with(OWN_KINDS),
        };
        is_awaited && retried.or(ticket).is_some_and(|first| first.0 >= opened)
    };
    let store = &*run.runtime.store;
    let failed = |source| run.scope.read_error(source);
    let (mut letters, mut is_pending) = (Letters::new(Some(run.scope.chat()), true), false);
    while !is_pending && let Some(page) = letters.next_page(store).await.map_err(failed)? {
        is_pending = page.iter().any(|one| ends_wait(Some(one.ticket), &one.record));
    }
    // A letter that has just been retried is behind this deadline.
    scan_queue(run, |_, record| is_pending |= ends_wait(None, record)).await?;
    Ok(is_pending)
}

/// Ends a deadline's turn if its wait [has a failed input](has_failed_input).
pub(super) async fn await_dead_letter(run: &TurnRun, found: &mut OpenConversation) -> Exit<()> {
    if !has_failed_input(run, found.wait(), found.opened()).await? {
        return Ok(());
    }
    let store = &run.runtime.store;
    let due_ms = found.wait().and_then(|wait| wait.timeouts?.deadline_ms()).unwrap_or_default();
    let delay = (store.now_ms().saturating_sub(due_ms) / 2).clamp(CHECK_MS_MIN, CHECK_MS_MAX);
    run.scope.write_at_end(Op::set_deadline(run.scope.chat(), store.now_ms() + delay));
    Err(found.unchanged())
}
