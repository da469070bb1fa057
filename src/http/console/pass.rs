//! Who may see the console: a browser cannot show the group's secret with each request, and should not have it.
//!
//! A link holds a code that whoever has the secret can make, good once and for an hour. It is changed for a cookie
//! that every node knows by the secret, without having to remember it; so it outlives a node's restart.
//!
//! The purpose of a code, cookie or token, including its [`Access`], is part of what is signed. One kind therefore
//! never passes for another, and an older node rejects the read-only kinds.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;

use crate::provider::Secret as Key;
use crate::raft::Secret;

/// What the cookie is called.
pub(super) const COOKIE: &str = "botmesh_console";
/// How long a link is good for, and a cookie.
const LINK: Duration = Duration::from_secs(3_600);
pub(super) const SESSION: Duration = Duration::from_secs(12 * 3_600);

/// The start of a read-only token.
pub(super) const TOKEN_PREFIX: &str = "botmesh-read.";

/// What a credential allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// All reads and actions of the console.
    Full,
    ReadOnly,
}

impl Access {
    const ALL: [Self; 2] = [Self::Full, Self::ReadOnly];

    fn link(self) -> &'static str {
        match self {
            Self::Full => "link",
            Self::ReadOnly => "read-link",
        }
    }

    fn session(self) -> &'static str {
        match self {
            Self::Full => "session",
            Self::ReadOnly => "read-session",
        }
    }
}

fn seconds(now: SystemTime) -> u64 {
    now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// A text that ends then, signed for a purpose.
fn signed(secret: &Secret, purpose: &str, ends: u64, more: &str) -> String {
    let text = format!("{ends}.{more}");
    let key = Key::new(&*secret.in_use());
    let signature = key.sign(format!("console {purpose} {text}").as_bytes());
    format!("{text}.{signature}")
}

/// When such a text ends; `None` where it is over, or another's.
fn ends(secret: &Secret, purpose: &str, text: &str, now: SystemTime) -> Option<u64> {
    let (text, signature) = text.rsplit_once('.')?;
    let signed = format!("console {purpose} {text}");
    // Made while another secret was in use, it is good for as long as that is accepted.
    let accepted = secret.accepted();
    let right =
        accepted.iter().any(|secret| Key::new(&**secret).signed(signed.as_bytes(), signature));
    let ends: u64 = text.split('.').next()?.parse().ok()?;
    (right && ends > seconds(now)).then_some(ends)
}

/// A code for a link.
pub(crate) fn code(secret: &Secret, access: Access, now: SystemTime) -> String {
    let nonce = uuid::Uuid::new_v4().simple().to_string();
    signed(secret, access.link(), seconds(now + LINK), &nonce)
}

/// What a cookie holds.
pub(super) fn session(secret: &Secret, access: Access, now: SystemTime) -> String {
    signed(secret, access.session(), seconds(now + SESSION), "")
}

/// Returns a bearer token for the read-only routes.
pub(crate) fn token(secret: &Secret, expires: SystemTime) -> String {
    TOKEN_PREFIX.to_owned() + &signed(secret, "read-token", seconds(expires), "v1")
}

pub(super) fn is_valid_token(secret: &Secret, token: &str, now: SystemTime) -> bool {
    let signed = token.strip_prefix(TOKEN_PREFIX);
    signed.is_some_and(|signed| ends(secret, "read-token", signed, now).is_some())
}

/// Returns what the session in a request's cookies allows, if there is one.
pub(super) fn session_access(secret: &Secret, cookies: &str, now: SystemTime) -> Option<Access> {
    let pairs = cookies.split(';').filter_map(|pair| pair.trim().split_once('='));
    let mut ours = pairs.filter(|(name, _)| *name == COOKIE);
    ours.find_map(|(_, value)| {
        Access::ALL.into_iter().find(|access| ends(secret, access.session(), value, now).is_some())
    })
}

/// The codes that were used at this node and have not expired. They are stored, so that a restart does not revive them.
#[derive(Debug)]
pub(super) struct Used {
    path: PathBuf,
    /// Each code without its signature, which has several spellings. Read from the file on first use.
    codes: Mutex<Option<BTreeSet<String>>>,
}

impl Used {
    pub(super) fn new(data_dir: &Path) -> Self {
        Self { path: data_dir.join("console-links"), codes: Mutex::default() }
    }

    /// Uses a code up. Returns `None` if it is invalid, expired or used. Blocking.
    pub(super) fn take(&self, secret: &Secret, code: &str, now: SystemTime) -> Option<Access> {
        let is_signed = |access: &Access| ends(secret, access.link(), code, now).is_some();
        let access = Access::ALL.into_iter().find(is_signed)?;
        let (unsigned, _) = code.rsplit_once('.')?;
        let mut codes = self.codes.lock();
        let codes = codes.get_or_insert_with(|| {
            let stored = std::fs::read_to_string(&self.path).unwrap_or_default();
            stored.lines().map(str::to_owned).collect()
        });
        let expiry = |code: &str| code.split('.').next()?.parse::<u64>().ok();
        codes.retain(|code| expiry(code) > Some(seconds(now)));
        if !codes.insert(unsigned.to_owned()) {
            return None;
        }
        let lines: String = codes.iter().flat_map(|code| [code.as_str(), "\n"]).collect();
        // The console is most needed when the disk is full, so the link still works.
        if let Err(error) = crate::raft::replace_file(&self.path, lines.as_bytes()) {
            tracing::warn!(%error, "failed to record that a console login link was used; the link could be reused \
                 after a restart");
        }
        Some(access)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn l2_a_link_is_good_once_and_a_cookie_for_half_a_day() {
        let secret = Secret::new("0123456789abcdef").unwrap();
        let other = Secret::new("fedcba9876543210").unwrap();
        let dir = tempfile::tempdir().unwrap();
        let (now, used) = (UNIX_EPOCH + Duration::from_secs(1_000_000), Used::new(dir.path()));
        for access in Access::ALL {
            let link = code(&secret, access, now);
            assert_eq!(used.take(&other, &link, now), None);
            assert_eq!(used.take(&secret, &link.replace('1', "2"), now), None);
            assert_eq!(used.take(&secret, &link, now), Some(access));
            assert_eq!(used.take(&secret, &link, now), None);
            assert_eq!(used.take(&secret, &code(&secret, access, now), now + LINK), None);
            let cookie = format!("a=b; {COOKIE}={}", session(&secret, access, now));
            assert_eq!(session_access(&secret, &cookie, now), Some(access));
            assert_eq!(session_access(&other, &cookie, now), None);
            assert_eq!(session_access(&secret, &cookie, now + SESSION), None);
            // One is not good for the other.
            assert_eq!(session_access(&secret, &format!("{COOKIE}={link}"), now), None);
            assert_eq!(used.take(&secret, &session(&secret, access, now), now), None);
        }
    }
}
