//! Writes any number of rows in commits of a limited size.

use crate::store::{Authority, CommitError, Op, Row, Store, StoreError};

const OPS_MAX: usize = 256;
const BYTES_MAX: usize = 512 * 1024;
/// Attempts at one kind of row while other writers change the same rows.
const ATTEMPTS_MAX: u32 = 16;

/// Reports a failed read as a write that was not made.
pub(crate) fn unread(error: StoreError) -> CommitError {
    CommitError::Unavailable { why: error.to_string() }
}

/// Returns the time that a row has left, which a copy inherits.
pub(super) fn ttl_left(store: &dyn Store, row: &Row) -> Option<u64> {
    row.expires_ms.map(|end| end.saturating_sub(store.now_ms()).max(1))
}

/// Runs `write` again if another writer changed a row that it had read.
pub(super) async fn retry_conflicts<F>(write: impl Fn() -> F) -> Result<(), CommitError>
where
    F: Future<Output = Result<(), CommitError>>,
{
    for _ in 0..ATTEMPTS_MAX {
        match write().await {
            Err(CommitError::Superseded { .. }) => {}
            done => return done,
        }
    }
    let why = "too many concurrent changes to the chat's data; retry later".to_owned();
    Err(CommitError::Unavailable { why })
}

pub(crate) struct Batch<'a> {
    store: &'a dyn Store,
    by: Authority<'a>,
    ops: Vec<Op>,
    bytes: usize,
}

impl<'a> Batch<'a> {
    pub(crate) fn new(store: &'a dyn Store, by: Authority<'a>) -> Self {
        Self { store, by, ops: Vec::new(), bytes: 0 }
    }

    /// Adds writes that stay in one commit.
    pub(crate) async fn add(&mut self, ops: Vec<Op>) -> Result<(), CommitError> {
        let bytes = |op: &Op| if let Op::Put { value, .. } = op { value.len() } else { 0 };
        self.bytes += ops.iter().map(bytes).sum::<usize>();
        self.ops.extend(ops);
        if self.ops.len() >= OPS_MAX || self.bytes >= BYTES_MAX {
            self.flush().await?;
        }
        Ok(())
    }

    pub(crate) async fn flush(&mut self) -> Result<(), CommitError> {
        self.bytes = 0;
        if !self.ops.is_empty() {
            self.store.commit(self.by.clone(), std::mem::take(&mut self.ops)).await?;
        }
        Ok(())
    }
}
