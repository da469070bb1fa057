//! The simulated group (guarantee I3): exact replay, a sweep over many seeds, and bugs put in on purpose.
//!
//! `BOTMESH_SEEDS=5000 cargo test --test cluster sim::i3_` sweeps further, and
//! `BOTMESH_SEED=17` runs the one.

mod load;
mod storm;
mod takeover;

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use botmesh::coordinator::Takeover;
use botmesh::store::{Authority, Consistency, Expect, Op, RowKey, Store as _, Table};
use botmesh::testing::{SimCluster, SimCounts};
use load::Bugs;
use parking_lot::Mutex;
use storm::{Kind, Plan, Run};

/// The default number of seeds. `cluster/soak.sh` runs enough to also check the coverage of the sweeps.
const SEEDS: u64 = 24;

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap())
}

#[test]
fn i3_an_order_survives_whatever_crashes() {
    let group = SimCluster::new(3).seed(42).replicas(load::bot);
    group.run(|sim| async move {
        let ann = sim.user("x", "ann");
        ann.says("order").await.hears("What would you like?").await;
        sim.crash(sim.led().await).await;
        ann.says("tea").await.hears("How many?").await;
        for host in 0..3 {
            sim.crash(host).await;
            sim.restart(host).await;
        }
        ann.says("2").await.hears("Where to?").await;
    });
}

#[test]
fn i3_the_same_seed_does_the_same_again() {
    let run = |seed| storm::run_in(storm::group(seed).keep_lines(), Plan::default()).report;
    let (one, two) = (run(1), run(1));
    let differs = one.lines.iter().zip(&two.lines).position(|(one, two)| one != two);
    if let Ok(dir) = std::env::var("BOTMESH_SIM_LINES") {
        std::fs::write(format!("{dir}/one"), one.lines.join("\n")).unwrap();
        std::fs::write(format!("{dir}/two"), two.lines.join("\n")).unwrap();
    }
    assert_eq!(differs, None, "{:?}", differs.map(|at| (&one.lines[at], &two.lines[at])));
    assert_eq!((one.trace, one.counts), (two.trace.clone(), two.counts));
    assert_ne!(two.trace, run(2).trace);
}

#[test]
fn i3_the_same_seed_does_the_same_in_another_process() {
    const NAME: &str = "sim::i3_the_same_seed_does_the_same_in_another_process";
    const CHILD: &str = "BOTMESH_SIM_CHILD";
    let trace = storm::run(7).report.trace;
    if std::env::var_os(CHILD).is_some() {
        println!("trace={trace}");
        return;
    }
    let child = std::process::Command::new(std::env::current_exe().unwrap())
        .args(["--exact", NAME, "--nocapture"])
        .env(CHILD, "1")
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&child.stdout);
    assert!(said.contains(&format!("trace={trace}")), "{trace} is not in {said}");
}

/// So long a run has a test of its own: whoever is sent a snapshot has missed some hundred entries.
#[test]
fn i3_a_node_that_was_away_for_long_is_sent_a_snapshot() {
    let report = storm::group(5).report(|sim| async move {
        let leader = sim.led().await;
        let away = (leader + 1) % 3;
        sim.until("all", || (0..3).all(|host| sim.is_up(host))).await;
        sim.crash(away).await;
        let written = sim.on(leader, |replica| async move {
            let store = replica.store(&botmesh::types::Prefix::new("rows").unwrap());
            for number in 0..700u64 {
                let row = RowKey::new(Table::Checkpoint, format!("x:{}", number % 9));
                let (value, expect) = (number.to_be_bytes().to_vec(), Expect::Any);
                let put = Op::Put { row, value, expect, ttl_ms: None };
                store.commit(Authority::Nobody, vec![put]).await.unwrap();
            }
        });
        written.await.unwrap();
        sim.restart(away).await;
        sim.until("the node that was away", || sim.is_up(away)).await;
        let read = sim.on(away, |replica| async move {
            let store = replica.store(&botmesh::types::Prefix::new("rows").unwrap());
            let row = RowKey::new(Table::Checkpoint, "x:6");
            store.read(&row, Consistency::Linearizable).await.unwrap().unwrap().value
        });
        assert_eq!(read.await.unwrap(), 699_u64.to_be_bytes());
        sim.sleep(Duration::from_secs(1)).await;
    });
    assert_eq!(report.faults, Vec::<String>::new());
    assert!(report.counts.snapshots > 0, "{:?}", report.counts);
}

