//! The stop signal of a turn (guarantees AG5 to AG8).
//!
//! A stop is a journaled message that waits behind the running turn. It therefore survives a failover, and cannot
//! affect a later message. The commit that ends a turn removes the stops, if the turn has looked for any. A stop
//! with a user's message before it stays, so that it also stops the answer to that message.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::bot::command::is_typed;
use crate::bot::delivery::gathered::Journaled;
use crate::bot::delivery::record::OWN_KINDS;
use crate::bot::services::Services;
use crate::content::Received;
use crate::coordinator::Turn;
use crate::store::{JournalRecord, Op, StoreError};
use crate::types::{KIND_STOP, Message, TicketId, VALUE_BYTES_MAX, hidden};

/// The number of waiting messages that are read at once.
const PAGE: usize = 64;
/// The time before a failed read is repeated.
const RETRY_WAIT: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Stops(Mutex<Found>);

#[derive(Default)]
struct Found {
    words: Option<Arc<[String]>>,
    /// Whether a word in a group chat counts only with a mention of the bot.
    requires_mention: bool,
    /// The last ticket that was compared with `words`.
    read_to: Option<TicketId>,
    tickets: BTreeMap<TicketId, Message>,
    /// The waiting messages of the user that are not stops.
    inputs: BTreeSet<TicketId>,
    is_watched: bool,
    is_reported: bool,
}

/// Returns `true` if the user typed one of `words`.
pub(crate) fn is_stop_word(words: Option<&[String]>, message: &Message) -> bool {
    let is_said = |word: &String| is_typed(word, message.text_without_mention());
    words.is_some_and(|words| words.iter().any(is_said))
        && !message.kind.starts_with(OWN_KINDS)
        && message.received() == Received::Text
}

impl Found {
    fn classify(&mut self, ticket: TicketId, record: &JournalRecord) {
        let Ok(Journaled { message, gathered, .. }) = Journaled::decode(&record.body) else {
            return;
        };
        let is_addressed =
            !self.requires_mention || !message.is_in_group() || message.mentions_bot();
        let is_word = is_addressed && is_stop_word(self.words.as_deref(), &message);
        if gathered.is_none() && (message.kind == KIND_STOP || is_word) {
            self.tickets.insert(ticket, message);
        } else if !message.kind.starts_with(OWN_KINDS) {
            self.inputs.insert(ticket);
        }
    }
}

/// A turn's stops, with access to the queue behind that turn.
#[derive(Clone, Copy)]
pub(crate) struct StopSignal<'a> {
    found: &'a Mutex<Found>,
    services: &'a Services,
    turn: &'a Turn,
}

impl Stops {
    pub(super) fn of<'a>(&'a self, services: &'a Services, turn: &'a Turn) -> StopSignal<'a> {
        StopSignal { found: &self.0, services, turn }
    }
}

impl StopSignal<'_> {
    /// Returns `true` if the turn may read and amend the messages that wait behind it.
    pub(super) fn can_see_queue(&self) -> bool {
        self.services.mode.is_journaled() && self.services.has_version_11()
    }

    /// Sets the words that stop the code that runs next.
    pub(super) fn set_words(&self, words: &Option<Arc<[String]>>, requires_mention: bool) {
        let mut found = self.found.lock();
        found.requires_mention = requires_mention;
        if found.words != *words {
            (found.words, found.read_to) = (words.clone(), None);
        }
    }

    fn read_to(&self) -> TicketId {
        self.found.lock().read_to.unwrap_or_else(|| self.turn.ticket())
    }

    /// Reads the messages that have arrived since the last call. Returns `true` if the turn has been stopped.
    async fn find_stops(&self) -> Result<bool, StoreError> {
        self.found.lock().is_watched = true;
        loop {
            let store = &self.services.store;
            let page = store.waiting_messages(self.turn.key(), self.read_to(), PAGE).await?;
            let mut found = self.found.lock();
            if page.is_empty() {
                return Ok(!found.tickets.is_empty());
            }
            for (ticket, record) in page {
                found.read_to = found.read_to.max(Some(ticket));
                found.classify(ticket, &record);
            }
        }
    }

    /// Returns `true` if the user has stopped this turn.
    pub(crate) async fn is_stopped(self) -> bool {
        if !self.can_see_queue() {
            return false;
        }
        while self.found.lock().tickets.is_empty() {
            match self.find_stops().await {
                Ok(is_stopped) => return is_stopped,
                Err(StoreError::Unavailable { .. }) if self.turn.check().is_ok() => {
                    self.services.clock.sleep_until(self.services.clock.now() + RETRY_WAIT).await;
                }
                Err(error) => {
                    self.report_unreadable_stops(&error);
                    return false;
                }
            }
        }
        true
    }

    /// Logs the error once per turn, because a handler may check for a stop in a loop.
    fn report_unreadable_stops(&self, error: &StoreError) {
        // A lost turn is reported elsewhere.
        if self.turn.check().is_ok() && !std::mem::replace(&mut self.found.lock().is_reported, true)
        {
            let chat = hidden(&self.turn.key().to_string());
            tracing::warn!(%chat, %error, "failed to check for a stop; the answer continues");
        }
    }

    /// Waits until the user stops this turn. It is cancel-safe.
    pub(crate) async fn stopped(self) {
        while !self.is_stopped().await {
            let store = &self.services.store;
            if !self.can_see_queue() || self.turn.check().is_err() {
                return std::future::pending().await;
            }
            if let Err(error) = store.wait_for_message(self.turn.key(), self.read_to()).await {
                self.report_unreadable_stops(&error);
                return std::future::pending().await;
            }
        }
    }

    /// Leaves the stops to the turn that will run the handler.
    pub(super) fn leave(&self) {
        *self.found.lock() = Found::default();
    }

    /// Returns the writes that remove this turn's stops, or leave them to the messages before them.
    pub(super) async fn consume(self) -> Vec<Op> {
        if !self.found.lock().is_watched {
            return Vec::new();
        }
        // A stop that came just too late must not answer a question.
        if let Err(error) = Box::pin(self.find_stops()).await {
            tracing::debug!(chat = %self.turn.key(), %error, "failed to look for further stops");
        }
        let Found { tickets, inputs, .. } = &mut *self.found.lock();
        let first_input = inputs.iter().copied().find(|input| !tickets.contains_key(input));
        let write = |(ticket, message): (TicketId, Message)| {
            // Unlike a word, a press of the button never reaches a route or a question.
            match serde_json::to_vec(&Message { kind: KIND_STOP.into(), ..message }) {
                Ok(body)
                    if first_input.is_some_and(|input| input < ticket)
                        && body.len() <= VALUE_BYTES_MAX =>
                {
                    Op::amend(ticket, body)
                }
                _ => Op::consume(ticket),
            }
        };
        std::mem::take(tickets).into_iter().map(write).collect()
    }
}
