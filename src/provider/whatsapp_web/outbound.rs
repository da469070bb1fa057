//! What the bot says, on its way to WhatsApp.
//!
//! A message goes out under an id made of the reply's own, so the same reply has the same one however
//! often and from whichever replica it is sent; WhatsApp shows messages of one sender and id once.
//! The server answers each with an `ack`, which is what counts as sent: without one nobody knows.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::sync::oneshot;
use whatsapp_rust::send::SendError as ClientSendError;
use whatsapp_rust::wacore::proto_helpers::MessageBuilderExt;
use whatsapp_rust::wacore_binary::{Jid, JidExt};
use whatsapp_rust::waproto::whatsapp as wa;
use whatsapp_rust::{Client, ClientError, ErrorChainExt, SendOptions, ServerRejection};

use super::media;
use super::upload::Uploads;
use crate::content::Media;
use crate::provider::{Delivery, SendError, SendLease, SentId};

/// The longest a send may take, from its keys to the server's answer.
const PATIENCE: Duration = Duration::from_secs(20);
/// A pause where the server asks for one and does not say how long.
pub(super) const RATE_PAUSE: Duration = Duration::from_secs(5);
/// The longest pause that the server can request.
const RATE_PAUSE_MAX: Duration = Duration::from_secs(3_600);

/// The connection there is, and who waits for the server's answers.
#[derive(Default)]
pub(crate) struct Outbound {
    client: Mutex<Option<Arc<Client>>>,
    waiting: Mutex<HashMap<String, oneshot::Sender<Option<String>>>>,
    uploads: Uploads,
}

/// No longer waits, whatever became of it.
struct Waiting<'a> {
    outbound: &'a Outbound,
    id: &'a str,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.outbound.waiting.lock().remove(self.id);
    }
}

/// The id that a reply goes out under, in the form WhatsApp's own clients use.
fn stanza_id(delivery: &str) -> String {
    let digest = Sha256::digest(delivery);
    let hex: String = digest.iter().take(9).map(|byte| format!("{byte:02X}")).collect();
    format!("3EB0{hex}")
}

impl Outbound {
    /// This client sends from now on.
    pub(crate) fn by(&self, client: Arc<Client>) {
        *self.client.lock() = Some(client);
    }

    /// This client sends no more; another may already.
    pub(crate) fn gone(&self, client: &Arc<Client>) {
        let mut sends = self.client.lock();
        if sends.as_ref().is_some_and(|sends| Arc::ptr_eq(sends, client)) {
            *sends = None;
            drop(sends);
            self.lost();
        }
    }

    /// The connection is lost: whoever waits for an answer hears that none will come.
    pub(crate) fn lost(&self) {
        self.waiting.lock().clear();
    }

    /// The server answered: taken, or refused with this code.
    pub(crate) fn answered(&self, id: &str, refused: Option<String>) {
        if let Some(waiting) = self.waiting.lock().remove(id) {
            // It may have given up waiting.
            let _ = waiting.send(refused);
        }
    }

    /// Returns the client of the current connection.
    pub(super) fn client(&self) -> Result<Arc<Client>, SendError> {
        let client = self.client.lock().clone();
        client.ok_or_else(|| SendError::Transport { why: "not connected".to_owned() })
    }

    pub(super) async fn send_text(
        &self,
        delivery: &Delivery,
        text: String,
    ) -> Result<SentId, SendError> {
        self.send(delivery, recipient(delivery)?, wa::Message::text(text)).await
    }

    /// Uploads a file, and then sends the message that shows it.
    pub(super) async fn send_file(
        &self,
        delivery: &Delivery,
        file: &Media,
        caption: String,
        lease: &SendLease,
    ) -> Result<SentId, SendError> {
        let (to, client) = (recipient(delivery)?, self.client()?);
        let upload = self.uploads.upload(&client, file).await?;
        let message = media::message(file, upload, caption);
        // An upload can take minutes.
        if lease.until().is_none() {
            let why = "this replica lost its lease during the upload".to_owned();
            return Err(SendError::Transport { why });
        }
        self.send(delivery, to, message).await
    }

