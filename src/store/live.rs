//! The operations that only the chat page needs, and that a custom store does not have.

use std::time::Duration;

use super::errors::{check_sizes, failed, refused};
use super::{CommitError, GroupStore, Op, Row, RowKey, Store};
use crate::group::previews::Previews;
use crate::group::{FromQueryResult, Query, QueryResult, wait_for_change};
use crate::machine::{Authority, Command, Reply};

/// How long a write waits for a message whose log entry it can share.
const SHARE_WITHIN: Duration = Duration::from_millis(50);

impl GroupStore {
    pub(crate) fn previews(&self) -> &Previews {
        self.group().wakeups().previews()
    }

    /// Commits `op` in the log entry of the next message that this process accepts, if one follows soon.
    pub(crate) async fn commit_with_message(&self, op: Op) -> Result<(), CommitError> {
        check_sizes(std::slice::from_ref(&op))?;
        let command = Command::Commit { by: Authority::Nobody, ops: vec![self.step(op)] };
        let latest = self.group().clock().now() + SHARE_WITHIN;
        match self.group().execute_by(command, latest, self.deadline()).await.map_err(failed)? {
            Reply::Committed(_) => Ok(()),
            other => Err(refused(other)),
        }
    }

    /// Waits until a row differs from `seen`, and returns it.
    pub(crate) async fn row_changed(&self, row: RowKey, seen: Option<Row>) -> Option<Row> {
        let (query, seen) = (Query::Row(self.key(row)), QueryResult::Row(seen));
        Option::<Row>::from_result(wait_for_change(&**self.group(), query, seen).await)?
    }
}
