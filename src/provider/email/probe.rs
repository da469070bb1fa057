//! Checks that the SMTP and IMAP servers are reachable and accept the login.

use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::account::Email;
use super::mailbox::Mailbox;
use crate::provider::{SendError, probe};

/// The pause after a rejected login, because servers lock an account after many of them.
const LOGIN_PAUSE: Duration = Duration::from_secs(300);
const QUIT_TIMEOUT: Duration = Duration::from_secs(1);

impl Email {
    pub(super) async fn probe_servers(&self) -> Result<(), SendError> {
        let rejected = self.rejected_probe.lock().clone();
        if let Some((_, why)) = rejected.filter(|(at, _)| at.elapsed() < LOGIN_PAUSE) {
            return Err(SendError::Misconfigured { why });
        }
        let result = tokio::try_join!(self.probe_smtp(), self.probe_imap());
        if let Err(SendError::Misconfigured { why }) = &result {
            *self.rejected_probe.lock() = Some((Instant::now(), why.clone()));
        }
        result.map(drop)
    }

    async fn probe_smtp(&self) -> Result<(), SendError> {
        let Some(server) = &self.smtp else { return Ok(()) };
        let mut connection = self.log_in(server).await;
        if let Ok(connection) = &mut connection {
            let _ = timeout(QUIT_TIMEOUT, connection.quit()).await;
        }
        probe::outcome(connection)
    }

    async fn probe_imap(&self) -> Result<(), SendError> {
        let Some(source) = &self.source else { return Ok(()) };
        let opened = Mailbox::open(&source.server, &source.name, probe::TIMEOUT).await;
        opened.map(drop).map_err(|error| {
            let why = format!("IMAP: {error}");
            if error.is_unlinked() {
                SendError::Misconfigured { why }
            } else {
                SendError::Transport { why }
            }
        })
    }
}