#[test]
fn i3_what_a_host_waits_for_comes_when_its_own_clock_says_so() {
    const SECOND: Duration = Duration::from_secs(1);
    for (drift_ppm, takes_ms) in [(1_500_000, 400), (0, 1_000), (-600_000, 2_500)] {
        SimCluster::new(1).clocks(0, drift_ppm, 0).run(|sim| async move {
            sim.until("the node", || sim.is_up(0)).await;
            let waits = sim.on(0, |replica| async move {
                let (clock, began) = (replica.clock(), replica.elapsed());
                clock.sleep_until(clock.now() + SECOND).await;
                let slept = replica.elapsed() - began;
                tokio::time::sleep(SECOND).await;
                [slept, replica.elapsed() - began - slept]
            });
            for took in waits.await.unwrap() {
                let off = took.abs_diff(Duration::from_millis(takes_ms));
                assert!(off <= Duration::from_millis(3), "{drift_ppm} ppm: a second took {took:?}");
            }
        });
    }
}

/// The leader's death reaches one survivor later than the other: when it hears of it, it has a majority at
/// once, and the other asked it too early.
#[test]
fn e6_whoever_is_to_lead_next_learns_that_the_others_wait_for_it() {
    for seed in 0..20 {
        let (first, next) = SimCluster::new(3).seed(seed).run(|sim| async move {
            sim.until("all", || (0..3).all(|host| sim.is_up(host))).await;
            sim.sleep(Duration::from_secs(1)).await;
            let leader = sim.led().await;
            let mut survivors = Vec::new();
            for host in (0..3).filter(|host| *host != leader) {
                let id = sim.on(host, |replica| async move { replica.node().as_group().node_id() });
                survivors.push((id.await.unwrap(), host));
            }
            survivors.sort_unstable();
            let [(_, first), (_, second)] = survivors[..] else { panic!("{survivors:?}") };
            sim.delay(leader, second, Duration::from_millis(4));
            sim.sleep(Duration::from_millis(100)).await;
            sim.crash(leader).await;
            let next = || sim.leader().filter(|now| *now != leader);
            sim.until("the next leader", || next().is_some()).await;
            (first, next())
        });
        // Of equal logs the lower id goes first, and nobody has written anything.
        assert_eq!(next, Some(first), "seed {seed}");
    }
}

/// What a sweep has to have met, or it has shown nothing.
fn missed(counts: &SimCounts, kinds: &BTreeMap<Kind, u64>) -> Vec<String> {
    let SimCounts { leaders, crashes, crashes_with_loss, vanished, pauses, .. } = *counts;
    let SimCounts { cut, cut_one_way, lost, doubled, overtaken, refused, reset, .. } = *counts;
    let SimCounts { sessions_ended, .. } = *counts;
    let met = [
        ("leaders", leaders),
        ("crashes", crashes),
        ("crashes with loss", crashes_with_loss),
        ("vanished", vanished),
        ("pauses", pauses),
        ("cut", cut),
        ("cut one way", cut_one_way),
        ("lost", lost),
        ("doubled", doubled),
        ("overtaken", overtaken),
        ("refused", refused),
        ("reset", reset),
        ("sessions ended", sessions_ended),
    ];
    let mut missed = Vec::new();
    for (what, times) in met {
        println!("{what:<22}{times:>10}");
        missed.extend((times == 0).then(|| what.to_owned()));
    }
    for kind in storm::KINDS {
        let times = kinds.get(&kind).copied().unwrap_or(0);
        println!("{:<22}{times:>10}", format!("{kind:?}"));
        missed.extend((times == 0).then(|| format!("{kind:?}")));
    }
    missed
}

/// Runs a group by a plan; what the scenario panicked with is a finding too.
fn run(group: SimCluster, plan: &Plan) -> Result<Run, String> {
    let run = AssertUnwindSafe(|| storm::run_in(group, plan.clone()));
    std::panic::catch_unwind(run).map_err(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        text.unwrap_or_else(|| "it panicked".to_owned())
    })
}

#[derive(Default)]
struct Sweep {
    counts: SimCounts,
    kinds: BTreeMap<Kind, u64>,
    turns: usize,
    calls: (usize, usize),
    simulated: Duration,
    failed: Vec<(u64, Vec<String>)>,
}

