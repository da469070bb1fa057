//! Load shedding: limits the number of requests in flight and rejects the rest immediately.
//!
//! A queued request holds memory and a connection, and its caller often times out before it is
//! served. A rejection is cheap and tells the caller when to retry.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::error::ApiError;

/// A limit on the number of requests in flight. Clones share the same limit.
#[doc(alias("concurrency limit", "load shedding"))]
#[derive(Clone, Debug)]
pub struct Gate {
    places: Arc<Semaphore>,
    max: usize,
}

impl Gate {
    /// Creates a gate that admits up to `max` concurrent requests.
    pub fn new(max: usize) -> Self {
        let max = max.min(Semaphore::MAX_PERMITS);
        Self { places: Arc::new(Semaphore::new(max)), max }
    }

    /// How many there are.
    pub(super) fn max(&self) -> usize {
        self.max
    }

    /// A place, if one is free; it is free again when what is returned is dropped.
    pub(super) fn enter(&self) -> Option<OwnedSemaphorePermit> {
        self.places.clone().try_acquire_owned().ok()
    }

    /// A place, or the refusal.
    pub(super) fn place(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        self.enter().ok_or(ApiError::Overloaded { in_flight: self.max })
    }

    /// Returns the number of requests in flight.
    pub fn in_flight(&self) -> usize {
        self.max - self.places.available_permits()
    }
}

/// Runs the request if the gate has capacity, and responds with 503 otherwise. Use this function as
/// axum middleware.
pub async fn admit(State(gate): State<Gate>, request: Request, next: Next) -> Response {
    match gate.place() {
        Ok(_place) => next.run(request).await,
        Err(refusal) => refusal.into_response(),
    }
}
