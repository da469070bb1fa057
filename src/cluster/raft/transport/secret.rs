//! The cluster secret (guarantees K5, N3): who knows it may speak to the cluster listener.
//!
//! Compared in constant time, so that the time of a refusal tells nothing about the secret. It
//! never appears in `Debug` output, in errors or in logs.
//!
//! A group changes its secret without a stop: for a while its nodes accept several, and show the first of
//! them ([`Secret::renew`]).

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::RwLock;
use subtle::ConstantTimeEq;
use tokio::sync::Notify;

/// The shortest secret that is taken, in bytes.
const BYTES_MIN: usize = 16;
/// The longest, in bytes.
const BYTES_MAX: usize = 1024;
/// Accepted at a time: the one in use, the one before it, the one after it.
const ACCEPTED_MAX: usize = 3;

/// An error returned when a cluster secret is invalid or cannot be read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SecretError {
    /// The file could not be read.
    #[error("failed to read the cluster secret from {}: {source}", path.display())]
    Read {
        /// The path of the secret file.
        path: PathBuf,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The secret is too short or too long.
    #[error("the cluster secret has {bytes} bytes; use {BYTES_MIN} to {BYTES_MAX} bytes")]
    Length {
        /// The length of the secret in bytes.
        bytes: usize,
    },
    /// The secret contains a character that is not allowed in an HTTP header.
    #[error(
        "the cluster secret contains whitespace, a control character or a non-ASCII character; \
         use printable ASCII"
    )]
    Character,
    /// The secret file has too many lines.
    #[error("the file contains {found} cluster secrets (one per line); use at most {ACCEPTED_MAX}")]
    TooMany {
        /// The number of secrets in the file.
        found: usize,
    },
}

/// The secret shared by all nodes of a cluster. Calling `renew` affects all clones.
#[derive(Clone)]
pub struct Secret {
    /// What it was made of.
    text: Arc<str>,
    /// All that are accepted, the one in use first. A lock: read with every request, written when an operator
    /// changes the secret.
    accepted: Arc<RwLock<Arc<[Arc<str>]>>>,
    renewed: Arc<Notify>,
    source: Option<Arc<SecretFile>>,
}

/// The file that a secret was read from, and its lines at that time.
#[doc(hidden)]
pub struct SecretFile {
    pub path: PathBuf,
    pub lines: Arc<[Arc<str>]>,
}

impl Secret {
    /// Validates `text` and creates a secret from it.
    ///
    /// ```
    /// use botmesh::raft::Secret;
    /// let secret = Secret::new("0123456789abcdef").unwrap();
    /// assert!(secret.admits(Some(b"Bearer 0123456789abcdef")));
    /// assert!(!secret.admits(Some(b"Bearer 0123456789abcdeX")));
    /// assert!(!secret.admits(None));
    /// ```
    pub fn new(text: impl AsRef<str>) -> Result<Self, SecretError> {
        Self::of([text.as_ref()])
    }

