//! Counts wrong suspicions on bad hosts and links: `botmesh bench suspicions`.
//!
//! Each case has its own cluster with a light load, and default settings except for the heartbeat of distant nodes.
//! No node fails, so every takeover is a mistake.
//! The counts and the wait come from the nodes' metrics, which are read once a second.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use futures_util::future::{join_all, try_join_all};

use super::args::SuspicionsArgs;
use super::failover::{PATIENCE, typed};
use super::group::{Group, Setup, Takeovers};
use super::leases::Spinning;
use super::load::{Load, LoadOptions, Spread};
use super::member::BLOCK;
use super::mode::Case;
use super::net::Network;
use super::relay::Relay;
use super::report::Report;
use super::sink::Sink;
use crate::cli::failure::Failure;
use crate::types::ProcessToken;

const SCRAPE_EVERY: Duration = Duration::from_secs(1);
/// The ordinary messages of each case.
const LOAD: LoadOptions = LoadOptions { spread: Spread::Affine, rate: 3, chats: 9 };
/// The range of pauses between two bursts of blocking handlers, in ms.
const BURSTS_APART_MS: std::ops::Range<u64> = 2_000..8_000;
/// The size of the file that the neighbor writes and syncs.
const NEIGHBOR_MIB: u64 = 256;

impl Case {
    fn method(self, heartbeat: Duration) -> String {
        match self {
            Self::Busy => format!(
                "one spinning thread per CPU, and a thread that writes and syncs a {NEIGHBOR_MIB} MiB \
                 file in a loop; this also affects cases that run at the same time"
            ),
            Self::Lossy => format!(
                "a TCP relay models the link, not netem: 40 ms each way, and 1% of the segments \
                 arrive a retransmission timeout (280 ms) late; heartbeat_interval is {heartbeat:?}"
            ),
            Self::Blocking => "every 2 to 8 s, one node runs between one handler and one per \
                               runtime thread, and each blocks for 2 s"
                .to_owned(),
        }
    }
}

/// Measures the selected cases at the same time.
pub(crate) async fn run(program: &Path, args: &SuspicionsArgs) -> Result<Report, Failure> {
    let (duration, mut cases) = (args.duration, args.case.clone());
    let adaptation = args.adaptation.unwrap_or(duration / 10);
    let time = |time: Duration| humantime::format_duration(time).to_string().replace(' ', "");
    if adaptation >= duration {
        return Err(Failure::Usage(format!(
            "--duration {} leaves no time after an --adaptation of {}; use a longer duration",
            time(duration),
            time(adaptation)
        )));
    }
    cases.sort();
    cases.dedup();
    let names: Vec<String> = cases.iter().map(|case| typed(*case)).collect();
    let command = format!(
        "botmesh bench suspicions --case {} --duration {} --adaptation {}",
        names.join(","),
        time(duration),
        time(adaptation)
    );
    // All clusters form under good conditions.
    let mut trials = Vec::new();
    for case in cases {
        trials.push(Trial::start(program, case, args.lossy_heartbeat).await?);
    }
    let measured = try_join_all(trials.iter().map(|trial| trial.run(adaptation, duration))).await?;
    let mut report = Report::new(command, trials.len());
    for (trial, (readings, responses)) in trials.iter().zip(measured) {
        let name = typed(trial.case);
        readings.report(&name, &mut report);
        report.add(format!("{name}: webhook response"), "ms", responses);
        let again = trial.sink.ledger(|ledger| ledger.again());
        report.add(format!("{name}: sent again under its id"), "1", vec![again as f64]);
        report.checked(trial.sink.ledger(|ledger| ledger.checks()));
        report.note(format!("{name}: {}", trial.case.method(args.lossy_heartbeat)));
    }
    report.note(format!(
        "the first {} of {} count as adaptation",
        time(adaptation),
        time(duration)
    ));
    Ok(report)
}

/// One case and its cluster.
struct Trial {
    case: Case,
    group: Group,
    sink: Sink,
    relay: Relay,
}

impl Trial {
    async fn start(program: &Path, case: Case, heartbeat: Duration) -> Result<Self, Failure> {
        let (sink, relay) = (Sink::open(&Network::Loopback).await?, Relay::default());
        let mut setup = Setup::new(program);
        if case == Case::Lossy {
            setup.relay = Some(&relay);
            setup.flags.push(format!("--heartbeat-interval={}ms", heartbeat.as_millis()));
        }
        let group = Group::start(&setup, &sink, Network::Loopback).await?;
        group.takeover_in_effect().await?;
        // Any node may be taken over at any time, and its reply in doubt is then sent again under the same id.
        sink.struck(&Vec::from_iter(0..group.len()), Instant::now());
        Ok(Self { case, group, sink, relay })
    }

    /// Returns the readings, and the webhook's response times in ms.
    async fn run(
        &self,
        adaptation: Duration,
        duration: Duration,
    ) -> Result<(Readings, Vec<f64>), Failure> {
        let busy = match self.case {
            Case::Busy => Some((Spinning::start(), Neighbor::start().map_err(Neighbor::failed)?)),
            Case::Lossy | Case::Blocking => None,
        };
        if self.case == Case::Lossy {
            self.relay.degrade();
        }
        let load = Load::start(self.group.doors(), &self.sink, LOAD);
        let readings = tokio::select! {
            readings = self.watch(adaptation, duration) => readings,
            Err(failure) = self.block(), if self.case == Case::Blocking => return Err(failure),
        };
        if let Some((_spinning, neighbor)) = busy {
            neighbor.stop().await?;
        }
        let responses = load.stop().await?;
        self.sink.drained(PATIENCE).await;
        Ok((readings, responses))
    }

