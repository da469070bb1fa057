//! What a mail turns out to be.

use bytes::Bytes;

use crate::provider::DeliveryFailure;
use crate::types::Message;

/// What a mail turned out to be.
#[derive(Debug)]
pub(crate) enum Parsed {
    /// Something a person says.
    IncomingMail(Box<IncomingMail>),
    /// It makes no turn: this kind does not.
    Silent(&'static str),
    /// An automated email of this kind, which reports that a reply has failed.
    Bounce(&'static str, Box<DeliveryFailure>),
    /// It cannot be taken.
    Bad(String),
}

#[derive(Debug)]
pub(crate) struct IncomingMail {
    pub(crate) message: Message,
    /// Its `Message-ID`, where it can be referred to.
    pub(crate) message_id: Option<String>,
    pub(crate) references: Vec<String>,
    pub(crate) subject: String,
    /// What was attached, in the order of `extra.attachments`.
    pub(crate) files: Vec<Bytes>,
}
