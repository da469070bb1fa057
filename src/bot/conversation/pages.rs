//! Moves the older outcomes of a long step out of its checkpoint, so that a turn rewrites only the newer ones.
//!
//! A page is named after its content, and is written once. Pages begin only beyond the limits of the releases that had
//! none, and the log is then marked as overflowed, so such a release reads the checkpoint like one of its own.

use sha2::{Digest, Sha256};

use super::log::{Awaited, Log, Outcome, json_of};

const WAITS_MAX: u32 = 1_000;
const BYTES_MAX: usize = 128 * 1024;

/// Returns `true` if this number of questions and signals, with endings of this total size, completes a page.
pub(crate) fn is_full(waits: u32, bytes: usize) -> bool {
    waits > WAITS_MAX || bytes > BYTES_MAX
}

/// Removes the complete pages from a log, and returns them with their names.
pub(crate) fn split(log: &mut Log) -> Vec<(String, Vec<Outcome>)> {
    let (mut pages, mut hash, mut waits, mut bytes) = (Vec::new(), Sha256::new(), 0, 0);
    for outcome in std::mem::take(&mut log.outcomes) {
        // A replay can change sleeps and identities, which must not cause every page to be rewritten.
        if outcome.awaited != Awaited::Sleep {
            let ending = json_of(&outcome.ending);
            (waits, bytes) = (waits + 1, bytes + ending.len());
            hash.update(json_of(&outcome.awaited));
            hash.update(ending);
        }
        log.outcomes.push(outcome);
        if is_full(waits, bytes) {
            pages.push((
                format!("{:.24x}", hash.clone().finalize()),
                std::mem::take(&mut log.outcomes),
            ));
            (waits, bytes, log.overflowed) = (0, 0, true);
        }
    }
    pages
}

/// Reverses [`split`], given the rows of the pages. If one is missing or invalid, the log stays overflowed.
pub(crate) fn join(log: &mut Log, pages: &[Vec<u8>]) {
    let pages = pages.iter().map(|page| serde_json::from_slice::<Vec<Outcome>>(page));
    if let Ok(pages) = pages.collect::<Result<Vec<_>, _>>() {
        log.outcomes.splice(..0, pages.into_iter().flatten());
        log.overflowed = false;
    }
}