    async fn watch(&self, adaptation: Duration, duration: Duration) -> Readings {
        let (began, nodes) = (Instant::now(), self.group.len());
        let mut readings =
            Readings { last: vec![Takeovers::default(); nodes], ..Readings::default() };
        loop {
            let elapsed = began.elapsed();
            let scraped = join_all((0..nodes).map(|node| self.group.takeovers(node))).await;
            for (last, scraped) in readings.last.iter_mut().zip(scraped) {
                // The counters of a node that did not respond are read the next time.
                *last = scraped.unwrap_or(*last);
            }
            if began.elapsed() <= adaptation {
                readings.adapting.clone_from(&readings.last);
            } else {
                readings.waits.extend(readings.last.iter().map(|node| node.wait));
            }
            if elapsed >= duration {
                return readings;
            }
            tokio::time::sleep(SCRAPE_EVERY).await;
        }
    }

    /// Sends bursts of messages whose handlers block. Returns only if a message is not accepted.
    async fn block(&self) -> Result<(), Failure> {
        let threads = std::thread::available_parallelism().map_or(2, usize::from);
        for burst in 0_u64.. {
            let node = rand::random_range(0..self.group.len());
            let send = |number| async move {
                let id = format!("b{burst}-{number}");
                self.group.doors().say(&[node], &id, &id, BLOCK).await?;
                self.sink.ledger(|ledger| ledger.taken(&id));
                Ok::<_, Failure>(())
            };
            try_join_all((0..rand::random_range(1..=threads)).map(send)).await?;
            tokio::time::sleep(Duration::from_millis(rand::random_range(BURSTS_APART_MS))).await;
        }
        Ok(())
    }
}

/// The metrics of a cluster's nodes over time.
#[derive(Default)]
struct Readings {
    /// The last reading of each node during the adaptation.
    adapting: Vec<Takeovers>,
    last: Vec<Takeovers>,
    /// The wait of each node at each reading after the adaptation.
    waits: Vec<Option<Duration>>,
}

impl Readings {
    fn report(&self, name: &str, report: &mut Report) {
        type Counter = fn(&Takeovers) -> f64;
        let counters: [(&str, Counter); 3] = [
            ("takeovers", |node| node.committed),
            ("wrong suspicions", |node| node.wrong),
            ("pauses", |node| node.pauses),
        ];
        for (what, counter) in counters {
            let sum =
                |nodes: &[Takeovers]| nodes.iter().map(counter).fold(0.0, |sum, one| sum + one);
            let (all, early) = (sum(&self.last), sum(&self.adapting));
            report.add(format!("{name}: {what} in total"), "1", vec![all]);
            report.add(format!("{name}: {what} after adaptation"), "1", vec![all - early]);
        }
        let ms = |wait: &Option<Duration>| wait.map(|wait| wait.as_secs_f64() * 1_000.0);
        let waits: Vec<f64> = self.waits.iter().filter_map(ms).collect();
        // A replica without takeover cannot be suspected, so a count of zero means little without this share.
        let share = 100.0 * waits.len() as f64 / self.waits.len().max(1) as f64;
        report.add(format!("{name}: time with takeover in effect"), "%", vec![share]);
        report.add(format!("{name}: wait after adaptation"), "ms", waits);
        let last = self.last.iter().filter_map(|node| ms(&node.wait)).collect();
        report.add(format!("{name}: final wait"), "ms", last);
    }
}

/// A thread that writes and syncs a large file on the nodes' disk, until it is stopped or dropped.
struct Neighbor {
    is_over: Arc<AtomicBool>,
    thread: Option<JoinHandle<io::Result<()>>>,
}

impl Neighbor {
    fn start() -> io::Result<Self> {
        let path = std::env::temp_dir().join(format!("botmesh-bench-{}", ProcessToken::random()));
        let file = File::create_new(&path)?;
        // Without a name, the file disappears however this process ends.
        fs::remove_file(path)?;
        let is_over = Arc::<AtomicBool>::default();
        let stop = is_over.clone();
        let thread = std::thread::spawn(move || {
            let block: Vec<u8> = rand::random_iter().take(1 << 20).collect();
            while !stop.load(Relaxed) {
                file.set_len(0)?;
                (0..NEIGHBOR_MIB).try_for_each(|mib| file.write_all_at(&block, mib << 20))?;
                file.sync_all()?;
            }
            Ok(())
        });
        Ok(Self { is_over, thread: Some(thread) })
    }

    /// Fails if the thread had ended early, because the case was then not measured.
    async fn stop(mut self) -> Result<(), Failure> {
        self.is_over.store(true, Relaxed);
        while self.thread.as_ref().is_some_and(|thread| !thread.is_finished()) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let ended = self.thread.take().map_or(Ok(Ok(())), JoinHandle::join);
        ended.unwrap_or_else(|_| Err(io::Error::other("its thread panicked"))).map_err(Self::failed)
    }

    fn failed(error: io::Error) -> Failure {
        Failure::Other(format!("cannot write the neighbor's file in TMPDIR: {error}"))
    }
}

impl Drop for Neighbor {
    fn drop(&mut self) {
        self.is_over.store(true, Relaxed);
    }
}
