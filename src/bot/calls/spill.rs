//! Stores the result of a call in a row of its own once the chat's row of records is large.

use super::record::{Outcome, Record, SPILLED};
use crate::store::row_kinds::PAGES;
use crate::store::{Expect, Op, RowKey};
use crate::types::ChatKey;

/// A smaller result takes less space than the rest of its record.
const INLINE_BYTES_MAX: usize = 128;

/// Returns the row that holds the record's result, if the record does not.
pub(super) fn row(chat: &ChatKey, record: &Record) -> Option<RowKey> {
    matches!(&record.outcome, Outcome::Done { result_type, .. } if result_type.starts_with(SPILLED))
        .then(|| PAGES.item(chat, format_args!("call-{}", record.id)))
}

/// Moves a large result out of its record, and returns its write.
pub(super) fn write(chat: &ChatKey, record: &mut Record) -> Option<Op> {
    let Outcome::Done { result_type, result } = &mut record.outcome else { return None };
    let value = (result.len() > INLINE_BYTES_MAX).then(|| std::mem::take(result))?.into_bytes();
    result_type.insert_str(0, SPILLED);
    Some(Op::Put { row: row(chat, record)?, value, expect: Expect::Any, ttl_ms: None })
}
