//! Conformance checks for scheduled tasks.

use tokio::time::timeout;

use super::{PATIENCE, Rig, fresh};
use crate::store::Feature;
use crate::types::Incarnation;

/// Checks that creating a task is idempotent, that one live session at a time can claim an
/// occurrence once it is due, and that attempts are counted.
pub async fn g4_an_occurrence_is_one_replicas_until_it_is_finished(rig: &Rig) {
    let Some(coordinator) = rig.coordinator.as_deref() else { return };
    if !rig.supports(Feature::Tasks) {
        return;
    }
    let (store, id) = (rig.store(), fresh("task"));
    let me = coordinator.incarnation().unwrap();
    assert_eq!(store.task(&id).await.unwrap(), None);
    let due = store.now_ms().saturating_sub(10);
    assert!(store.ensure_task(&id, due, b"v1".to_vec()).await.unwrap());
    assert!(store.ensure_task(&id, due + 5, b"v1".to_vec()).await.unwrap());
    let task = store.task(&id).await.unwrap().unwrap();
    assert_eq!((task.due_ms, task.attempt, task.claimed_by), (due, 0, None));

    let (watching, name, seen) = (rig.stores[0].clone(), id.clone(), task);
    let changed = tokio::spawn(async move { watching.task_changed(&name, Some(&seen)).await });
    let stranger = Incarnation(u64::MAX);
    assert_eq!(
        store.claim_task(&id, due, stranger).await.unwrap(),
        None,
        "a claim must require a live session"
    );
    let first =
        store.claim_task(&id, due, me).await.unwrap().expect("a due task must be claimable");
    assert_eq!(first.attempt, 1);
    timeout(PATIENCE, changed).await.expect("a claim must wake watchers").unwrap().unwrap();
    assert_eq!(
        store.claim_task(&id, due, me).await.unwrap(),
        None,
        "a task must not be claimed twice"
    );
    assert!(
        !store.ensure_task(&id, due, b"v2".to_vec()).await.unwrap(),
        "a claimed task must not change"
    );

    assert!(!store.return_task(&id, due, stranger).await.unwrap());
    assert!(store.return_task(&id, due, me).await.unwrap());
    let second =
        store.claim_task(&id, due, me).await.unwrap().expect("a returned task must be claimable");
    assert_eq!(second.attempt, 2);
    assert!(second.fence > first.fence, "fencing tokens must increase");

    let far = store.now_ms() + 3_600_000;
    assert!(store.finish_task(&id, due, me, Some(far)).await.unwrap());
    assert!(
        !store.finish_task(&id, due, me, Some(far)).await.unwrap(),
        "a task must not be finished twice"
    );
    assert_eq!(
        store.claim_task(&id, far, me).await.unwrap(),
        None,
        "a task must not be claimed before it is due"
    );
    assert_eq!(store.task(&id).await.unwrap().unwrap().attempt, 0);
    assert!(store.ensure_task(&id, due, b"v2".to_vec()).await.unwrap());
    assert!(store.claim_task(&id, due, me).await.unwrap().is_some());
    assert!(store.finish_task(&id, due, me, None).await.unwrap());
    assert_eq!(store.task(&id).await.unwrap(), None);
}
