//! Permits and takeovers on real nodes in the simulation. All times are simulated.

use std::sync::Arc;
use std::time::Duration;

use botmesh::bot::{Bot, Coordination, Job, Route};
use botmesh::coordinator::{Coordinator, Takeover, TakeoverStats};
use botmesh::raft::{Role, Timing};
use botmesh::testing::{Replica, Sim, SimCluster};
use botmesh::types::Prefix;
use parking_lot::Mutex;

pub(super) const SECOND: Duration = Duration::from_secs(1);
pub(super) const LEASE: Duration = Duration::from_secs(15);
pub(super) const STRIDE: Duration = Duration::from_millis(10);

/// What the replicas have done.
#[derive(Default)]
pub(super) struct Record {
    pub(super) stats: [TakeoverStats; 3],
    /// The host of every poll of the handler and of the job, in order.
    pub(super) handler: Vec<usize>,
    job: Vec<usize>,
}

pub(super) type Shared = Arc<Mutex<Record>>;

async fn stride(replica: &Replica) {
    replica.clock().sleep_until(replica.clock().now() + STRIDE).await;
}

/// A bot whose handler works for as many strides as the message says. Its step timeout is 200 strides.
async fn program(replica: Replica, record: Shared, has_job: bool) -> botmesh::Result {
    let prefix = Prefix::new("shop")?;
    let coordinator = replica.coordinator(&prefix, LEASE);
    let takeover = coordinator.takeover().unwrap();
    let coordination =
        Coordination::new(coordinator).step_timeout(200 * STRIDE).takeover(Takeover::DEFAULT_WAIT);
    let (own, polls) = (replica.clone(), record.clone());
    let mut bot = Bot::builder().on(Route::Any, async move |ctx| {
        let strides = if ctx.attempt() == 1 { ctx.text().parse()? } else { 1 };
        for _ in 0..strides {
            polls.lock().handler.push(own.number());
            stride(&own).await;
        }
        Ok(ctx.reply(format!("attempt {}", ctx.attempt())).await?)
    });
    if has_job {
        let (own, polls) = (replica.clone(), record.clone());
        bot = bot.job(Job::every("1s").id("endless"), async move |_| {
            for _ in 0..u32::MAX {
                polls.lock().job.push(own.number());
                stride(&own).await;
            }
            Ok(())
        });
    }
    let bot = bot.provider(replica.provider("x")).store(replica.store(&prefix));
    let bot = bot.coordination(coordination).build().await?;
    let report = async {
        loop {
            record.lock().stats[replica.number()] = takeover.stats();
            stride(&replica).await;
        }
    };
    tokio::select! {
        biased;
        ended = bot.run_until(std::future::pending()) => Ok(ended?),
        () = report => Ok(()),
    }
}

pub(super) fn cluster(seed: u64, has_job: bool) -> (SimCluster, Shared) {
    let record = Shared::default();
    let shared = record.clone();
    let cluster = SimCluster::new(3).seed(seed);
    (cluster.replicas(move |replica| program(replica, shared.clone(), has_job)), record)
}

/// Waits until every node is a voter and every replica has opted in, and returns the leader.
pub(super) async fn ready(sim: &Sim, record: &Shared) -> usize {
    sim.until("all permits", || record.lock().stats.iter().all(|one| one.wait.is_some())).await;
    for host in 0..3 {
        let voters = |replica: Replica| async move {
            replica.node().status().nodes.iter().filter(|node| node.role != Role::Learner).count()
        };
        while sim.on(host, voters).await.unwrap() < 3 {
            sim.sleep(STRIDE).await;
        }
    }
    // The change of membership has a second phase.
    sim.sleep(10 * STRIDE).await;
    sim.led().await
}

pub(super) fn taken_over(record: &Shared) -> [u64; 3] {
    record.lock().stats.map(|one| one.taken_over)
}

/// Returns the hosts in the order in which they were active.
pub(super) fn hosts(polls: &[usize]) -> Vec<usize> {
    let mut hosts = polls.to_vec();
    hosts.dedup();
    hosts
}

