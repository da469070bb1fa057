//! The journal's form of a message that carries gathered messages.
//!
//! The body is the message's usual JSON with one more field in front. It is written only at protocol version 11,
//! because an older bot would ignore the field and lose its messages.

use serde::{Deserialize, Serialize};

use crate::machine::calls::first_ticket;
use crate::types::{Message, TicketId, VALUE_BYTES_MAX};

const BODY_START: &[u8] = br#"{"gathered":"#;

/// A message that has passed the hooks and waits for its handler.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Part {
    /// The ticket with which it arrived. This orders the batch.
    pub(crate) ticket: u64,
    pub(crate) message: Message,
}

/// The data that a journaled message carries in addition to itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Gathered {
    pub(crate) others: Vec<Part>,
    /// The cluster time at which the batch began to wait.
    pub(crate) since_ms: Option<u64>,
    /// The original ticket, if the message has passed the hooks and was queued again.
    pub(crate) requeued: Option<u64>,
    /// A handler may have seen the batch, so it can no longer change.
    pub(crate) is_fixed: bool,
    /// The message as the hooks had changed it when the batch was fixed.
    pub(crate) hooked: Option<Message>,
    /// An attempt has failed while the message was an answer, so its retry must not reach a route.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_answer: bool,
}

/// A decoded body.
pub(crate) struct Journaled {
    pub(crate) message: Message,
    pub(crate) gathered: Option<Box<Gathered>>,
    /// The message's first ticket, if it is a retried dead letter.
    pub(crate) retried: Option<TicketId>,
}

impl From<Message> for Journaled {
    fn from(message: Message) -> Self {
        Self { message, gathered: None, retried: None }
    }
}

impl Journaled {
    pub(crate) fn decode(body: &[u8]) -> serde_json::Result<Self> {
        #[derive(Deserialize)]
        struct Body {
            gathered: Box<Gathered>,
        }
        let gathered = match body.starts_with(BODY_START) {
            true => Some(serde_json::from_slice::<Body>(body)?.gathered),
            false => None,
        };
        Ok(Self { message: serde_json::from_slice(body)?, gathered, retried: first_ticket(body) })
    }
}

/// Returns the body, or `None` if it is too large or too deeply nested to be read again.
pub(crate) fn encode(
    message: &Message,
    gathered: &Gathered,
    retried: Option<TicketId>,
) -> Option<Vec<u8>> {
    #[derive(Serialize)]
    struct Body<'a> {
        gathered: &'a Gathered,
        #[serde(flatten)]
        message: &'a Message,
        // The state machine expects this field last.
        #[serde(skip_serializing_if = "Option::is_none")]
        first_ticket: Option<u64>,
    }
    let body = Body { gathered, message, first_ticket: retried.map(|ticket| ticket.0) };
    let body = serde_json::to_vec(&body).ok()?;
    (body.len() <= VALUE_BYTES_MAX && Journaled::decode(&body).is_ok()).then_some(body)
}
