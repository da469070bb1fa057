//! Replies as mail, by SMTP.
//!
//! What a server says before it has the text means that nothing was sent; what it does not say after
//! it had the text leaves the outcome open. A reply is the same mail however often it is sent: its
//! `Message-ID` is made of the reply's own id, so a mailbox that got it twice can tell. Few look.
//!
//! So a server gets the time that RFC 5321 (4.5.3.2) gives it: by command, never for all of them
//! together, and most for its verdict, when filters are at work.

use std::time::{Duration, SystemTime};

use lettre::message::header::{ContentType, HeaderName, HeaderValue};
use lettre::message::{Attachment, Mailbox, MultiPart, SinglePart};
use lettre::transport::smtp::Error as SmtpError;
use lettre::transport::smtp::authentication::{Credentials, Mechanism};
use lettre::transport::smtp::client::AsyncSmtpConnection;
use lettre::transport::smtp::commands::{Data, Mail, Rcpt};
use lettre::transport::smtp::extension::{ClientId, Extension, MailParameter};
use lettre::transport::smtp::response::Severity;
use lettre::{Address, Message};

use super::account::{Email, OWN_IDS, PATIENCE};
use super::identity::digest;
use super::server::{Login, Security, Server};
use super::smtp_errors::{DAILY, Stage, failed};
use super::thread::{Answerable, Thread, load};
use crate::content::Content;
use crate::provider::{DeliverError, Delivery, SendError, SentId, format};

/// How long the server may take to answer a command.
const ANSWER_MAX: Duration = Duration::from_secs(5 * 60);
/// How long it may take to read a text and to think about it.
const VERDICT_MAX: Duration = Duration::from_secs((3 + 10) * 60);
/// Commands before the text: its greeting, TLS, a login, from whom, to whom, and that text comes.
const ANSWERS: u32 = 6;

const MECHANISMS: [Mechanism; 2] = [Mechanism::Plain, Mechanism::Login];

impl Email {
    /// Sends one reply.
    pub(crate) async fn send_reply(
        &self,
        delivery: &Delivery,
        content: &Content,
    ) -> Result<SentId, SendError> {
        let Some(server) = &self.smtp else {
            let why = "no SMTP server is configured; set one with Email::smtp".to_owned();
            return Err(SendError::Refused { why });
        };
        let to = delivery.chat.chat.parse::<Address>().map_err(|_| SendError::Refused {
            why: format!("{} is not a valid email address", delivery.chat),
        })?;
        let thread = self.thread(&delivery.chat.chat).await?;
        let answered = thread.answered(&delivery.in_reply_to);
        let id = self.message_id(&delivery.id);
        let mail = self.compose(content, to.clone(), &id, answered)?;
        self.hand_over(server, to, &mail).await.map(|()| SentId(id))
    }

    /// The `Message-ID` of a reply, without brackets.
    pub(crate) fn message_id(&self, reply: &str) -> String {
        let of = format!("{}\n{}\n{reply}", self.id, self.address);
        format!("{OWN_IDS}{}@{}", digest(&of), self.address.domain())
    }

    async fn thread(&self, address: &str) -> Result<Thread, SendError> {
        let link = self.link.lock().clone();
        let not_yet = |why: String| SendError::Transport { why };
        let link = link.ok_or_else(|| not_yet("the provider has not started".to_owned()))?;
        let row = Thread::row(address);
        let thread: Result<Thread, DeliverError> = load(&link, &self.id, &row).await;
        thread.map_err(|error| not_yet(error.to_string()))
    }

