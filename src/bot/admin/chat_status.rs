//! How a chat stands, without anything that was said in it.

use serde::{Deserialize, Serialize};

use super::{conversations, reasons};
use crate::bot::conversation::checkpoint::Checkpoint;
use crate::bot::conversation::operator::{CallStatus, StartedCall};
use crate::bot::handle::BotHandle;
use crate::provider::{Body, room};
use crate::store::dead_letters::Letters;
use crate::store::row_kinds::HANDOFFS;
use crate::store::{Consistency, Store, StoreError};
use crate::types::{ChatKey, TicketId};

/// The most undelivered replies that a status names.
const UNDELIVERED_MAX: usize = 10_000;

/// The status of a chat, without any message content. See [`BotHandle::chat_status`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ChatStatus {
    /// The chat key.
    pub chat: String,
    /// The conversation in progress, if any.
    #[serde(default)]
    pub conversation: Option<ConversationStatus>,
    /// Whether the chat is handed off to a human.
    #[serde(default)]
    pub with_person: bool,
    /// The ids of the replies waiting to be sent, in order.
    #[serde(default)]
    pub unsent: Vec<String>,
    /// The tickets of the chat's dead letters.
    #[serde(default)]
    pub dead_letters: Vec<TicketId>,
    /// The ids of the replies that could not be delivered.
    #[serde(default)]
    pub undelivered: Vec<String>,
    /// The ids of up to 100 leftovers, which hold the calls, signals and messages that the chat's
    /// conversations could not use.
    #[serde(default)]
    pub leftovers: Vec<String>,
}

/// The position of a conversation in its flow.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ConversationStatus {
    /// The flow's name.
    pub flow: String,
    /// The current step's name.
    pub step: String,
    /// The zero-based index, within the step, of the question that is waiting for an answer.
    #[serde(default)]
    pub question: Option<u32>,
    /// The name that the author gave to the conversation. It differs from `flow` for an HTTP handler.
    #[serde(default)]
    pub name: String,
    /// The hold, if the current code cannot continue the conversation.
    #[serde(default)]
    pub held: Option<HoldStatus>,
    /// The recorded calls that the current step has started.
    #[serde(default)]
    pub calls: Vec<CallSummary>,
    /// The names of the signals that the current step has received, followed by the pending ones.
    #[serde(default)]
    pub signals: Vec<String>,
}

/// Why and since when a conversation is held.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HoldStatus {
    /// The difference between the code and the stored history, without the text of any error.
    pub why: String,
    /// The start of the hold, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// The id of the message that will answer the open question when the conversation continues.
    pub answer: Option<String>,
}

/// A started call, without its input or result.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CallSummary {
    /// The call's name.
    pub name: String,
    /// `succeeded`, `failed`, or `outcome unknown` if the call is running or may have taken effect.
    pub state: String,
}

/// Describes the outcome of a call for an operator.
pub(crate) fn outcome_of(call: &StartedCall) -> &'static str {
    match call.status {
        CallStatus::Unknown => "outcome unknown",
        CallStatus::Succeeded => "succeeded",
        CallStatus::Failed => "failed",
    }
}

impl CallSummary {
    pub(crate) fn of(call: StartedCall) -> Self {
        Self { state: outcome_of(&call).to_owned(), name: call.name }
    }
}

impl ConversationStatus {
    /// Describes a chat's checkpoint. Needs no quorum.
    pub(crate) async fn read(
        store: &dyn Store,
        chat: &ChatKey,
        mut stored: Checkpoint,
    ) -> Result<Self, StoreError> {
        let held = stored.held.take().map(|hold| HoldStatus {
            why: reasons::without_error(&hold.why).to_owned(),
            since_ms: hold.since_ms,
            answer: hold.answer.map(|answer| answer.id),
        });
        let (flow, step) = (stored.flow.clone(), stored.step.clone());
        let (name, question) = (stored.name().to_owned(), stored.waits.map(|waits| waits.question));
        let (calls, signals) = conversations::calls_and_signals(store, chat, stored).await?;
        let calls = calls.into_iter().map(CallSummary::of).collect();
        let signals = signals.into_iter().map(|signal| signal.name).collect();
        Ok(Self { flow, step, question, name, held, calls, signals })
    }
}

impl BotHandle {
    /// Returns a chat's status for troubleshooting. It contains no message content; use
    /// [`BotHandle::export`] for that.
    pub async fn chat_status(&self, chat: &ChatKey) -> Result<ChatStatus, StoreError> {
        let store = &self.services.store;
        let conversation =
            match conversations::read(&**store, chat, Consistency::Linearizable).await? {
                Some(stored) => Some(ConversationStatus::read(&**store, chat, stored).await?),
                None => None,
            };
        let (leftovers, _) = conversations::leftovers(&**store, Some(chat), None).await?;
        let with_person =
            store.read(&HANDOFFS.of(chat), Consistency::Linearizable).await?.is_some();
        let (room, mut after, mut unsent) = (room(chat), 0, Vec::new());
        loop {
            let page = store.outbox_page(&room, after).await?;
            let Some(last) = page.last() else { break };
            after = last.number;
            let ours = page.into_iter().filter(|entry| {
                entry.unsent && Body::decode(&entry.body).participant == chat.participant
            });
            unsent.extend(ours.map(|entry| entry.id));
        }
        let key = chat.to_string();
        let letters = Letters::new(Some(chat), false).all(&**store).await?.into_iter();
        let mut undelivered = Vec::new();
        self.visit_undelivered(None, |_, kept| {
            undelivered.extend((kept.chat == *chat).then_some(kept.id));
            undelivered.len() < UNDELIVERED_MAX
        })
        .await?;
        Ok(ChatStatus {
            conversation,
            with_person,
            unsent,
            dead_letters: letters.map(|letter| letter.ticket).collect(),
            undelivered,
            leftovers: leftovers.into_iter().map(|(id, _)| id).collect(),
            chat: key,
        })
    }
}
