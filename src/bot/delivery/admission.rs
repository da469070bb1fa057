//! How messages come in.
//!
//! With durability: messages gather while one admission is under way and go as the next;
//! `deliver` answers after the commit. One admission at a time keeps each chat's order of arrival.
//! Without: each message takes its ticket in order of arrival, then waits for its turn in memory.

use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use super::failures;
use super::later::Later;
use super::record::{OWN_KINDS, admit};
use super::spans::Enqueuing;
use crate::bot::error::RuntimeError;
use crate::bot::events::Event;
use crate::bot::services::intake::{Begun, PendingDelivery, WAITING_MAX};
use crate::bot::services::{Phase, Services};
use crate::clock::BootInstant;
use crate::coordinator::error::CoordinationError;
use crate::coordinator::{Admission, Admit, Lead};
use crate::machine::reply::Limit;
use crate::provider::limits::PublicLimits;
use crate::provider::{BadItem, DeliverError, Delivered, DeliveryFailure, Inbox, Notice};
use crate::store::row_kinds::{CURSORS, PROVIDER_ROWS};
use crate::store::{
    Authority, BlobId, CommitError, Consistency, Expect, Op, RekeyError, RowKey, Table, Taken,
};
use crate::types::{ChatKey, KIND_STOP, Message, TicketId, VALUE_BYTES_MAX};

/// Messages of one admission.
const BATCH_MESSAGES_MAX: usize = 512;
/// Bytes of one admission.
const BATCH_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX;
/// Rows of a provider's that are read at once.
const KEPT_PAGE: usize = 16_384;

pub(crate) fn unavailable(why: impl Into<String>) -> DeliverError {
    DeliverError::Unavailable { why: why.into(), retry_after: Duration::from_secs(1) }
}

/// What providers deliver to.
pub(crate) struct BotInbox {
    pub(crate) services: Arc<Services>,
    /// In whose name an elected provider delivers. Weak: the guard's end is not its provider's to
    /// put off, and once it is gone what is delivered late is refused (guarantee D6).
    pub(crate) lead: Option<Weak<Lead>>,
    /// What its chats had no room for.
    pub(crate) later: Option<Arc<Later>>,
}

#[async_trait]
impl Inbox for BotInbox {
    async fn deliver(&self, mut messages: Vec<Message>) -> Result<Vec<Delivered>, DeliverError> {
        self.services.calendar.stamp(&mut messages);
        let ignored = self.remove_ignored(&mut messages);
        let admits = self.check(&messages)?;
        let spans = Enqueuing::begin(&self.services, &messages).await;
        let lead = self.lead()?;
        let arriving = self.services.metrics.arriving(&messages, self.services.clock.now());
        let delivered = match lead {
            _ if !self.services.mode.is_journaled() => self.deliver_in_memory(messages).await,
            Some(lead) => self.admit_under(&lead, admits, None).await,
            None => self.admit(admits).await,
        }?;
        arriving.admitted(&delivered);
        Ok(with_ignored(spans.end(delivered), &ignored))
    }

    async fn deliver_past(
        &self,
        provider: &str,
        mut messages: Vec<Message>,
        cursor: Vec<u8>,
    ) -> Result<Vec<Delivered>, DeliverError> {
        self.services.calendar.stamp(&mut messages);
        let ignored = self.remove_ignored(&mut messages);
        let admits = self.check(&messages)?;
        let spans = Enqueuing::begin(&self.services, &messages).await;
        let lead = self.lead()?;
        let row = cursor_of(provider);
        let arriving = self.services.metrics.arriving(&messages, self.services.clock.now());
        if let Some(lead) = lead.filter(|_| self.services.mode.is_journaled()) {
            let delivered = self.admit_under(&lead, admits, Some((row, cursor))).await?;
            arriving.admitted(&delivered);
            return Ok(with_ignored(spans.end(delivered), &ignored));
        }
        let delivered = match self.services.mode.is_journaled() {
            true => self.admit(admits).await?,
            false => self.deliver_in_memory(messages).await?,
        };
        arriving.admitted(&delivered);
        // What was taken is known by its id, where this fails and it comes again.
        let put = Op::Put { row, value: cursor, expect: Expect::Any, ttl_ms: None };
        let written = self.services.store.commit(Authority::Nobody, vec![put]).await;
        written.map_err(|error| unavailable(error.to_string()))?;
        Ok(with_ignored(spans.end(delivered), &ignored))
    }

