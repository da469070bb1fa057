//! Rows: values under a key, with a revision and perhaps an end.
//!
//! Every write takes a revision no row ever had, so a condition can never match a row that was
//! deleted and made again (guarantee K6). A row whose end has passed counts as absent at once; it is
//! removed a little later, a bounded number an apply.

use super::command::{RowKey, Table};
use super::facts::{RowFacts, is_keys_row};
use super::limits::SWEEP_MAX;
use super::paged::{Body, Fetch, PackedKey};
use super::records::Row;
use super::reply::Effect;
use super::state::Machine;
use crate::types::Revision;

impl Machine {
    /// A row as long as it has not ended.
    pub(crate) fn live_row(&self, key: &RowKey) -> Option<RowFacts> {
        self.tables.rows.get(key).filter(|row| !self.has_ended(row.expires_ms))
    }

    pub(crate) fn has_ended(&self, expires_ms: Option<u64>) -> bool {
        expires_ms.is_some_and(|expires| expires <= self.tables.meta.now_ms)
    }

    #[doc(hidden)]
    pub fn put_row(
        &mut self,
        key: &RowKey,
        value: &[u8],
        ttl_ms: Option<u64>,
        effects: &mut Vec<Effect>,
    ) -> Revision {
        self.tables.meta.revision += 1;
        let revision = Revision(self.tables.meta.revision);
        let expires_ms = ttl_ms.map(|ttl| self.tables.meta.now_ms.saturating_add(ttl));
        let (facts, body) = RowFacts::of(key, value, revision, expires_ms);
        let old = self.tables.rows.set_with_body(key, &facts, body);
        self.index.deadlines.row_changed(key, old.as_ref(), Some(&facts));
        self.index.keys_rows += u64::from(old.is_none() && is_keys_row(key));
        if let Some(expires) = old.and_then(|old| old.expires_ms) {
            self.index.row_ends.remove(&(expires, key.pack()[..].into()));
        }
        if let Some(expires) = expires_ms {
            self.index.row_ends.insert((expires, key.pack()[..].into()));
        }
        effects.push(Effect::RowChanged(key.clone()));
        revision
    }

    pub(crate) fn delete_row(&mut self, key: &RowKey, effects: &mut Vec<Effect>) {
        if let Some(old) = self.tables.rows.remove(key) {
            self.index.deadlines.row_changed(key, Some(&old), None);
            self.index.keys_rows -= u64::from(is_keys_row(key));
            if let Some(expires) = old.expires_ms {
                self.index.row_ends.remove(&(expires, key.pack()[..].into()));
            }
            effects.push(Effect::RowChanged(key.clone()));
        }
    }

    pub(crate) fn sweep_rows(&mut self, effects: &mut Vec<Effect>) {
        for _ in 0..SWEEP_MAX {
            let Some((expires, key)) = self.index.row_ends.first() else { return };
            if !self.has_ended(Some(*expires)) {
                return;
            }
            let row = RowKey::unpack(key);
            self.delete_row(&row, effects);
            if row.table == Table::Checkpoint {
                self.release_calls(&row.prefix, &row.key, None, effects);
            }
        }
    }

    /// A row, unless it has ended. On a node, its value may have to be read from disk.
    pub fn row(&self, key: &RowKey) -> Option<Row> {
        self.fetch_row(key).wait()
    }

    #[doc(hidden)]
    pub fn fetch_row(&self, key: &RowKey) -> Fetch<Option<Row>> {
        let found =
            self.tables.rows.get_with_body(key).filter(|(row, _)| !self.has_ended(row.expires_ms));
        match found {
            Some((row, Body::InMemory(body))) => Fetch::Ready(Some(row.into_row(&body))),
            found => {
                Fetch::all(Vec::from_iter(found), RowFacts::into_row).map(|mut rows| rows.pop())
            }
        }
    }

    /// Up to `limit` rows of a table and prefix after `after`, in key order, ended ones left out.
    /// `first` itself is left out where `after` is set.
    pub fn scan(&self, first: &RowKey, after: bool, limit: usize) -> Vec<(RowKey, Row)> {
        self.fetch_rows(first, after, limit).wait()
    }

    #[doc(hidden)]
    pub fn fetch_rows(
        &self,
        first: &RowKey,
        after: bool,
        limit: usize,
    ) -> Fetch<Vec<(RowKey, Row)>> {
        let rows = self.tables.rows.range(first).skip_while(|(key, ..)| after && key == first);
        let rows =
            rows.take_while(|(key, ..)| key.table == first.table && key.prefix == first.prefix);
        let rows = rows.filter(|(_, row, _)| !self.has_ended(row.expires_ms)).take(limit);
        let rows = rows.map(|(key, row, body)| ((key, row), body)).collect();
        Fetch::all(rows, |(key, row), body| (key, row.into_row(body)))
    }
}
