//! State that outlives conversations: typed, kept by the store, changed by compare-and-set.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use async_trait::async_trait;

use super::conversation::flow_id::State;
use super::error::UserError;
use crate::store::row_kinds::{SHARED_STATE, USER_STATE};
use crate::store::{CommitError, Consistency, Expect, Op, Row, RowKey, StoreError};
use crate::types::ChatKey;

/// How often an update is repeated when others write in between.
const UPDATE_TRIES_MAX: u32 = 100;

/// Rows, read and written in the name of a turn, or of nobody.
#[async_trait]
pub(crate) trait Rows: Send + Sync {
    async fn read_row(&self, row: &RowKey, how: Consistency<'_>)
    -> Result<Option<Row>, StoreError>;

    async fn write_row(&self, write: Op) -> Result<(), CommitError>;
}

/// Named state that all chats and replicas share, such as inventory or a counter. Returned by
/// [`Ctx::shared`], [`Convo::shared`] and [`BotHandle::shared`].
///
/// [`Ctx::shared`]: super::context::Ctx::shared
/// [`Convo::shared`]: super::conversation::convo::Convo::shared
/// [`BotHandle::shared`]: super::handle::BotHandle::shared
pub struct SharedState<T> {
    rows: Arc<dyn Rows>,
    row: RowKey,
    kind: PhantomData<fn() -> T>,
}

impl<T> fmt::Debug for SharedState<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedState").field("row", &self.row).finish_non_exhaustive()
    }
}

impl<T: State + Default> SharedState<T> {
    pub(crate) fn new(rows: Arc<dyn Rows>, name: &str) -> Self {
        let row = SHARED_STATE.row(name);
        Self { rows, row, kind: PhantomData }
    }

    async fn read(&self, how: Consistency<'_>) -> Result<(T, Expect), UserError> {
        match self.rows.read_row(&self.row, how).await? {
            None => Ok((T::default(), Expect::Absent)),
            Some(row) => {
                let state = serde_json::from_slice(&row.value).map_err(|error| {
                    StoreError::Undecodable { key: self.row.key.clone(), why: error.to_string() }
                })?;
                Ok((state, Expect::Revision(row.revision)))
            }
        }
    }

    /// Returns the latest value, or `T::default()` if none is stored. The read is linearizable.
    pub async fn get(&self) -> Result<T, UserError> {
        Ok(self.read(Consistency::Linearizable).await?.0)
    }

    /// Updates the value with compare-and-set and returns the result of `change`.
    ///
    /// If another writer updates the value first, `change` runs again on the newer value, so it
    /// should have no side effects.
    ///
    /// # Errors
    ///
    /// Returns [`UserError::Contended`] after 100 conflicts. Also fails if the value cannot be
    /// read, serialized or written.
    pub async fn update<R>(&self, mut change: impl FnMut(&mut T) -> R) -> Result<R, UserError> {
        // Several chats may write at once, so no turn guards anything here: the revision does. The first
        // read may be local, since an old one is refused.
        let mut how = Consistency::Local;
        for _ in 0..UPDATE_TRIES_MAX {
            let (mut state, expect) = self.read(how).await?;
            let result = change(&mut state);
            let value = serde_json::to_vec(&state).map_err(|error| UserError::Unserialisable {
                user: self.row.key.clone(),
                why: error.to_string(),
            })?;
            let put = Op::Put { row: self.row.clone(), value, expect, ttl_ms: None };
            match self.rows.write_row(put).await {
                Ok(()) => return Ok(result),
                Err(CommitError::Superseded { .. }) => how = Consistency::Linearizable,
                Err(error) => return Err(error.into()),
            }
        }
        Err(UserError::Contended { user: self.row.key.clone(), tries: UPDATE_TRIES_MAX })
    }
}

/// The persistent state of the current user. Returned by [`Ctx::user`](crate::Ctx::user) and
/// [`Convo::user`](crate::Convo::user).
pub struct UserState<'c, T> {
    state: SharedState<T>,
    turn: PhantomData<&'c ()>,
}

impl<T> fmt::Debug for UserState<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UserState").field("row", &self.state.row).finish_non_exhaustive()
    }
}

impl<T: State + Default> UserState<'_, T> {
    pub(crate) fn new(rows: Arc<dyn Rows>, chat: &ChatKey) -> Self {
        let row = USER_STATE.of(chat);
        Self { state: SharedState { rows, row, kind: PhantomData }, turn: PhantomData }
    }

    /// Returns the latest value, or `T::default()` if none is stored. The read is linearizable.
    pub async fn get(&self) -> Result<T, UserError> {
        self.state.get().await
    }

    /// Updates the value with compare-and-set and returns the result of `change`, which can run
    /// more than once. See [`SharedState::update`].
    pub async fn update<R>(&self, change: impl FnMut(&mut T) -> R) -> Result<R, UserError> {
        self.state.update(change).await
    }
}
