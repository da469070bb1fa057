//! Proof that whoever takes a session's turns still does (lease rule 11).
//!
//! Problem: a session is renewed by a task of its own. Where the one that hands turns to handlers
//! has ended, or is stuck behind a thread that blocks, that would go on for ever, and nobody would
//! answer the chats that wait for this replica. Idea: the coordinator asks before each renewal, and
//! whoever takes the turns answers from where it waits for them.
//!
//! The question has no time-out: an answer may come until the session gives itself up, so that a
//! machine that is merely busy is not taken for a stuck one.

use std::convert::Infallible;
use std::sync::Arc;

use crate::watch;

/// A liveness check for the task that processes turns. Cheap to clone; clones share their state.
///
/// Pass it to [`Coordinator::renew_by`](super::Coordinator::renew_by). If the task gets stuck, the
/// session is no longer renewed and other replicas take over.
#[derive(Clone, Debug)]
pub struct WorkerLiveness {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    /// Number of the last question.
    asked: watch::Sender<u64>,
    /// Up to which it was answered.
    answered: watch::Sender<u64>,
}

impl Default for WorkerLiveness {
    fn default() -> Self {
        let (asked, answered) = (watch::channel(0).0, watch::channel(0).0);
        Self { shared: Arc::new(Shared { asked, answered }) }
    }
}

impl WorkerLiveness {
    /// Responds to liveness checks for as long as it is polled. Run it in a `select!` in the loop
    /// that waits for turns.
    pub async fn beat(&self) -> Infallible {
        let mut asked = self.shared.asked.subscribe();
        loop {
            let number = *asked.borrow_and_update();
            self.answer(number);
            // `self` keeps the sender.
            let _ = asked.changed().await;
        }
    }

    /// Disables the liveness check. Call this when the loop stops deliberately, so that running
    /// work can finish under the session.
    pub fn rest(&self) {
        self.answer(u64::MAX);
    }

    fn answer(&self, number: u64) {
        self.shared.answered.send_if_modified(|answered| {
            let is_new = number > *answered;
            *answered = number.max(*answered);
            is_new
        });
    }

    /// Asks, and returns with the answer.
    pub(crate) async fn felt(&self) {
        let mut answered = self.shared.answered.subscribe();
        let mut number = 0;
        self.shared.asked.send_modify(|asked| {
            *asked += 1;
            number = *asked;
        });
        // `self` keeps the sender.
        let _ = answered.wait_for(|answered| *answered >= number).await;
    }
}