    async fn cursor(&self, provider: &str) -> Result<Option<Vec<u8>>, DeliverError> {
        let found = self.services.store.read(&cursor_of(provider), Consistency::Linearizable).await;
        let row = found.map_err(|error| unavailable(error.to_string()))?;
        Ok(row.map(|row| row.value))
    }

    async fn keep(
        &self,
        provider: &str,
        rows: Vec<(String, Vec<u8>)>,
        remembered: Duration,
    ) -> Result<(), DeliverError> {
        rows.iter().try_for_each(|(name, _)| self.check_declared(provider, name))?;
        let ttl_ms = Some(u64::try_from(remembered.as_millis()).unwrap_or(u64::MAX));
        let put = |(name, value): (String, Vec<u8>)| Op::Put {
            row: kept_by(provider, &name),
            value,
            expect: Expect::Any,
            ttl_ms,
        };
        self.write(rows.into_iter().map(put).collect()).await
    }

    async fn change(
        &self,
        provider: &str,
        rows: Vec<(String, Option<Vec<u8>>)>,
    ) -> Result<(), DeliverError> {
        rows.iter().try_for_each(|(name, _)| self.check_declared(provider, name))?;
        let change = |(name, value): (String, Option<Vec<u8>>)| {
            let (row, expect) = (kept_by(provider, &name), Expect::Any);
            match value {
                Some(value) => Op::Put { row, value, expect, ttl_ms: None },
                None => Op::Delete { row, expect },
            }
        };
        self.write(rows.into_iter().map(change).collect()).await
    }

    async fn all_kept(&self, provider: &str) -> Result<Vec<(String, Vec<u8>)>, DeliverError> {
        self.lead()?;
        let first = kept_by(provider, "").key;
        let (mut found, mut after) = (Vec::new(), first.clone());
        loop {
            let page = self.services.store.scan(Table::Kv, Some(&after), KEPT_PAGE).await;
            let page = page.map_err(|error| unavailable(error.to_string()))?;
            let last = page.len() < KEPT_PAGE;
            for (row, content) in page {
                match row.key.strip_prefix(&first) {
                    Some(name) => found.push((name.to_owned(), content.value)),
                    None => return Ok(found),
                }
                after = row.key;
            }
            if last {
                return Ok(found);
            }
        }
    }

    async fn kept(&self, provider: &str, name: &str) -> Result<Option<Vec<u8>>, DeliverError> {
        let row = kept_by(provider, name);
        let found = self.services.store.read(&row, Consistency::Linearizable).await;
        Ok(found.map_err(|error| unavailable(error.to_string()))?.map(|row| row.value))
    }

    async fn keep_file(&self, bytes: Bytes) -> Result<Option<BlobId>, DeliverError> {
        match self.services.store.keep_file(bytes).await {
            Ok(id) => Ok(Some(id)),
            Err(CommitError::Unsupported { .. }) => Ok(None),
            Err(error) => Err(unavailable(error.to_string())),
        }
    }

    async fn file(&self, id: BlobId) -> Result<Option<Bytes>, DeliverError> {
        let found = self.services.store.file(id).await;
        found.map_err(|error| unavailable(error.to_string()))
    }

    async fn rekey(&self, from: &ChatKey, to: &ChatKey, taken: Taken) -> Result<(), RekeyError> {
        let moving = self.services.rekey(from, to, taken);
        match &self.later {
            Some(later) => later.during_rekey((from, to), moving).await,
            None => moving.await,
        }
    }

    async fn report_failure(&self, failure: DeliveryFailure) -> Result<(), DeliverError> {
        self.check(&[])?;
        failures::report(&self.services, failure).await
    }

    fn notice(&self, provider: &str, notice: Notice) {
        let events = &self.services.events;
        let provider = provider.to_owned();
        match notice {
            Notice::Bad(BadItem { at, why }) => {
                events.error(None, RuntimeError::Item { provider, at, why });
            }
            Notice::Unknown { kind } => {
                tracing::debug!(%provider, %kind, "ignoring a provider event of an unsupported kind");
                events.counts.unknown(provider);
            }
            Notice::Receipt(receipt) => {
                failures::report_receipt(&self.services, &receipt);
                events.emit(Event::Receipt { receipt });
            }
            Notice::Moved { from, to } => events.emit(Event::ChatMoved { from, to }),
        }
    }

    fn limits(&self) -> Option<&PublicLimits> {
        self.services.intake.limits.get()
    }

    fn connected(&self, provider: &str, connected: bool) {
        // One that is no longer the leader's says nothing of the leader's connection.
        if self.lead().is_ok() {
            self.services.connected(provider, connected);
            if !connected {
                self.services.health.suspect(provider);
            }
        }
    }
}

