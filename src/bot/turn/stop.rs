//! The stop signal of a turn (guarantees AG5 to AG8).
//!
//! A stop is a journaled message that waits behind the running turn. It therefore survives a failover, and cannot
//! affect a later message. The commit that ends a turn removes the stops, if the turn has looked for any.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::scope::Scope;
use super::state::{OpenConversation, TurnRun};
use crate::bot::conversation::convo::Convo;
use crate::bot::delivery::gathered::Journaled;
use crate::bot::error::ConvoError;
use crate::bot::route::is_stop_word;
use crate::bot::services::live_chats::Held;
use crate::store::{JournalRecord, Op, StoreError};
use crate::types::{KIND_STOP, TicketId};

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
    tickets: Vec<TicketId>,
    is_watched: bool,
    is_reported: bool,
}

impl Found {
    fn is_stop(&self, record: &JournalRecord) -> bool {
        let Ok(Journaled { message, gathered: None, .. }) = Journaled::decode(&record.body) else {
            return false;
        };
        let is_addressed =
            !self.requires_mention || !message.is_in_group() || message.mentions_bot();
        message.kind == KIND_STOP || (is_addressed && is_stop_word(self.words.as_deref(), &message))
    }
}

impl Scope {
    /// Returns `true` if the turn may read and amend the messages that wait behind it.
    pub(super) fn can_see_queue(&self) -> bool {
        self.services().durable && self.services().has_version_11()
    }

    /// Sets the words that stop the code that runs next.
    pub(super) fn set_stop_words(&self, words: &Option<Arc<[String]>>, requires_mention: bool) {
        let mut found = self.stops.0.lock();
        found.requires_mention = requires_mention;
        if found.words != *words {
            (found.words, found.read_to) = (words.clone(), None);
        }
    }

    fn stops_read_to(&self) -> TicketId {
        self.stops.0.lock().read_to.unwrap_or_else(|| self.turn().ticket())
    }

    /// Reads the messages that have arrived since the last call. Returns `true` if the turn has been stopped.
    async fn find_stops(&self) -> Result<bool, StoreError> {
        self.stops.0.lock().is_watched = true;
        loop {
            let store = &self.services().store;
            let page = store.waiting_messages(self.chat(), self.stops_read_to(), PAGE).await?;
            let mut found = self.stops.0.lock();
            if page.is_empty() {
                return Ok(!found.tickets.is_empty());
            }
            for (ticket, record) in page {
                found.read_to = found.read_to.max(Some(ticket));
                if found.is_stop(&record) && !found.tickets.contains(&ticket) {
                    found.tickets.push(ticket);
                }
            }
        }
    }

    /// Returns `true` if the user has stopped this turn.
    pub(crate) async fn is_stopped(&self) -> bool {
        if !self.can_see_queue() {
            return false;
        }
        while self.stops.0.lock().tickets.is_empty() {
            match self.find_stops().await {
                Ok(is_stopped) => return is_stopped,
                Err(StoreError::Unavailable { .. }) if self.check().is_ok() => {
                    self.services().clock.sleep_until(self.now() + RETRY_WAIT).await;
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
        if self.check().is_ok() && !std::mem::replace(&mut self.stops.0.lock().is_reported, true) {
            tracing::warn!(chat = %self.shown(), %error, "failed to check for a stop; the answer continues");
        }
    }

    /// Waits until the user stops this turn. It is cancel-safe.
    pub(crate) async fn stopped(&self) {
        while !self.is_stopped().await {
            let store = &self.services().store;
            if !self.can_see_queue() || self.check().is_err() {
                return std::future::pending().await;
            }
            if let Err(error) = store.wait_for_message(self.chat(), self.stops_read_to()).await {
                self.report_unreadable_stops(&error);
                return std::future::pending().await;
            }
        }
    }

    /// Leaves the stops to the turn that will run the handler.
    pub(super) fn leave_stops(&self) {
        *self.stops.0.lock() = Found::default();
    }

    /// Adds the removal of this turn's stops to its last commit.
    pub(super) async fn consume_stops(&self) {
        if !self.stops.0.lock().is_watched {
            return;
        }
        // A stop that came just too late must not stop the answer to a message that waits before it.
        if let Err(error) = Box::pin(self.find_stops()).await {
            tracing::debug!(chat = %self.chat(), %error, "failed to look for further stops");
        }
        let tickets = std::mem::take(&mut self.stops.0.lock().tickets);
        tickets.into_iter().for_each(|ticket| self.write_at_end(Op::consume(ticket)));
    }
}

impl TurnRun {
    /// Discards a press of a stop button that found nothing to stop.
    pub(super) async fn idle_stop(&self, held: &mut Held) {
        match self.look(held).await {
            Ok(OpenConversation::Memory(live)) => held.put(live),
            Ok(_) => {}
            Err(error) => return self.failed(error).await,
        }
        self.end_with(self.scope.take_writes()).await;
    }
}

impl<S> Convo<S> {
    /// Returns `true` if the user has stopped the current turn, with a stop button or with a
    /// [stop word](crate::Route::stop_on) of any route. See [`Ctx::is_stopped`](crate::Ctx::is_stopped).
    pub async fn is_stopped(&self) -> Result<bool, ConvoError> {
        let scope = self.turn_scope()?;
        // The replayed code belongs to an earlier turn.
        Ok(!self.core().is_replaying() && scope.is_stopped().await)
    }
}
