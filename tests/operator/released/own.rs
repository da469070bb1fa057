//! A provider, a store and a coordinator of somebody's own: each has every method that the release's trait
//! asks for, and no other. A method that such a program would lack breaks the build here.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use botmesh::clock::{BootInstant, Clock};
use botmesh::coordinator::{
    Admission, Admit, CoordinationError, Coordinator, CoordinatorEvent, JournalRecord,
    JournaledTurn, Lead, Sticky, Ticket, Turn,
};
use botmesh::provider::{
    Capabilities, Closed, Delivery, Link, Provider, ProviderError, SendError, SentId, Webhook,
};
use botmesh::store::{
    Authority, Claim, CommitError, Consistency, DeadLetter, Feature, FencedLock, MemoryStore, Op,
    OutboxEntry, RekeyError, Row, RowKey, Store, StoreError, Table, Taken, Task,
};
use botmesh::testing::MemoryCoordinator;
use botmesh::types::{ChatKey, Incarnation, Prefix, ReplicaId, Revision, TicketId};
use tokio::sync::{Mutex, broadcast, mpsc};

/// A provider that puts what it is to send into a queue.
#[derive(Clone)]
pub(super) struct Mailbox {
    sent: mpsc::UnboundedSender<String>,
    read: Arc<Mutex<mpsc::UnboundedReceiver<String>>>,
}

impl Default for Mailbox {
    fn default() -> Self {
        let (sent, read) = mpsc::unbounded_channel();
        Self { sent, read: Arc::new(Mutex::new(read)) }
    }
}

impl Mailbox {
    pub(super) async fn next(&self) -> String {
        self.read.lock().await.recv().await.unwrap()
    }
}

#[async_trait]
impl Provider for Mailbox {
    fn id(&self) -> &str {
        "mailbox"
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities { exclusive_session: false, listed: 0, sends: true }
    }

    async fn run(&self, link: Link) -> Result<Closed, ProviderError> {
        link.closing().await;
        Ok(Closed::Asked)
    }

    async fn send(&self, delivery: &Delivery) -> Result<SentId, SendError> {
        let lost = |_| SendError::Transport { why: "nobody reads".to_owned() };
        self.sent.send(delivery.text.clone()).map_err(lost)?;
        Ok(SentId(delivery.id.clone()))
    }

    fn webhook(&self) -> Option<Arc<dyn Webhook>> {
        None
    }
}

/// A store in front of another.
pub(super) struct OwnStore(pub(super) MemoryStore);

#[async_trait]
impl Store for OwnStore {
    fn prefix(&self) -> &Prefix {
        self.0.prefix()
    }

    fn is_shared(&self) -> bool {
        self.0.is_shared()
    }

    fn supports(&self, feature: Feature) -> bool {
        self.0.supports(feature)
    }

    async fn read(&self, key: &RowKey, how: Consistency<'_>) -> Result<Option<Row>, StoreError> {
        self.0.read(key, how).await
    }

