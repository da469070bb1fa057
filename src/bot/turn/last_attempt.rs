//! The writes with which failed attempts prepare a dead letter: its unfinished calls, and the notice to its user.
//!
//! A failed write is only logged. The letter's calls then count as unknown, and its notice is posted afterwards.

use std::sync::Arc;
use std::time::Duration;

use super::failure_notice;
use super::kind::Kind;
use super::runtime::Runtime;
use super::scope::Scope;
use super::state::TurnRun;
use crate::bot::calls::ledger::Host;
use crate::bot::calls::open_calls::OpenCalls;
use crate::bot::delivery::gathered::Journaled;
use crate::bot::error::BoxError;
use crate::coordinator::{Interruptions, Turn};
use crate::store::{Feature, JournalRecord};

fn may_write(runtime: &Runtime, scope: &Scope) -> bool {
    scope.journaled().is_some()
        && scope.check().is_ok()
        && runtime.store.supports(Feature::Version12)
}

/// Stores the calls that a failed attempt has left unfinished after running for `elapsed`.
pub(super) async fn note_calls(run: &TurnRun, elapsed: Duration) {
    let TurnRun { runtime, scope, .. } = run;
    if !may_write(runtime, scope) {
        return;
    }
    let made = std::mem::take(&mut *scope.calls.made.lock());
    if made.is_empty() {
        return;
    }
    let noted = Box::pin(async {
        let stored = OpenCalls::read(&*runtime.store, scope.first_ticket()).await?;
        let began_ms = runtime.store.now_ms().saturating_sub(elapsed.as_millis() as u64);
        let mut calls = stored.clone();
        for (key, is_finished) in made {
            if is_finished {
                calls.since_ms.remove(&key);
            } else {
                calls.since_ms.entry(key).or_insert(began_ms);
            }
        }
        if calls != stored {
            scope.write_now(&[calls.put(scope.first_ticket())]).await?;
        }
        Ok::<_, BoxError>(())
    });
    if let Err(error) = noted.await {
        tracing::warn!(chat = %scope.shown(), %error, "failed to store the unfinished calls of a message");
    }
}

/// Calls [`conclude`] if this failure uses the message's last attempt.
pub(super) async fn conclude_if_last(run: &TurnRun) {
    if run.runtime.store.attempts_max().is_some_and(|max| run.attempt >= max) {
        conclude(&run.runtime, &run.scope).await;
    }
}

/// Calls [`conclude`] for a message whose attempts were used up by crashes, and then drops its turn.
pub(super) async fn conclude_interrupted(runtime: Arc<Runtime>, turn: Turn, record: JournalRecord) {
    // A hook that runs for the notice could be the cause, so further crashes are counted and limited.
    let is_repeated = |known: Interruptions| known.times > record.attempts;
    if runtime.coordinator.interruptions(&turn).is_some_and(is_repeated)
        || runtime.coordinator.begin(&turn).await.is_err()
    {
        return;
    }
    let Ok(Journaled { mut message, retried, .. }) = Journaled::decode(&record.body) else {
        return;
    };
    message.chat.clone_from(turn.key());
    let (services, kind, ticket) = (runtime.services.clone(), Kind::of(&message), turn.ticket());
    let scope = Scope::new(services, turn, message, kind, Some(ticket), record.attempts, retried);
    conclude(&runtime, &scope).await;
}

/// Discards the turn's effects, and makes its last commit before the message becomes a dead letter.
pub(super) async fn conclude(runtime: &Runtime, scope: &Scope) {
    if !may_write(runtime, scope) {
        return;
    }
    let written = Box::pin(async {
        let mut ops = failure_notice::in_place(runtime, scope).await?;
        if runtime.coordinator.interruptions(scope.turn()).is_none() {
            let mut calls = OpenCalls::read(&*runtime.store, scope.first_ticket()).await?;
            calls.complete_for = Some(scope.turn().ticket().0);
            ops.push(calls.put(scope.first_ticket()));
        }
        scope.write_now(&ops).await?;
        Ok::<_, BoxError>(())
    });
    if let Err(error) = written.await {
        tracing::warn!(chat = %scope.shown(), %error, "failed to commit a failure notice; posting it instead");
    }
}
