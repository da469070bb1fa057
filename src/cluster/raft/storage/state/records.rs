//! The records as they lie on the disk, read back whole.

use std::collections::HashMap;

use super::failed::{Failed, sled};
use crate::codec;
use crate::codec::Kind;

/// A stored part of a record: the record's key, which part, of how many, its bytes.
type Part = (Vec<u8>, u16, u16, Vec<u8>);
/// A record: key and value.
type Record = (Vec<u8>, Vec<u8>);

/// The stored records, whole ones. Ends at the first fault.
pub(crate) struct Records<'a> {
    pub(crate) stored: sled::Iter,
    pub(crate) large: &'a mut HashMap<Vec<u8>, u16>,
    /// Counts what was read.
    pub(crate) bytes: &'a mut u64,
    pub(crate) fault: Option<Failed>,
}

impl Records<'_> {
    fn next_part(&mut self) -> Result<Option<Part>, Failed> {
        let Some((stored_key, value)) = sled(|| self.stored.next().transpose())? else {
            return Ok(None);
        };
        *self.bytes += (stored_key.len() + value.len()) as u64;
        let malformed =
            || Failed::Broken(format!("a state record has the invalid key {stored_key:02x?}"));
        let rest = stored_key.get(5..).ok_or_else(malformed)?;
        let (len, rest) = rest.split_first_chunk::<2>().ok_or_else(malformed)?;
        let len = u16::from_be_bytes(*len) as usize;
        let (key, part) = rest.split_at_checked(len).ok_or_else(malformed)?;
        let part = u16::from_be_bytes(part.try_into().map_err(|_| malformed())?);
        let payload = codec::open_raw(Kind::StateRecord, &value).map_err(Failed::broken)?;
        let (parts, body) = payload.split_first_chunk::<2>().ok_or_else(malformed)?;
        Ok(Some((key.to_vec(), part, u16::from_le_bytes(*parts), body.to_vec())))
    }

    fn next_record(&mut self) -> Result<Option<Record>, Failed> {
        let Some((key, part, parts, mut value)) = self.next_part()? else { return Ok(None) };
        if part != 0 || parts == 0 {
            return Err(Failed::broken("a state record is missing its first part"));
        }
        for expected in 1..parts {
            match self.next_part()? {
                Some((same, part, _, body)) if same == key && part == expected => {
                    value.extend_from_slice(&body);
                }
                _ => return Err(Failed::broken("a state record is truncated")),
            }
        }
        if parts > 1 {
            self.large.insert(key.clone(), parts);
        }
        Ok(Some((key, value)))
    }
}

impl Iterator for &mut Records<'_> {
    type Item = (Vec<u8>, Vec<u8>);

    fn next(&mut self) -> Option<Self::Item> {
        if self.fault.is_some() {
            return None;
        }
        self.next_record().unwrap_or_else(|fault| {
            self.fault = Some(fault);
            None
        })
    }
}
