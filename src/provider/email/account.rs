//! The bot's address, its servers and its settings.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lettre::Address;
use parking_lot::Mutex;

use super::files;
use super::identity::{Identity, identity};
use super::incoming::{IncomingMail, Parsed};
use super::server::Server;
use super::thread::{Bound, Rows};
use crate::provider::DeliverError;
use crate::provider::account_pauses::AccountPauses;
use crate::provider::batch::BadItem;
use crate::provider::link::{Link, Notice};
use crate::types::ChatKey;

/// How the ids of this library's own mails begin.
pub(crate) const OWN_IDS: &str = "botmesh-";
/// The longest wait for an answer while reading, unless said otherwise.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);
/// How long a mail that is handed in waits for a bot that is starting.
const START_MAX: Duration = Duration::from_secs(5);
/// Idling is ended and begun anew this often, unless said otherwise.
const PROBE: Duration = Duration::from_secs(240);
/// A server may end a session that idles for half an hour (RFC 2177).
const PROBE_MAX: Duration = Duration::from_secs(25 * 60);

/// An error returned when an email address is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid email address {text:?} ({why}); use name@domain")]
pub struct AddressError {
    text: String,
    why: String,
}

/// The result of [`Email::ingest`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Ingested {
    /// The email was accepted and will start a turn.
    Taken,
    /// The email had already been accepted.
    Duplicate,
    /// The email was skipped and does not start a turn.
    Silent {
        /// The kind of email, such as `bounce`, `list mail` or `automatic mail`.
        kind: String,
    },
}

/// Where mail is read.
#[derive(Clone, Debug)]
pub(crate) struct Source {
    pub(crate) server: Server,
    pub(crate) name: String,
    pub(crate) from_the_beginning: bool,
}

/// An email provider. See the [module documentation](crate::provider::email) for details. Clones
/// are handles to the same provider.
#[derive(Clone)]
pub struct Email {
    pub(crate) id: String,
    pub(crate) address: Address,
    /// Further addresses of its own, in lower case.
    aliases: Vec<String>,
    pub(crate) name: Option<String>,
    /// Of a mail that answers none.
    pub(crate) subject: String,
    pub(crate) source: Option<Source>,
    pub(crate) smtp: Option<Server>,
    pub(crate) probe: Duration,
    /// Where it was said.
    pub(crate) patience: Option<Duration>,
    pub(crate) bytes_max: usize,
    pub(crate) bound: Bound,
    pub(crate) pauses: AccountPauses,
    /// When and why a server last rejected a probe's login.
    pub(crate) rejected_probe: Arc<Mutex<Option<(tokio::time::Instant, String)>>>,
    /// The link of the last run, for what comes from elsewhere and for what is sent.
    pub(crate) link: Arc<Mutex<Option<Link>>>,
}

impl fmt::Debug for Email {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, address, source, smtp, .. } = self;
        let mut out = f.debug_struct("Email");
        out.field("id", id).field("address", &address.to_string());
        out.field("source", source).field("smtp", smtp).finish_non_exhaustive()
    }
}

impl Email {
    /// Creates a provider with the given id that sends from `address`.
    ///
    /// # Errors
    ///
    /// Fails if `address` is not a valid email address.
    pub fn new(id: impl Into<String>, address: impl AsRef<str>) -> Result<Self, AddressError> {
        let text = address.as_ref();
        let address: Address = text.parse().map_err(|error: lettre::address::AddressError| {
            AddressError { text: text.chars().take(64).collect(), why: error.to_string() }
        })?;
        Ok(Self {
            id: id.into(),
            address,
            aliases: Vec::new(),
            name: None,
            subject: "A message for you".to_owned(),
            source: None,
            smtp: None,
            probe: PROBE,
            patience: None,
            bytes_max: 10 * 1024 * 1024,
            bound: Bound { most: 10, within: Duration::from_secs(120) },
            pauses: AccountPauses::default(),
            rejected_probe: Arc::default(),
            link: Arc::default(),
        })
    }

    /// Receives email from `mailbox` on an IMAP server, starting with emails that arrive after the
    /// bot's first start.
    ///
    /// One replica reads the mailbox while the others stand by. The mailbox is opened read-only.
    #[must_use]
    pub fn imap(mut self, server: Server, mailbox: impl Into<String>) -> Self {
        self.source = Some(Source { server, name: mailbox.into(), from_the_beginning: false });
        self
    }

    /// Also handles the emails that are already in the mailbox when the bot first starts.
    #[must_use]
    pub fn from_the_beginning(mut self) -> Self {
        if let Some(source) = &mut self.source {
            source.from_the_beginning = true;
        }
        self
    }

    /// Sets the SMTP server for sending replies.
    #[must_use]
    pub fn smtp(mut self, server: Server) -> Self {
        self.smtp = Some(server);
        self
    }

    /// Sets the display name in outgoing emails.
    #[must_use]
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Sets the subject of emails that are not replies. Defaults to "A message for you".
    #[must_use]
    pub fn subject(mut self, subject: impl Into<String>) -> Self {
        self.subject = subject.into();
        self
    }

    /// Adds another address that belongs to the bot. Emails from it are ignored.
    #[must_use]
    pub fn alias(mut self, address: impl AsRef<str>) -> Self {
        self.aliases.push(address.as_ref().to_lowercase());
        self
    }

