//! The binary form of stored records.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use super::records::LoadError;

/// The longest value of a record: the answers of one batch, or a row.
pub(crate) const VALUE_LEN_MAX: u32 = 64 * 1024 * 1024;

/// Bytes that are nearly always few. An apply makes dozens of these for each message, so they stay off the heap.
pub(crate) type ShortBytes = SmallVec<[u8; SHORT_BYTES]>;
pub(crate) const SHORT_BYTES: usize = 96;

fn config() -> impl bincode::config::Config {
    bincode::config::standard().with_limit::<{ VALUE_LEN_MAX as usize }>()
}

pub(crate) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    // Enough for most records, which would otherwise grow four times.
    let mut bytes = Vec::with_capacity(128);
    encode_onto(value, &mut bytes);
    bytes
}

pub(crate) fn encode_short<T: Serialize>(value: &T) -> ShortBytes {
    let mut bytes = [0; SHORT_BYTES];
    match bincode::serde::encode_into_slice(value, &mut bytes, config()) {
        Ok(len) => ShortBytes::from_buf_and_len(bytes, len),
        Err(_) => encode(value).into(),
    }
}

pub(crate) fn encode_onto<T: Serialize>(value: &T, bytes: &mut Vec<u8>) {
    // Fails only on types bincode has no form for, which the golden test would meet.
    bincode::serde::encode_into_std_write(value, bytes, config())
        .expect("every stored type has a bincode form");
}

/// Without copying strings and bytes.
pub(crate) fn decode_borrowed<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, LoadError> {
    let (value, rest) = decode_first(bytes)?;
    if !rest.is_empty() {
        return Err(LoadError::Corrupt(format!("{} unexpected trailing bytes", rest.len())));
    }
    Ok(value)
}

/// Decodes the value that `bytes` begin with, and returns it with the rest.
pub(crate) fn decode_first<'a, T: Deserialize<'a>>(
    bytes: &'a [u8],
) -> Result<(T, &'a [u8]), LoadError> {
    let (value, read) = bincode::serde::borrow_decode_from_slice(bytes, config())
        .map_err(|error| LoadError::Corrupt(error.to_string()))?;
    Ok((value, &bytes[read..]))
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, LoadError> {
    decode_borrowed(bytes)
}

/// The key of a record: its table's tag, and its own key.
pub(crate) fn record_key<K: Serialize>(tag: u8, key: &K) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(48);
    bytes.push(tag);
    encode_onto(key, &mut bytes);
    bytes
}
