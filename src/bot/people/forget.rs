//! Deletes a chat's data, in two stages.
//!
//! Most data is deleted in a turn of the chat, after its queued messages. Data that would put a message *behind* that
//! turn is deleted before the turn is queued. A repeated stage deletes the rest.

use super::access::Listed;
use super::batch::{Batch, retry_conflicts, ttl_left, unread};
use super::chat_rows::{ChatData, Found, Reach};
use super::{recipients, reminder_rows};
use crate::bot::calls::open_calls;
use crate::machine::calls::first_ticket;
use crate::provider::{RowOwner, room};
use crate::store::dead_letters::Letters;
use crate::store::row_kinds::{
    ACCESS, ALL, DEAD_LETTERS, DEFERRED, Owner, RECIPIENTS, REMINDERS, RowKind,
};
use crate::store::{Authority, CommitError, Consistency, Expect, Op, Outgoing};
use crate::types::ChatKey;

impl ChatData<'_> {
    /// Runs the stage before the turn.
    pub(crate) async fn stop_messages(self) -> Result<(), CommitError> {
        for kind in [DEAD_LETTERS, DEFERRED, RECIPIENTS, REMINDERS] {
            retry_conflicts(|| self.delete_kind(kind, Authority::Nobody)).await?;
        }
        Ok(())
    }

    /// Runs the stage in the turn.
    pub(crate) async fn delete(self, by: Authority<'_>) -> Result<(), CommitError> {
        // Any rows of these kinds are newer than the request.
        for kind in ALL.iter().filter(|kind| ![DEFERRED, RECIPIENTS].contains(kind)) {
            retry_conflicts(|| self.delete_kind(*kind, by.clone())).await?;
        }
        Ok(())
    }

    async fn delete_kind(self, kind: RowKind, by: Authority<'_>) -> Result<(), CommitError> {
        let (mut batch, mut rows) = (Batch::new(self.store, by), self.rows(kind, Reach::Key));
        match kind.owner() {
            Owner::Bot => {}
            // A user must not escape a block by asking to be forgotten.
            Owner::User if kind == ACCESS && self.is_blocked().await? => {}
            Owner::User
            | Owner::Table(_)
            | Owner::Chat
            | Owner::ChatItems
            | Owner::ChatDigest
            | Owner::Field => delete_all(rows, &mut batch).await?,
            Owner::Reminder => {
                while let Some((row, found)) = rows.next().await.map_err(unread)? {
                    batch.add(reminder_rows::deletion(&row, &found)).await?;
                }
            }
            Owner::Recipients => {
                let mut editor = recipients::Editor::default();
                let remove = |chat: &ChatKey| (chat == self.chat).then_some(None);
                while let Some((row, found)) = rows.next().await.map_err(unread)? {
                    let ttl_ms = ttl_left(self.store, &found);
                    batch.add(editor.edit((row, &found), ttl_ms, remove)).await?;
                }
            }
            Owner::Provider => {
                for declared in self.declared_by_provider() {
                    // Without its aliases, a block would miss the user's other ids.
                    if !matches!(declared.owner, RowOwner::Alias(_)) || !self.is_blocked().await? {
                        delete_all(self.provider_rows(declared), &mut batch).await?;
                    }
                }
            }
            // The participants of a group share its outbox.
            Owner::Outbox if self.chat.participant.is_some() => {}
            Owner::Outbox => batch.add(vec![clear_reply_list(self.chat)]).await?,
            Owner::List => {
                let list = self.list_key(kind).await.map_err(unread)?;
                batch.add(list.iter().map(clear_reply_list).collect()).await?;
            }
            Owner::DeadLetters => {
                let mut letters = Letters::new(Some(self.chat), true);
                while let Some(page) = letters.next_page(self.store).await.map_err(unread)? {
                    for letter in page {
                        self.store.settle_dead_letter(letter.ticket, false).await?;
                        let row = open_calls::row(
                            first_ticket(&letter.record.body).unwrap_or(letter.ticket).0,
                        );
                        batch.add(vec![Op::Delete { row, expect: Expect::Any }]).await?;
                    }
                }
            }
        }
        batch.flush().await
    }

    pub(crate) async fn is_blocked(self) -> Result<bool, CommitError> {
        let listed = self.store.read(&ACCESS.of(self.chat), Consistency::Linearizable).await;
        let listed = listed.map_err(unread)?.and_then(|row| Listed::read(&row.value));
        Ok(listed == Some(Listed::Blocked))
    }
}

async fn delete_all(mut rows: Found<'_>, batch: &mut Batch<'_>) -> Result<(), CommitError> {
    while let Some((row, _)) = rows.next().await.map_err(unread)? {
        batch.add(vec![Op::Delete { row, expect: Expect::Any }]).await?;
    }
    Ok(())
}

/// Returns an outbox entry that is not listed, and that unlists all earlier ones.
fn clear_reply_list(chat: &ChatKey) -> Op {
    let id = crate::env::uuid().to_string();
    let (in_reply_to, body, turn_seq) = (String::new(), b"{}".to_vec(), 0);
    let send = Outgoing { id, in_reply_to, body, turn_seq, deliver: false, keep: 0 };
    Op::Send { chat: room(chat), send }
}
