//! Frees conversations that need not be in this process's memory (guarantee R5).
//!
//! Problem: a replica learns that its copy of a conversation is outdated only from the chat's next turn here, and most
//! chats that went on elsewhere never have one. Idea: chats that have been silent are reviewed, ever more seldom.
//!
//! Invariants:
//! * A review drops only what the chat's next turn here would drop (guarantee Q4), or, if the author has asked for it,
//!   what that turn can make again from the store.
//! * It takes no turn, which would make another replica's copy look outdated, and writes nothing.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use futures_util::future::join_all;

use crate::bot::conversation::checkpoint;
use crate::bot::services::Phase;
use crate::bot::services::live_chats::{REVIEW_STEP, Review};
use crate::bot::turn::runtime::Runtime;
use crate::store::Consistency;

/// Reviews chats until the bot closes.
pub(crate) async fn run(runtime: Arc<Runtime>) {
    let reviewing = async {
        loop {
            let now = runtime.clock.now();
            let next = runtime.chats.next_review_at(now);
            if next > now {
                runtime.clock.sleep_until(next.max(now + REVIEW_STEP)).await;
                continue;
            }
            let due = runtime.chats.take_reviews(now);
            join_all(due.into_iter().map(|due| review(&runtime, due))).await;
            // Reads of memory never wait, and very many may be due.
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        biased;
        () = runtime.reached(Phase::Closing) => {}
        () = reviewing => {}
    }
}

async fn review(runtime: &Runtime, Review { mut held, is_at_rest }: Review) {
    let was_last_here =
        !runtime.coordinated || runtime.coordinator.was_last_holder(held.chat()) != Some(false);
    // The group's own store is never behind what this replica wrote.
    let how = if runtime.mode.is_fenced() { Consistency::Local } else { Consistency::Linearizable };
    let stored = match runtime.store.read(&checkpoint::row(held.chat()), how).await {
        Ok(row) => row.map(|row| row.revision),
        Err(error) => {
            return tracing::debug!(%error, "failed to check an idle conversation for eviction");
        }
    };
    let Some(live) = held.take() else { return };
    let is_current = live.is_current(stored, was_last_here, runtime.mode.is_fenced());
    if is_current && !(is_at_rest && live.can_be_unloaded()) {
        return held.put(live);
    }
    // A panic in the author's destructors has been printed, and must not end the reviews.
    let _ = catch_unwind(AssertUnwindSafe(|| drop(live)));
}
