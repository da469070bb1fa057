//! Counts a listener's responses by status code.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use axum::http::StatusCode;

const CODES: Range<u16> = 100..600;
/// These are reported before their first response, because Prometheus cannot see the increase of a new series.
const COMMON: [u16; 11] = [200, 400, 401, 403, 404, 413, 429, 500, 502, 503, 504];

/// See the module.
#[derive(Debug)]
pub(super) struct StatusCounts(Box<[AtomicU64]>);

impl StatusCounts {
    pub(super) fn new() -> Self {
        Self(CODES.map(|_| AtomicU64::new(0)).collect())
    }

    pub(super) fn add(&self, status: StatusCode) {
        if let Some(count) = self.0.get(usize::from(status.as_u16() - CODES.start)) {
            count.fetch_add(1, Relaxed);
        }
    }

    /// Returns the count of each status code that is common or has occurred.
    pub(super) fn values(&self) -> impl Iterator<Item = (u16, u64)> {
        let counts = CODES.zip(self.0.iter().map(|count| count.load(Relaxed)));
        counts.filter(|(code, count)| *count > 0 || COMMON.contains(code))
    }
}
