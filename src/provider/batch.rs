//! Many things in one request: unpacked whole and in order (guarantee M2).
//!
//! A provider unpacks a request into a [`Batch`] and lets it be taken: the messages in one commit, in
//! their order; an item that is not acceptable is told of, and the others are handled. The
//! request is answered 200 after that commit, and 503 where there was none: the other side sends it
//! again, and what had been taken of it is known by its ids.

use std::collections::BTreeMap;
use std::time::Duration;

use super::link::{Link, Notice};
use super::receipt::Receipt;
use super::webhook::post::{ErrorBody, unavailable};
use super::{DeliverError, Delivered, DeliveryFailure, WebhookResponse, receipt};
use crate::store::{CommitError, RekeyError, Store, Taken};
use crate::types::{ChatKey, Message};

/// An invalid item that was skipped in an incoming request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadItem {
    /// The item's location: a path into the request, or its id.
    pub at: String,
    /// A description of the problem, which never quotes the item.
    pub why: String,
}

/// The messages and other events parsed from one incoming request.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Batch {
    /// The messages, in the order received.
    pub messages: Vec<Message>,
    /// The delivery receipts for earlier replies, in the order received.
    pub receipts: Vec<Receipt>,
    /// The invalid items that were skipped.
    pub bad: Vec<BadItem>,
    /// The type of each unsupported event, with one entry per event.
    pub unknown: Vec<String>,
    /// The chats whose keys changed, as `(old, new)` pairs.
    pub moved: Vec<(ChatKey, ChatKey)>,
}

impl Batch {
    /// Delivers the batch to the bot and returns the webhook response: 200 once it is committed, or
    /// 503 if the platform should retry.
    pub async fn answer(self, provider: &str, link: &Link, store: &dyn Store) -> WebhookResponse {
        self.answer_with(provider, link, store, BTreeMap::new()).await
    }

    /// Like [`Batch::answer`], with the details of failed receipts by their `sent` id.
    pub(crate) async fn answer_with(
        self,
        provider: &str,
        link: &Link,
        store: &dyn Store,
        failures: BTreeMap<String, DeliveryFailure>,
    ) -> WebhookResponse {
        match self.take_with(provider, link, store, failures).await {
            Ok(_) => WebhookResponse { status: 200, headers: Vec::new(), body: "OK".into() },
            Err(DeliverError::Unavailable { why, retry_after }) => unavailable(why, retry_after),
            Err(error @ DeliverError::Invalid { .. }) => {
                ErrorBody::new("bad_message", error.to_string()).at(400)
            }
            Err(error) => unavailable(error.to_string(), Duration::from_secs(1)),
        }
    }

    /// Delivers the batch to the bot and returns one result per delivered message.
    ///
    /// Invalid items, unsupported events and other notices are reported only after the commit, so a
    /// request that is retried after a failure does not report them twice.
    pub async fn take(
        self,
        provider: &str,
        link: &Link,
        store: &dyn Store,
    ) -> Result<Vec<Delivered>, DeliverError> {
        self.take_with(provider, link, store, BTreeMap::new()).await
    }

    async fn take_with(
        mut self,
        provider: &str,
        link: &Link,
        store: &dyn Store,
        mut failures: BTreeMap<String, DeliveryFailure>,
    ) -> Result<Vec<Delivered>, DeliverError> {
        let moved = self.move_chats(link).await?;
        // Failures precede the messages, so that none answers a question that failed. They also
        // precede `advance`, after which a redelivered receipt no longer counts as new.
        for failed in receipt::new_failures(store, &self.receipts).await? {
            let failure = failures.remove(&failed.sent);
            if let Some(failure) = failure.or_else(|| DeliveryFailure::from_receipt(&failed)) {
                link.report_failure(failure).await?;
            }
        }
        let messages = std::mem::take(&mut self.messages);
        let (delivered, bad) = leaving_out_bad(link, messages, None).await?;
        self.bad.extend(bad);
        let receipts = std::mem::take(&mut self.receipts);
        if !receipts.is_empty() {
            for receipt in receipt::advance(store, receipts).await? {
                link.notice(provider, Notice::Receipt(receipt));
            }
        }
        self.tell(provider, link);
        tell_moved(provider, link, moved);
        Ok(delivered)
    }