    fn compose(
        &self,
        content: &Content,
        to: Address,
        id: &str,
        answered: Option<&Answerable>,
    ) -> Result<Vec<u8>, SendError> {
        let subject = answered.map_or(self.subject.clone(), |mail| reply_subject(&mail.subject));
        let mut mail = Message::builder()
            .from(Mailbox::new(self.name.clone(), self.address.clone()))
            .to(Mailbox::new(None, to))
            .subject(subject)
            .date(SystemTime::now())
            .message_id(Some(format!("<{id}>")));
        if let Some((message_id, mail_answered)) =
            answered.and_then(|mail| Some((mail.message_id.as_ref()?, mail)))
        {
            let above = mail_answered.references.iter().chain([message_id]);
            let references: Vec<String> = above.map(|id| format!("<{id}>")).collect();
            mail = mail.in_reply_to(format!("<{message_id}>")).references(references.join(" "));
        }
        // So that no program answers it (RFC 3834; the second is what Exchange asks for).
        let by = if answered.is_some() { "auto-replied" } else { "auto-generated" };
        for (name, value) in
            [("Auto-Submitted", by), ("X-Auto-Response-Suppress", "OOF, AutoReply")]
        {
            let name = HeaderName::new_from_ascii_str(name);
            mail = mail.raw_header(HeaderValue::new(name, value.to_owned()));
        }
        let plain = || SinglePart::plain(content.text.clone());
        // Who reads no HTML reads where links lead.
        let html = format::for_email(content);
        let both = || {
            let text = Content { media: None, ..content.clone() }.to_text();
            MultiPart::alternative_plain_html(text, html.clone().unwrap_or_default())
        };
        let marked = html.is_some();
        let mail = match content.media.as_ref().and_then(|one| Some((one, one.bytes()?))) {
            Some((media, bytes)) => {
                let kind = ContentType::parse(media.mime());
                let kind = kind.map_err(|error| SendError::Refused { why: error.to_string() })?;
                let file = Attachment::new(media.file_name()).body(bytes.to_vec(), kind);
                let text = MultiPart::mixed();
                let text = if marked { text.multipart(both()) } else { text.singlepart(plain()) };
                mail.multipart(text.singlepart(file))
            }
            None if marked => mail.multipart(both()),
            None => mail.singlepart(plain()),
        };
        let mail = mail.map_err(|error| SendError::Refused { why: error.to_string() })?;
        Ok(mail.formatted())
    }

    /// The longest that one send may take.
    pub(crate) fn sending_max(&self) -> Duration {
        self.answer_max() * (ANSWERS + 1) + VERDICT_MAX
    }

    fn answer_max(&self) -> Duration {
        self.patience.unwrap_or(ANSWER_MAX)
    }

    async fn hand_over(&self, server: &Server, to: Address, mail: &[u8]) -> Result<(), SendError> {
        let mut connection = self.ready(server, to).await?;
        let verdict = tokio::time::timeout(VERDICT_MAX, connection.message(mail)).await;
        match verdict {
            Ok(Ok(response)) if response.code().severity == Severity::PositiveCompletion => {}
            Ok(Ok(response)) => {
                let why = format!(
                    "the server responded with {} after receiving the email",
                    response.code()
                );
                return Err(SendError::OutcomeUnknown { why });
            }
            Ok(Err(error)) => return Err(self.failed(&error, Stage::Text)),
            Err(_elapsed) => {
                let why = format!(
                    "the server did not respond within {VERDICT_MAX:?} after receiving the email"
                );
                return Err(SendError::OutcomeUnknown { why });
            }
        }
        // It is sent, whatever becomes of the goodbye.
        let _ = tokio::time::timeout(Duration::from_secs(1), connection.quit()).await;
        Ok(())
    }

    /// Classifies a failure, and pauses the account if the server defers all mail and not just one recipient's.
    fn failed(&self, error: &SmtpError, stage: Stage) -> SendError {
        let failure = failed(error, stage);
        if let SendError::RateLimited { retry_after } = failure {
            let is_closing = error.status().map(u16::from) == Some(421);
            if matches!(stage, Stage::Hello | Stage::Login | Stage::Sender)
                || is_closing
                || retry_after == DAILY
            {
                self.pauses.report("", retry_after);
            }
        }
        failure
    }

    /// Waits for one answer of the server, before it has any text.
    async fn answer<T>(
        &self,
        stage: Stage,
        answer: impl Future<Output = Result<T, SmtpError>>,
    ) -> Result<T, SendError> {
        let max = self.answer_max();
        match tokio::time::timeout(max, answer).await {
            Ok(answer) => answer.map_err(|error| self.failed(&error, stage)),
            Err(_elapsed) => {
                Err(SendError::Transport { why: format!("no response within {max:?}") })
            }
        }
    }

