//! Shedding at the door (guarantee M3): at most so many requests under way, the rest refused at once.
//!
//! A request that waits for a place holds memory and a connection and is often given up by its
//! caller before it is served; a refusal costs nothing and says when to come again.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::error::ApiError;

/// How many requests may be under way. Clones share the places.
#[derive(Clone, Debug)]
pub struct Gate {
    places: Arc<Semaphore>,
    max: usize,
}

impl Gate {
    /// A gate with `max` places.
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

    /// Requests under way.
    pub fn in_flight(&self) -> usize {
        self.max - self.places.available_permits()
    }
}

/// Middleware: lets a request through while there is a place, else answers 503.
pub async fn admit(State(gate): State<Gate>, request: Request, next: Next) -> Response {
    match gate.place() {
        Ok(_place) => next.run(request).await,
        Err(refusal) => refusal.into_response(),
    }
}