/// Where an exclusive transport's cursor is kept.
fn cursor_of(provider: &str) -> RowKey {
    CURSORS.row(provider)
}

/// Where what a provider remembers is kept.
fn kept_by(provider: &str, name: &str) -> RowKey {
    PROVIDER_ROWS.row(format_args!("{provider}:{name}"))
}

/// Adds the results for the messages that were removed at these positions.
fn with_ignored(mut delivered: Vec<Delivered>, positions: &[usize]) -> Vec<Delivered> {
    positions.iter().for_each(|at| delivered.insert(*at, Delivered { duplicate: false }));
    delivered
}

impl BotInbox {
    /// Removes the messages that are over their chat's limit, and the stops that an older bot would take for a user's
    /// message. Returns their positions.
    fn remove_ignored(&self, messages: &mut Vec<Message>) -> Vec<usize> {
        let (mut positions, mut at) = (Vec::new(), 0);
        messages.retain(|message| {
            let is_unusable = message.kind == KIND_STOP
                && !(self.services.mode.is_journaled() && self.services.has_version_11());
            if is_unusable {
                tracing::warn!(
                    "ignoring a stop button, which needs durability and protocol version 11"
                );
            }
            let is_ignored =
                is_unusable || self.limits().is_some_and(|limits| limits.count(message).is_err());
            positions.extend(is_ignored.then_some(at));
            at += 1;
            !is_ignored
        });
        positions
    }

    /// The messages as they are journaled, where all are acceptable and the bot takes any.
    fn check(&self, messages: &[Message]) -> Result<Vec<Admit>, DeliverError> {
        if self.services.phase() > Phase::Open {
            return Err(unavailable("this replica is shutting down; retry on another replica"));
        }
        if self.services.drain.refuses(self.services.clock.now()) {
            return Err(unavailable(
                "this replica has been drained for shutdown; retry on another replica",
            ));
        }
        for message in messages {
            if message.kind.starts_with(OWN_KINDS) && message.kind != KIND_STOP {
                let why = format!(
                    "the message kind {:?} is reserved for Botmesh; use another kind",
                    message.kind
                );
                return Err(DeliverError::Invalid { id: message.id.clone(), why });
            }
        }
        messages.iter().map(admit).collect()
    }

    /// Rejects a row that is missing from the provider's declaration, because it would not follow its chat.
    fn check_declared(&self, provider: &str, name: &str) -> Result<(), DeliverError> {
        let declared = self.services.providers.get(provider).map(|one| one.stored_rows());
        let declared = declared.unwrap_or_default();
        if declared.is_empty() || declared.iter().any(|rows| name.starts_with(rows.prefix)) {
            return Ok(());
        }
        let why = format!(
            "provider {provider} does not declare this row; add its prefix to \
             Provider::stored_rows"
        );
        Err(DeliverError::Invalid { id: name.to_owned(), why })
    }

    /// The lead it delivers in the name of, where it needs one.
    fn lead(&self) -> Result<Option<Arc<Lead>>, DeliverError> {
        let Some(lead) = &self.lead else { return Ok(None) };
        let held = lead.upgrade().filter(|lead| lead.check().is_ok());
        held.map(Some).ok_or(DeliverError::Deposed)
    }

    /// Writes what a provider keeps, in the name of its lead where it has one: what a deposed replica
    /// remembers is older than what its successor does.
    async fn write(&self, ops: Vec<Op>) -> Result<(), DeliverError> {
        let lead = self.lead()?;
        let by = lead.as_deref().map_or(Authority::Nobody, Authority::Lead);
        match self.services.store.commit(by, ops).await {
            Ok(_) => Ok(()),
            Err(CommitError::Fenced { .. }) => Err(DeliverError::Deposed),
            Err(error) => Err(unavailable(error.to_string())),
        }
    }

    async fn admit(&self, messages: Vec<Admit>) -> Result<Vec<Delivered>, DeliverError> {
        let (answer, answered) = oneshot::channel();
        let intake = &self.services.intake.sender;
        intake.try_send(PendingDelivery { messages, answer }).map_err(|_| {
            unavailable(format!(
                "the incoming message queue is full ({WAITING_MAX} deliveries); retry later"
            ))
        })?;
        // The task drops an answer only where it ends: nothing of it was admitted then.
        answered.await.unwrap_or_else(|_| Err(unavailable("this replica is shutting down")))
    }

