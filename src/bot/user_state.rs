//! State that outlives conversations: typed, kept by the store, changed by compare-and-set.

pub(crate) mod swap;

use std::fmt;
use std::marker::PhantomData;
use std::panic::Location;
use std::sync::Arc;

use super::calls::record::Record;
use super::calls::run::Run;
use super::calls::update::Updating;
use super::conversation::flow_id::State;
use super::error::UserError;
use super::update_queue::{Offer, UpdateQueues};
use crate::store::row_kinds::{SHARED_STATE, USER_STATE, digest};
use crate::store::{Authority, CommitError, Consistency, Op, RowKey, Store, StoreError};
use crate::types::ChatKey;

/// How often an update is repeated when others write in between.
const UPDATE_TRIES_MAX: u32 = 100;

/// Rows, read and written in the name of a turn, or of nobody.
pub(crate) trait Rows: Send + Sync {
    fn access(&self) -> RowAccess<'_>;
}

pub(crate) struct RowAccess<'a> {
    pub(crate) store: &'a Arc<dyn Store>,
    pub(crate) queues: &'a UpdateQueues,
    pub(crate) writer: Authority<'a>,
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

    async fn read(&self, how: Consistency<'_>) -> Result<Offer, StoreError> {
        let store = self.rows.access().store;
        Offer::read(&**store, &self.row, how).await
    }

    fn decode(&self, offer: &Offer) -> Result<T, UserError> {
        let Some(json) = &offer.value else { return Ok(T::default()) };
        serde_json::from_slice(json).map_err(|error| {
            StoreError::Undecodable { key: self.row.key.clone(), why: error.to_string() }.into()
        })
    }

    /// Returns the latest value, or `T::default()` if none is stored. The read is linearizable.
    pub async fn get(&self) -> Result<T, UserError> {
        self.decode(&self.read(Consistency::Linearizable).await?)
    }

    /// Updates the value with compare-and-set and returns the result of `change`.
    ///
    /// If another writer updates the value first, `change` runs again on the newer value, so it
    /// should have no side effects. Simultaneous updates of one name are queued.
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
        let (name, is_shared) = (self.record_name(), self.shared_name().is_some());
        // Several chats may write at once, so no turn guards anything here: the revision does. The first
        // read may be local, since an old one is refused.
        for tries in 0..UPDATE_TRIES_MAX {
            let updating = self.updating(&name, site).await?;
            let how = if tries == 0 || is_shared {
                Consistency::Local
            } else {
                Consistency::Linearizable
            };
            let mut offer = self.read(how).await?;
            let mut state = self.decode(&offer)?;
            if let Some(updating) = &updating {
                if let Some(result) = self.repeat(updating, &mut state, &mut change) {
                    return Ok(result);
                }
                updating.check_allowed().await;
            }
            if is_shared && (tries > 0 || self.rows.access().queues.is_busy(&self.row)) {
                offer = Box::pin(self.queue(updating.as_ref())).await?;
                state = self.decode(&offer)?;
            }
            let before = updating.as_ref().and_then(|_| self.encode(&state).ok());
            let result = change(&mut state);
            let json = self.encode(&state)?;
            let record = updating.as_ref().and_then(|updating| updating.record(before, &json));
            if self.commit(offer, Some(json), updating.as_ref(), record.as_slice()).await? {
                return Ok(result);
            }
        }
        Err(self.contended())
    }

    fn shared_name(&self) -> Option<&str> {
        self.row.key.strip_prefix(SHARED_STATE.prefix())
    }

    /// Returns the name in the records of updates. A user's row changes its key with the chat.
    fn record_name(&self) -> String {
        self.shared_name().map_or_else(|| "user".to_owned(), |name| format!("shared/{name}"))
    }

    fn contended(&self) -> UserError {
        UserError::Contended { user: self.row.key.clone(), tries: UPDATE_TRIES_MAX }
    }

    async fn updating<'r>(
        &'r self,
        name: &'r str,
        site: &'static Location<'static>,
    ) -> Result<Option<Updating<'r>>, StoreError> {
        match &self.run {
            Some(run) => run.update(name, site).await,
            None => Ok(None),
        }
    }

    /// Waits for this replica's earlier updates. Only a recorded update can join a batch.
    async fn queue(&self, updating: Option<&Updating<'_>>) -> Result<Offer, UserError> {
        let RowAccess { store, queues, .. } = self.rows.access();
        let joins = match updating {
            Some(updating) if queues.is_busy(&self.row) => updating.prepare_batch().await?,
            _ => false,
        };
        Ok(queues.wait(store, &self.row, joins).await?)
    }

    /// Commits the new value, if any, and the records. Returns `false` after a conflict.
    async fn commit(
        &self,
        offer: Offer,
        json: Option<String>,
        updating: Option<&Updating<'_>>,
        records: &[Record],
    ) -> Result<bool, CommitError> {
        let (row, expect) = (self.row.clone(), offer.expect);
        let put = Vec::from_iter(json.map(|json| Op::Put {
            row,
            value: json.into_bytes(),
            expect,
            ttl_ms: None,
        }));
        let RowAccess { store, writer, .. } = self.rows.access();
        let written = match updating {
            Some(updating) if !records.is_empty() => updating.commit(offer, put, records).await,
            _ => offer.commit(&**store, writer, put).await.map(drop),
        };
        match written {
            Err(CommitError::Superseded { .. }) => Ok(false),
            written => written.map(|()| true),
        }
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
