//! Keeps webhook requests that stall in mid-body from starving the others.
//!
//! Such a request holds a connection and memory until its timeout. A body that is incomplete after [`CHECK_EVERY`]
//! counts as slow. Slow bodies are limited in number and in bytes, and beyond either limit the oldest ones are
//! rejected. A slow sender is therefore only affected while many others are slow too.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use axum::body::Body;
use http_body_util::BodyExt;
use parking_lot::Mutex;

use super::error::ApiError;
use super::seldom::Seldom;

const CHECK_EVERY: Duration = Duration::from_millis(500);

/// The slow bodies of one router.
pub(super) struct SlowBodies {
    count_max: usize,
    bytes_max: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    next_key: u64,
    /// The bytes received of each body, oldest body first.
    bodies: BTreeMap<u64, usize>,
    bytes: usize,
    rejections: Seldom,
}

impl SlowBodies {
    pub(super) fn new(count_max: usize, bytes_max: usize) -> Self {
        Self { count_max, bytes_max, state: Mutex::default() }
    }

    /// Reads `body` with `read`, unless it has to make way for newer slow bodies.
    pub(super) async fn guard<T, F: Future<Output = Result<T, ApiError>>>(
        &self,
        body: Body,
        read: impl FnOnce(Body) -> F,
    ) -> Result<T, ApiError> {
        let received = Arc::new(AtomicUsize::new(0));
        let counter = received.clone();
        let body = Body::new(body.map_frame(move |frame| {
            counter.fetch_add(frame.data_ref().map_or(0, |data| data.len()), Relaxed);
            frame
        }));
        tokio::select! {
            biased;
            read = read(body) => read,
            () = self.evicted(&received) => {
                Err(ApiError::Crowded { what: "slow request bodies", max: self.count_max })
            }
        }
    }

    async fn evicted(&self, received: &AtomicUsize) {
        tokio::time::sleep(CHECK_EVERY).await;
        let entry = self.enter();
        while self.update(entry.key, received.load(Relaxed)) {
            tokio::time::sleep(CHECK_EVERY).await;
        }
        let times = self.state.lock().rejections.happened();
        if let Some(times) = times {
            tracing::warn!(
                times,
                "rejected webhook requests because their bodies arrived too slowly"
            );
        }
    }

    fn enter(&self) -> Entry<'_> {
        let mut state = self.state.lock();
        state.next_key += 1;
        let key = state.next_key;
        state.bodies.insert(key, 0);
        Entry { bodies: self, key }
    }

    /// Records a body's size and enforces the limits. Returns whether that body may continue.
    fn update(&self, key: u64, received: usize) -> bool {
        let state = &mut *self.state.lock();
        if let Some(bytes) = state.bodies.get_mut(&key) {
            state.bytes += received - std::mem::replace(bytes, received);
        }
        while state.bodies.len() > 1
            && (state.bodies.len() > self.count_max || state.bytes > self.bytes_max)
        {
            state.bytes -= state.bodies.pop_first().map_or(0, |(_, bytes)| bytes);
        }
        state.bodies.contains_key(&key)
    }
}

struct Entry<'a> {
    bodies: &'a SlowBodies,
    key: u64,
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        let state = &mut *self.bodies.state.lock();
        state.bytes -= state.bodies.remove(&self.key).unwrap_or(0);
    }
}
