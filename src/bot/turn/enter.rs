//! Runs the turn of [`BotHandle::enter`](crate::bot::BotHandle::enter).

use serde::Deserialize;

use super::give_on::{Given, PATIENCE, give_on};
use super::state::{End, Exit, Fresh, OpenConversation, TurnRun};
use crate::bot::conversation::code::StartPoint;
use crate::bot::delivery::record;
use crate::bot::error::{EnterError, RuntimeError};
use crate::bot::events::Event;

/// Begins the flow unless the chat is in a conversation. While a human has the chat, the flow is deferred.
pub(super) async fn enter(run: &TurnRun, found: OpenConversation) -> Exit {
    if matches!(found, OpenConversation::Nothing) && is_for_another(run).await {
        return Ok(End::Skipped);
    }
    match found {
        OpenConversation::Nothing => {}
        // An earlier attempt at this message has begun the flow.
        OpenConversation::Stored(begun) if run.was_written_for_this(&begun) => {
            return Ok(run.resume(*begun, &mut run.ctx()).await);
        }
        OpenConversation::Stored(gone) if gone.stub.is_some() => {}
        found => return Ok(not_entered(run, found)),
    }
    let (handoff, failed) = (run.scope.handoff(), |source| run.scope.commit_error(source));
    if !handoff.is_handed_off().await.map_err(failed)? {
        return Ok(begin_stored(run).await);
    }
    let is_deferred = handoff.defer_flow().await.map_err(failed)?;
    Ok(if is_deferred { End::Stopped(None) } else { not_entered(run, OpenConversation::Nothing) })
}

fn not_entered(run: &TurnRun, found: OpenConversation) -> End {
    let flow = record::Enter::deserialize(&run.scope.message().extra);
    let (key, flow) = (run.chat(), flow.map(|enter| enter.flow).unwrap_or_default());
    run.runtime.events.emit(Event::NotEntered { key, flow });
    End::Stopped(found.into_live())
}

/// Whether the flow to begin is one of another version's, and a replica that may have it got the message.
async fn is_for_another(run: &TurnRun) -> bool {
    let enter = record::Enter::deserialize(&run.scope.message().extra);
    let unknown = |enter: record::Enter| !run.runtime.flows.contains_key(enter.flow.as_str());
    // What cannot be given on fails here, and is tried again.
    enter.is_ok_and(unknown) && matches!(give_on(run, PATIENCE).await, Ok(Given::Away))
}

async fn begin_stored(run: &TurnRun) -> End {
    let failed = |source| End::FailedForGood(RuntimeError::Enter { chat: run.chat(), source });
    let enter = match record::Enter::deserialize(&run.scope.message().extra) {
        Ok(enter) => enter,
        Err(error) => {
            return failed(EnterError::State { flow: String::new(), why: error.to_string() });
        }
    };
    let record::Enter { flow: name, version, state } = enter;
    let Some(flow) = run.runtime.flows.get(name.as_str()) else {
        // A replica of another version may have it.
        let source = EnterError::UnknownFlow { flow: name };
        return End::Failed(RuntimeError::Enter { chat: run.chat(), source });
    };
    let keeps = run.runtime.keeps_initial();
    let initial = keeps.then(|| state.clone());
    let from = StartPoint::Start { state, same: version == flow.plan.version };
    let fresh = Fresh::new(run.scope.origin(), 0);
    match run.live(flow, fresh, None, from, initial) {
        Ok(live) => run.converse(live, Vec::new(), true, false).await,
        Err(error) => failed(EnterError::State { flow: name, why: format!("{error:?}") }),
    }
}
