//! Limits the memory of reply lists and event streams that their clients have not read yet (guarantee T4).
//!
//! Problem: each connection buffers only a reply or two, but thousands of clients that stop reading would still take
//! gigabytes. Idea: each piece of such a body holds part of a budget until it has been written to the socket. Without
//! budget, the request is rejected or its stream ends, and the client retries.
//!
//! Small pieces have a budget of their own, so ordinary chats keep working while large replies are stalled.

use std::sync::Arc;

use axum::BoxError;
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::error::ApiError;

/// The largest piece that counts as small.
const SMALL_BYTES: usize = 32 << 10;
/// The budgets for small pieces and for large ones.
const SMALL_BUDGET: usize = 32 << 20;
const LARGE_BUDGET: usize = 128 << 20;

/// The memory for unread responses. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct ResponseBudget {
    small: Arc<Semaphore>,
    large: Arc<Semaphore>,
}

/// A piece of a body, with its share of the budget.
struct Charged {
    bytes: Bytes,
    _share: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Default for ResponseBudget {
    fn default() -> Self {
        let [small, large] = [SMALL_BUDGET, LARGE_BUDGET].map(Semaphore::new).map(Arc::new);
        Self { small, large }
    }
}

impl ResponseBudget {
    /// Returns the same bytes, which hold their share of the budget until they are dropped.
    pub(crate) fn charge(&self, bytes: Bytes) -> Result<Bytes, ApiError> {
        Ok(Bytes::from_owner(Charged { _share: self.reserve(bytes.len())?, bytes }))
    }

    /// Returns a share of the budget for data that is held in another form.
    pub(crate) fn reserve(&self, bytes: usize) -> Result<OwnedSemaphorePermit, ApiError> {
        let (budget, max) = if bytes <= SMALL_BYTES {
            (&self.small, SMALL_BUDGET)
        } else {
            (&self.large, LARGE_BUDGET)
        };
        let len = u32::try_from(bytes).unwrap_or(u32::MAX);
        let share = budget.clone().try_acquire_many_owned(len);
        share.map_err(|_| ApiError::Crowded { what: "bytes of unread responses", max })
    }

    /// Returns the same stream, which fails at the first one that exceeds the budget.
    pub(crate) fn stream<E: Into<BoxError> + 'static>(
        self,
        pieces: impl Stream<Item = Result<Bytes, E>> + Send + 'static,
    ) -> impl Stream<Item = Result<Bytes, BoxError>> + Send + 'static {
        pieces.map(move |piece| -> Result<Bytes, BoxError> {
            Ok(self.charge(piece.map_err(Into::into)?)?)
        })
    }
}
