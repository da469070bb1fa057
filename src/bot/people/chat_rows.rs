//! Finds one chat's rows of each kind in the [list](crate::store::row_kinds).

use serde::Deserialize;

use super::recipients;
use crate::provider::{Provider, RowOwner, StoredRows};
use crate::store::row_cursor::RowCursor;
use crate::store::row_kinds::{Owner, PROVIDER_ROWS, RowKind};
use crate::store::{Consistency, Feature, Row, RowKey, Store, StoreError};
use crate::types::ChatKey;

/// A chat, and where its data is.
#[derive(Clone, Copy)]
pub(crate) struct ChatData<'a> {
    pub(crate) store: &'a dyn Store,
    pub(crate) provider: Option<&'a dyn Provider>,
    pub(crate) chat: &'a ChatKey,
}

/// Which rows count as a group chat's.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    /// Those of this very key.
    Key,
    /// Also those of its participants.
    Participants,
}

/// A chat's rows of one kind.
pub(super) struct Found<'a> {
    store: &'a dyn Store,
    candidates: RowCursor,
    is_ours: Box<dyn Fn(&Row) -> bool + Send + Sync + 'a>,
}

impl Found<'_> {
    pub(super) async fn next(&mut self) -> Result<Option<(RowKey, Row)>, StoreError> {
        while let Some((row, found)) = self.candidates.next(self.store).await? {
            if (self.is_ours)(&found) {
                return Ok(Some((row, found)));
            }
        }
        Ok(None)
    }
}

/// Returns the `chat` field of a JSON value.
pub(super) fn chat_in(row: &Row) -> Option<ChatKey> {
    #[derive(Deserialize)]
    struct Addressed {
        chat: ChatKey,
    }
    // Serde would also read a struct from an array.
    let object = row.value.starts_with(b"{").then_some(&row.value)?;
    serde_json::from_slice::<Addressed>(object).ok().map(|found| found.chat)
}

/// Returns whether `other` is `chat`, or a participant of it.
pub(crate) fn includes(chat: &ChatKey, other: &ChatKey) -> bool {
    let is_in_room = other.channel == chat.channel && other.chat == chat.chat;
    is_in_room && (chat.participant.is_none() || other.participant == chat.participant)
}

/// Returns the row that a provider calls `prefix` + `name`.
pub(super) fn provider_row(chat: &ChatKey, rows: &StoredRows, name: &str) -> RowKey {
    PROVIDER_ROWS.row(format_args!("{}:{}{name}", chat.channel, rows.prefix))
}

impl<'a> ChatData<'a> {
    /// Returns the rows of a kind. The rows of a provider are found by [`Self::provider_rows`] instead.
    pub(super) fn rows(self, kind: RowKind, reach: Reach) -> Found<'a> {
        let Self { store, chat, .. } = self;
        let (none, own) = (RowCursor::default(), kind.of(chat));
        let with_participants = |rows: RowCursor| {
            let is_wanted = reach == Reach::Participants && chat.participant.is_none();
            if is_wanted { rows.below(&own, "/") } else { rows }
        };
        let candidates = match kind.owner() {
            Owner::User | Owner::Table(_) => none.row(own.clone()),
            Owner::Chat => with_participants(none.row(own.clone())),
            Owner::ChatItems => with_participants(none.below(&own, ":")),
            Owner::ChatDigest => none.row(own.clone()).below(&own, "/"),
            Owner::Field | Owner::Reminder | Owner::Recipients => none.below(&kind.row(""), ""),
            Owner::Bot | Owner::Provider | Owner::Outbox | Owner::List | Owner::DeadLetters => none,
        };
        let matches = move |other: &ChatKey| match reach {
            Reach::Key => other == chat,
            Reach::Participants => includes(chat, other),
        };
        let is_ours = move |row: &Row| match kind.owner() {
            Owner::Field | Owner::Reminder => chat_in(row).as_ref().is_some_and(matches),
            Owner::Recipients => recipients::read(row).iter().any(matches),
            _ => true,
        };
        Found { store, candidates, is_ours: Box::new(is_ours) }
    }

    /// Returns the key of the chat's [`Owner::List`] of this kind, unless that list is empty.
    pub(super) async fn list_key(self, kind: RowKind) -> Result<Option<ChatKey>, StoreError> {
        if !self.store.supports(Feature::Version11) {
            return Ok(None);
        }
        let list = kind.list_of(self.chat);
        // An outbox is read locally, so this node must be up to date.
        self.store.read(&kind.of(self.chat), Consistency::Linearizable).await?;
        Ok(self.store.outbox(&list.room(), 0, 1).await?.pop().map(|_| list))
    }

    pub(super) fn declared_by_provider(self) -> &'static [StoredRows] {
        self.provider.map(|provider| provider.stored_rows()).unwrap_or_default()
    }

    pub(super) fn provider_rows(self, rows: &StoredRows) -> Found<'a> {
        let (mut candidates, mut value) = (RowCursor::default(), None);
        match rows.owner {
            RowOwner::Account => {}
            RowOwner::Chat(name) => {
                if let Some(name) = name(self.chat) {
                    candidates = candidates.row(provider_row(self.chat, rows, &name));
                }
            }
            RowOwner::Alias(alias) => {
                if let Some((scope, chat)) = alias(self.chat) {
                    candidates = candidates.below(&provider_row(self.chat, rows, &scope), "");
                    value = Some(chat.into_bytes());
                }
            }
        }
        let is_ours = move |row: &Row| value.as_ref().is_none_or(|value| *value == row.value);
        Found { store: self.store, candidates, is_ours: Box::new(is_ours) }
    }
}
