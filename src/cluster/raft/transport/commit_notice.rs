//! When a follower is told how far it may apply.
//!
//! Every append says that, and openraft sends one without entries after each commit. That *notice* doubles the
//! messages of a commit. While entries follow closely on one another, the next ones can say it instead, if the follower
//! has nobody who waits for them: a standby, say.
//!
//! Invariant: a notice that is held back delays an apply on that follower by [`HOLD_MAX`] and a tick of the timer, and
//! decides nothing. Reads wait for their index, and a lease that is applied later ends later.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use crate::raft::types::TypeConfig;
use crate::types::NodeId;

type Request = AppendEntriesRequest<TypeConfig>;

/// How long a notice waits for entries.
const HOLD_MAX: Duration = Duration::from_millis(1);
/// So many commits in a row were followed by entries within that time before the next is expected to be.
const STREAK_MIN: u32 = 8;
/// For so long after a follower has asked its leader anything, it is told at once.
const ASKED_LATELY: Duration = Duration::from_secs(1);

/// When each follower last forwarded a batch or asked for a read.
#[derive(Debug, Default)]
pub(crate) struct Askers(Mutex<HashMap<NodeId, Instant>>);

impl Askers {
    pub(crate) fn note(&self, follower: NodeId) {
        self.0.lock().insert(follower, Instant::now());
    }

    pub(super) fn has_asked_lately(&self, follower: NodeId) -> bool {
        self.0.lock().get(&follower).is_some_and(|asked| asked.elapsed() < ASKED_LATELY)
    }
}

/// How closely the entries for one follower have followed on the commits before them.
#[derive(Debug, Default)]
pub(super) struct Cadence {
    /// Of the first notice since the last entries.
    noticed: Option<Instant>,
    streak: u32,
}

impl Cadence {
    /// What to send: this request, or one of those that follow, which says all that it says.
    pub(super) async fn pick(
        &mut self,
        mut request: Request,
        following: &mut (impl Stream<Item = Request> + Unpin),
        is_awaited: bool,
    ) -> Request {
        while request.entries.is_empty() {
            let now = Instant::now();
            let until = *self.noticed.get_or_insert(now) + HOLD_MAX;
            if is_awaited || self.streak < STREAK_MIN || now >= until {
                return request;
            }
            match timeout_at(until, following.next()).await {
                Ok(Some(later)) => request = later,
                Ok(None) | Err(_) => return request,
            }
        }
        let is_close = self.noticed.take().is_none_or(|noticed| noticed.elapsed() < HOLD_MAX);
        self.streak = if is_close { self.streak.saturating_add(1) } else { 0 };
        request
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use openraft::EntryPayload;

    use super::*;
    use crate::raft::storage::log::test_log_id;
    use crate::raft::types::{Entry, Vote};

    fn append(entries: usize) -> Request {
        let entry = Entry { log_id: test_log_id(1, 1), payload: EntryPayload::Blank };
        let (vote, entries) = (Vote::new_committed(1, 1), vec![entry; entries]);
        Request { vote, prev_log_id: None, entries, leader_commit: None }
    }

    /// Whether a notice is left out for the entries right behind it.
    async fn commit(cadence: &mut Cadence, is_awaited: bool) -> bool {
        let mut following = stream::iter([append(1)]);
        let picked = cadence.pick(append(0), &mut following, is_awaited).await;
        if let Some(entries) = following.next().await {
            cadence.pick(entries, &mut stream::pending(), is_awaited).await;
        }
        !picked.entries.is_empty()
    }

    #[tokio::test(start_paused = true)]
    async fn a_notice_waits_only_while_entries_keep_coming_and_nobody_awaits_it() {
        let mut cadence = Cadence::default();
        for _ in 0..STREAK_MIN {
            assert!(!commit(&mut cadence, false).await);
        }
        assert!(commit(&mut cadence, false).await);
        assert!(!commit(&mut cadence, true).await);
        assert!(cadence.pick(append(0), &mut stream::empty(), false).await.entries.is_empty());

        // The last of a burst goes out by itself, and further notices add no time.
        let (began, mut notices) =
            (Instant::now(), stream::iter([append(0)]).chain(stream::pending()));
        assert!(cadence.pick(append(0), &mut notices, false).await.entries.is_empty());
        assert!((HOLD_MAX..=HOLD_MAX * 2).contains(&began.elapsed()));
        for _ in 0..=STREAK_MIN {
            assert!(!commit(&mut cadence, false).await, "after a pause");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_counts_as_waiting_for_a_second_after_it_asked() {
        let askers = Askers::default();
        askers.note(2);
        assert!(askers.has_asked_lately(2) && !askers.has_asked_lately(3));
        tokio::time::advance(ASKED_LATELY).await;
        assert!(!askers.has_asked_lately(2));
    }
}
