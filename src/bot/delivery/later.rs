//! Messages whose chat has as many waiting as one may have.
//!
//! Problem: a transport that is polled acknowledges all before a point at once. One chat without room would
//! keep every chat from being heard, or its messages would be lost.
//! Idea: they are kept in rows, in their order, and are admitted as the chat gets room. As long as some of a chat
//! are here, its next ones go behind them.
//!
//! Only the replica that leads the transport adds these rows, but any replica may move or forget a chat's. What is
//! admitted twice, because a row outlived its message, is known by its id.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, OnceCell};

use super::admission::{unavailable, waiting};
use super::record;
use crate::bot::error::RuntimeError;
use crate::bot::people::rekey::moved_key;
use crate::bot::services::{Phase, Services};
use crate::coordinator::{Admission, Admit, Lead};
use crate::machine::reply::Limit;
use crate::provider::DeliverError;
use crate::store::row_kinds::DEFERRED;
use crate::store::{Authority, CommitError, Expect, Op, RekeyError, RowKey, Table};
use crate::types::{ChatKey, Message};

/// Messages of one transport that are kept; beyond that it waits, and the service keeps them.
const KEPT_MAX: usize = 100_000;
/// Rows read at once.
const PAGE: usize = 256;
/// Between two looks whether there is room.
const LOOK: Duration = Duration::from_millis(500);

/// What is kept of one transport, as its leader knows.
pub(crate) struct Later {
    provider: String,
    /// Read when the first message comes.
    known: OnceCell<Mutex<Known>>,
    added: Notify,
    /// Held from reading a page until it is admitted.
    admitting: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Known {
    /// The chat of each row.
    rows: BTreeMap<u64, ChatKey>,
    /// How many, by chat.
    chats: BTreeMap<String, u64>,
    /// The number of the last one.
    last: u64,
}

impl Known {
    fn insert(&mut self, number: u64, chat: ChatKey) {
        self.remove(number);
        *self.chats.entry(chat.to_string()).or_default() += 1;
        self.rows.insert(number, chat);
        self.last = self.last.max(number);
    }

    fn remove(&mut self, number: u64) {
        let Some(chat) = self.rows.remove(&number).map(|chat| chat.to_string()) else { return };
        if let Some(left) = self.chats.get_mut(&chat) {
            *left -= 1;
            if *left == 0 {
                self.chats.remove(&chat);
            }
        }
    }

    /// Replaces what is known of the numbers in `after + 1..=last` with the rows that were read.
    fn refresh(&mut self, (after, last): (u64, u64), page: &[(u64, Message)]) {
        let numbers = self.rows.range(after + 1..).map(|(number, _)| *number);
        for number in numbers.take_while(|number| *number <= last).collect::<Vec<_>>() {
            self.remove(number);
        }
        for (number, message) in page {
            self.insert(*number, message.chat.clone());
        }
    }
}

impl Later {
    pub(crate) fn new(provider: &str) -> Self {
        let (provider, admitting) = (provider.to_owned(), tokio::sync::Mutex::new(()));
        Self { provider, known: OnceCell::new(), added: Notify::new(), admitting }
    }

    async fn known(&self, services: &Services) -> Result<&Mutex<Known>, DeliverError> {
        let reading = || async {
            let mut known = Known::default();
            loop {
                let page = self.next(services, known.last).await?;
                if page.is_empty() {
                    return Ok(Mutex::new(known));
                }
                page.into_iter().for_each(|(number, message)| known.insert(number, message.chat));
            }
        };
        self.known.get_or_try_init(reading).await
    }

    fn row(&self, number: u64) -> RowKey {
        DEFERRED.row(format_args!("{}:{number:020}", self.provider))
    }

    /// Admits nothing while `moving` changes a chat's key, so that no message is left under the old one.
    pub(crate) async fn during_rekey(
        &self,
        (from, to): (&ChatKey, &ChatKey),
        moving: impl Future<Output = Result<(), RekeyError>>,
    ) -> Result<(), RekeyError> {
        let _admitting = self.admitting.lock().await;
        moving.await?;
        if let Some(known) = self.known.get() {
            let mut known = known.lock();
            let rows = known.rows.iter();
            let moved =
                rows.filter_map(|(number, chat)| Some((*number, moved_key(chat, from, to)?)));
            for (number, chat) in moved.collect::<Vec<_>>() {
                known.insert(number, chat);
            }
        }
        Ok(())
    }

