//! A session with an IMAP server, every step of it within a time.
//!
//! The mailbox is opened for reading only: nothing in it changes, and people may look into it with
//! their own programs.

use std::collections::HashMap;
use std::fmt::Write;
use std::time::Duration;

use async_imap::error::Error as ImapError;
use async_imap::imap_proto::{AttributeValue, MailboxDatum, Response, Status};
use async_imap::types::UnsolicitedResponse;
use async_imap::{Authenticator, Client, Session};

use super::identity::HEAD_BYTES;
use super::mailbox_name::encoded;
use super::server::{BoxError, Login, Security, Server};
use crate::provider::encrypted::Io;

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// Between two looks, where the server does not tell by itself.
const LOOK_EVERY: Duration = Duration::from_secs(20);

/// Why a session ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MailboxError {
    #[error("{what}: no response within {patience:?}")]
    Silent { what: &'static str, patience: Duration },
    #[error("failed to connect: {0}")]
    Connect(#[from] std::io::Error),
    #[error("failed to get an access token: {0}")]
    Token(#[from] BoxError),
    #[error("the login was rejected: {0}")]
    Login(ImapError),
    #[error("{0}")]
    Imap(#[from] ImapError),
    #[error("the server rejected the command: {0}")]
    Refused(String),
    #[error("the server closed the connection")]
    Goodbye,
    #[error("the server reports no UIDVALIDITY for {0}, so new emails cannot be identified")]
    NoUids(String),
    #[error("failed to deliver emails to the bot: {0}")]
    Journal(String),
}

impl MailboxError {
    /// Whether the account is no longer one, as far as the server says.
    pub(crate) fn is_unlinked(&self) -> bool {
        /// What a server says that will let it in later (RFC 5530 and usage). Any other refusal is taken for
        /// one of the account: tried on and on, it would be locked.
        const PASSES: [&str; 7] =
            ["UNAVAILABLE", "INUSE", "[LIMIT]", "SERVERBUG", "TEMPORAR", "TRY AGAIN", "TOO MANY"];
        let Self::Login(ImapError::No(said)) = self else { return false };
        let said = said.to_ascii_uppercase();
        !PASSES.iter().any(|passes| said.contains(passes))
    }
}

/// A mail as the mailbox lists it.
#[derive(Clone, Debug)]
pub(crate) struct Listed {
    pub(crate) uid: u32,
    pub(crate) size: usize,
    /// When it arrived, ms since the Unix epoch.
    pub(crate) at_ms: u64,
    /// It, or its beginning, where that was asked for.
    pub(crate) body: Vec<u8>,
}

#[derive(Debug)]
pub(crate) struct Mailbox {
    /// `None` only while it idles, and after it failed.
    session: Option<Session<Box<dyn Io>>>,
    patience: Duration,
    can_idle: bool,
    pub(crate) validity: u32,
    /// Every mail that is there has a UID below.
    pub(crate) uid_next: u32,
    exists: u32,
    /// Something came in since it was listed.
    came: bool,
}

/// What is said at a login by token: the token, and nothing to the error that a refusal is told by.
struct Bearer(Option<String>);

impl Authenticator for Bearer {
    type Response = String;

    fn process(&mut self, _challenge: &[u8]) -> String {
        self.0.take().unwrap_or_default()
    }
}

async fn within<T, E: Into<MailboxError>>(
    patience: Duration,
    what: &'static str,
    step: impl Future<Output = Result<T, E>>,
) -> Result<T, MailboxError> {
    match tokio::time::timeout(patience, step).await {
        Ok(done) => done.map_err(Into::into),
        Err(_elapsed) => Err(MailboxError::Silent { what, patience }),
    }
}

/// Whether something came in, of what the server said unasked.
fn news(mut next: impl FnMut() -> Option<UnsolicitedResponse>) -> bool {
    let mut found = false;
    while let Some(said) = next() {
        let came = matches!(said, UnsolicitedResponse::Exists(_) | UnsolicitedResponse::Recent(_));
        found |= came;
    }
    found
}

impl Mailbox {
    /// Logs in and opens the mailbox of that name.
    pub(crate) async fn open(
        server: &Server,
        name: &str,
        patience: Duration,
    ) -> Result<Self, MailboxError> {
        let stream = within(patience, "connecting", server.connect()).await?;
        let mut client = Client::new(stream);
        let greeting = within(patience, "the greeting", client.read_response()).await?;
        greeting.ok_or(MailboxError::Goodbye)?;
        if server.security == Security::StartTls {
            let asked = client.run_command_and_check_ok("STARTTLS", None);
            within(patience, "STARTTLS", asked).await?;
            let plain = client.into_inner();
            let stream = within(patience, "the TLS handshake", server.encrypt(plain)).await?;
            client = Client::new(stream);
        }
        let session = match &server.login {
            Some((user, Login::Token(token))) => {
                let token = within(patience, "the access token", token()).await?;
                let answers = Bearer(Some(format!("user={user}\x01auth=Bearer {token}\x01\x01")));
                let login = client.authenticate("XOAUTH2", answers);
                within(patience, "the login", async { login.await.map_err(|(error, _)| error) })
                    .await
            }
            login => {
                let (user, password) = match login {
                    Some((user, Login::Password(password))) => (user.as_str(), &**password),
                    _ => ("", ""),
                };
                let login = client.login(user, password);
                within(patience, "the login", async { login.await.map_err(|(error, _)| error) })
                    .await
            }
        };
        let mut session = match session {
            Err(MailboxError::Imap(error @ ImapError::No(_))) => {
                return Err(MailboxError::Login(error));
            }
            session => session?,
        };
        let can = within(patience, "the server's capabilities", session.capabilities()).await?;
        if can.has_str("ID") {
            // Some let in only programs that say who they are.
            let named = session.id([("name", Some("botmesh")), ("version", Some(VERSION))]);
            match within(patience, "ID", named).await {
                Err(MailboxError::Imap(ImapError::No(_) | ImapError::Bad(_))) | Ok(_) => {}
                Err(fault) => return Err(fault),
            }
        }
        let called = encoded(name);
        let opened = within(patience, "opening the mailbox", session.examine(called)).await?;
        let validity = opened.uid_validity.ok_or_else(|| MailboxError::NoUids(name.to_owned()))?;
        let mut mailbox = Self {
            session: Some(session),
            patience,
            can_idle: can.has_str("IDLE"),
            validity,
            uid_next: 0,
            exists: opened.exists,
            came: false,
        };
        mailbox.uid_next = match opened.uid_next {
            Some(next) => next,
            // It may leave that out; then the last mail says it.
            None => mailbox.list(1).await?.last().map_or(1, |last| last.uid.saturating_add(1)),
        };
        Ok(mailbox)
    }

    fn session(&mut self) -> Result<&mut Session<Box<dyn Io>>, MailboxError> {
        self.session.as_mut().ok_or(MailboxError::Goodbye)
    }

    /// What has that UID or a greater one, by UID.
    pub(crate) async fn list(&mut self, from: u32) -> Result<Vec<Listed>, MailboxError> {
        self.came = false;
        let session = self.session()?;
        news(|| session.unsolicited_responses.try_recv().ok());
        let asked = format!("UID FETCH {from}:* (UID RFC822.SIZE INTERNALDATE)");
        let mut listed = self.fetched(&asked).await?;
        // "n:*" is the last mail, too, where n is beyond it.
        listed.retain(|mail| mail.uid >= from);
        Ok(listed)
    }

    /// The last mails, so many at most, with their beginnings.
    pub(crate) async fn last(&mut self, most: u32) -> Result<Vec<Listed>, MailboxError> {
        if self.exists == 0 {
            return Ok(Vec::new());
        }
        let (first, last) = (self.exists.saturating_sub(most - 1).max(1), self.exists);
        let asked = format!(
            "FETCH {first}:{last} (UID RFC822.SIZE INTERNALDATE BODY.PEEK[]<0.{HEAD_BYTES}>)"
        );
        self.fetched(&asked).await
    }

    /// The mails of these UIDs, whole; without those that are gone.
    pub(crate) async fn fetch(
        &mut self,
        uids: impl Iterator<Item = u32>,
    ) -> Result<HashMap<u32, Vec<u8>>, MailboxError> {
        let mut set = String::new();
        for uid in uids {
            // Writing to a string does not fail.
            let _ = write!(set, "{}{uid}", if set.is_empty() { "" } else { "," });
        }
        if set.is_empty() {
            return Ok(HashMap::new());
        }
        let found = self.fetched(&format!("UID FETCH {set} (UID RFC822.SIZE BODY.PEEK[])")).await?;
        Ok(found.into_iter().map(|mail| (mail.uid, mail.body)).collect())
    }

    /// What the server tells of mails, by UID, where it told it to the end. (The client's own call
    /// takes a refusal, and a connection that ended, for the end of the list; mail that is not in it
    /// would be passed by as deleted.)
    async fn fetched(&mut self, command: &str) -> Result<Vec<Listed>, MailboxError> {
        let patience = self.patience;
        let session = self.session()?;
        let tag = within(patience, "FETCH", session.run_command(command)).await?;
        let (mut found, mut came) = (Vec::new(), false);
        loop {
            let said = within(patience, "FETCH", session.read_response()).await?;
            let said = said.ok_or(MailboxError::Goodbye)?;
            match said.parsed() {
                Response::Fetch(_, attributes) => found.extend(listed(attributes)),
                Response::MailboxData(MailboxDatum::Exists(_)) => came = true,
                Response::Done { tag: of, status, outcome } if *of == tag => {
                    if *status != Status::Ok {
                        return Err(MailboxError::Refused(format!("{status:?} {outcome:?}")));
                    }
                    break;
                }
                _ => {}
            }
        }
        self.came |= came;
        found.sort_by_key(|mail: &Listed| mail.uid);
        found.dedup_by_key(|mail| mail.uid);
        Ok(found)
    }

    /// Waits until something may have come, or so long. The server has to answer after it either
    /// way, so one that fell silent is noticed.
    pub(crate) async fn wait(&mut self, probe: Duration) -> Result<(), MailboxError> {
        let patience = self.patience;
        if !self.can_idle {
            tokio::time::sleep(probe.min(LOOK_EVERY)).await;
            return within(patience, "NOOP", self.session()?.noop()).await;
        }
        let session = self.session.take().ok_or(MailboxError::Goodbye)?;
        let unsolicited = session.unsolicited_responses.clone();
        let mut idle = session.idle();
        within(patience, "IDLE", idle.init()).await?;
        // What was said between the listing and here is no reason to wait.
        if !self.came && !news(|| unsolicited.try_recv().ok()) {
            // Dropping the second would end the wait.
            let (waiting, _interrupt) = idle.wait_with_timeout(probe);
            if let Ok(woken) = tokio::time::timeout(probe, waiting).await {
                woken?;
            }
        }
        self.session = Some(within(patience, "the end of IDLE", idle.done()).await?);
        Ok(())
    }
}

/// A mail, of what the server says of it; `None` where it only says that a flag changed.
fn listed(attributes: &[AttributeValue<'_>]) -> Option<Listed> {
    let (mut uid, mut size, mut at_ms, mut body) = (None, None, 0, Vec::new());
    for attribute in attributes {
        match attribute {
            AttributeValue::Uid(found) => uid = Some(*found),
            AttributeValue::Rfc822Size(found) => size = usize::try_from(*found).ok(),
            AttributeValue::InternalDate(date) => at_ms = instant(date).unwrap_or_default(),
            AttributeValue::BodySection { section: None, data: Some(data), .. } => {
                body = data.to_vec();
            }
            _ => {}
        }
    }
    Some(Listed { uid: uid?, size: size?, at_ms, body })
}

/// `30-Nov-2026 14:00:00 +0100` as ms since the Unix epoch.
fn instant(date: &str) -> Option<u64> {
    let found = jiff::Timestamp::strptime("%d-%b-%Y %H:%M:%S %z", date.trim()).ok()?;
    u64::try_from(found.as_millisecond()).ok()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;

    use super::super::server::Server;
    use super::Mailbox;

    /// 163.com and 126.com open no mailbox for a program that did not say its name.
    #[tokio::test]
    async fn p1_me9_a_server_that_asks_who_reads_is_told() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let served = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let (from, mut to) = stream.split();
            let (mut lines, mut named) = (BufReader::new(from).lines(), false);
            to.write_all(b"* OK ready\r\n").await.unwrap();
            while let Some(line) = lines.next_line().await.unwrap() {
                let (tag, asked) = line.split_once(' ').unwrap();
                let (told, end) = match asked.split(' ').next().unwrap() {
                    "CAPABILITY" => ("* CAPABILITY IMAP4rev1 ID\r\n", "OK done"),
                    "ID" => {
                        named = asked.contains("\"name\" \"botmesh\"");
                        ("* ID NIL\r\n", "OK done")
                    }
                    "EXAMINE" if !named => ("", "NO EXAMINE Unsafe Login"),
                    "EXAMINE" => (
                        "* 0 EXISTS\r\n* OK [UIDVALIDITY 7] ok\r\n* OK [UIDNEXT 1] ok\r\n",
                        "OK done",
                    ),
                    _ => ("", "OK done"),
                };
                to.write_all(format!("{told}{tag} {end}\r\n").as_bytes()).await.unwrap();
                if asked.starts_with("EXAMINE") {
                    return asked.to_owned();
                }
            }
            unreachable!("a mailbox is opened")
        });
        let server = Server::plain("127.0.0.1", port).login("shop", "secret");
        let opened = Mailbox::open(&server, "Entwürfe", Duration::from_secs(30)).await.unwrap();
        assert_eq!((opened.validity, opened.uid_next), (7, 1));
        assert_eq!(served.await.unwrap(), "EXAMINE \"Entw&APw-rfe\"");
    }

    #[test]
    fn d5_when_a_mail_arrived_is_read_off_the_list() {
        let at = |date| super::instant(date);
        assert_eq!(at("30-Nov-2026 14:00:00 +0100"), Some(1_796_043_600_000));
        assert_eq!(at(" 1-Jan-1970 00:00:01 +0000"), Some(1_000));
        assert_eq!(at("31-Dec-1969 00:00:00 +0000"), None);
        assert_eq!(at("yesterday"), None);
    }
}
