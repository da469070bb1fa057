//! Bounds on keys, values and the work of one apply.

use super::reply::Limit;
use crate::types::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

/// How much of each kind of ended data one batch removes at most: an apply stays short however
/// much ends at once.
pub(crate) const SWEEP_MAX: usize = 64;

/// Refuses keys nobody may store.
pub(crate) fn check_key(key: &str) -> Result<(), Limit> {
    if key.len() > KEY_BYTES_MAX { Err(Limit::KeyBytes) } else { Ok(()) }
}

/// Refuses values nobody may store.
pub(crate) fn check_value(value: &[u8]) -> Result<(), Limit> {
    if value.len() > VALUE_BYTES_MAX { Err(Limit::ValueBytes) } else { Ok(()) }
}
