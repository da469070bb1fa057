//! Moves a chat's rows to its new key, after the store has moved its own part in one commit.
//!
//! Each row moves atomically, and a repeated call moves the rest. If both keys have a row, the new key's row wins.
//! The participants of a group move with it.

use serde_json::Value;

use super::batch::{Batch, retry_conflicts, ttl_left, unread};
use super::chat_rows::{ChatData, Reach, chat_in, includes, provider_row};
use super::{recipients, reminder_rows};
use crate::provider::RowOwner;
use crate::store::row_cursor::RowCursor;
use crate::store::row_kinds::{ALL, MEMBERS, Owner, RowKind, TAGS};
use crate::store::{
    Authority, CommitError, Consistency, Expect, Op, RekeyError, Row, RowKey, Taken,
};
use crate::types::ChatKey;

/// Returns the key that `chat` has after `from` has become `to`, or `None` if it is unaffected.
pub(crate) fn moved_key(chat: &ChatKey, from: &ChatKey, to: &ChatKey) -> Option<ChatKey> {
    includes(from, chat).then(|| ChatKey {
        participant: to.participant.clone().or_else(|| chat.participant.clone()),
        ..to.clone()
    })
}

impl ChatData<'_> {
    pub(crate) async fn move_to(self, to: &ChatKey) -> Result<(), CommitError> {
        if self.chat != to {
            for kind in ALL {
                retry_conflicts(|| self.move_kind(*kind, to)).await?;
            }
        }
        Ok(())
    }

    async fn move_kind(self, kind: RowKind, to: &ChatKey) -> Result<(), CommitError> {
        let mut batch = Batch::new(self.store, Authority::Nobody);
        match kind.owner() {
            Owner::Bot | Owner::Table(_) | Owner::Outbox | Owner::DeadLetters => {}
            Owner::List => {
                if let Some(list) = self.list_key(kind).await.map_err(unread)? {
                    let moved = self.store.rekey(&list, &kind.list_of(to), Taken::KeepNew).await;
                    moved.map_err(|error| match error {
                        RekeyError::Commit(error) => error,
                        other => CommitError::Unavailable { why: other.to_string() },
                    })?;
                }
            }
            Owner::User | Owner::Chat | Owner::ChatItems => {
                self.rename_all(kind, to, &mut batch).await?;
            }
            Owner::ChatDigest => {
                self.rename_all(kind, to, &mut batch).await?;
                let mut members = RowCursor::default().below(&MEMBERS.of(self.chat), "/");
                while let Some((_, member)) = members.next(self.store).await.map_err(unread)? {
                    if let Some(chat) = &chat_in(&member)
                        && let Some(to) = moved_key(chat, self.chat, to)
                    {
                        ChatData { chat, ..self }.rename_all(kind, &to, &mut batch).await?;
                    }
                }
            }
            Owner::Field => {
                let mut rows = self.rows(kind, Reach::Participants);
                while let Some((row, found)) = rows.next().await.map_err(unread)? {
                    batch
                        .add(vec![self.rewrite(row, &found, self.readdressed(&found, to))])
                        .await?;
                }
            }
            Owner::Reminder => {
                let mut rows = self.rows(kind, Reach::Participants);
                while let Some((row, found)) = rows.next().await.map_err(unread)? {
                    let moved = chat_in(&found).and_then(|chat| moved_key(&chat, self.chat, to));
                    let Some(to) = moved else { continue };
                    let ops = reminder_rows::transfer(self.store, &row, &found, &to).await;
                    batch.add(ops.map_err(unread)?).await?;
                }
            }
            Owner::Recipients => self.move_recipients(kind, to, &mut batch).await?,
            Owner::Provider => self.move_provider_rows(to, &mut batch).await?,
        }
        batch.flush().await
    }

    /// Moves the rows whose keys start with the chat's.
    async fn rename_all(
        self,
        kind: RowKind,
        to: &ChatKey,
        batch: &mut Batch<'_>,
    ) -> Result<(), CommitError> {
        let (old, new) = (kind.of(self.chat), kind.of(to));
        if old == new {
            return Ok(());
        }
        // In the new chat, an old message id would name another message.
        let is_void = kind == TAGS
            && self.chat.chat != to.chat
            && self.provider.is_some_and(|provider| !provider.keeps_message_ids_on_rekey());
        let mut rows = self.rows(kind, Reach::Participants);
        while let Some((row, found)) = rows.next().await.map_err(unread)? {
            let target = RowKey::new(new.table, [&new.key, &row.key[old.key.len()..]].concat());
            let target = (!is_void).then(|| (target, self.readdressed(&found, to)));
            batch.add(self.rename(row, &found, target).await?).await?;
        }
        Ok(())
    }

    async fn move_recipients(
        self,
        kind: RowKind,
        to: &ChatKey,
        batch: &mut Batch<'_>,
    ) -> Result<(), CommitError> {
        // Every part is read, because one that lists only the new key can make a later entry a duplicate.
        let mut parts = RowCursor::default().below(&kind.row(""), "");
        let mut editor = recipients::Editor::default();
        let edit = |chat: &ChatKey| {
            let moved = moved_key(chat, self.chat, to);
            moved.or_else(|| includes(to, chat).then(|| chat.clone())).map(Some)
        };
        while let Some((row, found)) = parts.next(self.store).await.map_err(unread)? {
            batch.add(editor.edit((row, &found), ttl_left(self.store, &found), edit)).await?;
        }
        Ok(())
    }

    async fn move_provider_rows(
        self,
        to: &ChatKey,
        batch: &mut Batch<'_>,
    ) -> Result<(), CommitError> {
        for declared in self.declared_by_provider() {
            let mut rows = self.provider_rows(declared);
            while let Some((row, found)) = rows.next().await.map_err(unread)? {
                let ops = match declared.owner {
                    RowOwner::Account => continue,
                    RowOwner::Chat(name) => {
                        let target = name(to).map(|name| provider_row(to, declared, &name));
                        if target.as_ref() == Some(&row) {
                            continue;
                        }
                        let target = target.map(|target| (target, found.value.clone()));
                        self.rename(row, &found, target).await?
                    }
                    RowOwner::Alias(alias) => match alias(self.chat).zip(alias(to)) {
                        Some(((old, _), (new, chat))) if old == new => {
                            vec![self.rewrite(row, &found, chat.into_bytes())]
                        }
                        // The alias is valid only in the account that the chat leaves.
                        _ => self.rename(row, &found, None).await?,
                    },
                };
                batch.add(ops).await?;
            }
        }
        Ok(())
    }

    /// Returns the writes that delete a row and create `target`, unless that row exists.
    async fn rename(
        self,
        row: RowKey,
        found: &Row,
        target: Option<(RowKey, Vec<u8>)>,
    ) -> Result<Vec<Op>, CommitError> {
        let mut ops = vec![Op::Delete { row, expect: Expect::Revision(found.revision) }];
        if let Some((row, value)) = target
            && self.store.read(&row, Consistency::Local).await.map_err(unread)?.is_none()
        {
            let ttl_ms = ttl_left(self.store, found);
            ops.push(Op::Put { row, value, expect: Expect::Absent, ttl_ms });
        }
        Ok(ops)
    }

    fn rewrite(self, row: RowKey, found: &Row, value: Vec<u8>) -> Op {
        let (expect, ttl_ms) = (Expect::Revision(found.revision), ttl_left(self.store, found));
        Op::Put { row, value, expect, ttl_ms }
    }

    /// Returns a row's value with the new key in its `chat` field, if it has that field.
    fn readdressed(self, found: &Row, to: &ChatKey) -> Vec<u8> {
        let moved = chat_in(found).and_then(|chat| moved_key(&chat, self.chat, to));
        if let Some(chat) = moved
            && let Ok(Value::Object(mut value)) = serde_json::from_slice(&found.value)
        {
            value.insert("chat".to_owned(), chat.to_string().into());
            return Value::Object(value).to_string().into_bytes();
        }
        found.value.clone()
    }
}