#[test]
fn tk2_the_chats_of_a_lost_host_continue_after_the_wait() {
    for (seed, is_leader, limit) in [(1, false, SECOND * 6 / 10), (2, true, SECOND * 3 / 2)] {
        let (cluster, record) = cluster(seed, false);
        cluster.run(|sim| async move {
            let leader = ready(&sim, &record).await;
            let victim = if is_leader { leader } else { (leader + 1) % 3 };
            let ann = sim.user("x", "ann");
            ann.says_at(victim, "150").await;
            sim.until("the handler", || record.lock().handler.contains(&victim)).await;
            sim.vanish(victim).await;
            let lost = sim.now();
            ann.hears("attempt 2").await;
            let waited = sim.now() - lost;
            println!("leader: {is_leader}, failover: {waited:?}");
            assert!((SECOND * 3 / 10..limit).contains(&waited), "{waited:?}");
            sim.sleep(SECOND).await;
            assert_eq!(taken_over(&record), [0; 3], "the survivors must keep their sessions");
        });
    }
}

#[test]
fn tk1_a_partitioned_replica_stops_its_handler_before_another_starts_it() {
    for (seed, is_leader) in [(3, false), (4, true)] {
        let (cluster, record) = cluster(seed, false);
        cluster.clocks(0, -30_000, 0).clocks(1, 30_000, 0).run(|sim| async move {
            let leader = ready(&sim, &record).await;
            let victim = if is_leader { leader } else { (leader + 1) % 3 };
            let ann = sim.user("x", "ann");
            ann.says_at(victim, "190").await;
            sim.until("the handler", || record.lock().handler.contains(&victim)).await;
            sim.isolate(victim);
            ann.hears("attempt 2").await;
            sim.heal();
            sim.until("the news", || taken_over(&record)[victim] == 1).await;
            sim.sleep(SECOND).await;
            let hosts = hosts(&record.lock().handler);
            assert!(hosts.len() == 2 && hosts[0] == victim, "{hosts:?}");
            assert_eq!(ann.heard().len(), 1);
        });
    }
}

#[test]
fn tk1_a_frozen_replica_does_not_continue_its_job_after_a_takeover() {
    let (cluster, record) = cluster(5, true);
    cluster.run(|sim| async move {
        ready(&sim, &record).await;
        sim.until("the job", || !record.lock().job.is_empty()).await;
        let victim = record.lock().job[0];
        sim.pause(victim).await;
        let frozen = sim.now();
        sim.until("the job to move", || hosts(&record.lock().job).len() > 1).await;
        assert!(sim.now() - frozen < LEASE / 3);
        sim.isolate(victim);
        sim.resume(victim).await;
        sim.sleep(SECOND).await;
        assert_eq!(hosts(&record.lock().job).len(), 2);
    });
}

#[test]
fn tk1_a_send_in_progress_is_not_polled_after_a_takeover() {
    let (cluster, record) = cluster(6, false);
    cluster.run(|sim| async move {
        let victim = (ready(&sim, &record).await + 1) % 3;
        let stall = |is_stalled| {
            sim.on(victim, move |replica| async move {
                replica.provider("x").set_stalled(is_stalled);
                (replica.provider("x").stalled(), replica.provider("x").resent())
            })
        };
        stall(true).await.unwrap();
        let ann = sim.user("x", "ann");
        ann.says_at(victim, "0").await;
        while stall(true).await.unwrap().0 == 0 {
            sim.sleep(STRIDE).await;
        }
        sim.isolate(victim);
        sim.sleep(SECOND).await;
        stall(false).await.unwrap();
        ann.hears("attempt 1").await;
        sim.sleep(SECOND).await;
        assert_eq!(stall(false).await.unwrap().1, 0, "the reply must reach the platform once");
    });
}

#[test]
fn tk3_a_paused_step_continues_after_an_election_without_timing_out() {
    let (cluster, record) = cluster(7, false);
    cluster.run(|sim| async move {
        let host = (ready(&sim, &record).await + 1) % 3;
        let ann = sim.user("x", "ann");
        ann.says_at(host, "150").await;
        sim.until("the handler", || !record.lock().handler.is_empty()).await;
        (0..3).for_each(|host| sim.isolate(host));
        sim.sleep(SECOND / 2).await;
        let polls = record.lock().handler.len();
        sim.sleep(SECOND).await;
        assert_eq!(record.lock().handler.len(), polls, "the handler must be paused");
        sim.heal();
        ann.hears("attempt 1").await;
        assert_eq!(taken_over(&record), [0; 3]);
        let stats = record.lock().stats[host];
        assert!(stats.pauses > 0 && stats.wait == Some(Takeover::DEFAULT_WAIT), "{stats:?}");
    });
}

