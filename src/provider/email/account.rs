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

/// Not an address of a mailbox.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is no address ({why}); write name@domain")]
pub struct AddressError {
    text: String,
    why: String,
}

/// What became of a mail that was handed in.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Ingested {
    /// It is taken: there is a turn for it.
    Taken,
    /// It was taken before.
    Duplicate,
    /// It makes no turn, being of this kind: `bounce`, `list mail`, `automatic mail`, …
    Silent {
        /// Its kind.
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

/// See the module. Cheap to clone; clones are the same provider.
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
    /// A bot of that address, under that id.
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
            link: Arc::default(),
        })
    }

    /// Reads this mailbox of that server, from what comes after the first start on. One replica reads,
    /// the others stand by. The mailbox is opened for reading only; nothing in it changes.
    #[must_use]
    pub fn imap(mut self, server: Server, mailbox: impl Into<String>) -> Self {
        self.source = Some(Source { server, name: mailbox.into(), from_the_beginning: false });
        self
    }

    /// At the first start, what is in the mailbox already is answered, too.
    #[must_use]
    pub fn from_the_beginning(mut self) -> Self {
        if let Some(source) = &mut self.source {
            source.from_the_beginning = true;
        }
        self
    }

    /// Sends replies by that server.
    #[must_use]
    pub fn smtp(mut self, server: Server) -> Self {
        self.smtp = Some(server);
        self
    }

    /// What it is called in its mails.
    #[must_use]
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// The subject of a mail that answers none.
    #[must_use]
    pub fn subject(mut self, subject: impl Into<String>) -> Self {
        self.subject = subject.into();
        self
    }

    /// A further address of its own: what comes from it is its own mail and makes no turn.
    #[must_use]
    pub fn alias(mut self, address: impl AsRef<str>) -> Self {
        self.aliases.push(address.as_ref().to_lowercase());
        self
    }

    /// How often it looks, also where the server tells of new mail by itself (default 4 minutes, at
    /// most 25): so long may mail lie unread behind a connection that fell silent.
    #[must_use]
    pub fn probe_every(mut self, interval: Duration) -> Self {
        self.probe = interval.min(PROBE_MAX);
        self
    }

    /// Sets how long to wait for each response from the mail server. Defaults to 30 seconds for
    /// IMAP and 5 minutes for SMTP.
    ///
    /// The response that accepts or rejects a fully transmitted email can always take up to 10
    /// minutes, because an earlier retry could deliver a duplicate.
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

    /// The largest mail that is read, in bytes with all attachments (default 10 MiB). A larger one is
    /// passed by and told of as an error.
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

    /// The key of a correspondent.
    pub fn chat(&self, address: &str) -> ChatKey {
        ChatKey::new(&self.id, address.trim().to_lowercase())
    }

    /// Takes a mail that came another way: from a mail server's pipe, or from a provider's API. `raw` is
    /// all of it, header and text. After `Ok` it is journaled; after an error it is to be handed in
    /// again, but for [`DeliverError::Invalid`].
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
            let why = format!("{} bytes, at most {} are read", raw.len(), self.bytes_max);
            return Err(DeliverError::Invalid { id, why });
        }
        let said = match self.read(&id, raw) {
            Parsed::IncomingMail(said) => said,
            Parsed::Silent(kind) => {
                link.notice(&self.id, Notice::Unknown { kind: kind.to_owned() });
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
            "{from} had {most} turns within {within:?} or too many in a day; this is taken for a \
             program's answer to a reply (Email::turns_max)"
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
