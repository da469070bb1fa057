//! Mutual TLS for connections to the cluster listener.
//!
//! Nodes and operators send the cluster secret with every request, and anyone who intercepts it
//! controls the cluster. With TLS, both sides first prove with certificates that they belong to the
//! cluster. By default, the certificate authority (CA) is derived from the cluster secret, so there
//! are no certificates to manage ([`Tls::of_secrets`]). To use a custom CA, see [`Tls::of_files`].
//!
//! One port serves both TLS and plain HTTP, distinguished by a connection's first byte, so a
//! cluster can enable TLS one node at a time. With [`Mode::Prefer`], each new connection tries TLS
//! first and falls back to plaintext only if the peer responds in plain HTTP.
//!
//! The secret is never sent in plaintext if TLS is required, and never to a TLS peer with an
//! untrusted certificate. When keys change, open connections continue and new connections use the
//! new keys.

#[doc(hidden)]
pub mod accept;
mod authority;
#[doc(hidden)]
pub mod client;
mod error;
mod keys;
#[doc(hidden)]
pub mod stream;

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

#[doc(hidden)]
pub use authority::{Seed, write_certificates};
pub use error::Error;
#[doc(hidden)]
pub use error::Refusal;
pub use keys::Files;
#[doc(hidden)]
pub use keys::Keys;

/// Whether connections are encrypted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    /// Never uses TLS.
    Off,
    /// Uses TLS if the peer supports it, and plaintext otherwise.
    #[default]
    Prefer,
    /// Always uses TLS, and rejects peers that do not support it.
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
            _ => Err("use off, prefer or require".to_owned()),
        }
    }
}

/// The TLS configuration for connecting to cluster listeners and for serving one. Clones share the
/// keys, which can be replaced at runtime.
#[doc(alias("mtls", "encryption"))]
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
    /// Returns a configuration with TLS disabled.
    pub fn off() -> Self {
        Self::with(Mode::Off, None)
    }

    /// Creates a configuration whose CA is derived from the cluster secret. This takes about 30 ms
    /// per secret.
    ///
    /// `secrets` lists all accepted secrets, with the active one first. `hosts` lists the names and
    /// addresses at which others reach this process.
    ///
    /// # Errors
    ///
    /// Fails if `secrets` is empty or a certificate cannot be generated.
    pub fn of_secrets(mode: Mode, secrets: &[&str], hosts: &[&str]) -> Result<Self, Error> {
        match mode {
            Mode::Off => Ok(Self::off()),
            _ => Self::new(mode, Keys::of_secrets(secrets, hosts)?),
        }
    }

    /// Creates a configuration from certificates issued by a custom CA. `hosts` lists the names and
    /// addresses at which others reach this process.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be read, the key does not match the certificate, or the certificate
    /// is not valid for all of `hosts`.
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

    /// Returns the TLS mode.
    pub fn mode(&self) -> Mode {
        self.0.mode
    }

    /// Replaces the keys with those of `other`. The change applies to all clones.
    pub fn renew(&self, other: &Self) {
        let held = other.0.held.borrow().clone();
        self.0.held.send_replace(held);
        self.0.said.lock().clear();
    }

    /// What this process proves itself with.
    #[doc(hidden)]
    pub fn keys(&self) -> Option<Arc<Keys>> {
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
    #[doc(hidden)]
    pub fn refused_caller(&self, peer: Option<SocketAddr>, error: &io::Error) {
        let caller = peer.map_or("somebody".to_owned(), |peer| peer.ip().to_string());
        // Whoever only left has no part in this.
        let Some(refusal) = Refusal::of(&caller, error) else { return };
        if self.is_news(&format!("from {caller}"), &refusal.to_string()) {
            warn!("rejected a TLS connection: {refusal}");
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
