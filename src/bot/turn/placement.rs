//! Moves a message that has not started to a replica that is better suited for it (guarantees SN1, SN2).
//!
//! The message's [`Trail`] is stored before it moves, so every replica ranks the candidates in the same way. The move
//! issues a new fencing token, keeps the message's place and uses no attempt.

use super::give_on::is_offered;
use super::postpone::Rerun;
use super::runtime::Runtime;
use crate::bot::services::health::condition::{Fitness, Trail, View};
use crate::coordinator::Turn;
use crate::store::row_kinds::RETRY_DELAYS;
use crate::store::{Expect, Op, RowKey};
use crate::types::Incarnation;

const TRAIL_TTL_MS: u64 = 3_600_000;
const TRAIL_MAX: usize = 32;
/// A conversation that would lose something by moving stays until its message has failed this often.
const PINNED_FAILURES: u32 = 3;

/// The search for a better replica for one turn.
pub(super) struct Placement<'a> {
    runtime: &'a Runtime,
    turn: &'a Turn,
    trail: Trail,
    is_stored: bool,
    is_pinned: bool,
    /// Whether the author's code has just returned an error on this replica.
    has_failed_here: bool,
}

fn row(turn: &Turn) -> RowKey {
    RETRY_DELAYS.row(format_args!("trail/{}", turn.ticket()))
}

impl<'a> Placement<'a> {
    /// Returns `None` if the message has to stay.
    pub(super) async fn new(
        runtime: &'a Runtime,
        turn: &'a Turn,
        attempts: u32,
        rerun: &Rerun,
    ) -> Option<Self> {
        if !runtime.can_move_work() || is_offered(runtime, turn).await {
            return None;
        }
        let found = runtime.store.read(&row(turn), runtime.mode.consistency(turn)).await.ok()?;
        let stored: Trail =
            found.and_then(|row| serde_json::from_slice(&row.value).ok()).unwrap_or_default();
        let mut trail = stored.clone();
        trail.failures = attempts.saturating_add(rerun.crashes);
        if trail.failures > stored.failures {
            trail.failed_on.extend(turn.previous_holder());
            trail.failed_on.drain(..trail.failed_on.len().saturating_sub(TRAIL_MAX));
        }
        if let Some(outage) = &rerun.outage {
            trail.service = Some(outage.service().to_owned());
        }
        let is_stored = trail == stored;
        let has_failed_here =
            !is_stored && rerun.crashes == 0 && turn.previous_holder() == Some(turn.incarnation());
        let is_pinned = trail.failures < PINNED_FAILURES
            && runtime.chats.is_only_in_memory(turn.key(), runtime.clock.now()).await;
        Some(Self { runtime, turn, trail, is_stored, is_pinned, has_failed_here })
    }

    /// Moves the message if a peer is better. Returns `true` if the turn has ended.
    pub(super) async fn try_move(&self) -> bool {
        let Self { runtime, turn, .. } = self;
        let Some(view) = runtime.exchange_conditions().await else { return false };
        let Some(to) = self.choose(&view) else { return false };
        if !self.is_stored {
            let value = serde_json::json!(self.trail).to_string().into_bytes();
            let (expect, ttl_ms) = (Expect::Any, Some(TRAIL_TTL_MS));
            let put = Op::Put { row: row(turn), value, expect, ttl_ms };
            if let Err(error) = runtime.store.commit(runtime.mode.authority(turn), vec![put]).await
            {
                tracing::warn!(%error, "failed to move a message to another replica; it stays here");
                return turn.check().is_err();
            }
        }
        if self.has_failed_here && view.own.fitness != Fitness::Down {
            runtime.health.outcomes.lock().follow(turn.ticket(), runtime.clock.now());
            runtime.health.changed.notify_one();
        }
        tracing::debug!(ticket = %turn.ticket(), %to, "moving a message to another replica");
        runtime.coordinator.reassign(turn, to).await || turn.check().is_err()
    }

    /// Resolves when a change of the replicas' conditions makes a peer better.
    pub(super) fn improves(&self) -> impl Future<Output = ()> {
        let mut view = self.runtime.health.view.subscribe();
        async move {
            // `runtime` holds the sender.
            while view.changed().await.is_ok() {
                let current = view.borrow_and_update().clone();
                if self.choose(&current).is_some() {
                    return;
                }
            }
        }
    }

    fn choose(&self, view: &View) -> Option<Incarnation> {
        let chat = self.turn.key();
        let best = view.handlers(self.turn.incarnation(), &chat.channel, &self.trail);
        // A chat's messages go to the same peer, which then has the conversation in memory.
        let index = chat.chat.bytes().map(usize::from).sum::<usize>().checked_rem(best.len())?;
        (!self.is_pinned || view.own.fitness == Fitness::Down).then(|| best[index])
    }
}
