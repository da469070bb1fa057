//! Failures that users of other failure detectors have reported, tried in the simulation. All times are simulated.

use std::time::Duration;

use botmesh::coordinator::Takeover;
use botmesh::testing::{Sim, SimUser};

use super::permits::{LEASE, SECOND, STRIDE, Shared, cluster, hosts, ready, taken_over};

fn waits(record: &Shared) -> [Option<Duration>; 3] {
    record.lock().stats.map(|one| one.wait)
}

/// Starts a turn of 1.5 s on `host`.
async fn start_turn(sim: &Sim, record: &Shared, host: usize) -> SimUser {
    let ann = sim.user("x", "ann");
    ann.says_at(host, "150").await;
    sim.until("the handler", || record.lock().handler.contains(&host)).await;
    ann
}

/// Transfers the leadership, if `host` has it.
async fn resign(sim: &Sim, host: usize) {
    sim.on(host, |replica| async move { replica.node().yield_leader(SECOND).await }).await.unwrap();
}

fn assert_others_kept_their_sessions(record: &Shared, victim: usize) {
    let counts = taken_over(record);
    assert!((0..3).all(|host| host == victim || counts[host] == 0), "{victim}: {counts:?}");
}

#[test]
fn tk3_leadership_transfers_cause_no_takeover_and_leave_the_wait_alone() {
    let (cluster, record) = cluster(21, false);
    cluster.run(|sim| async move {
        let leader = ready(&sim, &record).await;
        let ann = start_turn(&sim, &record, leader).await;
        for _ in 0..8 {
            resign(&sim, sim.led().await).await;
            sim.sleep(SECOND / 4).await;
        }
        ann.hears("attempt 1").await;
        assert_eq!(taken_over(&record), [0; 3]);
        assert_eq!(waits(&record), [Some(Takeover::DEFAULT_WAIT); 3]);
    });
}

#[test]
fn tk3_a_follower_that_is_slow_to_store_the_new_term_is_not_taken_over() {
    let (cluster, record) = cluster(22, false);
    cluster.run(|sim| async move {
        let leader = ready(&sim, &record).await;
        let slow = (leader + 1) % 3;
        sim.slow_disk(slow, SECOND);
        // The other follower is now ahead, and becomes the next leader.
        sim.user("x", "ann").says_at(leader, "0").await;
        resign(&sim, leader).await;
        sim.sleep(2 * SECOND).await;
        assert_eq!(sim.leader(), Some((leader + 2) % 3));
        sim.heal();
        sim.sleep(2 * SECOND).await;
        assert_eq!(taken_over(&record), [0; 3]);
    });
}

#[test]
fn tk3_a_leader_whose_disk_stalls_ends_no_other_session() {
    let (cluster, record) = cluster(23, false);
    cluster.run(|sim| async move {
        let leader = ready(&sim, &record).await;
        sim.slow_disk(leader, 5 * SECOND);
        let ann = start_turn(&sim, &record, (leader + 1) % 3).await;
        sim.sleep(3 * SECOND).await;
        sim.heal();
        ann.hears("attempt 1").await;
        sim.sleep(3 * SECOND).await;
        assert_others_kept_their_sessions(&record, leader);
    });
}

#[test]
fn tk2_a_follower_whose_disk_stalls_does_not_keep_its_chats_by_requesting_permits() {
    let (cluster, record) = cluster(24, false);
    cluster.run(|sim| async move {
        let victim = (ready(&sim, &record).await + 1) % 3;
        let ann = start_turn(&sim, &record, victim).await;
        sim.slow_disk(victim, 4 * LEASE);
        let stalled = sim.now();
        ann.hears_any().await;
        assert!(sim.now() - stalled < LEASE / 3);
    });
}

#[test]
fn tk2_a_host_that_can_only_send_or_only_receive_loses_its_chats_and_harms_no_other() {
    for (seed, offset, can_send) in [(25, 0, false), (26, 0, true), (27, 1, false), (28, 1, true)] {
        let (cluster, record) = cluster(seed, false);
        cluster.run(|sim| async move {
            let victim = (ready(&sim, &record).await + offset) % 3;
            let ann = start_turn(&sim, &record, victim).await;
            for other in [(victim + 1) % 3, (victim + 2) % 3] {
                let (from, to) = if can_send { (other, victim) } else { (victim, other) };
                sim.cut_one_way(from, to);
            }
            let in_time = tokio::time::timeout(LEASE / 3, ann.hears("attempt 2")).await.is_ok();
            assert!(in_time, "leader: {}, can send: {can_send}", offset == 0);
            assert_eq!(hosts(&record.lock().handler).len(), 2);
            assert_others_kept_their_sessions(&record, victim);
        });
    }
}

#[test]
fn tk3_brief_failures_of_the_whole_network_cause_no_takeover() {
    let (cluster, record) = cluster(29, false);
    cluster.run(|sim| async move {
        ready(&sim, &record).await;
        for ms in (150..400).step_by(40) {
            (0..3).for_each(|host| sim.isolate(host));
            sim.sleep(Duration::from_millis(ms)).await;
            sim.heal();
            sim.sleep(SECOND * 3 / 4).await;
        }
        assert_eq!(taken_over(&record), [0; 3]);
        assert!(waits(&record).iter().all(Option::is_some));
    });
}

