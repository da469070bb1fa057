//! Messages whose handling ended with the process are handled apart from others.
//!
//! Problem: a handler may end its whole process (it aborts, overflows its stack, takes all memory), and
//! its message then comes to another replica and ends that one too. All that was being handled in those
//! processes was interrupted, and nothing tells which message did it.
//! Idea: at each death fewer of those that were interrupted are handled at once, and the last attempts of
//! each are made while no other of them is at work here. So the message that is to blame soon ends
//! processes alone and runs out of attempts, while the others are done. Before each further attempt there
//! is a longer pause, in which the group gets back the process that ended; only the message's own chat
//! waits for it.
//! Invariant: the group is told before a handler gets such a message. Whatever only waits here when the
//! process ends has lost no attempt.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;

use super::suspects::Line;
use crate::coordinator::Interruptions;

/// Messages handled at once that were interrupted once.
const AT_ONCE_MAX: u32 = 256;
/// A further interruption leaves one in so many of them.
const FEWER: u32 = 16;
/// The pause before the third attempt. Each further one is twice as long.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Room for interrupted messages at work.
pub(crate) struct Apart {
    pub(crate) room: Arc<Semaphore>,
    /// Orders the retries after a hang.
    pub(crate) line: Line,
}

impl Default for Apart {
    fn default() -> Self {
        Self { room: Arc::new(Semaphore::new(AT_ONCE_MAX as usize)), line: Line::default() }
    }
}

/// How much of the room a message takes.
pub(crate) fn share(known: Interruptions) -> u32 {
    let share = FEWER.saturating_pow(known.times.saturating_sub(1));
    if known.left <= 1 { AT_ONCE_MAX } else { share.min(AT_ONCE_MAX) }
}

/// How long it waits before it is handled again. One that was interrupted once goes on at once: most
/// processes do not end because of a message.
pub(crate) fn pause(times: u32) -> Duration {
    match times.checked_sub(2) {
        None => Duration::ZERO,
        Some(more) => PAUSE_MIN.saturating_mul(2_u32.saturating_pow(more)).min(PAUSE_MAX),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn q1_each_interruption_leaves_fewer_at_once_and_the_last_attempts_alone() {
        let shares = |max: u32| -> Vec<u32> {
            (1..max).map(|times| share(Interruptions { times, left: max - times })).collect()
        };
        assert_eq!(shares(5), [1, 16, 256, 256]);
        assert_eq!(shares(2), [256]);
        assert_eq!(share(Interruptions { times: u32::MAX, left: 9 }), 256);
    }

    #[test]
    fn q1_pauses_grow_and_all_attempts_are_made_within_a_minute() {
        let pauses: Vec<u64> = (1..5).map(|times| pause(times).as_secs()).collect();
        assert_eq!(pauses, [0, 2, 4, 8]);
        assert_eq!(pause(u32::MAX), PAUSE_MAX);
    }
}
