//! Gives freed memory back to the system.
//!
//! mimalloc keeps it briefly, which spares the next batch its page faults. It then gives it back only on the side
//! of further allocations, and each thread only for its own heap. So a node that has gone quiet after a burst or a
//! start could keep part of its peak for good.

#![allow(unsafe_code, reason = "the allocator's crate has no safe form of this call")]

use std::cell::Cell;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

const COLLECT_EVERY: Duration = Duration::from_secs(5);
/// A thread that has waited for so long is idle.
const IDLE_AFTER: Duration = Duration::from_secs(2);

/// Has the runtime's threads collect when they rest. It does no harm if another allocator is in use.
pub fn give_back(runtime: &mut tokio::runtime::Builder) {
    #[cfg(feature = "mimalloc")]
    shorten_purge_delay();
    runtime.on_thread_park(collect_if_due);
}

/// Returns freed pages after 100 ms, unless `MIMALLOC_PURGE_DELAY` is set. With the default of one second, the
/// short-lived copies of a burst of commits add a fifth to the peak memory of concurrent streams.
#[cfg(feature = "mimalloc")]
fn shorten_purge_delay() {
    /// `mi_option_purge_delay` in mimalloc 2 and 3, for which the crate has no constant.
    const PURGE_DELAY: libmimalloc_sys::mi_option_t = 15;
    // SAFETY: the call takes no pointer and stores one integer, before the runtime's threads start.
    unsafe { libmimalloc_sys::mi_option_set_default(PURGE_DELAY, 100) }
}

/// Gives back what is free in the heap of this thread, whoever has freed it.
pub(crate) fn collect() {
    // SAFETY: it takes no pointer and may be called by any thread at any time.
    #[cfg(feature = "mimalloc")]
    unsafe {
        libmimalloc_sys::mi_collect(true);
    }
}

fn collect_if_due() {
    thread_local!(static DUE: Cell<Instant> = Cell::new(Instant::now()));
    let now = Instant::now();
    if now >= DUE.get() {
        DUE.set(now + COLLECT_EVERY);
        collect();
    }
}

/// Waits for a thread's next work; `None` once the senders are gone. If that takes long, it first has `let_go` free
/// what only speeds work up, and collects.
pub(crate) fn recv<T>(work: &Receiver<T>, let_go: impl FnOnce()) -> Option<T> {
    match work.recv_timeout(IDLE_AFTER) {
        Err(RecvTimeoutError::Timeout) => {
            let_go();
            collect();
            work.recv().ok()
        }
        received => received.ok(),
    }
}
