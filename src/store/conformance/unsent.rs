//! Conformance checks for unsent replies.

use std::time::Duration;

use super::{Rig, chat, outgoing, turn};
use crate::store::{Authority, Feature, Op};
use crate::types::Incarnation;

/// Checks that [`Store::unsent_replies`](crate::store::Store::unsent_replies) returns replies only
/// to the outbox's owner, and reports none as in doubt if the owner never changed.
pub async fn g3_unsent_replies_are_told_to_their_sender(rig: &Rig) {
    let Some(coordinator) = rig.coordinator.as_deref() else { return };
    if !rig.supports(Feature::Durability) {
        return;
    }
    let (store, key) = (rig.store(), chat("unsent"));
    let (turn, name) = (turn(coordinator, &key).await, key.to_string());
    let send = |(id, deliver)| Op::Send { chat: name.clone(), send: outgoing(id, deliver) };
    let replies = [("a", true), ("listed", false), ("b", true), ("c", true)];
    store.commit(Authority::Turn(&turn), replies.map(send).into()).await.unwrap();
    let ids = async |sender, after, limit| {
        let unsent = store.unsent_replies(&name, sender, after, limit).await.unwrap()?;
        assert!(
            unsent.in_doubt.is_empty(),
            "replies must not be in doubt if the owner never changed"
        );
        Some(unsent.entries.into_iter().map(|entry| entry.id).collect::<String>())
    };
    let me = turn.incarnation();
    let Some(first) = ids(me, 0, 2).await else { return };
    assert_eq!(first, "ab", "replies that are only listed must not count toward the limit");
    assert_eq!(ids(me, 3, 9).await.unwrap(), "c");
    assert_eq!(ids(Incarnation(u64::MAX), 0, 9).await.unwrap(), "", "only the owner may read them");
    assert!(store.mark_sent(&name, 1, me, Duration::ZERO).await.unwrap());
    assert_eq!(ids(me, 0, 9).await.unwrap(), "bc");
}
