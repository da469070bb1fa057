//! A custom store that supports durability, because it forwards every required method to a built-in store.

use std::time::Duration;

use botmesh::clock::BootInstant;
use botmesh::store::{
    Authority, Claim, CommitError, Consistency, DeadLetter, Feature, FencedLock, GroupStore,
    JournalRecord, Op, OutboxEntry, RekeyError, Row, RowKey, Store, StoreError, Table, Taken, Task,
};
use botmesh::types::{ChatKey, Incarnation, Prefix, Revision, TicketId};

pub(crate) struct Custom(pub(crate) GroupStore);

macro_rules! forward {
    ($($name:ident($($argument:ident: $kind:ty),*) -> $output:ty;)*) => {
        #[async_trait::async_trait]
        impl Store for Custom {
            fn prefix(&self) -> &Prefix {
                self.0.prefix()
            }
            fn is_shared(&self) -> bool {
                true
            }
            fn supports(&self, feature: Feature) -> bool {
                self.0.supports(feature)
            }
            fn now_ms(&self) -> u64 {
                self.0.now_ms()
            }
            fn deadline(&self) -> BootInstant {
                self.0.deadline()
            }
            $(async fn $name(&self, $($argument: $kind),*) -> $output {
                self.0.$name($($argument),*).await
            })*
        }
    };
}

forward! {
    read(key: &RowKey, how: Consistency<'_>) -> Result<Option<Row>, StoreError>;
    scan(table: Table, after: Option<&str>, limit: usize) -> Result<Vec<(RowKey, Row)>, StoreError>;
    commit(by: Authority<'_>, ops: Vec<Op>) -> Result<Vec<Revision>, CommitError>;
    acquire_lock_fenced(key: &str, ttl_ms: u64) -> Result<Option<FencedLock>, CommitError>;
    renew_lock(key: &str, token: Incarnation, ttl_ms: u64) -> Result<bool, CommitError>;
    release_lock(key: &str, token: Incarnation) -> Result<bool, CommitError>;
    journal(ticket: TicketId) -> Result<Option<JournalRecord>, StoreError>;
    outbox(chat: &str, after: u64, limit: usize) -> Result<Vec<OutboxEntry>, StoreError>;
    outbox_owner(chat: &str) -> Result<Option<Incarnation>, StoreError>;
    outbox_beyond(chat: &str, after: u64) -> Result<(), StoreError>;
    mark_sent(chat: &str, up_to: u64, sender: Incarnation, within: Duration) -> Result<bool, CommitError>;
    rekey(from: &ChatKey, to: &ChatKey, taken: Taken) -> Result<(), RekeyError>;
    dead_letters() -> Result<Vec<DeadLetter>, StoreError>;
    settle_dead_letter(ticket: TicketId, retry: bool) -> Result<bool, CommitError>;
    ensure_task(id: &str, due_ms: u64, body: Vec<u8>) -> Result<bool, CommitError>;
    task(id: &str) -> Result<Option<Task>, StoreError>;
    task_changed(id: &str, seen: Option<&Task>) -> Result<(), StoreError>;
    claim_task(id: &str, due_ms: u64, session: Incarnation) -> Result<Option<Claim>, CommitError>;
    finish_task(id: &str, due_ms: u64, session: Incarnation, next_ms: Option<u64>) -> Result<bool, CommitError>;
    return_task(id: &str, due_ms: u64, session: Incarnation) -> Result<bool, CommitError>;
}
