//! Reads single rows and key ranges one row at a time, with a limited number of rows in memory.

use std::collections::VecDeque;

use super::{Consistency, Row, RowKey, Store, StoreError};

/// Most ranges are short, and the rows behind them may be large, so the first page is small.
const PAGE_MIN: usize = 2;
const PAGE_MAX: usize = 512;
/// Pages grow while they are smaller than this.
const PAGE_BYTES: usize = 128 * 1024;

enum Source {
    Row(RowKey),
    /// The rows whose keys start with the first key and follow the second.
    Range(RowKey, String),
}

/// See the module. All reads are linearizable.
#[derive(Default)]
pub(crate) struct RowCursor {
    sources: VecDeque<Source>,
    page: VecDeque<(RowKey, Row)>,
    limit: usize,
}

impl RowCursor {
    /// Adds one row.
    pub(crate) fn row(mut self, row: RowKey) -> Self {
        self.sources.push_back(Source::Row(row));
        self
    }

    /// Adds the rows whose keys continue `start` and `separator`.
    pub(crate) fn below(mut self, start: &RowKey, separator: &str) -> Self {
        let prefix = format!("{}{separator}", start.key);
        self.sources.push_back(Source::Range(RowKey::new(start.table, &prefix), prefix));
        self
    }

    pub(crate) async fn next(
        &mut self,
        store: &dyn Store,
    ) -> Result<Option<(RowKey, Row)>, StoreError> {
        while self.page.is_empty() {
            match self.sources.pop_front() {
                None => break,
                Some(Source::Row(key)) => {
                    let found = store.read(&key, Consistency::Linearizable).await?;
                    self.page.extend(found.map(|row| (key, row)));
                }
                Some(Source::Range(prefix, after)) => self.scan(store, prefix, &after).await?,
            }
        }
        Ok(self.page.pop_front())
    }

    async fn scan(
        &mut self,
        store: &dyn Store,
        prefix: RowKey,
        after: &str,
    ) -> Result<(), StoreError> {
        let limit = self.limit.clamp(PAGE_MIN, PAGE_MAX);
        let page = store.scan(prefix.table, Some(after), limit).await?.into_iter();
        self.page.extend(page.take_while(|(row, _)| row.key.starts_with(&prefix.key)));
        self.limit = PAGE_MIN;
        if let Some((last, _)) = self.page.get(limit - 1) {
            let bytes: usize = self.page.iter().map(|(_, row)| row.value.len()).sum();
            self.limit = if bytes < PAGE_BYTES { limit * 4 } else { limit / 2 };
            self.sources.push_front(Source::Range(prefix, last.key.clone()));
        }
        Ok(())
    }
}
