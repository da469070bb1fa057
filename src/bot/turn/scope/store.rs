//! A turn's reads and writes, and the errors that name its chat.

use std::time::Duration;

use super::Scope;
use crate::bot::calls::ledger::Host;
use crate::bot::delivery::send::back_off;
use crate::bot::error::RuntimeError;
use crate::bot::services::Phase;
use crate::store::{CommitError, Consistency, Op, RowKey, StoreError};
use crate::types::Revision;

impl Scope {
    pub(crate) fn read_error(&self, source: StoreError) -> RuntimeError {
        RuntimeError::Store { chat: self.chat().to_string(), source }
    }

    pub(crate) fn commit_error(&self, source: CommitError) -> RuntimeError {
        RuntimeError::Commit { chat: self.chat().to_string(), source }
    }

    /// Reports an error that does not end the attempt.
    pub(crate) fn report(&self, error: RuntimeError) {
        self.services.events.error(Some(self.chat().to_string()), error);
    }

    pub(crate) async fn read(
        &self,
        row: &RowKey,
        how: Consistency<'_>,
    ) -> Result<Option<Vec<u8>>, RuntimeError> {
        let found = self.services.store.read(row, how).await;
        Ok(found.map_err(|source| self.read_error(source))?.map(|row| row.value))
    }

    /// Reads a JSON row that only this chat's turns write. A missing or invalid row gives the default.
    pub(crate) async fn read_json<T: serde::de::DeserializeOwned + Default>(
        &self,
        row: &RowKey,
    ) -> Result<T, RuntimeError> {
        let found = self.read(row, self.reader()).await?;
        Ok(found.and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default())
    }

    /// Writes with the turn's last commit.
    pub(crate) fn write_at_end(&self, write: Op) {
        self.effects.lock().writes.push(write);
    }

    /// Writes with the turn's last commit, or at once if the store has no atomic commits.
    pub(crate) async fn write_with_turn(&self, write: Op) -> Result<(), CommitError> {
        if self.services.mode.is_fenced() {
            self.write_at_end(write);
            return Ok(());
        }
        self.services.store.commit(self.authority(), vec![write]).await.map(drop)
    }

    /// Commits at once. Retries while the turn is held and the commit has certainly failed.
    pub(crate) async fn write_now(&self, ops: &[Op]) -> Result<Vec<Revision>, CommitError> {
        if ops.is_empty() {
            return Ok(Vec::new());
        }
        let mut attempt = 0;
        loop {
            match self.services.store.commit(self.authority(), ops.to_vec()).await {
                Ok(revisions) => {
                    self.count_listed(
                        ops.iter().filter(|op| matches!(op, Op::Send { .. })).count(),
                    );
                    return Ok(revisions);
                }
                Err(error) if error.is_retryable() && self.check().is_ok() => {}
                Err(error) => return Err(error),
            }
            self.wait(back_off(attempt), Phase::Cutting).await;
            attempt += 1;
        }
    }

    /// Waits for `time`, unless the turn is lost or the bot's shutdown reaches `phase`.
    pub(crate) async fn wait(&self, time: Duration, phase: Phase) {
        tokio::select! {
            biased;
            () = self.services.clock.sleep_until(self.now() + time) => {}
            _ = self.turn.lost() => {}
            () = self.services.reached(phase) => {}
        }
    }

    /// Counts committed replies as delivered if the provider only lists them, as the chat page does.
    pub(super) fn count_listed(&self, replies: usize) {
        let provider = || self.services.providers.get(&self.chat().channel);
        if replies > 0 && provider().is_some_and(|provider| !provider.capabilities().sends) {
            self.services.metrics.replied(
                self.chat(),
                &self.message.id,
                replies as u64,
                self.now(),
            );
        }
    }
}
