//! Messages whose chat has as many waiting as one may have.
//!
//! Problem: a transport that is polled acknowledges all before a point at once. One chat without room would
//! keep every chat from being heard, or its messages would be lost.
//! Idea: they are kept in rows, in their order, and are admitted as the chat gets room. As long as some of a chat
//! are here, its next ones go behind them.
//!
//! Only the replica that leads the transport writes these rows. What is admitted twice, because a row outlived its
//! message, is known by its id.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, OnceCell};

use super::admission::{unavailable, waiting};
use super::record;
use crate::bot::error::RuntimeError;
use crate::bot::runtime::services::{Phase, Services};
use crate::coordinator::{Admission, Admit, Lead};
use crate::machine::reply::Limit;
use crate::provider::DeliverError;
use crate::store::{Authority, CommitError, Expect, Op, RowKey, Table};
use crate::types::Message;

/// Messages of one transport that are kept; beyond that it waits, and the service keeps them.
const KEPT_MAX: u64 = 100_000;
/// Rows read at once.
const PAGE: usize = 256;
/// Between two looks whether there is room.
const LOOK: Duration = Duration::from_millis(500);

/// What is kept of one transport, as its leader knows.
pub(crate) struct Later {
    /// What the rows' keys begin with.
    rows: String,
    /// Read when the first message comes.
    known: OnceCell<Mutex<Known>>,
    added: Notify,
}

#[derive(Default)]
struct Known {
    /// How many, by chat.
    chats: BTreeMap<String, u64>,
    all: u64,
    /// The number of the last one.
    last: u64,
}

impl Later {
    pub(crate) fn new(provider: &str) -> Self {
        let rows = format!("botmesh.later:{provider}:");
        Self { rows, known: OnceCell::new(), added: Notify::new() }
    }

    async fn known(&self, services: &Services) -> Result<&Mutex<Known>, DeliverError> {
        let reading = || async {
            let (mut known, mut after) = (Known::default(), self.rows.clone());
            loop {
                let page = self.next(services, &after).await?;
                for (number, message) in &page {
                    (known.last, known.all) = (*number, known.all + 1);
                    *known.chats.entry(message.chat.to_string()).or_default() += 1;
                    after = self.row(*number).key;
                }
                if page.is_empty() {
                    return Ok(Mutex::new(known));
                }
            }
        };
        self.known.get_or_try_init(reading).await
    }

    fn row(&self, number: u64) -> RowKey {
        RowKey::new(Table::Kv, format!("{}{number:020}", self.rows))
    }

    /// The next messages that are kept, in their order.
    async fn next(
        &self,
        services: &Services,
        after: &str,
    ) -> Result<Vec<(u64, Message)>, DeliverError> {
        let page = services.store.scan(Table::Kv, Some(after), PAGE).await;
        let page = page.map_err(|error| unavailable(error.to_string()))?;
        let kept = page.into_iter().map_while(|(row, found)| {
            let number = row.key.strip_prefix(&self.rows)?.parse().ok()?;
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
        Ok(known.all > 0 && messages.iter().any(|one| known.chats.contains_key(&one.chat)))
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
            if known.all >= KEPT_MAX {
                return Err(unavailable(format!(
                    "{KEPT_MAX} messages are already deferred because their chat queues are \
                         full"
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
        {
            let mut known = known.lock();
            known.all += 1;
            *known.chats.entry(message.chat.clone()).or_default() += 1;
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
                Ok(known) if known.lock().all == 0 => {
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
        let (mut after, mut full) = (self.rows.clone(), BTreeSet::new());
        loop {
            let page = self.next(services, &after).await?;
            let Some((last, _)) = page.last() else { return Ok(()) };
            after = self.row(*last).key;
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
                    if self.known(services).await?.lock().chats.keys().all(|c| full.contains(c)) {
                        return Ok(());
                    }
                    continue;
                }
                services.intake.waits(admitted.iter().filter_map(waiting), since);
                let delete = Op::Delete { row: self.row(number), expect: Expect::Any };
                let deleted = services.store.commit(Authority::Lead(lead), vec![delete]).await;
                deleted.map_err(|error| unavailable(error.to_string()))?;
                let mut known = self.known(services).await?.lock();
                // A row whose write was not answered is not counted.
                known.all = known.all.saturating_sub(1);
                if let Some(left) = known.chats.get_mut(&chat) {
                    *left -= 1;
                    if *left == 0 {
                        known.chats.remove(&chat);
                    }
                }
            }
        }
    }
}
