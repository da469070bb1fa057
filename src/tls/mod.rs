//! Encrypted links to the cluster listener (guarantee K5).
//!
//! Problem: nodes and operators show the cluster secret with every request, and whoever reads it on the way
//! controls the group. Idea: both ends of a connection prove by certificates that they belong to the group
//! before a word is said. Nobody has to make these: the group's authority is made of the secret that all have
//! already ([`authority`]). Who has an authority of one's own gives files.
//!
//! One port serves TLS and plain HTTP, told apart by the first byte of a connection, so that a group moves
//! over node by node ([`Mode::Prefer`]). Which of them it is, is found out anew at each connection: a node
//! dials with TLS, and only where the other side answers in plain HTTP it dials again without.
//!
//! | module | holds |
//! |---|---|
//! | [`authority`] | secret → authority → certificate |
//! | [`keys`] | what a process proves itself with; how certificates are checked |
//! | [`client`] | HTTP to cluster listeners, for everything that asks a node |
//! | [`accept`] | the listener's end |
//! | [`error`] | refusals |
//!
//! Invariants: a secret never leaves in clear where TLS is required, nor to a side that speaks TLS and is not
//! of the group. Connections that are open when keys change go on; new ones use the new keys.

pub(crate) mod accept;
mod authority;
pub(crate) mod client;
mod error;
mod keys;
pub(crate) mod stream;

use std::collections::HashMap;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::str::FromStr;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use keys::Ends;

pub(crate) use authority::{Seed, write_certificates};
pub use error::Error;
pub(crate) use error::Refusal;
pub use keys::Files;
pub(crate) use keys::Keys;

/// Whether connections are encrypted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    /// Never.
    Off,
    /// Wherever the other side can; the rest goes in clear.
    #[default]
    Prefer,
    /// Always; the rest is refused.
    Require,
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Off => "off",
            Self::Prefer => "prefer",
            Self::Require => "require",
        })
    }
}

impl FromStr for Mode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "off" => Ok(Self::Off),
            "prefer" => Ok(Self::Prefer),
            "require" => Ok(Self::Require),
            _ => Err("write off, prefer or require".to_owned()),
        }
    }
}

/// How a process speaks to cluster listeners, and answers at its own. Clones share the keys, which may change
/// while it runs.
#[derive(Clone, Debug)]
pub struct Tls(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    mode: Mode,
    /// Watched by whoever has to pass the keys on.
    held: watch::Sender<Option<Held>>,
    /// What was said of which address last, so that it is said once. A plain mutex: held for a map access.
    said: Mutex<HashMap<String, String>>,
}

#[derive(Clone, Debug)]
struct Held {
    keys: Arc<Keys>,
    ends: Ends,
}

/// Addresses of which something was said; beyond that many it may be said again.
const SAID_MAX: usize = 256;

impl Tls {
    /// Nothing is encrypted.
    pub fn off() -> Self {
        Self::with(Mode::Off, None)
    }

    /// By the authority that the group makes of its secret. `secrets` are all that are accepted, the one in use
    /// first; `hosts` are the names and addresses by which others reach this process. This takes some 30 ms a
    /// secret.
    pub fn of_secrets(mode: Mode, secrets: &[&str], hosts: &[&str]) -> Result<Self, Error> {
        match mode {
            Mode::Off => Ok(Self::off()),
            _ => Self::new(mode, Keys::of_secrets(secrets, hosts)?),
        }
    }

    /// By certificates of an authority of one's own. `hosts` are the names and addresses by which others reach this
    /// process; the certificate has to be for all of them.
    pub fn of_files(mode: Mode, files: &Files, hosts: &[&str]) -> Result<Self, Error> {
        match mode {
            Mode::Off => Ok(Self::off()),
            _ => Self::new(mode, Keys::read(files, hosts)?),
        }
    }

    pub(crate) fn new(mode: Mode, keys: Keys) -> Result<Self, Error> {
        Ok(Self::with(mode, Some(Held::new(keys)?)))
    }

    fn with(mode: Mode, held: Option<Held>) -> Self {
        let shared = Shared { mode, held: watch::Sender::new(held), said: Mutex::default() };
        Self(Arc::new(shared))
    }

    /// Whether connections are encrypted.
    pub fn mode(&self) -> Mode {
        self.0.mode
    }

    /// Takes over the keys of another, for all clones.
    pub fn renew(&self, other: &Self) {
        let held = other.0.held.borrow().clone();
        self.0.held.send_replace(held);
        self.0.said.lock().clear();
    }

    /// What this process proves itself with.
    pub(crate) fn keys(&self) -> Option<Arc<Keys>> {
        self.0.held.borrow().as_ref().map(|held| held.keys.clone())
    }

    /// Returns at the next change of keys after the last call of this on the same receiver.
    pub(crate) fn changes(&self) -> Changes {
        Changes(self.0.held.subscribe())
    }

    fn ends(&self) -> Option<Ends> {
        self.0.held.borrow().as_ref().map(|held| held.ends.clone())
    }

    /// Notes what is to be said of an address; whether that is news.
    fn is_news(&self, address: &str, what: &str) -> bool {
        let mut said = self.0.said.lock();
        if said.get(address).is_some_and(|before| before == what) {
            return false;
        }
        if said.len() >= SAID_MAX {
            said.clear();
        }
        said.insert(address.to_owned(), what.to_owned());
        true
    }

    /// Tells now and then that somebody was not let in: whoever tries does so again and again.
    pub(crate) fn refused_caller(&self, peer: Option<SocketAddr>, error: &io::Error) {
        let caller = peer.map_or("somebody".to_owned(), |peer| peer.ip().to_string());
        // Whoever only left has no part in this.
        let Some(refusal) = Refusal::of(&caller, error) else { return };
        if self.is_news(&format!("from {caller}"), &refusal.to_string()) {
            tracing::warn!("a connection was refused: {refusal}");
        }
    }

    /// An address is well; whether something else was said of it.
    fn is_well(&self, address: &str) -> bool {
        self.0.said.lock().remove(address).is_some()
    }
}

/// Changes of keys.
#[derive(Debug)]
pub(crate) struct Changes(watch::Receiver<Option<Held>>);

impl Changes {
    /// Returns at the next one.
    pub(crate) async fn next(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending().await
        }
    }
}

impl Held {
    fn new(keys: Keys) -> Result<Self, Error> {
        let ends = keys.ends()?;
        Ok(Self { keys: Arc::new(keys), ends })
    }
}

impl Keys {
    pub(crate) fn of_secrets(secrets: &[&str], hosts: &[&str]) -> Result<Self, Error> {
        let seeds = secrets.iter().map(|secret| Seed::of(secret)).collect::<Result<_, _>>()?;
        Ok(Self::Group { seeds, hosts: hosts.iter().map(|host| (*host).to_owned()).collect() })
    }
}
