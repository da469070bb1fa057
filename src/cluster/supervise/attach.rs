//! The child's side: it does not outlive its parent, and shows it signs of life.
//!
//! `kill -9` of the parent runs no code of the parent, so the child has to see to it: it asks the
//! kernel for SIGKILL at its parent's death. Between the parent's `spawn` and that request the
//! parent may already have died, in which case no signal ever comes; comparing the parent's pid
//! with the one passed at spawn closes that gap (comparing with 1 would not: under a subreaper an
//! orphan's new parent is somebody else). Where the two differ, a shell may stand in between: then
//! the supervisor still answers its socket, and says that this is not the process it waits for.

use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::net::UnixStream as StdStream;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::{Pid, getppid};
use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;
use tokio::sync::watch;

use super::link::{self, Answer, Contacts, SOCKET_VARIABLE, Said};
use crate::tls::{Keys, Mode, Tls};
use crate::types::ProcessToken;

/// The environment variable in which the supervisor passes its pid to a child.
pub const PARENT_VARIABLE: &str = "BOTMESH__PARENT";

/// How long the parent may take to say whom it waits for.
const ANSWER: Duration = Duration::from_secs(5);

/// The error returned by [`attach`]. The child should exit, because it could become an orphan.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OrphanError {
    /// The parent process has already exited.
    #[error("the supervisor (pid {parent}) has exited; start `up` or `supervise` again")]
    ParentGone {
        /// The parent's process id.
        parent: String,
    },
    /// The kernel rejected the request for a parent-death signal.
    #[error("cannot set the parent-death signal: {why}")]
    Refused {
        /// The operating system's error message.
        why: String,
    },
}

/// The connection from this process to its supervisor.
#[derive(Debug)]
pub struct Link {
    token: ProcessToken,
    beat: Option<Duration>,
    contacts: watch::Sender<Option<Contacts>>,
    tls: watch::Sender<Option<(Mode, Arc<Keys>)>>,
    /// Until [`Link::start`] takes it.
    stream: Mutex<Option<StdStream>>,
}

static LINK: OnceLock<Result<Option<Arc<Link>>, OrphanError>> = OnceLock::new();

/// Connects to the supervisor, if there is one, and makes this process exit when the supervisor does.
///
/// Call this at the start of `main`, on the main thread. If you do not, Botmesh calls it when you open a node.
/// Returns `None` if there is no supervisor, or if it supervises a different process; the second
/// case is logged.
///
/// # Errors
///
/// Fails if the supervisor has already exited, or if the parent-death signal cannot be set.
pub fn attach() -> Result<Option<Arc<Link>>, OrphanError> {
    let variable = |name| std::env::var(name).ok();
    let enter = || tie(variable(PARENT_VARIABLE), variable(SOCKET_VARIABLE));
    LINK.get_or_init(enter).clone()
}

fn tie(parent: Option<String>, socket: Option<String>) -> Result<Option<Arc<Link>>, OrphanError> {
    let Some(parent) = parent else { return Ok(None) };
    crate::platform::current()
        .die_with_parent()
        .map_err(|error| OrphanError::Refused { why: error.to_string() })?;
    let expected = parent.parse().ok().and_then(Pid::from_raw);
    let direct = expected.is_some() && getppid() == expected;
    let gone = OrphanError::ParentGone { parent };
    match socket.map(|name| Link::fetch(&name)) {
        Some(Ok(Ok(link))) => Ok(Some(Arc::new(link))),
        Some(Ok(Err(why))) => {
            warn!(
                "fast failover after a crash is disabled: {why}; start the bot with `exec` in \
                 its shell script, or supervise the bot directly"
            );
            Ok(None)
        }
        Some(Err(error)) if direct => {
            warn!(%error, "fast failover after a crash is disabled: the supervisor is not responding");
            Ok(None)
        }
        None if direct => Ok(None),
        Some(Err(_)) | None => Err(gone),
    }
}

impl Link {
    /// Asks the supervisor for the token. The inner error is its refusal.
    fn fetch(name: &str) -> io::Result<Result<Self, String>> {
        let stream = StdStream::connect_addr(&link::address(name)?)?;
        // macOS returns EINVAL if the supervisor has already sent a rejection and closed the socket.
        if let Err(error) = stream.set_read_timeout(Some(ANSWER))
            && error.kind() != io::ErrorKind::InvalidInput
        {
            return Err(error);
        }
        let mut line = Vec::new();
        BufReader::new((&stream).take(4_096)).read_until(b'\n', &mut line)?;
        let (token, beat_ms) = match serde_json::from_slice(&line)? {
            Answer::Token { token, beat_ms } => (token, beat_ms),
            Answer::Refused { why } => return Ok(Err(why)),
        };
        let token = token.parse().map_err(io::Error::other)?;
        stream.set_read_timeout(None)?;
        Ok(Ok(Self {
            token,
            beat: beat_ms.map(|ms| Duration::from_millis(ms.max(1))),
            contacts: watch::channel(None).0,
            tls: watch::channel(None).0,
            stream: Mutex::new(Some(stream)),
        }))
    }

    /// Returns the token that identifies this process. The process must open its sessions with this
    /// token.
    pub fn token(&self) -> ProcessToken {
        self.token
    }

    /// Tells the supervisor which nodes to notify when this process exits.
    pub fn introduce(&self, contacts: Contacts) {
        self.contacts.send_if_modified(|known| {
            let news = known.as_ref() != Some(&contacts);
            *known = Some(contacts);
            news
        });
    }

    /// Says how they are spoken to.
    pub(crate) fn encrypt(&self, tls: &Tls) {
        let said = tls.keys().map(|keys| (tls.mode(), keys));
        self.tls.send_if_modified(|known| {
            let news = *known != said;
            *known = said;
            news
        });
    }

    /// Starts sending heartbeats to the supervisor from the current runtime, so that the supervisor
    /// can detect when that runtime hangs. Later calls have no effect. If the supervisor exits,
    /// this process exits too.
    pub fn start(self: &Arc<Self>) {
        let Some(stream) = self.stream.lock().take() else { return };
        let link = self.clone();
        tokio::spawn(async move {
            if let Err(error) = link.keep(stream).await {
                debug!(%error, "the connection to the supervisor was closed");
            }
        });
    }

    async fn keep(&self, stream: StdStream) -> io::Result<()> {
        stream.set_nonblocking(true)?;
        let mut stream = UnixStream::from_std(stream)?;
        let (mut contacts, mut tls) = (self.contacts.subscribe(), self.tls.subscribe());
        contacts.mark_changed();
        tls.mark_changed();
        loop {
            let said = tokio::select! {
                // First how, then whom.
                biased;
                _ = tls.changed() => {
                    let tls = tls.borrow_and_update().clone();
                    tls.map(|(mode, keys)| Said::Tls { mode, keys: (*keys).clone() })
                }
                // `self` keeps the sender.
                _ = contacts.changed() => contacts.borrow_and_update().clone().map(Said::Contacts),
                () = next(self.beat) => Some(Said::Beat),
            };
            if let Some(said) = said {
                stream.write_all(&link::line(&said)).await?;
            }
        }
    }
}

async fn next(beat: Option<Duration>) {
    match beat {
        Some(beat) => tokio::time::sleep(beat).await,
        None => std::future::pending().await,
    }
}