    async fn send(
        &self,
        delivery: &Delivery,
        to: Jid,
        message: wa::Message,
    ) -> Result<SentId, SendError> {
        let client = self.client()?;
        let id = stanza_id(&delivery.id);
        let (answer, answered) = oneshot::channel();
        self.waiting.lock().insert(id.clone(), answer);
        let _waiting = Waiting { outbound: self, id: &id };
        let options = SendOptions::default().with_message_id(id.clone());
        let sending = async {
            client.send_message_with_options(to, message, options).await.map_err(fault)?;
            let gone = || SendError::OutcomeUnknown { why: "the connection ended".to_owned() };
            match answered.await.map_err(|_| gone())? {
                None => Ok(SentId(id.clone())),
                Some(code) => Err(refused(&code)),
            }
        };
        match tokio::time::timeout(PATIENCE, sending).await {
            Ok(sent) => sent,
            Err(_elapsed) => {
                let why = format!("WhatsApp did not respond within {PATIENCE:?}");
                Err(SendError::OutcomeUnknown { why })
            }
        }
    }
}

fn recipient(delivery: &Delivery) -> Result<Jid, SendError> {
    let to = delivery.chat.chat.parse::<Jid>().ok();
    to.filter(|to| to.is_pn() || to.is_lid() || to.is_group()).ok_or_else(|| SendError::Refused {
        why: format!("{} is not a valid WhatsApp chat", delivery.chat),
    })
}

/// Returns the error for a query that the server rejected because of a rate limit.
pub(super) fn rate_limit(rejection: ServerRejection<'_>) -> Option<SendError> {
    let requested = rejection.backoff.map(|seconds| Duration::from_secs(seconds.into()));
    let retry_after = requested.unwrap_or_default().clamp(RATE_PAUSE, RATE_PAUSE_MAX);
    (rejection.code == 429).then_some(SendError::RateLimited { retry_after })
}

/// What the client could not do, by whether it may have left.
fn fault(error: ClientSendError) -> SendError {
    if let Some(limited) = error.server_rejection().and_then(rate_limit) {
        return limited;
    }
    let why = error.to_string();
    match error {
        ClientSendError::InvalidRequest(_) => SendError::Refused { why },
        // The frame is on its way, or was; the connection says no more.
        ClientSendError::Client(ClientError::Socket(_) | ClientError::EncryptSend(_)) => {
            SendError::OutcomeUnknown { why }
        }
        // Before that: not logged in, keys or devices that could not be asked for, a ratchet that
        // could not be stored.
        _ => SendError::Transport { why },
    }
}

fn refused(code: &str) -> SendError {
    match code {
        "429" => SendError::RateLimited { retry_after: RATE_PAUSE },
        // An error of its own: it does not say how far it came.
        "500" | "503" => {
            SendError::OutcomeUnknown { why: format!("WhatsApp responded with {code}") }
        }
        // 463: it wants a token that only somebody who has written lately gives.
        "463" => SendError::WindowClosed { why: format!("WhatsApp responded with {code}") },
        _ => SendError::Refused { why: format!("WhatsApp responded with {code}") },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn g3_the_same_reply_has_the_same_id() {
        let id = stanza_id("wa:1@s.whatsapp.net/order/2/0");
        assert_eq!(id, stanza_id("wa:1@s.whatsapp.net/order/2/0"));
        assert_ne!(id, stanza_id("wa:1@s.whatsapp.net/order/2/1"));
        assert!(id.len() == 22 && id.starts_with("3EB0"), "{id}");
        assert!(id.chars().all(|c| c.is_ascii_digit() || c.is_ascii_uppercase()), "{id}");
    }

    #[test]
    fn g3_what_a_refusal_means_is_told_apart() {
        assert!(matches!(refused("429"), SendError::RateLimited { .. }));
        assert!(matches!(refused("503"), SendError::OutcomeUnknown { .. }));
        assert!(matches!(refused("463"), SendError::WindowClosed { .. }));
        assert!(matches!(refused("479"), SendError::Refused { .. }));
        assert!(matches!(fault(ClientSendError::NotLoggedIn), SendError::Transport { .. }));
        let invalid = ClientSendError::InvalidRequest("no".to_owned());
        assert!(matches!(fault(invalid), SendError::Refused { .. }));
    }
}
