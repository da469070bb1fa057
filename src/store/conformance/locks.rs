//! Conformance checks for locks.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::{PATIENCE, Rig, fresh};
use crate::store::Feature;

/// Checks that a lock has one holder, that fencing tokens increase, and that a stale token cannot
/// renew or release the lock.
pub async fn f2_a_lock_has_one_holder_and_growing_fences(rig: &Rig) {
    if !rig.supports(Feature::Locks) {
        return;
    }
    let (store, key) = (rig.store(), fresh("lock"));
    let first =
        store.acquire_lock_fenced(&key, 60_000).await.unwrap().expect("the lock must be free");
    let held = rig.last().acquire_lock_fenced(&key, 60_000).await.unwrap();
    assert_eq!(held, None, "a held lock must not be granted again");
    assert!(store.renew_lock(&key, first.token, 60_000).await.unwrap());
    assert!(store.release_lock(&key, first.token).await.unwrap());
    let second =
        rig.last().acquire_lock_fenced(&key, 60_000).await.unwrap().expect("the lock must be free");
    assert!(second.fence > first.fence, "fencing tokens must increase: {first:?}, {second:?}");
    assert!(
        !store.renew_lock(&key, first.token, 60_000).await.unwrap(),
        "a stale token must be rejected"
    );
    assert!(
        !store.release_lock(&key, first.token).await.unwrap(),
        "a stale token must be rejected"
    );
    assert_eq!(
        store.acquire_lock_fenced(&key, 60_000).await.unwrap(),
        None,
        "the second holder must keep the lock"
    );
    assert!(store.release_lock(&key, second.token).await.unwrap());
}

/// Checks that a lock expires after its TTL unless it is renewed, and that its token is then stale.
pub async fn f2_a_lock_ends_with_its_ttl(rig: &Rig) {
    if !rig.supports(Feature::Locks) {
        return;
    }
    let (store, key) = (rig.store(), fresh("lock"));
    let first = store.acquire_lock_fenced(&key, 100).await.unwrap().expect("the lock must be free");
    let next = async {
        loop {
            match store.acquire_lock_fenced(&key, 60_000).await.unwrap() {
                Some(lock) => return lock,
                None => sleep(Duration::from_millis(20)).await,
            }
        }
    };
    let second = timeout(PATIENCE, next).await.expect("a lock with a TTL of 100 ms must expire");
    assert!(second.fence > first.fence);
    assert!(!store.renew_lock(&key, first.token, 60_000).await.unwrap());
    assert!(store.release_lock(&key, second.token).await.unwrap());
}
