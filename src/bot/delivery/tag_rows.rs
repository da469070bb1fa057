//! Stores which messages a tag covers.
//!
//! Earlier releases store only the id of the first message in a tag's row, and send the row's value to the
//! platform as it is. While such a replica may be running, the row keeps that form, and the [`Record`] is in a
//! second row. That record counts only if it names the same first message.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::send::back_off;
use super::tags::{STREAM_PREFIX, row_of};
use crate::bot::services::Services;
use crate::store::row_kinds::note_member;
use crate::store::{Authority, CommitError, Consistency, Expect, Feature, Op, RowKey, StoreError};
use crate::types::ChatKey;

/// How long a tag is stored after its last new message.
const KEPT_MS: u64 = 30 * 24 * 3_600_000;
/// The same for a streamed answer, whose tag is needed only until its final reply is delivered or abandoned.
const STREAM_KEPT_MS: u64 = 2 * 24 * 3_600_000;
/// The attempts to write a row. Their delays outlast an election.
const WRITE_ATTEMPTS: u32 = 7;
/// The most messages that wait for their deletion. Older ones stay in the chat.
const OUTDATED_MAX: usize = 1_024;

/// The messages that a tag covers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    /// The messages by the index of their part. A part that was not delivered has none.
    #[serde(rename = "botmesh_parts")]
    pub(super) parts: BTreeMap<usize, Shown>,
    /// The ids of the messages to delete once a replacement is complete.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) outdated: Vec<String>,
    /// The digest of the id of the last reply that added a message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) reply: Option<String>,
    /// The digest of the id of the last reply of which a part was rejected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) rejected: Option<String>,
}

/// One message in the chat.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Shown {
    /// The platform's id.
    pub(super) id: String,
    /// The digest of the id of the delivery that created the message.
    #[serde(default)]
    pub(super) delivery: String,
    /// The digest of the message's content, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) content: Option<String>,
}

impl Record {
    /// Marks the messages from this index on for deletion.
    pub(super) fn outdate_from(&mut self, index: usize) {
        self.outdated.extend(self.parts.split_off(&index).into_values().map(|shown| shown.id));
        self.outdated.drain(..self.outdated.len().saturating_sub(OUTDATED_MAX));
    }

    /// Returns the id that an earlier release would have stored.
    fn first_id(&self) -> Option<&str> {
        let first = self.parts.values().next().map(|shown| &shown.id);
        first.or(self.outdated.first()).map(String::as_str)
    }
}

/// A tag's record, which remembers what is stored.
pub(super) struct TagRow<'a> {
    services: &'a Services,
    row: RowKey,
    ttl_ms: u64,
    /// Lets a group find this participant's tags when its key changes.
    member: Option<Op>,
    stored: Record,
    pub(super) record: Record,
}

impl<'a> TagRow<'a> {
    /// Creates an empty record without reading the store.
    pub(super) fn new(services: &'a Services, chat: &ChatKey, tag: &str) -> Self {
        let row = row_of(chat, tag);
        let member = note_member(chat, KEPT_MS).filter(|_| services.mode.is_fenced());
        let ttl_ms = if tag.starts_with(STREAM_PREFIX) { STREAM_KEPT_MS } else { KEPT_MS };
        Self { services, row, ttl_ms, member, stored: Record::default(), record: Record::default() }
    }

    fn second_row(&self) -> RowKey {
        RowKey::new(self.row.table, format!("{}.parts", self.row.key))
    }

    pub(super) async fn read(&mut self) -> Result<(), StoreError> {
        let store = &*self.services.store;
        let Some(row) = store.read(&self.row, Consistency::Linearizable).await? else {
            return Ok(());
        };
        if let Ok(record) = serde_json::from_slice(&row.value) {
            self.stored = record;
        } else {
            let id = String::from_utf8_lossy(&row.value).into_owned();
            let second = store.read(&self.second_row(), Consistency::Linearizable).await?;
            let second = second.and_then(|row| serde_json::from_slice::<Record>(&row.value).ok());
            self.stored =
                second.filter(|record| record.first_id() == Some(&id)).unwrap_or_else(|| {
                    let parts = [(0, Shown { id, ..Shown::default() })].into();
                    Record { parts, ..Record::default() }
                });
        }
        self.record = self.stored.clone();
        Ok(())
    }

    /// Writes the record if it has changed.
    pub(super) async fn write(&mut self) -> Result<(), CommitError> {
        self.write_as(&Authority::Nobody, || None).await
    }

    /// Like [`TagRow::write`], but requires a lease, and adds the operation that `with` returns to the commit.
    pub(super) async fn write_as(
        &mut self,
        writer: &Authority<'_>,
        with: impl FnOnce() -> Option<Op>,
    ) -> Result<(), CommitError> {
        if self.record == self.stored {
            return Ok(());
        }
        // Strings and numbers always serialize.
        let json = serde_json::to_vec(&self.record).unwrap_or_default();
        let first_id = self.record.first_id();
        let json = first_id.map(|_| json);
        if self.services.store.supports(Feature::Version9) {
            self.put(writer, self.row.clone(), json, with()).await?;
        } else {
            self.put(writer, self.second_row(), json, with()).await?;
            self.put(writer, self.row.clone(), first_id.map(|id| id.as_bytes().to_vec()), None)
                .await?;
        }
        self.stored = self.record.clone();
        Ok(())
    }

    /// Writes or deletes one row. A custom store may not accept several operations in a commit.
    async fn put(
        &self,
        writer: &Authority<'_>,
        row: RowKey,
        value: Option<Vec<u8>>,
        with: Option<Op>,
    ) -> Result<(), CommitError> {
        let Services { store, clock, .. } = self.services;
        let op = match value {
            Some(value) => Op::Put { row, value, expect: Expect::Any, ttl_ms: Some(self.ttl_ms) },
            None => Op::Delete { row, expect: Expect::Any },
        };
        let ops: Vec<Op> = [op].into_iter().chain(self.member.clone()).chain(with).collect();
        let mut attempt = 1;
        loop {
            match store.commit(writer.clone(), ops.clone()).await {
                Err(error)
                    if attempt < WRITE_ATTEMPTS
                        && (error.is_retryable()
                            || matches!(error, CommitError::OutcomeUnknown { .. })) => {}
                written => return written.map(drop),
            }
            clock.sleep_until(clock.now() + back_off(attempt)).await;
            attempt += 1;
        }
    }
}
