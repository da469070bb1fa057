//! Gives freed memory back to the system.
//!
//! mimalloc does that only on the side of further allocations, so a node that has gone quiet after a burst or a start
//! would keep its peak for good.

use std::cell::Cell;
use std::time::{Duration, Instant};

const EVERY: Duration = Duration::from_secs(5);

/// For a thread that has nothing to do. Each thread has a heap that only it can collect.
pub(super) fn give_back() {
    thread_local!(static DUE: Cell<Instant> = Cell::new(Instant::now()));
    let now = Instant::now();
    if now >= DUE.get() {
        DUE.set(now + EVERY);
        #[allow(unsafe_code, reason = "the allocator's crate has no safe form of it")]
        // SAFETY: it takes no pointer and may be called by any thread at any time, also if another allocator is in use.
        unsafe {
            libmimalloc_sys::mi_collect(true);
        }
    }
}
