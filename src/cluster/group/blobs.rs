//! Files that a group keeps beside its log.
//!
//! Problem: a picture of ten megabytes in the log holds up every command behind it, on every node.
//! Idea: the log has only the file's name, which is a digest of its bytes. The bytes go to the nodes by
//! themselves, and are on a majority before anything names them: so whatever is committed finds its file as
//! long as the group lives.

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::clock::BootInstant;
use crate::types::Prefix;

/// The maximum size of a stored file, in bytes.
pub const BLOB_BYTES_MAX: usize = 50 * 1024 * 1024;

/// How long a file without a record stays. An unattached upload is thus collected within an hour.
pub(crate) const UNNAMED_FOR: Duration = Duration::from_secs(55 * 60);

/// The id of a stored file: the SHA-256 digest of its content.
///
/// The file is retained for as long as any stored value contains its id, either as the hexadecimal
/// text that [`Display`](fmt::Display) writes or serialized as JSON.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BlobId([u8; 32]);

impl BlobId {
    /// Computes the id of a file with this content.
    pub fn of(bytes: &[u8]) -> Self {
        Self(Sha256::digest(bytes).into())
    }

    /// The name of all that is read, none of which is kept in memory.
    pub(crate) fn of_reader(mut from: impl std::io::Read) -> std::io::Result<Self> {
        let mut hasher = Sha256::new();
        std::io::copy(&mut from, &mut hasher)?;
        Ok(Self(hasher.finalize().into()))
    }
}

impl fmt::Display for BlobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for BlobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BlobId({self})")
    }
}

/// An error returned when a string is not a valid [`BlobId`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a file id must have 64 hexadecimal digits")]
pub struct NoBlobId;

impl FromStr for BlobId {
    type Err = NoBlobId;

    fn from_str(text: &str) -> Result<Self, NoBlobId> {
        if text.len() != 64 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(NoBlobId);
        }
        let mut id = [0; 32];
        for (n, byte) in id.iter_mut().enumerate() {
            *byte = u8::from_str_radix(&text[n * 2..n * 2 + 2], 16).map_err(|_| NoBlobId)?;
        }
        Ok(Self(id))
    }
}

/// An error returned when a file cannot be stored or loaded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub struct BlobError {
    /// A description of the problem and its fix.
    pub why: String,
}

impl BlobError {
    #[doc(hidden)]
    pub fn new(why: impl fmt::Display) -> Self {
        Self { why: why.to_string() }
    }
}

/// Where a group keeps files.
#[async_trait]
pub trait Blobs: Send + Sync {
    /// Returns once a majority of the group has these bytes for certain. Whoever names them does so within
    /// 45 minutes.
    async fn keep(&self, prefix: &Prefix, id: BlobId, bytes: Bytes) -> Result<(), BlobError>;

    /// The bytes of that name, from whichever member has them; `None` where all say that they do not.
    async fn load(&self, prefix: &Prefix, id: BlobId) -> Result<Option<Bytes>, BlobError>;

    /// Lets go of what is not among these, and fetches what of these this node lacks. `named` has all names
    /// that were committed when it was made.
    async fn tend(&self, prefix: &Prefix, named: &BTreeSet<BlobId>) -> Result<(), BlobError>;

    /// Returns `true` if an intact copy of the file is known to exist, so that it need not be stored again.
    async fn holds(&self, _prefix: &Prefix, _id: BlobId) -> bool {
        false
    }

    /// Repairs and collects files according to the cluster's own state. Returns `false` if the implementation cannot
    /// do that and needs [`Blobs::tend`].
    async fn maintain(&self) -> Result<bool, BlobError> {
        Ok(false)
    }
}

/// Files in this process's memory.
#[derive(Default)]
pub struct MemoryBlobs {
    // With when each was kept. Held for a look or a change.
    kept: Mutex<HashMap<(Prefix, BlobId), (Bytes, BootInstant)>>,
}

impl MemoryBlobs {
    pub fn keep(&self, prefix: &Prefix, id: BlobId, bytes: Bytes, now: BootInstant) {
        self.kept.lock().insert((prefix.clone(), id), (bytes, now));
    }

    pub fn load(&self, prefix: &Prefix, id: BlobId) -> Option<Bytes> {
        self.kept.lock().get(&(prefix.clone(), id)).map(|(bytes, _)| bytes.clone())
    }

    /// Removes the old files for which `is_needed` returns `false`.
    pub fn retain(&self, is_needed: impl Fn(&Prefix, BlobId) -> bool, now: BootInstant) {
        self.kept.lock().retain(|(prefix, id), (_, since)| {
            is_needed(prefix, *id) || now - *since < UNNAMED_FOR
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn o1_a_files_name_is_read_back_and_nothing_else_is_one() {
        let id = BlobId::of(b"");
        let text = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
        assert_eq!((id.to_string().as_str(), text.parse()), (text, Ok(id)));
        for wrong in ["", "..", &text[1..], &format!("{text}0"), &text.replace('e', "é")] {
            assert_eq!(wrong.parse::<BlobId>(), Err(NoBlobId), "{wrong}");
        }
    }
}
