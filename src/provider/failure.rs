//! Failures that a platform reports after it has accepted a reply.

use super::{Receipt, ReceiptState, SendError, SentId};
use crate::types::ChatKey;

/// A report that a reply was not delivered, although the platform had accepted it. Pass it to
/// [`Link::report_failure`](super::Link::report_failure).
#[derive(Clone, Debug)]
#[non_exhaustive]
#[doc(alias("bounce"))]
pub struct DeliveryFailure {
    /// The chat that the reply was sent to.
    pub chat: ChatKey,
    /// The id that the platform returned when the reply was sent.
    pub sent: SentId,
    /// The reply's [tracking id](super::Provider::tracking_id), if the report contains it.
    pub tracking_id: Option<String>,
    /// The cause: [`SendError::WindowClosed`] or [`SendError::Refused`].
    pub error: SendError,
}

impl DeliveryFailure {
    /// Creates a report for the reply with the platform id `sent`.
    pub fn new(chat: ChatKey, sent: SentId, error: SendError) -> Self {
        Self { chat, sent, tracking_id: None, error }
    }

    /// Sets the reply's [tracking id](super::Provider::tracking_id).
    #[must_use]
    pub fn tracking_id(mut self, id: impl Into<String>) -> Self {
        self.tracking_id = Some(id.into());
        self
    }

    /// Returns the failure that a receipt reports, if any.
    pub(crate) fn from_receipt(receipt: &Receipt) -> Option<Self> {
        (receipt.state == ReceiptState::Failed && !receipt.watermark).then(|| {
            let why = receipt.why.as_deref().unwrap_or("the platform gave no reason").to_owned();
            Self::new(
                receipt.chat.clone(),
                SentId(receipt.sent.clone()),
                SendError::Refused { why },
            )
        })
    }
}