    /// The next messages that are kept, in their order.
    async fn next(
        &self,
        services: &Services,
        after: u64,
    ) -> Result<Vec<(u64, Message)>, DeliverError> {
        let rows = DEFERRED.row(format_args!("{}:", self.provider)).key;
        let after = self.row(after).key;
        let page = services.store.scan(Table::Kv, Some(&after), PAGE).await;
        let page = page.map_err(|error| unavailable(error.to_string()))?;
        let kept = page.into_iter().map_while(|(row, found)| {
            let number = row.key.strip_prefix(&rows)?.parse().ok()?;
            Some((number, serde_json::from_slice(&found.value).ok()?))
        });
        Ok(kept.collect())
    }

    /// Whether some of these chats have messages here.
    pub(crate) async fn holds(
        &self,
        services: &Services,
        messages: &[Admit],
    ) -> Result<bool, DeliverError> {
        let known = self.known(services).await?.lock();
        Ok(messages.iter().any(|one| known.chats.contains_key(&one.chat)))
    }

    /// Keeps a message.
    pub(crate) async fn keep(
        &self,
        services: &Services,
        lead: &Lead,
        message: &Admit,
    ) -> Result<(), DeliverError> {
        let known = self.known(services).await?;
        let (number, is_first) = {
            let mut known = known.lock();
            if known.rows.len() >= KEPT_MAX {
                return Err(unavailable(format!(
                    "cannot defer this message: its chat's queue is full, and the limit of \
                     {KEPT_MAX} deferred messages has been reached"
                )));
            }
            known.last += 1;
            (known.last, !known.chats.contains_key(&message.chat))
        };
        let (row, value) = (self.row(number), message.body.clone());
        let put = Op::Put { row, value, expect: Expect::Absent, ttl_ms: None };
        match services.store.commit(Authority::Lead(lead), vec![put]).await {
            Ok(_) => {}
            Err(CommitError::Fenced { .. }) => return Err(DeliverError::Deposed),
            Err(error) => return Err(unavailable(error.to_string())),
        }
        // The key was checked before the message got here.
        if let Ok(chat) = message.chat.parse() {
            known.lock().insert(number, chat);
        }
        self.added.notify_one();
        if is_first {
            let (provider, at) = (message.channel.clone(), format!("message {:?}", message.id));
            let why =
                "the chat's queue is full, so the message is deferred until the queue has space";
            let error = RuntimeError::Item { provider, at, why: why.to_owned() };
            services.events.error(Some(message.chat.clone()), error);
        }
        Ok(())
    }

    /// Admits what is kept as there is room for it, as long as the lead is held.
    pub(crate) async fn bring(&self, services: &Arc<Services>, lead: &Lead) {
        loop {
            match self.known(services).await {
                Ok(known) if known.lock().rows.is_empty() => {
                    self.added.notified().await;
                    continue;
                }
                Ok(_) => {
                    if let Err(error) = self.bring_once(services, lead).await {
                        tracing::debug!(%error, "failed to queue deferred messages; retrying");
                    }
                }
                Err(error) => tracing::debug!(%error, "failed to read deferred messages; retrying"),
            }
            tokio::select! {
                biased;
                () = services.reached(Phase::Closing) => return std::future::pending().await,
                () = services.clock.sleep_until(services.clock.now() + LOOK) => {}
            }
        }
    }

    async fn bring_once(&self, services: &Services, lead: &Lead) -> Result<(), DeliverError> {
        let known = self.known(services).await?;
        let (mut after, mut full) = (0, BTreeSet::new());
        loop {
            let _admitting = self.admitting.lock().await;
            let newest = known.lock().rows.keys().next_back().copied().unwrap_or_default();
            let page = self.next(services, after).await?;
            let last = page.last().map_or(newest, |(last, _)| *last);
            known.lock().refresh((after, last), &page);
            if page.is_empty() {
                return Ok(());
            }
            after = last;
            for (number, message) in page {
                if full.contains(&message.chat.to_string()) {
                    continue;
                }
                let admit = record::admit(&message)?;
                let (chat, since) = (admit.chat.clone(), services.clock.now());
                let admitted = services.coordinator.admit_under(lead, vec![admit], None).await;
                let admitted = admitted.map_err(|error| unavailable(error.to_string()))?;
                if let Some(Admission::Full(Limit::TicketsPerQueue)) = admitted.first() {
                    full.insert(chat);
                    // All that is kept may be of a few chats, and there may be much of it.
                    if known.lock().chats.keys().all(|chat| full.contains(chat)) {
                        return Ok(());
                    }
                    continue;
                }
                services.intake.waits(admitted.iter().filter_map(waiting), since);
                let delete = Op::Delete { row: self.row(number), expect: Expect::Any };
                let deleted = services.store.commit(Authority::Lead(lead), vec![delete]).await;
                deleted.map_err(|error| unavailable(error.to_string()))?;
                known.lock().remove(number);
            }
        }
    }
}
