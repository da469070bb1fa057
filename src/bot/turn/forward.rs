//! Forwards the messages that a stopping replica will not start to a replica that will.

use super::runtime::Runtime;
use crate::bot::services::Phase;
use crate::coordinator::Turn;
use crate::types::Incarnation;

/// Returns the sessions of the other live replicas.
pub(crate) fn successors(runtime: &Runtime) -> Vec<Incarnation> {
    let mut others = runtime.coordinator.others();
    // A separate scheduler has its own session, which handles no messages.
    others.retain(|other| Some(*other) != runtime.scheduler.incarnation());
    others
}

/// Forwards the turn's message if the shutdown is slow. Otherwise, the message moves when the session ends.
///
/// The turn is never just dropped, because that would count as an attempt.
pub(crate) async fn forward(runtime: &Runtime, turn: Turn) {
    tokio::select! {
        biased;
        _ = turn.lost() => return,
        () = runtime.reached(Phase::Leaving) => {}
    }
    let (others, ticket) = (successors(runtime), turn.ticket());
    // Only once, or two stopping replicas would pass a message back and forth.
    if !others.is_empty() && runtime.drain.forwarded.lock().insert(ticket) {
        let to = others[(ticket.0 % others.len() as u64) as usize];
        if runtime.coordinator.reassign(&turn, to).await {
            return;
        }
    }
    turn.lost().await;
}
