//! Who may see the console: a browser cannot show the group's secret with each request, and should not have it.
//!
//! A link holds a code that whoever has the secret can make, good once and for an hour. It is changed for a cookie
//! that every node knows by the secret, without having to remember it; so it outlives a node's restart.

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
pub(crate) fn code(secret: &Secret, now: SystemTime) -> String {
    let nonce = uuid::Uuid::new_v4().simple().to_string();
    signed(secret, "link", seconds(now + LINK), &nonce)
}

/// What a cookie holds.
pub(super) fn session(secret: &Secret, now: SystemTime) -> String {
    signed(secret, "session", seconds(now + SESSION), "")
}

/// Whether a request's cookies hold one of ours.
pub(super) fn is_known(secret: &Secret, cookies: &str, now: SystemTime) -> bool {
    let pairs = cookies.split(';').filter_map(|pair| pair.trim().split_once('='));
    let mut ours = pairs.filter(|(name, _)| *name == COOKIE);
    ours.any(|(_, value)| ends(secret, "session", value, now).is_some())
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

    /// Uses a code up. Returns `false` if it is invalid, expired or used. Blocking.
    pub(super) fn take(&self, secret: &Secret, code: &str, now: SystemTime) -> bool {
        let valid = ends(secret, "link", code, now).and(code.rsplit_once('.'));
        let Some((unsigned, _)) = valid else { return false };
        let mut codes = self.codes.lock();
        let codes = codes.get_or_insert_with(|| {
            let stored = std::fs::read_to_string(&self.path).unwrap_or_default();
            stored.lines().map(str::to_owned).collect()
        });
        let expiry = |code: &str| code.split('.').next()?.parse::<u64>().ok();
        codes.retain(|code| expiry(code) > Some(seconds(now)));
        if !codes.insert(unsigned.to_owned()) {
            return false;
        }
        let lines: String = codes.iter().flat_map(|code| [code.as_str(), "\n"]).collect();
        // The console is most needed when the disk is full, so the link still works.
        if let Err(error) = crate::raft::replace_file(&self.path, lines.as_bytes()) {
            tracing::warn!(%error, "failed to record that a console login link was used; the link could be reused \
                 after a restart");
        }
        true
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
        let link = code(&secret, now);
        assert!(
            !used.take(&other, &link, now) && !used.take(&secret, &link.replace('1', "2"), now)
        );
        assert!(used.take(&secret, &link, now) && !used.take(&secret, &link, now));
        assert!(!used.take(&secret, &code(&secret, now), now + LINK));
        let cookie = format!("a=b; {COOKIE}={}", session(&secret, now));
        assert!(is_known(&secret, &cookie, now) && !is_known(&other, &cookie, now));
        assert!(!is_known(&secret, &cookie, now + SESSION));
        // One is not good for the other.
        assert!(!is_known(&secret, &format!("{COOKIE}={}", code(&secret, now)), now));
        assert!(!used.take(&secret, &session(&secret, now), now));
    }
}