    /// An admission of its own: what comes through one connection has nothing to gather with.
    async fn admit_under(
        &self,
        lead: &Lead,
        messages: Vec<Admit>,
        cursor: Option<(RowKey, Vec<u8>)>,
    ) -> Result<Vec<Delivered>, DeliverError> {
        let since = self.services.clock.now();
        let later = self.later.as_ref().filter(|_| !messages.is_empty());
        let Some((later, past)) = later.zip(cursor.clone()) else {
            let admitted = self.services.coordinator.admit_under(lead, messages, cursor).await;
            return self.admitted(admitted, since);
        };
        if !later.holds(&self.services, &messages).await? {
            let asked = self.services.coordinator.admit_under(lead, messages.clone(), cursor);
            match asked.await {
                // The rest could not be acknowledged before what one chat has no room for.
                Err(CoordinationError::Overloaded { .. }) => {}
                admitted => return self.admitted(admitted, since),
            }
        }
        self.keeping_full(lead, later, messages, past).await
    }

    fn admitted(
        &self,
        admitted: Result<Vec<Admission>, CoordinationError>,
        since: BootInstant,
    ) -> Result<Vec<Delivered>, DeliverError> {
        match admitted {
            Ok(admissions) => {
                self.services.intake.waits(admissions.iter().filter_map(waiting), since);
                admissions.into_iter().map(|one| delivered(&self.services, one)).collect()
            }
            Err(CoordinationError::LeaseLost { .. }) => Err(DeliverError::Deposed),
            Err(error) => Err(unavailable(error.to_string())),
        }
    }

    /// Takes messages one by one, and keeps those whose chat has no room: who writes thousands faster than they
    /// are handled keeps nobody else from being heard, and is heard later.
    async fn keeping_full(
        &self,
        lead: &Lead,
        later: &Later,
        messages: Vec<Admit>,
        cursor: (RowKey, Vec<u8>),
    ) -> Result<Vec<Delivered>, DeliverError> {
        let mut taken = Vec::with_capacity(messages.len());
        for message in messages {
            let one = std::slice::from_ref(&message);
            if !later.holds(&self.services, one).await? {
                let since = self.services.clock.now();
                let asked = self.services.coordinator.admit_under(lead, one.to_vec(), None).await;
                if !matches!(asked.as_deref(), Ok([Admission::Full(Limit::TicketsPerQueue)])) {
                    taken.extend(self.admitted(asked, since)?);
                    continue;
                }
            }
            later.keep(&self.services, lead, &message).await?;
            taken.push(Delivered { duplicate: false });
        }
        let moved = self.services.coordinator.admit_under(lead, Vec::new(), Some(cursor)).await;
        self.admitted(moved, self.services.clock.now())?;
        Ok(taken)
    }

    async fn deliver_in_memory(
        &self,
        messages: Vec<Message>,
    ) -> Result<Vec<Delivered>, DeliverError> {
        let mut delivered = Vec::with_capacity(messages.len());
        for message in messages {
            let taking = match self.services.intake.begin(message) {
                Begun::New(taking) => taking,
                Begun::Known { same_body } => {
                    duplicate(&self.services, same_body);
                    delivered.push(Delivered { duplicate: true });
                    continue;
                }
                Begun::Taking => {
                    return Err(unavailable(
                        "another delivery of this message is in progress; retry later",
                    ));
                }
            };
            self.services.sender.gates.user_waits(taking.chat());
            // Dropped here, as with a caller who has gone, it is not taken.
            let ticket = self.services.coordinator.take_ticket(taking.chat()).await;
            let ticket = ticket.map_err(|error| unavailable(error.to_string()))?;
            let begin = self.services.begin_turn.get();
            begin.expect("the callback is set before the first delivery")(ticket, taking.taken());
            delivered.push(Delivered { duplicate: false });
        }
        Ok(delivered)
    }
}

/// Admits what gathers, until the bot closes.
pub(crate) async fn admitting(services: Arc<Services>) {
    let Some(mut waiting) = services.intake.receiver.lock().take() else { return };
    let closing = services.reached(Phase::Closing);
    tokio::pin!(closing);
    let mut left_over = None;
    loop {
        let first = match left_over.take() {
            Some(first) => first,
            None => tokio::select! {
                biased;
                first = waiting.recv() => match first { Some(first) => first, None => return },
                () = &mut closing => break,
            },
        };
        let (batch, rest) = gather(first, &mut waiting);
        left_over = rest;
        admit_batch(&services, batch).await;
    }
    // Not only dropped: what is being put in meanwhile would stay, and its caller wait for ever.
    waiting.close();
    while let Some(refused) = waiting.recv().await {
        drop(refused);
    }
}