impl Sweep {
    fn take(&mut self, seed: u64, run: Result<Run, String>) {
        let Run { report, record, faults } = match run {
            Ok(run) => run,
            Err(panic) => return self.failed.push((seed, vec![panic])),
        };
        self.counts += report.counts;
        for (kind, times) in report.output {
            *self.kinds.entry(kind).or_default() += times;
        }
        self.turns += record.turns();
        let (calls, open) = record.calls();
        (self.calls.0, self.calls.1) = (self.calls.0 + calls, self.calls.1 + open);
        self.simulated += report.elapsed;
        if !faults.is_empty() {
            self.failed.push((seed, faults));
        }
    }
}

#[test]
fn i3_a_sweep_over_many_seeds_finds_nothing_and_misses_no_fault() {
    let seeds = match number("BOTMESH_SEED") {
        Some(seed) => seed..seed + 1,
        None => 1..number("BOTMESH_SEEDS").unwrap_or(SEEDS) + 1,
    };
    let whole = seeds.end - seeds.start >= 100;
    let began = Instant::now();
    let (next, sweep) = (AtomicU64::new(seeds.start), Mutex::<Sweep>::default());
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::SeqCst);
                    if seed >= seeds.end {
                        return;
                    }
                    let run = run(storm::group(seed), &Plan::default());
                    sweep.lock().take(seed, run);
                }
            });
        }
    });
    let Sweep { counts, kinds, turns, calls, simulated, failed } = sweep.into_inner();
    let missed = missed(&counts, &kinds);
    println!(
        "seeds {seeds:?}: {simulated:?} simulated in {:?}; {} messages, {} entries applied, \
         {turns} turns, {} calls of which {} open",
        began.elapsed(),
        counts.delivered,
        counts.applied,
        calls.0,
        calls.1
    );
    for (seed, faults) in &failed {
        println!("seed {seed}, again by BOTMESH_SEED={seed}:");
        faults.iter().for_each(|fault| println!("  {fault}"));
    }
    assert!(failed.is_empty(), "{} seeds failed", failed.len());
    assert!(!whole || missed.is_empty(), "coverage: the sweep did not meet {missed:?}");
}

/// A wait that most simulated faults outlast.
fn with_takeover() -> Plan {
    Plan { takeover: Some(Duration::from_millis(200)), ..Plan::default() }
}

#[test]
fn i3_tk1_nothing_acts_after_a_takeover_under_any_fault() {
    // A permit allows two clocks to differ by a tenth.
    const DRIFT_PPM: i64 = 45_000;
    let seeds = match number("BOTMESH_SEED") {
        Some(seed) => seed..=seed,
        None => 1..=number("BOTMESH_SEEDS").unwrap_or(SEEDS).div_ceil(8),
    };
    let (mut takeovers, mut actions) = (0, takeover::ACTIVITIES.map(|_| 0));
    for seed in seeds.clone() {
        let run = run(storm::drifting(seed, DRIFT_PPM), &with_takeover());
        let run = run.unwrap_or_else(|panic| panic!("seed {seed}: {panic}"));
        assert_eq!(run.faults, Vec::<String>::new(), "seed {seed}");
        takeovers += run.record.oracle.takeovers();
        for (count, activity) in actions.iter_mut().zip(takeover::ACTIVITIES) {
            *count += run.record.oracle.actions(activity);
        }
    }
    println!("{takeovers} takeovers; {actions:?} actions of {:?}", takeover::ACTIVITIES);
    assert!(seeds.count() < 10 || (takeovers > 0 && !actions.contains(&0)), "coverage");
}

#[test]
fn i3_tw1_an_election_takes_over_only_the_replica_of_the_lost_leader() {
    for seed in 1..=6 {
        let oracle = Arc::<takeover::Oracle>::default();
        let reported = oracle.clone();
        let program =
            move |replica| takeover::probe(replica, reported.clone(), Takeover::DEFAULT_WAIT);
        SimCluster::new(3).seed(seed).replicas(program).run(|sim| async move {
            sim.until("takeover to be in effect", || oracle.armed().len() == 3).await;
            sim.sleep(Duration::from_millis(500 + sim.random(100))).await;
            let (lost, before, began) = (sim.led().await, oracle.armed(), sim.now());
            sim.isolate(lost);
            sim.until("the takeover", || oracle.takeovers() > 0).await;
            let took = sim.now() - began;
            assert!(took < Duration::from_millis(1_500), "the takeover took {took:?}");
            sim.sleep(Duration::from_secs(1)).await;
            for host in (0..3).filter(|host| *host != lost) {
                assert_eq!(oracle.armed().get(&host), before.get(&host), "host {host}");
            }
            assert_eq!((oracle.takeovers(), oracle.violations()), (1, Vec::new()));
        });
    }
}

// ------------------------------------------------------------------------ bugs put in on purpose