    /// Connects to the server and logs in.
    pub(super) async fn log_in(&self, server: &Server) -> Result<AsyncSmtpConnection, SendError> {
        let hello = |error: SmtpError| failed(&error, Stage::Hello);
        let not_found = |why: String| SendError::Transport { why };
        let addresses = tokio::time::timeout(self.answer_max(), server.addresses()).await;
        let addresses = addresses
            .map_err(|_| not_found("timed out resolving the server's host name".to_owned()))?;
        let addresses = addresses.map_err(|error| not_found(error.to_string()))?;
        let name = ClientId::Domain(self.address.domain().to_owned());
        let parameters = match server.security {
            Security::Tls => Some(server.parameters().map_err(hello)?),
            Security::StartTls | Security::Plain => None,
        };
        let connecting = Some(self.patience.unwrap_or(PATIENCE));
        let opened = AsyncSmtpConnection::connect_tokio1(
            &addresses[..],
            connecting,
            &name,
            parameters,
            None,
        );
        let mut connection = self.answer(Stage::Hello, opened).await?;
        if server.security == Security::StartTls {
            let parameters = server.parameters().map_err(hello)?;
            self.answer(Stage::Hello, connection.starttls(parameters, &name)).await?;
        }
        if let Some((user, login)) = &server.login {
            let (secret, mechanisms) = match login {
                Login::Password(password) => (password.to_string(), &MECHANISMS[..]),
                Login::Token(token) => {
                    let token = tokio::time::timeout(self.answer_max(), token()).await;
                    let token = token
                        .map_err(|_| not_found("timed out getting an access token".to_owned()))?;
                    let why = |error| SendError::Misconfigured {
                        why: format!(
                            "failed to get an access token: {error}; check the OAuth2 credentials"
                        ),
                    };
                    (token.map_err(why)?, &[Mechanism::Xoauth2][..])
                }
            };
            let credentials = Credentials::new(user.clone(), secret);
            self.answer(Stage::Login, connection.auth(mechanisms, &credentials)).await?;
        }
        Ok(connection)
    }

    /// A connection that takes the text next.
    async fn ready(&self, server: &Server, to: Address) -> Result<AsyncSmtpConnection, SendError> {
        let mut connection = self.log_in(server).await?;
        let mut with = Vec::new();
        if !AsRef::<str>::as_ref(&to).is_ascii() {
            if !connection.server_info().supports_feature(Extension::SmtpUtfEight) {
                let why = format!(
                    "{to} contains non-ASCII characters, which the server does not support"
                );
                return Err(SendError::Refused { why });
            }
            with.push(MailParameter::SmtpUtfEight);
        }
        let from = Mail::new(Some(self.address.clone()), with);
        self.answer(Stage::Sender, connection.command(from)).await?;
        let rcpt = Rcpt::new(to, Vec::new());
        self.answer(Stage::Envelope, connection.command(rcpt)).await?;
        let begun = self.answer(Stage::Envelope, connection.command(Data)).await?;
        if begun.code().severity != Severity::PositiveIntermediate {
            // It would read the text as commands.
            let why = format!("unexpected response {} to the DATA command", begun.code());
            return Err(SendError::Transport { why });
        }
        Ok(connection)
    }
}

/// `Re: ` once, however the subject begins.
fn reply_subject(subject: &str) -> String {
    let mut rest = subject.trim();
    while let Some(head) = rest.get(..3).filter(|head| head.eq_ignore_ascii_case("re:")) {
        rest = rest[head.len()..].trim_start();
    }
    format!("Re: {rest}").trim().to_owned()
}

#[cfg(test)]
mod tests {
    use super::reply_subject;

    #[test]
    fn d4_a_reply_says_so_once() {
        for (subject, reply) in [
            ("Order 7", "Re: Order 7"),
            ("Re: Order 7", "Re: Order 7"),
            ("RE: re:Order 7", "Re: Order 7"),
            ("Rest", "Re: Rest"),
            ("", "Re:"),
            ("é", "Re: é"),
        ] {
            assert_eq!(reply_subject(subject), reply);
        }
    }
}