    fn of<'a>(texts: impl IntoIterator<Item = &'a str>) -> Result<Self, SecretError> {
        let mut accepted: Vec<Arc<str>> = Vec::new();
        for text in texts {
            if !(BYTES_MIN..=BYTES_MAX).contains(&text.len()) {
                return Err(SecretError::Length { bytes: text.len() });
            }
            if !text.bytes().all(|byte| byte.is_ascii_graphic()) {
                return Err(SecretError::Character);
            }
            accepted.push(text.into());
        }
        match accepted.first().cloned() {
            Some(_) if accepted.len() > ACCEPTED_MAX => {
                Err(SecretError::TooMany { found: accepted.len() })
            }
            Some(text) => {
                let accepted = Arc::new(RwLock::new(accepted.into()));
                Ok(Self { text, accepted, renewed: Arc::default(), source: None })
            }
            None => Err(SecretError::Length { bytes: 0 }),
        }
    }

    /// Reads secrets from a file, one per line. All of them are accepted, and the first is used for
    /// outgoing requests. Surrounding whitespace is ignored.
    pub fn from_file(path: &Path) -> Result<Self, SecretError> {
        let text = std::fs::read_to_string(path)
            .map_err(|source| SecretError::Read { path: path.to_owned(), source })?;
        let secret = Self::of(text.lines().map(str::trim).filter(|line| !line.is_empty()))?;
        let source = SecretFile { path: path.to_owned(), lines: secret.accepted() };
        Ok(Self { source: Some(Arc::new(source)), ..secret })
    }

    #[doc(hidden)]
    pub fn source(&self) -> Option<&SecretFile> {
        self.source.as_deref()
    }

    /// Replaces the accepted and active secrets with those of `other`, in all clones.
    pub fn renew(&self, other: &Self) {
        let accepted = other.accepted();
        *self.accepted.write() = accepted;
        self.renewed.notify_waiters();
    }

    /// Returns the accepted secrets once they differ from `known`.
    #[doc(hidden)]
    pub async fn changed(&self, known: &[Arc<str>]) -> Arc<[Arc<str>]> {
        self.wait_until(|| *self.accepted() != *known).await;
        self.accepted()
    }

    /// Returns once this `Authorization` header is no longer accepted.
    pub(crate) async fn revoked(&self, authorization: Option<&[u8]>) {
        self.wait_until(|| !self.admits(authorization)).await;
    }

    async fn wait_until(&self, is_done: impl Fn() -> bool) {
        loop {
            // Created before the check, so that no renewal is missed.
            let renewed = self.renewed.notified();
            if is_done() {
                return;
            }
            renewed.await;
        }
    }

    /// All that are accepted, the one in use first.
    #[doc(hidden)]
    pub fn accepted(&self) -> Arc<[Arc<str>]> {
        self.accepted.read().clone()
    }

    /// The one in use.
    #[doc(hidden)]
    pub fn in_use(&self) -> Arc<str> {
        // There is always one.
        self.accepted.read().first().unwrap_or(&self.text).clone()
    }

    /// Generates a random secret.
    pub fn random() -> Self {
        let text = format!("{}{}", uuid::Uuid::new_v4().simple(), uuid::Uuid::new_v4().simple());
        Self::new(text).expect("a random secret is printable and long enough")
    }

    /// Returns the text that this secret was created from, for writing to a secret file.
    pub fn reveal(&self) -> &str {
        &self.text
    }

    /// Returns the value of the `Authorization` header for outgoing requests.
    pub fn bearer(&self) -> String {
        format!("Bearer {}", self.in_use())
    }

    /// Returns `true` if this `Authorization` header carries an accepted secret.
    pub fn admits(&self, authorization: Option<&[u8]>) -> bool {
        let Some(given) = authorization.and_then(|header| {
            let (scheme, token) = header.split_at_checked(7)?;
            scheme.eq_ignore_ascii_case(b"bearer ").then_some(token)
        }) else {
            return false;
        };
        // Unequal lengths compare unequal at once; the length of the secret is not secret.
        let accepted = self.accepted();
        let equal = |secret: &Arc<str>| u8::from(bool::from(secret.as_bytes().ct_eq(given)));
        accepted.iter().map(equal).sum::<u8>() > 0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn k5_only_the_whole_secret_opens() {
        let secret = Secret::random();
        assert!(secret.admits(Some(secret.bearer().as_bytes())));
        let lower = secret.bearer().replace("Bearer", "bearer");
        assert!(secret.admits(Some(lower.as_bytes())));
        let whole = secret.bearer();
        for cut in 0..whole.len() {
            assert!(!secret.admits(Some(&whole.as_bytes()[..cut])));
        }
        assert!(!secret.admits(Some(format!("{whole}x").as_bytes())));
        assert!(!secret.admits(Some(secret.reveal().as_bytes())));
        assert!(!secret.admits(None));
    }

    #[test]
    fn k5_a_secret_is_changed_while_two_are_accepted() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        let read = |text: &str| {
            std::fs::write(&path, text).unwrap();
            Secret::from_file(&path)
        };
        let (old, new) = ("the-old-secret-of-all", "the-new-secret-of-all");
        let secret = read(old).unwrap();
        let clone = secret.clone();
        let bearers = [old, new].map(|text| format!("Bearer {text}"));
        let accepts = || [0, 1].map(|at| clone.admits(Some(bearers[at].as_bytes())));
        assert_eq!(accepts(), [true, false]);
        secret.renew(&read(&format!("{old}\n{new}\n")).unwrap());
        assert_eq!((accepts(), clone.bearer()), ([true, true], bearers[0].clone()));
        secret.renew(&read(&format!("{new}\n{old}\n")).unwrap());
        assert_eq!((accepts(), clone.bearer()), ([true, true], bearers[1].clone()));
        secret.renew(&read(new).unwrap());
        assert_eq!((accepts(), clone.bearer()), ([false, true], bearers[1].clone()));
        assert!(matches!(read("\n"), Err(SecretError::Length { bytes: 0 })));
        assert!(matches!(read(&format!("{old}\nshort")), Err(SecretError::Length { bytes: 5 })));
        let four = [old; 4].join("\n");
        assert!(matches!(read(&four), Err(SecretError::TooMany { found: 4 })));
    }

    #[test]
    fn k5_a_weak_secret_is_refused() {
        assert!(matches!(Secret::new("short"), Err(SecretError::Length { bytes: 5 })));
        assert!(matches!(Secret::new("sixteen bytes or more"), Err(SecretError::Character)));
        assert!(!format!("{:?}", Secret::random()).contains(Secret::random().reveal()));
    }
}
