//! Who writes, under whatever name WhatsApp gives them.
//!
//! Problem: who takes a username may hide the number, and from one message to the next is known by an id alone;
//! and ids change, too. Each name would be another chat, with the question still open in the old one.
//! Idea: one row for each id, with the name under which the chat goes on. The number counts where there is one, so
//! chats keep the keys they always had. A replica remembers what it has read.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::Meta;
use crate::provider::batch::{Batch, tell_moved};
use crate::provider::link::Link;
use crate::provider::{DeliverError, RowOwner, StoredRows};
use crate::types::ChatKey;

/// What the name of a WhatsApp group begins with, where users are named.
pub(crate) const GROUP: &str = "group:";

/// How long an id is known after its chat had a new name last.
const REMEMBERED: Duration = Duration::from_secs(3 * 365 * 24 * 3_600);
/// Ids that a replica remembers.
const KNOWN_MAX: usize = 50_000;
/// How long it remembers them. Another replica may move or forget a chat meanwhile.
const CACHED_FOR: Duration = Duration::from_secs(60);

const USER: &str = "user:";
pub(super) const ROWS: &[StoredRows] =
    &[StoredRows { prefix: USER, owner: RowOwner::Alias(aliases_of) }];

fn aliases_of(chat: &ChatKey) -> Option<(String, String)> {
    let (account, name) = match &chat.participant {
        None => chat.chat.split_once('/')?,
        // The user's other ids belong to the private chat.
        Some(_) => return None,
    };
    Some((format!("{account}/"), name.to_owned()))
}

/// Who wrote to an account, as one message has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) account: String,
    /// The id that WhatsApp gives.
    pub(crate) user: String,
    /// The number, where it shows one; or the id before this one, where it changed.
    pub(crate) other: Other,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Other {
    Nothing,
    Number(String),
    Before(String),
}

/// What a replica has read: (account, id) → the name of the chat.
#[derive(Clone, Debug, Default)]
pub(crate) struct ChatNames(Arc<Mutex<HashMap<(String, String), CachedName>>>);

/// A name, and when it was last read from the store or changed.
type CachedName = (String, Instant);

impl ChatNames {
    fn get(&self, account: &str, user: &str) -> Option<String> {
        let known = self.0.lock().get(&(account.to_owned(), user.to_owned())).cloned();
        known.filter(|(_, since)| since.elapsed() < CACHED_FOR).map(|(name, _)| name)
    }

    /// What was learnt last may not be kept.
    pub(crate) fn forget(&self) {
        self.0.lock().clear();
    }

    fn put(&self, account: &str, user: &str, name: &str) {
        if self.get(account, user).is_some_and(|known| known == name) {
            return;
        }
        let mut known = self.0.lock();
        if known.len() >= KNOWN_MAX {
            known.clear();
        }
        known.insert((account.to_owned(), user.to_owned()), (name.to_owned(), Instant::now()));
    }
}

fn row(account: &str, user: &str) -> String {
    format!("{USER}{account}/{user}")
}

impl Meta {
    /// Gives each message the chat that its writer has, and moves chats whose name is a better one now.
    pub(crate) async fn identify(
        &self,
        batch: &mut Batch,
        seen: Vec<Identity>,
        link: &Link,
    ) -> Result<(), DeliverError> {
        let mut rows = Vec::new();
        for Identity { account, user, other } in seen {
            let known = self.name_of(&account, &user, link).await?;
            let name = match other {
                Other::Number(number) => {
                    if let Some(known) = known.as_ref().filter(|known| **known != number) {
                        let (from, to) = (self.chat(&account, known), self.chat(&account, &number));
                        if !batch.moved.iter().any(|moved| moved.0 == from) {
                            batch.moved.push((from, to));
                        }
                    }
                    number
                }
                Other::Before(before) => {
                    let name = self.name_of(&account, &before, link).await?;
                    match name.filter(|name| *name != before) {
                        // The chat has the number's name, which stays.
                        Some(number) => {
                            let from = self.chat(&account, &before);
                            batch.moved.retain(|moved| moved.0 != from);
                            number
                        }
                        None => user.clone(),
                    }
                }
                Other::Nothing => known.clone().unwrap_or_else(|| user.clone()),
            };
            if name != user {
                self.rename(batch, &account, &user, &name);
            }
            if known.as_ref() != Some(&name) {
                rows.push((row(&account, &user), name.clone().into_bytes()));
            }
            self.known.put(&account, &user, &name);
        }
        if rows.is_empty() {
            return Ok(());
        }
        // First: a request that comes again finds the names that are kept, and moves nothing more.
        let moved = batch.move_chats(link).await?;
        link.keep(&self.id, rows, REMEMBERED).await?;
        tell_moved(&self.id, link, moved);
        Ok(())
    }

    async fn name_of(
        &self,
        account: &str,
        user: &str,
        link: &Link,
    ) -> Result<Option<String>, DeliverError> {
        if let Some(name) = self.known.get(account, user) {
            return Ok(Some(name));
        }
        let found = link.kept(&self.id, &row(account, user)).await?;
        Ok(found.and_then(|name| String::from_utf8(name).ok()))
    }

    /// What came under an id goes to the chat that has the other name; in groups, to the participant's.
    fn rename(&self, batch: &mut Batch, account: &str, user: &str, name: &str) {
        let (from, to) = (self.chat(account, user), self.chat(account, name));
        let groups = format!("{account}/{GROUP}");
        let renamed = |chat: &mut ChatKey| {
            if *chat == from {
                *chat = to.clone();
            } else if chat.chat.starts_with(&groups) && chat.participant.as_deref() == Some(user) {
                chat.participant = Some(name.to_owned());
            }
        };
        batch.messages.iter_mut().for_each(|message| renamed(&mut message.chat));
        batch.receipts.iter_mut().for_each(|receipt| renamed(&mut receipt.chat));
    }
}