    async fn scan(
        &self,
        table: Table,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<(RowKey, Row)>, StoreError> {
        self.0.scan(table, after, limit).await
    }

    async fn commit(&self, by: Authority<'_>, ops: Vec<Op>) -> Result<Vec<Revision>, CommitError> {
        self.0.commit(by, ops).await
    }

    async fn acquire_lock_fenced(
        &self,
        key: &str,
        ttl_ms: u64,
    ) -> Result<Option<FencedLock>, CommitError> {
        self.0.acquire_lock_fenced(key, ttl_ms).await
    }

    async fn renew_lock(
        &self,
        key: &str,
        token: Incarnation,
        ttl_ms: u64,
    ) -> Result<bool, CommitError> {
        self.0.renew_lock(key, token, ttl_ms).await
    }

    async fn release_lock(&self, key: &str, token: Incarnation) -> Result<bool, CommitError> {
        self.0.release_lock(key, token).await
    }

    async fn journal(&self, ticket: TicketId) -> Result<Option<JournalRecord>, StoreError> {
        self.0.journal(ticket).await
    }

    async fn outbox(
        &self,
        chat: &str,
        after: u64,
        limit: usize,
    ) -> Result<Vec<OutboxEntry>, StoreError> {
        self.0.outbox(chat, after, limit).await
    }

    async fn outbox_owner(&self, chat: &str) -> Result<Option<Incarnation>, StoreError> {
        self.0.outbox_owner(chat).await
    }

    async fn outbox_beyond(&self, chat: &str, after: u64) -> Result<(), StoreError> {
        self.0.outbox_beyond(chat, after).await
    }

    async fn mark_sent(
        &self,
        chat: &str,
        up_to: u64,
        sender: Incarnation,
        within: Duration,
    ) -> Result<bool, CommitError> {
        self.0.mark_sent(chat, up_to, sender, within).await
    }

    async fn rekey(&self, from: &ChatKey, to: &ChatKey, taken: Taken) -> Result<(), RekeyError> {
        self.0.rekey(from, to, taken).await
    }

    async fn dead_letters(&self) -> Result<Vec<DeadLetter>, StoreError> {
        self.0.dead_letters().await
    }

    async fn settle_dead_letter(&self, ticket: TicketId, retry: bool) -> Result<bool, CommitError> {
        self.0.settle_dead_letter(ticket, retry).await
    }

    fn now_ms(&self) -> u64 {
        self.0.now_ms()
    }

    async fn ensure_task(&self, id: &str, due_ms: u64, body: Vec<u8>) -> Result<bool, CommitError> {
        self.0.ensure_task(id, due_ms, body).await
    }

    async fn task(&self, id: &str) -> Result<Option<Task>, StoreError> {
        self.0.task(id).await
    }

    async fn task_changed(&self, id: &str, seen: Option<&Task>) -> Result<(), StoreError> {
        self.0.task_changed(id, seen).await
    }

    async fn claim_task(
        &self,
        id: &str,
        due_ms: u64,
        session: Incarnation,
    ) -> Result<Option<Claim>, CommitError> {
        self.0.claim_task(id, due_ms, session).await
    }

    async fn finish_task(
        &self,
        id: &str,
        due_ms: u64,
        session: Incarnation,
        next_ms: Option<u64>,
    ) -> Result<bool, CommitError> {
        self.0.finish_task(id, due_ms, session, next_ms).await
    }

    async fn return_task(
        &self,
        id: &str,
        due_ms: u64,
        session: Incarnation,
    ) -> Result<bool, CommitError> {
        self.0.return_task(id, due_ms, session).await
    }

    fn deadline(&self) -> BootInstant {
        self.0.deadline()
    }
}

/// A coordinator in front of another. `give_up` and `renew_by` need not be written.
pub(super) struct OwnCoordinator(pub(super) MemoryCoordinator);

#[async_trait]
impl Coordinator for OwnCoordinator {
    fn prefix(&self) -> &Prefix {
        self.0.prefix()
    }

    fn replica(&self) -> &ReplicaId {
        self.0.replica()
    }

    fn incarnation(&self) -> Option<Incarnation> {
        self.0.incarnation()
    }

    fn valid_until(&self, session: Incarnation) -> Option<BootInstant> {
        self.0.valid_until(session)
    }

    fn journals(&self) -> bool {
        self.0.journals()
    }

    async fn open(&self) -> Result<(), CoordinationError> {
        self.0.open().await
    }

    async fn close(&self) -> Result<(), CoordinationError> {
        self.0.close().await
    }

    async fn take_ticket(&self, key: &ChatKey) -> Result<Ticket, CoordinationError> {
        self.0.take_ticket(key).await
    }

    async fn wait_turn(
        &self,
        ticket: &mut Ticket,
        until: BootInstant,
    ) -> Result<Turn, CoordinationError> {
        self.0.wait_turn(ticket, until).await
    }

    async fn admit(&self, messages: Vec<Admit>) -> Result<Vec<Admission>, CoordinationError> {
        self.0.admit(messages).await
    }

    async fn admit_under(
        &self,
        lead: &Lead,
        messages: Vec<Admit>,
        cursor: Option<(RowKey, Vec<u8>)>,
    ) -> Result<Vec<Admission>, CoordinationError> {
        self.0.admit_under(lead, messages, cursor).await
    }

    async fn next_journaled(&self) -> Option<JournaledTurn> {
        self.0.next_journaled().await
    }

    async fn try_lead(&self, name: &str) -> Result<Option<Lead>, CoordinationError> {
        self.0.try_lead(name).await
    }

    async fn campaign(&self, name: &str) -> Result<Lead, CoordinationError> {
        self.0.campaign(name).await
    }

    fn keep_turns(&self, how: Option<Sticky>) {
        self.0.keep_turns(how);
    }

    fn overdue(&self, ticket: TicketId, since: BootInstant) -> Option<CoordinationError> {
        self.0.overdue(ticket, since)
    }

    fn leader(&self, name: &str) -> Option<ReplicaId> {
        self.0.leader(name)
    }

    fn events(&self) -> broadcast::Receiver<CoordinatorEvent> {
        self.0.events()
    }

    fn clock(&self) -> Arc<dyn Clock> {
        self.0.clock()
    }
}