/// What goes with `first` into one admission, and what did not fit.
fn gather(
    first: PendingDelivery,
    waiting: &mut mpsc::Receiver<PendingDelivery>,
) -> (Vec<PendingDelivery>, Option<PendingDelivery>) {
    let size = |w: &PendingDelivery| w.messages.iter().map(|m| m.body.len()).sum::<usize>();
    let (mut count, mut bytes) = (first.messages.len(), size(&first));
    let mut batch = vec![first];
    while let Ok(next) = waiting.try_recv() {
        count += next.messages.len();
        bytes += size(&next);
        if count > BATCH_MESSAGES_MAX || bytes > BATCH_BYTES_MAX {
            return (batch, Some(next));
        }
        batch.push(next);
    }
    (batch, None)
}

async fn admit_batch(services: &Services, mut batch: Vec<PendingDelivery>) {
    let counts: Vec<usize> = batch.iter().map(|waiting| waiting.messages.len()).collect();
    let messages = batch.iter_mut().flat_map(|w| std::mem::take(&mut w.messages)).collect();
    let since = services.clock.now();
    // Not repeated here when the outcome is unknown: the same id coming again would be told that it
    // is a duplicate, and that is never the answer to a first delivery (guarantee N5).
    let admissions = match services.coordinator.admit(messages).await {
        Ok(admissions) => {
            services.intake.waits(admissions.iter().filter_map(waiting), since);
            admissions
        }
        Err(error) => {
            tracing::debug!(%error, "failed to store incoming messages");
            for waiting in batch {
                // The caller may have gone.
                let _ = waiting.answer.send(Err(unavailable(error.to_string())));
            }
            return;
        }
    };
    for (waiting, mine) in batch.into_iter().zip(divided(admissions, &counts)) {
        let mine = mine.into_iter().map(|one| delivered(services, one)).collect();
        let _ = waiting.answer.send(mine);
    }
}

/// Each delivery's own answers. They are taken out whole before they are looked at: what is not read of one that
/// was refused would answer the next.
fn divided(admissions: Vec<Admission>, counts: &[usize]) -> Vec<Vec<Admission>> {
    let mut rest = admissions.into_iter();
    counts.iter().map(|count| rest.by_ref().take(*count).collect()).collect()
}

/// The ticket of a message whose turn is another's yet.
pub(crate) fn waiting(admission: &Admission) -> Option<TicketId> {
    match admission {
        Admission::Fresh { ticket, grant: None } => Some(*ticket),
        _ => None,
    }
}

/// A message is counted, and not handled, where its id was seen before.
fn duplicate(services: &Services, same_body: bool) {
    if !same_body {
        tracing::warn!("ignoring a message that reuses a known id with a different body");
    }
    services.events.counts.duplicate(same_body);
}

/// Tells of messages whose turn does not come within `turn_wait`, once each (guarantee B4). They were
/// accepted, so their tickets keep their place. Until the bot closes.
pub(crate) async fn watching(services: Arc<Services>) {
    let closing = services.reached(Phase::Closing);
    tokio::pin!(closing);
    loop {
        let first = services.intake.waiting.lock().first_key_value().map(|(t, s)| (*t, *s));
        let Some((ticket, since)) = first else {
            tokio::select! {
                biased;
                () = &mut closing => return,
                () = services.intake.added.notified() => continue,
            }
        };
        let due = since + services.turn_wait;
        if services.clock.now() < due {
            tokio::select! {
                biased;
                () = &mut closing => return,
                () = services.clock.sleep_until(due) => continue,
            }
        }
        services.intake.came(ticket);
        if let Some(error) = services.coordinator.explain_overdue(ticket, since).await {
            let key = match &error {
                CoordinationError::Unavailable { key, .. } => Some(key.clone()),
                _ => None,
            };
            services.events.error(key, error);
        }
    }
}

fn delivered(services: &Services, admission: Admission) -> Result<Delivered, DeliverError> {
    match admission {
        Admission::Fresh { .. } => Ok(Delivered { duplicate: false }),
        Admission::Duplicate { same_body } => {
            duplicate(services, same_body);
            Ok(Delivered { duplicate: true })
        }
        Admission::Full(limit) => Err(unavailable(format!(
            "cannot accept the message: the cluster has reached its {limit:?} limit; retry \
                 later"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn g1_what_a_full_chat_refuses_answers_nobody_else() {
        let full = || Admission::Full(Limit::TicketsPerQueue);
        let fresh = Admission::Fresh { ticket: TicketId(7), grant: None };
        let own = divided(vec![full(), fresh.clone(), full()], &[2, 1]);
        assert_eq!(own, [vec![full(), fresh], vec![full()]]);
    }
}