    /// Delivers the batch like [`Batch::take`], and advances the provider's cursor in the same
    /// commit as the messages.
    pub async fn take_past(
        mut self,
        provider: &str,
        link: &Link,
        cursor: &[u8],
    ) -> Result<Vec<Delivered>, DeliverError> {
        let moved = self.move_chats(link).await?;
        for failure in self.receipts.iter().filter_map(DeliveryFailure::from_receipt) {
            link.report_failure(failure).await?;
        }
        let messages = std::mem::take(&mut self.messages);
        let past = Some((provider, cursor));
        let (delivered, bad) = leaving_out_bad(link, messages, past).await?;
        self.bad.extend(bad);
        self.tell(provider, link);
        tell_moved(provider, link, moved);
        Ok(delivered)
    }

    /// As [`Batch::take`], for a transport whose other side remembers where it stands.
    pub(crate) async fn take_in(mut self, provider: &str, link: &Link) -> Result<(), DeliverError> {
        let moved = self.move_chats(link).await?;
        let messages = std::mem::take(&mut self.messages);
        let (_, bad) = leaving_out_bad(link, messages, None).await?;
        self.bad.extend(bad);
        self.tell(provider, link);
        tell_moved(provider, link, moved);
        Ok(())
    }

    /// Moves what is kept of chats that go on under another id, before a message under that comes. What it
    /// returns is to be told once all is committed.
    pub(crate) async fn move_chats(&mut self, link: &Link) -> Result<Moved, DeliverError> {
        let mut done = Vec::new();
        for (from, to) in std::mem::take(&mut self.moved) {
            match link.rekey(&from, &to, Taken::KeepNew).await {
                Ok(()) | Err(RekeyError::Commit(CommitError::Unsupported { .. })) => {}
                Err(RekeyError::Commit(error)) => {
                    let (why, retry_after) = (error.to_string(), Duration::from_secs(1));
                    return Err(DeliverError::Unavailable { why, retry_after });
                }
                Err(error) => {
                    self.bad.push(BadItem { at: format!("chat {from}"), why: error.to_string() });
                }
            }
            // What was said before the news came with it.
            for message in self.messages.iter_mut().filter(|message| message.chat == from) {
                message.chat = to.clone();
            }
            done.push((from, to));
        }
        Ok(done)
    }

    /// Tells what is no message.
    pub(crate) fn tell(self, provider: &str, link: &Link) {
        for bad in self.bad {
            link.notice(provider, Notice::Bad(bad));
        }
        for kind in self.unknown {
            link.notice(provider, Notice::Unknown { kind });
        }
    }
}

/// Chats that go on under another id: (until now, from now on).
pub(crate) type Moved = Vec<(ChatKey, ChatKey)>;

/// Tells of chats that were moved.
pub(crate) fn tell_moved(provider: &str, link: &Link, moved: Moved) {
    for (from, to) in moved {
        link.notice(provider, Notice::Moved { from, to });
    }
}

/// Delivers messages, without those that would be refused for good.
async fn leaving_out_bad(
    link: &Link,
    mut messages: Vec<Message>,
    past: Option<(&str, &[u8])>,
) -> Result<(Vec<Delivered>, Vec<BadItem>), DeliverError> {
    let mut bad = Vec::new();
    loop {
        let taken = match past {
            None => link.deliver(messages.clone()).await,
            Some((provider, cursor)) => {
                link.deliver_past(provider, messages.clone(), cursor.to_vec()).await
            }
        };
        match taken {
            // Nothing was taken: each round leaves at least one message out.
            Err(DeliverError::Invalid { id, why })
                if messages.iter().any(|message| message.id == id) =>
            {
                messages.retain(|message| message.id != id);
                // Long ids are bad for being long.
                let id: String = id.chars().take(64).collect();
                bad.push(BadItem { at: format!("message {id:?}"), why });
            }
            taken => return Ok((taken?, bad)),
        }
    }
}
