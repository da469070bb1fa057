//! The state of one chat, which a turn writes when it commits (guarantee HA1).
//!
//! The turn's last commit writes the latest value. An early commit of a checkpoint must write a value too if a retry
//! from that checkpoint would skip the code that set it. It must not write a value that the retry would set again.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use parking_lot::MappedMutexGuard;

use super::calls::ledger::Host;
use super::conversation::flow_id::State;
use super::conversation::position::MidStep;
use super::error::UserError;
use crate::store::row_kinds::CHAT_STATE;
use crate::store::{CommitError, Expect, Op, RowKey, StoreError};
use crate::types::{ChatKey, VALUE_BYTES_MAX};

/// A turn, as its chat's state sees it.
pub(crate) trait StateHost: Host {
    fn state_row(&self) -> RowKey;

    fn staged(&self) -> MappedMutexGuard<'_, StagedState>;
}

/// The persistent state of the current chat. Returned by [`Ctx::chat_state`](crate::Ctx::chat_state)
/// and [`Convo::chat_state`](crate::Convo::chat_state).
///
/// ```
/// # async fn count(ctx: &mut botmesh::Ctx) -> botmesh::Result {
/// let count = ctx.chat_state::<u64>().get().await? + 1;
/// ctx.chat_state().set(&count)?;
/// ctx.reply(format!("This is message {count}.")).await?;
/// # Ok(()) }
/// ```
pub struct ChatState<'c, T> {
    host: Arc<dyn StateHost>,
    place: Place,
    is_replaying: bool,
    kind: PhantomData<fn(&'c ()) -> T>,
}

impl<T> fmt::Debug for ChatState<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChatState").field("row", &self.host.state_row()).finish_non_exhaustive()
    }
}

impl<T: State + Default> ChatState<'_, T> {
    pub(crate) fn new(host: Arc<dyn StateHost>, place: Place, is_replaying: bool) -> Self {
        Self { host, place, is_replaying, kind: PhantomData }
    }

    /// Returns the latest value, including one set earlier in this turn, or `T::default()` if none
    /// is stored. The read needs no round trip to the cluster's leader.
    ///
    /// # Errors
    ///
    /// Fails if the value cannot be read or is not a `T`.
    pub async fn get(&self) -> Result<T, UserError> {
        let row = self.host.state_row();
        let staged = self.host.staged().latest();
        let json = match staged {
            Some(json) => json,
            None => match self.host.store().read(&row, self.host.reader()).await? {
                Some(stored) => stored.value,
                None => return Ok(T::default()),
            },
        };
        serde_json::from_slice(&json).map_err(|error| {
            StoreError::Undecodable { key: row.key, why: error.to_string() }.into()
        })
    }

    /// Replaces the value in the commit that ends the turn, together with the replies and the
    /// acknowledgement of the message. If the attempt fails, nothing is written. A replayed step does
    /// not set the value again.
    ///
    /// # Errors
    ///
    /// Fails if the value cannot be serialized, or exceeds 1 MiB as JSON.
    pub fn set(&self, value: &T) -> Result<(), UserError> {
        let json = serde_json::to_vec(value).map_err(|error| UserError::Unserialisable {
            user: self.host.state_row().key,
            why: error.to_string(),
        })?;
        if json.len() > VALUE_BYTES_MAX {
            return Err(CommitError::TooLarge { op: 0, what: "bytes of a value" }.into());
        }
        if !self.is_replaying {
            self.host.staged().set(self.place, json);
        }
        Ok(())
    }
}

/// The visit of a step and the position in it, as a checkpoint would store them. `None` is a position that no
/// checkpoint stores, such as that of a handler.
pub(crate) type Place = Option<(u32, MidStep)>;

/// The values that a turn has set and not committed.
#[derive(Default)]
pub(crate) struct StagedState {
    latest: Option<(Place, Vec<u8>)>,
    /// The last value that was set at an earlier place.
    earlier: Option<Vec<u8>>,
    is_deferred: bool,
}

impl StagedState {
    pub(crate) fn set(&mut self, place: Place, json: Vec<u8>) {
        if let Some((_, json)) = self.latest.replace((place, json)).filter(|old| old.0 != place) {
            self.earlier = Some(json);
        }
    }

    pub(crate) fn latest(&self) -> Option<Vec<u8>> {
        self.latest.as_ref().map(|(_, json)| json.clone())
    }

    /// Returns the value to write with a checkpoint at `place`.
    pub(crate) fn before(&self, place: (u32, MidStep)) -> Option<Vec<u8>> {
        match self.latest.as_ref().filter(|_| !self.is_deferred)? {
            (at, _) if *at == Some(place) => self.earlier.clone(),
            (_, json) => Some(json.clone()),
        }
    }

    /// Leaves all values to the last commit, because a retry runs this turn's handler again despite a checkpoint.
    pub(crate) fn defer(&mut self) {
        self.is_deferred = true;
    }
}

/// Returns the write of a staged value.
pub(crate) fn put(chat: &ChatKey, value: Vec<u8>) -> Op {
    Op::Put { row: CHAT_STATE.of(chat), value, expect: Expect::Any, ttl_ms: None }
}
