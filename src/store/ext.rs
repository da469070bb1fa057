//! What is built from [`Store::commit`] and [`Store::read`]: for every store alike.

use async_trait::async_trait;

use super::{Authority, CommitError, Consistency, Op, Store, StoreError};
use crate::coordinator::Turn;
use crate::machine::command::Expect;
use crate::machine::records::Row;
use crate::types::{ChatKey, Revision, RowKey, Table, TicketId};

/// Attempts of [`StoreExt::update_row`] before it gives up: each lost one means that another writer
/// went on.
const UPDATE_ATTEMPTS_MAX: u32 = 100;

/// The error returned by [`StoreExt::update_row`].
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum UpdateError {
    /// The row could not be read.
    #[error(transparent)]
    Read(#[from] StoreError),
    /// The row could not be written.
    #[error(transparent)]
    Write(#[from] CommitError),
}

/// Convenience methods for every [`Store`].
#[async_trait]
pub trait StoreExt: Store {
    /// Reads the checkpoint of the turn's chat. The result includes every write acknowledged under
    /// this turn.
    async fn checkpoint(&self, turn: &Turn) -> Result<Option<Row>, StoreError> {
        let row = RowKey::new(Table::Checkpoint, turn.key().to_string());
        self.read(&row, Consistency::Under(turn)).await
    }

    /// Writes the checkpoint of the turn's chat and returns its new revision.
    ///
    /// The write succeeds only if the turn is still held and the current revision is `expected`.
    /// Pass `None` to require that no checkpoint exists.
    async fn set_checkpoint_if(
        &self,
        turn: &Turn,
        expected: Option<Revision>,
        value: Vec<u8>,
        ttl_ms: Option<u64>,
    ) -> Result<Revision, CommitError> {
        let row = RowKey::new(Table::Checkpoint, turn.key().to_string());
        let put = Op::Put { row, value, expect: expectation(expected), ttl_ms };
        let revisions = self.commit(Authority::Turn(turn), vec![put]).await?;
        Ok(revisions.first().copied().unwrap_or_default())
    }

    /// Deletes the checkpoint of the turn's chat if the turn is still held and the current revision
    /// is `expected`.
    async fn clear_checkpoint_if(
        &self,
        turn: &Turn,
        expected: Revision,
    ) -> Result<(), CommitError> {
        let row = RowKey::new(Table::Checkpoint, turn.key().to_string());
        let delete = Op::Delete { row, expect: Expect::Revision(expected) };
        self.commit(Authority::Turn(turn), vec![delete]).await.map(drop)
    }

    /// Reads a chat's checkpoint without holding its turn. The read is linearizable.
    async fn checkpoint_of(&self, chat: &ChatKey) -> Result<Option<Row>, StoreError> {
        let row = RowKey::new(Table::Checkpoint, chat.to_string());
        self.read(&row, Consistency::Linearizable).await
    }

    /// Updates a row with compare-and-set and returns its new revision.
    ///
    /// `change` receives the current value and returns the new one. If another writer changes the
    /// row first, `change` runs again, up to 100 times. Use this for rows that several chats share.
    async fn update_row<F>(&self, row: &RowKey, mut change: F) -> Result<Revision, UpdateError>
    where
        F: FnMut(Option<&[u8]>) -> Vec<u8> + Send,
    {
        let mut attempt = 0;
        loop {
            attempt += 1;
            let found = self.read(row, Consistency::Linearizable).await?;
            let put = Op::Put {
                row: row.clone(),
                value: change(found.as_ref().map(|found| found.value.as_slice())),
                expect: expectation(found.map(|found| found.revision)),
                ttl_ms: None,
            };
            match self.commit(Authority::Nobody, vec![put]).await {
                Ok(revisions) => return Ok(revisions.first().copied().unwrap_or_default()),
                Err(CommitError::Superseded { .. }) if attempt < UPDATE_ATTEMPTS_MAX => {}
                Err(fault) => return Err(fault.into()),
            }
        }
    }

    /// Puts a dead letter back in its chat's queue, with its attempt count reset.
    ///
    /// Returns `false` if no dead letter has this ticket. Use [`Store::dead_letters`] to list them.
    #[doc(alias("requeue", "redrive"))]
    async fn retry_dead_letter(&self, ticket: TicketId) -> Result<bool, CommitError> {
        self.settle_dead_letter(ticket, true).await
    }

    /// Deletes a dead letter without handling it.
    ///
    /// Returns `false` if no dead letter has this ticket.
    async fn discard_dead_letter(&self, ticket: TicketId) -> Result<bool, CommitError> {
        self.settle_dead_letter(ticket, false).await
    }
}

impl<S: Store + ?Sized> StoreExt for S {}

fn expectation(revision: Option<Revision>) -> Expect {
    revision.map_or(Expect::Absent, Expect::Revision)
}
