//! Finds the rows that register stored files, and the text that refers to them.

use super::command::{RowKey, Table};
use super::facts::RowFacts;
use super::paged::PagedTable;
use super::state::Machine;
use super::stored::Frozen;
use crate::types::Prefix;

/// The key of a file's row is this text followed by the file's digest. Its value is the file's size.
pub const FILE_ROWS: &str = "botmesh.file/";
/// The tag of the table of rows.
const ROWS: u8 = 8;

/// The file rows at one instant. Taking it is cheap, and reading it needs neither the machine's lock nor the disk.
#[derive(Debug)]
pub struct FileRows {
    rows: PagedTable<RowFacts>,
    prefixes: Vec<Prefix>,
    now_ms: u64,
}

impl Machine {
    #[doc(hidden)]
    pub fn file_rows(&self) -> FileRows {
        let mut rows = PagedTable::new();
        rows.tree = self.tables.rows.freeze();
        let mut prefixes: Vec<_> =
            self.tables.prefixes.iter().map(|(prefix, _)| prefix.clone()).collect();
        prefixes.sort();
        FileRows { rows, prefixes, now_ms: self.now_ms() }
    }
}

impl FileRows {
    /// Replaces the rows with those of an earlier state of the same machine.
    pub(crate) fn with_rows_of(mut self, earlier: &Frozen) -> Self {
        if let Some((_, tree)) = earlier.tables.trees().find(|(tag, _)| *tag == ROWS) {
            self.rows.tree = tree.clone();
        }
        // A row that has expired since was still valid then.
        self.now_ms = 0;
        self
    }

    /// Returns the rows that have not expired, in key order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (RowKey, RowFacts)> + '_ {
        let rows = self.prefixes.iter().flat_map(|prefix| {
            let first =
                RowKey { table: Table::Kv, prefix: prefix.clone(), key: FILE_ROWS.to_owned() };
            let rows = self.rows.range(&first).map(|(key, facts, _)| (key, facts));
            rows.take_while(move |(key, _)| {
                key.table == Table::Kv && key.prefix == *prefix && key.key.starts_with(FILE_ROWS)
            })
        });
        rows.filter(|(_, facts)| facts.expires_ms.is_none_or(|expires| expires > self.now_ms))
    }
}

impl Frozen {
    /// Passes the value of every record to `take`. Reads all pages from disk.
    pub(crate) fn visit_values(&self, take: &mut dyn FnMut(&[u8])) -> std::io::Result<()> {
        self.tables.visit(&mut |_, value| {
            take(value);
            Ok(())
        })
    }
}