    /// Sets how often the mailbox is checked, even if the server pushes notifications. Defaults to
    /// 4 minutes and is capped at 25 minutes.
    ///
    /// If the connection fails silently, new emails can be delayed by up to this interval.
    #[must_use]
    pub fn probe_every(mut self, interval: Duration) -> Self {
        self.probe = interval.min(PROBE_MAX);
        self
    }

    /// Sets how long to wait for each response from the mail server. Defaults to 30 seconds for
    /// IMAP and 5 minutes for SMTP.
    ///
    /// Regardless of this setting, the provider waits at least 10 minutes for the server to accept
    /// or reject a fully transmitted email, because retrying sooner could deliver a duplicate.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.patience = Some(timeout);
        self
    }

    #[doc(hidden)]
    #[must_use]
    pub fn patience(self, timeout: Duration) -> Self {
        self.timeout(timeout)
    }

    /// Sets the maximum size of an incoming email in bytes, including attachments. Defaults to 10
    /// MiB. Larger emails are skipped and reported as errors.
    #[must_use]
    pub fn bytes_max(mut self, bytes: usize) -> Self {
        self.bytes_max = bytes;
        self
    }

    /// Limits each sender to `emails` emails per `period`, measured by arrival time. Defaults to
    /// 10 emails in 2 minutes.
    ///
    /// The limit stops mail loops with auto-responders. Emails over the limit are skipped and
    /// reported as errors. Each sender is also limited to 100 emails per day, or to `emails` if
    /// that is higher.
    #[must_use]
    pub fn rate_limit(mut self, emails: usize, period: Duration) -> Self {
        self.bound = Bound { most: emails, within: period };
        self
    }

    #[doc(hidden)]
    #[must_use]
    pub fn turns_max(self, emails: usize, period: Duration) -> Self {
        self.rate_limit(emails, period)
    }

    /// Returns the chat key for an email address.
    pub fn chat(&self, address: &str) -> ChatKey {
        ChatKey::new(&self.id, address.trim().to_lowercase())
    }

    /// Delivers an email received by other means, such as a mail server pipe or an email service's
    /// API. `raw` is the complete message, including headers. Once this method returns `Ok`, the
    /// email is committed.
    ///
    /// # Errors
    ///
    /// After any error other than [`DeliverError::Invalid`], retry with the same email.
    pub async fn ingest(&self, raw: &[u8]) -> Result<Ingested, DeliverError> {
        let until = tokio::time::Instant::now() + START_MAX;
        let link = loop {
            let link = self.link.lock().clone();
            match link {
                Some(link) => break link,
                // It may have been told to start a moment ago.
                None if tokio::time::Instant::now() < until => {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                None => {
                    let (why, retry_after) = ("the bot has not started", Duration::from_secs(1));
                    return Err(DeliverError::Unavailable { why: why.to_owned(), retry_after });
                }
            }
        };
        let id = match identity(raw, raw.len()) {
            Identity::Named(id) => id,
            // There is no mailbox to count its equals in: the same bytes are the same mail.
            Identity::Unnamed(digest) => format!("{digest}.1"),
        };
        if raw.len() > self.bytes_max {
            let why =
                format!("the email has {} bytes, but the limit is {}", raw.len(), self.bytes_max);
            return Err(DeliverError::Invalid { id, why });
        }
        let said = match self.read(&id, raw) {
            Parsed::IncomingMail(said) => said,
            Parsed::Silent(kind) => {
                link.notice(&self.id, Notice::Unknown { kind: kind.to_owned() });
                return Ok(Ingested::Silent { kind: kind.to_owned() });
            }
            Parsed::Bounce(kind, failure) => {
                link.report_failure(*failure).await?;
                return Ok(Ingested::Silent { kind: kind.to_owned() });
            }
            Parsed::Bad(why) => return Err(DeliverError::Invalid { id, why }),
        };
        let mut rows = Rows::new(&link, &self.id);
        if !rows.note(&said, now_ms(), self.bound).await? {
            link.notice(&self.id, Notice::Bad(self.looped(format!("mail {id:?}"), &said)));
            return Ok(Ingested::Silent { kind: "mail loop".to_owned() });
        }
        rows.keep().await?;
        let message = files::kept(&link, *said).await?;
        let delivered = link.deliver(vec![message]).await?;
        match delivered.first() {
            Some(delivered) if delivered.duplicate => Ok(Ingested::Duplicate),
            _ => Ok(Ingested::Taken),
        }
    }

    pub(crate) fn looped(&self, at: String, said: &IncomingMail) -> BadItem {
        let Bound { most, within } = self.bound;
        let from = &said.message.chat.chat;
        let why = format!(
            "{from} exceeded the limit of {most} emails within {within:?}, or the daily limit; \
             skipping this email as a likely mail loop (see Email::rate_limit)"
        );
        BadItem { at, why }
    }

    pub(crate) fn is_own(&self, address: &str) -> bool {
        self.address.to_string().eq_ignore_ascii_case(address)
            || self.aliases.iter().any(|alias| alias == address)
    }

    /// Whether a mail of that id is one of this bot's, under whatever name it came back.
    pub(crate) fn is_own_id(&self, id: &str) -> bool {
        let rest = id.strip_prefix(OWN_IDS).and_then(|rest| rest.split_once('@'));
        rest.is_some_and(|(_, domain)| domain.eq_ignore_ascii_case(self.address.domain()))
    }
}

fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