#[test]
fn tk3_a_stalled_or_partitioned_leader_suspects_no_follower() {
    let (cluster, record) = cluster(8, false);
    cluster.run(|sim| async move {
        for round in 0..6 {
            let leader = ready(&sim, &record).await;
            let before = taken_over(&record);
            match round % 2 {
                0 => sim.pause(leader).await,
                _ => sim.isolate(leader),
            }
            sim.sleep(Duration::from_millis(400 + 20 * round)).await;
            sim.heal();
            if round % 2 == 0 {
                sim.resume(leader).await;
            }
            sim.sleep(SECOND).await;
            let after = taken_over(&record);
            assert!((0..3).all(|host| host == leader || after[host] == before[host]), "{after:?}");
        }
    });
}

#[test]
fn tk4_outages_leave_the_wait_alone_and_a_flapping_host_gets_more_time() {
    let (cluster, record) = cluster(9, false);
    cluster.run(|sim| async move {
        let victim = (ready(&sim, &record).await + 1) % 3;
        let freeze = async |times: u32, length: Duration| {
            for _ in 0..times {
                sim.pause(victim).await;
                sim.sleep(length).await;
                sim.resume(victim).await;
                sim.sleep(SECOND).await;
            }
            record.lock().stats[victim]
        };
        let stats = freeze(2, SECOND * 7 / 2).await;
        assert_eq!((stats.taken_over, stats.wrong_suspicions), (2, 0));
        assert_eq!(stats.wait, Some(Takeover::DEFAULT_WAIT));
        let stats = freeze(4, SECOND).await;
        assert_eq!((stats.taken_over, stats.wrong_suspicions), (4, 2));
        assert!((2 * SECOND..4 * SECOND).contains(&stats.wait.unwrap()), "{stats:?}");
    });
}

#[test]
fn tk4_a_slow_and_lossy_link_causes_no_takeover() {
    let (cluster, record) = cluster(10, false);
    let timing = Timing::from_heartbeat_interval(Duration::from_millis(200));
    cluster.timing(timing).run(|sim| async move {
        ready(&sim, &record).await;
        for (from, to) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
            sim.delay(from, to, Duration::from_millis(40));
        }
        sim.weather(10, 0, Duration::from_millis(5));
        let ann = sim.user("x", "ann");
        for _ in 0..10 {
            ann.says("10").await.hears("attempt 1").await;
            sim.sleep(2 * SECOND).await;
        }
        let waits = record.lock().stats.map(|one| one.wait.unwrap());
        println!("waits: {waits:?}");
        assert_eq!(taken_over(&record), [0; 3]);
        assert!(waits.iter().any(|wait| *wait > Takeover::DEFAULT_WAIT), "{waits:?}");
        assert!(waits.iter().all(|wait| *wait < 2 * SECOND), "{waits:?}");
    });
}

#[test]
fn tk6_permits_write_nothing_to_the_log() {
    let (cluster, record) = cluster(11, false);
    cluster.run(|sim| async move {
        let leader = ready(&sim, &record).await;
        let applied = || sim.on(leader, |replica| async move { replica.node().status().applied });
        sim.sleep(SECOND).await;
        let before = applied().await.unwrap();
        sim.sleep(5 * SECOND).await;
        let entries = applied().await.unwrap() - before;
        assert!(entries <= 6, "{entries} entries for three renewals and 150 permits");
        assert_eq!(record.lock().stats.map(|one| one.pauses), [0; 3]);
    });
}

#[test]
fn tk3_slow_disks_cause_no_takeover() {
    let (cluster, record) = cluster(12, false);
    cluster.run(|sim| async move {
        let leader = ready(&sim, &record).await;
        let ann = sim.user("x", "ann");
        let disks =
            [(vec![leader], SECOND), (vec![(leader + 1) % 3], SECOND), (vec![0, 1, 2], SECOND / 8)];
        for (hosts, sync) in disks {
            hosts.iter().for_each(|host| sim.slow_disk(*host, sync));
            for host in 0..3 {
                ann.says_at(host, "1").await;
                ann.hears("attempt 1").await;
            }
            sim.heal();
            sim.sleep(SECOND).await;
            println!("{hosts:?}: {:?}", record.lock().stats);
            assert_eq!(taken_over(&record), [0; 3]);
        }
    });
}