#[test]
fn tk3_a_pause_of_all_hosts_causes_no_takeover_and_does_not_slow_the_next_one() {
    let (cluster, record) = cluster(30, false);
    cluster.run(|sim| async move {
        let leader = ready(&sim, &record).await;
        for length in [SECOND, 4 * SECOND, 4 * SECOND] {
            for host in 0..3 {
                sim.pause(host).await;
            }
            sim.sleep(length).await;
            for offset in 0..3 {
                sim.resume((leader + offset) % 3).await;
                sim.sleep(2 * STRIDE).await;
            }
            sim.sleep(3 * SECOND).await;
        }
        assert_eq!(taken_over(&record), [0; 3]);
        assert_eq!(waits(&record), [Some(Takeover::DEFAULT_WAIT); 3]);
    });
}

#[test]
fn tk3_the_return_of_the_quorum_ends_no_session_and_takeovers_resume() {
    let (cluster, record) = cluster(31, false);
    cluster.run(|sim| async move {
        let host = (ready(&sim, &record).await + 1) % 3;
        let ann = start_turn(&sim, &record, host).await;
        for _ in 0..2 {
            (0..3).for_each(|host| sim.isolate(host));
            sim.sleep(3 * SECOND).await;
            sim.heal();
            sim.sleep(4 * SECOND).await;
        }
        ann.hears("attempt 1").await;
        assert_eq!(taken_over(&record), [0; 3]);
        assert_eq!(waits(&record), [Some(Takeover::DEFAULT_WAIT); 3]);
    });
}

#[test]
fn tk2_after_a_power_failure_the_hosts_that_return_do_not_wait_for_the_old_leases() {
    let (cluster, record) = cluster(32, false);
    cluster.run(|sim| async move {
        let lost = ready(&sim, &record).await;
        let ann = start_turn(&sim, &record, lost).await;
        for host in 0..3 {
            sim.vanish(host).await;
        }
        sim.restart((lost + 1) % 3).await;
        sim.restart((lost + 2) % 3).await;
        let restarted = sim.now();
        ann.hears("attempt 2").await;
        assert!(sim.now() - restarted < LEASE / 3);
    });
}

#[test]
fn frequent_changes_of_leader_do_not_keep_a_lost_replica_beyond_its_lease() {
    let (cluster, record) = cluster(33, false);
    cluster.run(|sim| async move {
        let victim = (ready(&sim, &record).await + 1) % 3;
        let ann = start_turn(&sim, &record, victim).await;
        sim.vanish(victim).await;
        let lost = sim.now();
        while ann.heard().is_empty() {
            assert!(sim.now() - lost < LEASE + 2 * SECOND);
            resign(&sim, sim.led().await).await;
            sim.sleep(SECOND / 4).await;
        }
        assert_others_kept_their_sessions(&record, victim);
    });
}

#[test]
fn tk4_a_leader_with_slow_links_does_not_suspect_healthy_followers() {
    let (cluster, record) = cluster(34, false);
    cluster.run(|sim| async move {
        let leader = ready(&sim, &record).await;
        for other in [(leader + 1) % 3, (leader + 2) % 3] {
            sim.delay(other, leader, SECOND / 2);
        }
        sim.sleep(4 * SECOND).await;
        sim.heal();
        sim.sleep(SECOND).await;
        assert_others_kept_their_sessions(&record, leader);
    });
}

#[test]
fn tk3_repeated_losses_of_the_leader_do_not_lengthen_the_wait() {
    let (cluster, record) = cluster(35, false);
    cluster.run(|sim| async move {
        for _ in 0..5 {
            let leader = ready(&sim, &record).await;
            sim.vanish(leader).await;
            sim.sleep(3 * SECOND / 2).await;
            assert_eq!(taken_over(&record), [0; 3]);
            assert_eq!(waits(&record), [Some(Takeover::DEFAULT_WAIT); 3]);
            sim.restart(leader).await;
            sim.until("the restart", || sim.is_up(leader)).await;
            sim.sleep(SECOND).await;
        }
    });
}

#[test]
fn a_leader_that_paused_its_heartbeats_serves_again_when_its_followers_return() {
    let (cluster, record) = cluster(36, false);
    cluster.run(|sim| async move {
        let ann = sim.user("x", "ann");
        // The followers return at the start of a pause, at its end, and after it.
        for ms in [2_400, 3_200, 3_800] {
            let leader = ready(&sim, &record).await;
            let followers = [(leader + 1) % 3, (leader + 2) % 3];
            for host in followers {
                sim.pause(host).await;
            }
            sim.sleep(Duration::from_millis(ms)).await;
            for host in followers {
                sim.resume(host).await;
            }
            let resumed = sim.now();
            ann.says_at(leader, "0").await;
            ann.hears("attempt 1").await;
            assert!(sim.now() - resumed < 2 * SECOND, "{ms}: {:?}", sim.now() - resumed);
            let elected = sim.led().await;
            sim.sleep(SECOND).await;
            assert_eq!(sim.leader(), Some(elected));
        }
    });
}
