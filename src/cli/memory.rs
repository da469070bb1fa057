//! Gives freed memory back to the system.
//!
//! mimalloc does that only on the side of further allocations, so a node that has gone quiet after a burst or a start
//! would keep its peak for good.

#![allow(unsafe_code, reason = "the allocator's crate has no safe form of these two calls")]

use std::cell::Cell;
use std::time::{Duration, Instant};

use libmimalloc_sys::{mi_collect, mi_option_set, mi_option_t};

/// `mi_option_purge_delay` of mimalloc 2 and 3, for which the crate has no name.
const PURGE_DELAY: mi_option_t = 15;
const COLLECT_EVERY: Duration = Duration::from_secs(5);

/// To be called before the runtime's threads exist. It does no harm if another allocator is in use.
pub(super) fn give_back(runtime: &mut tokio::runtime::Builder) {
    if std::env::var_os("MIMALLOC_PURGE_DELAY").is_none() {
        // SAFETY: it stores one integer, and ignores an option that it does not know.
        unsafe { mi_option_set(PURGE_DELAY, 0) };
    }
    runtime.on_thread_park(collect);
}

/// What other threads have freed of this thread's heap, only this one can collect.
fn collect() {
    thread_local!(static DUE: Cell<Instant> = Cell::new(Instant::now()));
    let now = Instant::now();
    if now >= DUE.get() {
        DUE.set(now + COLLECT_EVERY);
        // SAFETY: it takes no pointer and may be called by any thread at any time.
        unsafe { mi_collect(true) };
    }
}
