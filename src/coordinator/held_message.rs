//! What the holder of a message's turn tells the group about the message, besides the effect it had: that it
//! is about to be handled, that another replica is to handle it, that it is given up.

use super::error::LostReason;
use super::guards::Turn;
use super::permit::OFF;
use super::shared::{CoordinatorState, PAUSE, Phase};
use crate::group::read_session;
use crate::machine::{Authority, Command, LEVEL_REASSIGN, Op, Refusal, Reply};
use crate::types::Incarnation;

/// Asks until there is an answer, or the turn is lost. Whether the group did it.
async fn tell(shared: &CoordinatorState, turn: &Turn, op: Op) -> Result<bool, LostReason> {
    let by = Authority::Holder {
        queue: turn.queue().clone(),
        fence: turn.fence(),
        session: Some(turn.incarnation()),
    };
    let command = Command::Commit { by, ops: vec![op] };
    loop {
        turn.check()?;
        // No act may outlast the right to it (lease rule 7).
        let deadline = shared.until_patience_ends().min(turn.valid_until());
        match shared.execute(command.clone(), deadline).await {
            // An attempt before this one, whose answer was lost, may have ended the turn. Nobody acts under it here
            // until the news of that comes.
            Ok(Reply::Refused(Refusal::Fenced { .. })) => {
                turn.revoke(LostReason::Superseded);
                return Err(LostReason::Superseded);
            }
            Ok(reply) => return Ok(matches!(reply, Reply::Committed(_))),
            Err(fault) => {
                tracing::debug!(key = %turn.key(), %fault, "a request to the cluster failed; retrying");
                shared.clock.sleep_until(shared.clock.now() + PAUSE).await;
            }
        }
    }
}

/// The message is about to be handled, though a process ended over it before.
pub(crate) async fn begin(shared: &CoordinatorState, turn: &Turn) -> Result<(), LostReason> {
    // If the handler is what makes replicas unresponsive, wrong suspicions must not use up the message's attempts.
    let known =
        read_session(&*shared.group, |reads| reads.interruptions(&shared.prefix, turn.ticket()));
    if known.is_some_and(|known| known.times > 1 || known.left <= 1) {
        turn.extend_wait(OFF).await?;
    }
    let begin = Op::Begin { prefix: shared.prefix.clone(), ticket: turn.ticket() };
    match tell(shared, turn, begin).await? {
        true => Ok(()),
        false => Err(turn.check().err().unwrap_or(LostReason::Superseded)),
    }
}

/// The live replicas that the message can be given to, the youngest first.
pub(crate) fn others(shared: &CoordinatorState) -> Vec<Incarnation> {
    let Phase::Open(own) = &*shared.phase.borrow() else { return Vec::new() };
    if shared.group.command_level() < LEVEL_REASSIGN {
        return Vec::new();
    }
    let own = own.incarnation();
    let mut others = read_session(&*shared.group, |reads| reads.other_replicas(own));
    others.reverse();
    others
}

/// Another replica is to handle it.
pub(crate) async fn reassign(shared: &CoordinatorState, turn: &Turn, to: Incarnation) -> bool {
    ends(shared, turn, |prefix, ticket| Op::Reassign { prefix, ticket, to }).await
}

/// Nobody is to handle it any more.
pub(crate) async fn give_up(shared: &CoordinatorState, turn: &Turn) -> bool {
    ends(shared, turn, |prefix, ticket| Op::GiveUp { prefix, ticket }).await
}

/// Does what ends the turn.
async fn ends(
    shared: &CoordinatorState,
    turn: &Turn,
    op: impl FnOnce(crate::types::Prefix, crate::types::TicketId) -> Op,
) -> bool {
    if shared.group.command_level() < LEVEL_REASSIGN {
        return false;
    }
    let done = tell(shared, turn, op(shared.prefix.clone(), turn.ticket())).await;
    if done == Ok(true) {
        turn.mark_released();
    }
    done == Ok(true)
}
