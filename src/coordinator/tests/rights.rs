//! Rights that end while somebody acts under them, or while nobody could any more.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;

use super::{
    Applies, LEASE, SECOND, Scene, chat, is_renewal, message, open, pass, prefix, run_until_idle,
    scene, turn,
};
use crate::clock::BootInstant;
use crate::coordinator::error::LostReason;
use crate::coordinator::worker_liveness::WorkerLiveness;
use crate::group::look;
use crate::machine::{Command, Reply};

use crate::coordinator::tests::*;

/// lease rule 4: after a suspend no timer has fired yet, and the answer that work under a turn
/// waited for is there already.
#[tokio::test]
async fn e3_what_stands_behind_a_loss_goes_no_further_after_a_suspend() {
    let Scene { clock, a, .. } = scene();
    let replica = open(&a, "a").await;
    let held = turn(&replica, &chat("c")).await;
    let answer = Arc::new(Notify::new());
    let waits = answer.clone();
    let work = tokio::spawn(async move {
        tokio::select! {
            biased;
            reason = held.lost() => Err(reason),
            () = waits.notified() => Ok(()),
        }
    });
    run_until_idle().await;
    answer.notify_one();
    clock.advance(LEASE);
    assert_eq!(work.await.unwrap(), Err(LostReason::Expired));
}

/// lease rule 7: a deadline is asked of one session, so that none is taken from the next.
#[tokio::test]
async fn e3_the_deadline_of_a_session_is_never_that_of_the_next() {
    let Scene { clock, a, .. } = scene();
    let replica = open(&a, "a").await;
    let old = replica.incarnation().unwrap();
    assert_eq!(replica.valid_until(old), Some(clock.now() + Duration::from_millis(13_500)));
    clock.advance(LEASE);
    assert_eq!(replica.valid_until(old), None, "before anybody has noticed");
    run_until_idle().await;
    let new = replica.incarnation().expect("it has another");
    assert_eq!(replica.valid_until(old), None);
    assert_eq!(replica.valid_until(new), Some(clock.now() + Duration::from_millis(13_500)));
}

/// B2: two would work for one chat, one under each key.
#[tokio::test]
async fn b2_whoever_is_at_work_under_the_old_key_hears_that_its_turn_is_lost() {
    let Scene { hub, a, b, .. } = scene();
    let (holder, other) = (open(&a, "a").await, open(&b, "b").await);
    holder.admit(vec![message(&chat("old"), "1")]).await.unwrap();
    let journaled = holder.next_journaled().await.unwrap().turn;
    let direct = turn(&other, &chat("old").participant("ann")).await;
    // Granted, and not taken by anybody yet.
    holder.admit(vec![message(&chat("old").participant("bob"), "2")]).await.unwrap();
    run_until_idle().await;
    let rekey = Command::Rekey {
        prefix: prefix(),
        from: chat("old").to_string(),
        to: chat("new").to_string(),
        users: Vec::new(),
        keep_new: false,
    };
    assert_eq!(hub.execute(rekey, BootInstant::never()).await, Ok(Reply::Done));
    assert_eq!(journaled.lost().await, LostReason::Superseded);
    assert_eq!(journaled.check(), Err(LostReason::Superseded));
    assert_eq!(direct.lost().await, LostReason::Superseded);
    for key in [chat("new"), chat("new").participant("bob")] {
        let again = holder.next_journaled().await.unwrap().turn;
        assert_eq!((again.key(), again.check()), (&key, Ok(())));
    }
}

/// The same where the news was lost: a node was given a snapshot.
#[tokio::test]
async fn b2_a_turn_taken_back_unseen_is_lost_with_the_next_look_at_the_state() {
    let Scene { hub, a, .. } = scene();
    let holder = open(&a, "a").await;
    let held = turn(&holder, &chat("old")).await;
    let stays = turn(&holder, &chat("other")).await;
    a.applies(Applies::Lost);
    let rekey = Command::Rekey {
        prefix: prefix(),
        from: chat("old").to_string(),
        to: chat("new").to_string(),
        users: Vec::new(),
        keep_new: false,
    };
    assert_eq!(hub.execute(rekey, BootInstant::never()).await, Ok(Reply::Done));
    run_until_idle().await;
    assert_eq!(held.check(), Ok(()));
    a.wakeups.raise_all();
    run_until_idle().await;
    assert_eq!(held.check(), Err(LostReason::Superseded));
    assert_eq!(stays.check(), Ok(()));
}

/// lease rule 11: the session's own task runs, and whoever takes its turns does not.
#[tokio::test]
async fn e3_a_session_whose_turns_nobody_takes_any_more_is_not_renewed() {
    let Scene { clock, hub, a, .. } = scene();
    let replica = open(&a, "a").await;
    let pulse = WorkerLiveness::default();
    replica.renew_by(pulse.clone());
    let takes = || {
        let pulse = pulse.clone();
        tokio::spawn(async move { pulse.beat().await })
    };
    let taker = takes();
    let held = turn(&replica, &chat("c")).await;
    pass(&clock, LEASE * 4).await;
    taker.abort();
    // Busy, not stuck: it has until the session gives itself up.
    pass(&clock, SECOND * 8).await;
    let taker = takes();
    pass(&clock, LEASE * 4).await;
    held.check().unwrap();

    taker.abort();
    a.forget_asked();
    pass(&clock, LEASE).await;
    assert_eq!(held.check(), Err(LostReason::Expired));
    assert!(a.asked(is_renewal).len() <= 1, "one may have been under way");
    assert!(look(&hub, |machine| machine.sessions().is_empty()), "others need not wait");
    pass(&clock, LEASE).await;
    assert_eq!(replica.incarnation(), None, "it takes nothing that it would not handle");
    let _taker = takes();
    pass(&clock, SECOND).await;
    assert!(replica.incarnation().is_some());
}

/// G3: what a replica that stops may have sent is in doubt for whoever has its outboxes next.
#[tokio::test]
async fn g3_a_session_closed_in_doubt_ends_like_a_dead_one() {
    let Scene { a, .. } = scene();
    for in_doubt in [false, true] {
        let replica = open(&a, "a").await;
        a.forget_asked();
        match in_doubt {
            true => replica.give_up().await.unwrap(),
            false => replica.close().await.unwrap(),
        }
        let given_up = |command: &Command| matches!(command, Command::GiveUpSession { .. });
        let closed = |command: &Command| matches!(command, Command::CloseSession { .. });
        let (given_up, closed) = (a.asked(given_up).len(), a.asked(closed).len());
        assert_eq!((given_up, closed), if in_doubt { (1, 0) } else { (0, 1) });
    }
}
