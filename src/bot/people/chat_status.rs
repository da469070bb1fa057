//! How a chat stands, without anything that was said in it.

use serde::{Deserialize, Serialize};

use super::taken_over;
use crate::bot::conversation::checkpoint::{Checkpoint, row};
use crate::bot::handle::BotHandle;
use crate::provider::{Body, room};
use crate::store::{Consistency, StoreError};
use crate::types::{ChatKey, TicketId};

/// Entries of the outbox read at once.
const PAGE: usize = 256;

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ChatStatus {
    /// Its key.
    pub chat: String,
    /// The conversation that waits there.
    #[serde(default)]
    pub conversation: Option<ConversationStatus>,
    /// Whether a person talks there in the bot's place.
    #[serde(default)]
    pub with_person: bool,
    /// Ids of replies that are still to be sent, in order.
    #[serde(default)]
    pub unsent: Vec<String>,
    /// Tickets of messages that were given up.
    #[serde(default)]
    pub dead_letters: Vec<TicketId>,
    /// Ids of replies that their platform did not take.
    #[serde(default)]
    pub undelivered: Vec<String>,
}

/// Where a conversation waits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ConversationStatus {
    /// Its flow.
    pub flow: String,
    /// The step it is in.
    pub step: String,
    /// Which question of that step waits for an answer, from 0.
    #[serde(default)]
    pub question: Option<u32>,
}

impl BotHandle {
    /// How a chat stands: for operators. What was said there is not in it; [`BotHandle::export`] has that.
    pub async fn chat_status(&self, chat: &ChatKey) -> Result<ChatStatus, StoreError> {
        let store = &self.services.store;
        let found = store.read(&row(chat), Consistency::Linearizable).await?;
        let checkpoint = found.and_then(|row| Checkpoint::decode(&row.value).ok());
        let conversation = checkpoint.map(|checkpoint| ConversationStatus {
            question: checkpoint.waits.map(|waits| waits.question),
            flow: checkpoint.flow,
            step: checkpoint.step,
        });
        let with_person = store.read(&taken_over(chat), Consistency::Linearizable).await?.is_some();
        let (room, mut after, mut unsent) = (room(chat), 0, Vec::new());
        loop {
            let page = store.outbox(&room, after, PAGE).await?;
            let Some(last) = page.last() else { break };
            after = last.number;
            let ours = page.into_iter().filter(|entry| {
                entry.unsent && Body::decode(&entry.body).participant == chat.participant
            });
            unsent.extend(ours.map(|entry| entry.id));
        }
        let key = chat.to_string();
        let letters = store.dead_letters().await?.into_iter();
        let letters = letters.filter(|letter| letter.record.chat == key);
        let undelivered = self.undelivered().await?.into_iter().filter(|kept| kept.chat == *chat);
        Ok(ChatStatus {
            conversation,
            with_person,
            unsent,
            dead_letters: letters.map(|letter| letter.ticket).collect(),
            undelivered: undelivered.map(|kept| kept.id).collect(),
            chat: key,
        })
    }
}