/// So many seeds have to be enough to show a bug.
const SEEDS_PLANTED: u64 = 60;

/// Runs a plan with seeds until one shows what is wrong with it.
fn caught(what: &str, plan: &Plan, group: impl Fn(u64) -> SimCluster, is: impl Fn(&str) -> bool) {
    for seed in 1..=SEEDS_PLANTED {
        let faults = run(group(seed), plan).map_or_else(|panic| vec![panic], |run| run.faults);
        if let Some(fault) = faults.iter().find(|fault| is(fault)) {
            println!("{what}: seed {seed}: {fault}");
            return;
        }
    }
    panic!("{what}: nobody noticed");
}

#[test]
fn museum_a_simulated_disk_that_lies_about_its_syncs_is_caught() {
    let kinds = vec![Kind::CrashAll];
    let plan = Plan { kinds, users: 0, disks_lie: true, ..Plan::default() };
    caught("a disk that lies", &plan, storm::group, |_| true);
}

#[test]
fn museum_a_simulated_holder_that_does_not_ask_whether_it_holds_is_caught() {
    let bugs = Bugs { never_checks: true, ..Bugs::default() };
    let plan = Plan { kinds: vec![Kind::Isolate, Kind::PauseLong], bugs, ..cut_off() };
    caught("no self-fencing", &plan, storm::group, |fault| fault.contains("Overlap"));
}

#[test]
fn museum_a_simulated_read_that_asks_nobody_is_caught() {
    let bugs = Bugs { reads_locally: true, ..Bugs::default() };
    let plan =
        Plan { kinds: vec![Kind::SlowLink, Kind::Isolate], users: 0, bugs, ..Plan::default() };
    caught("a stale read", &plan, storm::group, |fault| fault.contains("no order explains"));
}

#[test]
fn museum_a_simulated_webhook_that_answers_before_the_commit_is_caught() {
    let bugs = Bugs { answers_early: true, ..Bugs::default() };
    let (kinds, lasts) = (vec![Kind::CrashAll, Kind::SlowDisk], Duration::from_secs(3));
    let plan = Plan { kinds, lasts, users: 2, bugs, ..Plan::default() };
    caught("a message lost", &plan, storm::group, |fault| fault.contains(" waited "));
}

/// Holders that lose sight of the leader while others wait for their turns.
fn cut_off() -> Plan {
    let (kinds, lasts) = (vec![Kind::Cut, Kind::SlowLink], Duration::from_secs(3));
    Plan { kinds, lasts, users: 0, long_turns: 2, ..Plan::default() }
}

/// Host 0 founds the group and leads it first, so the others are the holders that matter.
fn clocks(seed: u64, leader_ppm: i64, holders_ppm: i64) -> SimCluster {
    let group = storm::group(seed).clocks(0, leader_ppm, 0);
    group.clocks(1, holders_ppm, 0).clocks(2, holders_ppm, 0)
}

/// Whoever acts beside the next holder overlaps with it, or comes after it with an older fence.
fn two_at_once(fault: &str) -> bool {
    fault.contains("Overlap") || fault.contains("FenceWentBack")
}

#[test]
fn museum_simulated_holders_whose_clocks_are_far_too_slow_are_caught() {
    caught("slow holders", &cut_off(), |seed| clocks(seed, 0, -600_000), two_at_once);
}

#[test]
fn museum_a_simulated_leader_whose_clock_is_far_too_fast_is_caught() {
    caught("a fast leader", &cut_off(), |seed| clocks(seed, 1_500_000, 0), two_at_once);
}

#[test]
fn museum_a_simulated_replica_whose_permit_outlasts_its_takeover_is_caught() {
    let plan = Plan { kinds: vec![Kind::Cut], users: 0, ..with_takeover() };
    let is_late = |fault: &str| fault.contains("acted after");
    caught("a slow permit", &plan, |seed| clocks(seed, 0, -500_000), is_late);
}

/// The counterpart of the tests with wrong clocks: as far apart as the margin of a lease allows.
#[test]
fn i3_clocks_as_wrong_as_a_lease_bears_break_nothing() {
    for seed in 1..=number("BOTMESH_SEEDS").unwrap_or(SEEDS).div_ceil(8) {
        let run = run(clocks(seed, storm::DRIFT_PPM, -storm::DRIFT_PPM), &cut_off());
        let faults = run.map_or_else(|panic| vec![panic], |run| run.faults);
        assert_eq!(faults, Vec::<String>::new(), "seed {seed}");
    }
}
