//! Messages on their way in: what waits for its admission, and what was seen before.

use std::collections::{BTreeMap, HashSet};
use std::sync::OnceLock;

use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot};

use super::seen::RecentMessages;
use crate::clock::BootInstant;
use crate::coordinator::Admit;
use crate::provider::limits::PublicLimits;
use crate::provider::{DeliverError, Delivered};
use crate::types::{ChatKey, Message, TicketId};

/// Deliveries waiting for their admission.
pub(crate) const WAITING_MAX: usize = 4096;

pub(crate) struct PendingDelivery {
    pub(crate) messages: Vec<Admit>,
    pub(crate) answer: oneshot::Sender<Result<Vec<Delivered>, DeliverError>>,
}

/// What a message is that came.
pub(crate) enum Begun<'a> {
    /// It was not there before.
    New(Taking<'a>),
    /// It was; whether with the same text.
    Known { same_body: bool },
    /// It is being taken for another call. If that fails nobody has it, so this call cannot be told that it is a
    /// duplicate.
    Taking,
}

/// A message on its way to a ticket. Dropped before it has one, it is not known when it comes again.
pub(crate) struct Taking<'a> {
    intake: &'a Intake,
    id: (ChatKey, String),
    message: Option<Box<Message>>,
}

impl Taking<'_> {
    pub(crate) fn chat(&self) -> &ChatKey {
        &self.id.0
    }

    /// It has a ticket.
    pub(crate) fn taken(mut self) -> Message {
        *self.message.take().expect("the message is taken only once")
    }
}

impl Drop for Taking<'_> {
    fn drop(&mut self) {
        let mut taking = self.intake.taking.lock();
        if let Some(message) = &self.message {
            self.intake.forget(message);
        }
        taking.remove(&self.id);
    }
}

/// The way in.
pub(crate) struct Intake {
    pub(crate) sender: mpsc::Sender<PendingDelivery>,
    // Taken once, by the task that admits.
    pub(crate) receiver: Mutex<Option<mpsc::Receiver<PendingDelivery>>>,
    // Without durability only.
    seen: Mutex<RecentMessages>,
    // The same: messages that have no ticket yet. Locked before `seen`.
    taking: Mutex<HashSet<(ChatKey, String)>>,
    // With durability: tickets taken here whose turn has not come, and since when. Tickets only
    // grow, so the first waits longest.
    pub(crate) waiting: Mutex<BTreeMap<TicketId, BootInstant>>,
    pub(crate) added: Notify,
    /// Set before the bot starts, if it runs on a node.
    pub(crate) limits: OnceLock<PublicLimits>,
}

impl Intake {
    pub(crate) fn new() -> Self {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        Self {
            sender,
            receiver: Mutex::new(Some(receiver)),
            seen: Mutex::default(),
            taking: Mutex::default(),
            waiting: Mutex::default(),
            added: Notify::new(),
            limits: OnceLock::new(),
        }
    }

    /// The ticket's turn came.
    pub(crate) fn came(&self, ticket: TicketId) {
        self.waiting.lock().remove(&ticket);
    }

    /// A message came, of a bot without durability.
    pub(crate) fn begin(&self, message: Message) -> Begun<'_> {
        let mut taking = self.taking.lock();
        let id = (message.chat.clone(), message.id.clone());
        if taking.contains(&id) {
            return Begun::Taking;
        }
        if let Some(same_body) = self.seen.lock().known(&message) {
            return Begun::Known { same_body };
        }
        taking.insert(id.clone());
        Begun::New(Taking { intake: self, id, message: Some(Box::new(message)) })
    }

    /// The message was not handled: when it comes again it is not known.
    pub(crate) fn forget(&self, message: &Message) {
        self.seen.lock().forget(message);
    }

    /// A chat's key changed: its messages are known under both.
    pub(crate) fn moves(&self, from: &ChatKey, to: &ChatKey) {
        self.seen.lock().moves(from, to);
    }

    pub(crate) fn waits(&self, tickets: impl Iterator<Item = TicketId>, since: BootInstant) {
        let mut waiting = self.waiting.lock();
        let before = waiting.len();
        waiting.extend(tickets.map(|ticket| (ticket, since)));
        if waiting.len() > before {
            self.added.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn g1_who_gives_up_while_a_message_is_taken_can_send_it_again() {
        let intake = Intake::new();
        let message = || Message::text("1", ChatKey::new("x", "ann"), "hello");
        let Begun::New(first) = intake.begin(message()) else { panic!("it is new") };
        assert!(matches!(intake.begin(message()), Begun::Taking), "nobody has it yet");
        drop(first);
        let Begun::New(again) = intake.begin(message()) else { panic!("nobody took it") };
        assert_eq!(again.taken().text, "hello");
        assert!(matches!(intake.begin(message()), Begun::Known { same_body: true }));
    }
}
