//! How a chat stands, without anything that was said in it.

use serde::{Deserialize, Serialize};

use crate::bot::conversation::checkpoint::{Checkpoint, row};
use crate::bot::handle::BotHandle;
use crate::provider::{Body, room};
use crate::store::row_kinds::HANDOFFS;
use crate::store::{Consistency, StoreError};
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
}

impl BotHandle {
    /// Returns a chat's status for troubleshooting. It contains no message content; use
    /// [`BotHandle::export`] for that.
    pub async fn chat_status(&self, chat: &ChatKey) -> Result<ChatStatus, StoreError> {
        let store = &self.services.store;
        let found = store.read(&row(chat), Consistency::Linearizable).await?;
        let checkpoint = found.and_then(|row| Checkpoint::decode(&row.value).ok());
        let conversation = checkpoint.map(|checkpoint| ConversationStatus {
            question: checkpoint.waits.map(|waits| waits.question),
            flow: checkpoint.flow,
            step: checkpoint.step,
        });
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
        let letters = store.dead_letter_summaries().await?.into_iter();
        let letters = letters.filter(|letter| letter.record.chat == key);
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
            chat: key,
        })
    }
}
