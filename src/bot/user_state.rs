//! State that outlives conversations: typed, kept by the store, changed by compare-and-set.

use std::fmt;
use std::marker::PhantomData;
use std::panic::Location;
use std::sync::Arc;

use async_trait::async_trait;

use super::calls::run::Run;
use super::calls::update::Updating;
use super::conversation::flow_id::State;
use super::error::UserError;
use crate::store::row_kinds::{SHARED_STATE, USER_STATE, digest};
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
    /// The handler or step whose updates take effect once.
    run: Option<Run>,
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
        Self { rows, row, run: None, kind: PhantomData }
    }

    pub(crate) fn recorded_by(self, run: Run) -> Self {
        Self { run: Some(run), ..self }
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
    /// In a handler or step, the update takes effect once. If the code runs again, `change` is
    /// applied to a copy of the value that the first run saw, and nothing is written.
    ///
    /// # Errors
    ///
    /// Returns [`UserError::Contended`] after 100 conflicts. Also fails if the value cannot be
    /// read, serialized or written.
    #[track_caller]
    pub fn update<R>(
        &self,
        change: impl FnMut(&mut T) -> R,
    ) -> impl Future<Output = Result<R, UserError>> {
        self.update_at(Location::caller(), change)
    }

    async fn update_at<R>(
        &self,
        site: &'static Location<'static>,
        mut change: impl FnMut(&mut T) -> R,
    ) -> Result<R, UserError> {
        // A user's row changes its key with the chat.
        let name = self.row.key.strip_prefix(SHARED_STATE.prefix());
        let name = name.map_or_else(|| "user".to_owned(), |name| format!("shared/{name}"));
        // Several chats may write at once, so no turn guards anything here: the revision does. The first
        // read may be local, since an old one is refused.
        let mut how = Consistency::Local;
        for _ in 0..UPDATE_TRIES_MAX {
            let updating = match &self.run {
                Some(run) => run.update(&name, site).await?,
                None => None,
            };
            let (mut state, expect) = self.read(how).await?;
            if let Some(updating) = &updating
                && let Some(result) = self.repeat(updating, &mut state, &mut change)
            {
                return Ok(result);
            }
            let before = updating.as_ref().and_then(|_| self.encode(&state).ok());
            let result = change(&mut state);
            let json = self.encode(&state)?;
            let recorded = updating.map(|updating| (updating, digest(&json)));
            let put =
                Op::Put { row: self.row.clone(), value: json.into_bytes(), expect, ttl_ms: None };
            let written = match recorded {
                Some((updating, after)) => updating.commit(put, before, after).await,
                None => self.rows.write_row(put).await,
            };
            match written {
                Ok(()) => return Ok(result),
                Err(CommitError::Superseded { .. }) => how = Consistency::Linearizable,
                Err(error) => return Err(error.into()),
            }
        }
        Err(UserError::Contended { user: self.row.key.clone(), tries: UPDATE_TRIES_MAX })
    }

    /// Returns the result of `change` if an earlier run has made this update.
    fn repeat<R>(
        &self,
        updating: &Updating<'_>,
        current: &mut T,
        change: &mut impl FnMut(&mut T) -> R,
    ) -> Option<R> {
        for (id, update) in updating.candidates() {
            let is_here = updating.is_here(&update);
            let before = update.before.and_then(|json| serde_json::from_str::<T>(&json).ok());
            let result = match before {
                Some(mut state) => {
                    let result = change(&mut state);
                    let after = || self.encode(&state).ok().map(|json| digest(&json));
                    (is_here || after() == Some(update.after)).then_some(result)
                }
                None if is_here => {
                    tracing::warn!(
                        "a repeated state update is skipped, but its earlier value is unavailable; \
                         its result is computed from the current value"
                    );
                    Some(change(current))
                }
                None => None,
            };
            if result.is_some() {
                updating.repeats(id);
                return result;
            }
        }
        None
    }

    fn encode(&self, state: &T) -> Result<String, UserError> {
        serde_json::to_string(state).map_err(|error| UserError::Unserialisable {
            user: self.row.key.clone(),
            why: error.to_string(),
        })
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
    pub(crate) fn new(rows: Arc<dyn Rows>, chat: &ChatKey, run: Run) -> Self {
        let row = USER_STATE.of(chat);
        Self {
            state: SharedState { rows, row, run: Some(run), kind: PhantomData },
            turn: PhantomData,
        }
    }

    /// Returns the latest value, or `T::default()` if none is stored. The read is linearizable.
    pub async fn get(&self) -> Result<T, UserError> {
        self.state.get().await
    }

    /// Updates the value with compare-and-set and returns the result of `change`, which can run
    /// more than once. See [`SharedState::update`].
    #[track_caller]
    pub fn update<R>(
        &self,
        change: impl FnMut(&mut T) -> R,
    ) -> impl Future<Output = Result<R, UserError>> {
        self.state.update_at(Location::caller(), change)
    }
}
