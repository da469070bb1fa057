//! Wakes all replicas: an entry in an outbox that is no chat's. The group tells of new entries as they are
//! applied, and one is kept.

use crate::store::{Op, Outgoing, Store, StoreError};

/// No provider can have this name: it is not sent anywhere.
const BELL: &str = "botmesh%2Fbell:all";

/// Rings, in the commit that it is part of.
pub(crate) fn ring() -> Op {
    let id = crate::env::uuid().to_string();
    let (in_reply_to, body, turn_seq) = (String::new(), b"{}".to_vec(), 0);
    let send = Outgoing { id, in_reply_to, body, turn_seq, deliver: false, keep: 1 };
    Op::Send { chat: BELL.to_owned(), send }
}

/// How often it has rung.
pub(crate) async fn rung(store: &dyn Store) -> Result<u64, StoreError> {
    let listed = store.outbox(BELL, 0, 16).await?;
    Ok(listed.last().map_or(0, |entry| entry.number))
}

/// Returns when it rings again.
pub(crate) async fn wait(store: &dyn Store, rung: u64) -> Result<(), StoreError> {
    store.outbox_beyond(BELL, rung).await
}
