//! Measures failover from a node that keeps running, but whose handler or platform connection is broken.
//!
//! Each node is an ordinary `botmesh run` with a managed handler. The victim polls Telegram and has answered a webhook
//! chat. Just after the fault, that chat sends two messages to the victim, and Telegram receives one. The fault lasts
//! until all three are answered, so no reply can arrive without another node.
//!
//! The victim is restarted after each strike, because the cluster avoids a node that was faulty.

mod gate;
pub(super) mod handler;

use std::path::Path;
use std::time::Instant;

use futures_util::future::try_join_all;
use rustix::process::{Signal, kill_process};

use super::args::FailoverArgs;
use super::failover::{ATTEMPTS, Bench, LOST_AFTER, Samples, progress};
use super::group::{Group, HandlerNode, Setup};
use super::load::Spread;
use super::lost::rest;
use super::member::TRANSPORT;
use super::mode::Mode;
use super::net::{Net, Network};
use super::report::Report;
use super::sink::Sink;
use crate::cli::failure::Failure;
use gate::Gate;

/// The default number of clusters for each fault.
const CLUSTERS: usize = 2;
/// The default number of strikes for each fault, and for a frozen handler.
const RUNS: usize = 40;
const RUNS_FROZEN: usize = 12;
const HAS_TELEGRAM: bool = cfg!(feature = "telegram");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Down,
    CrashLoop,
    Frozen,
    Refused,
}

impl Fault {
    /// Returns the faults that `mode` selects.
    pub(super) fn of(mode: Mode) -> &'static [Self] {
        match mode {
            Mode::HandlerDown => &[Self::Down],
            Mode::HandlerCrashLoop => &[Self::CrashLoop],
            Mode::HandlerFrozen => &[Self::Frozen],
            Mode::PlatformRefuses => &[Self::Refused],
            Mode::FaultyNode => &[Self::Down, Self::CrashLoop, Self::Frozen, Self::Refused],
            _ => &[],
        }
    }

    fn row(self) -> &'static str {
        match self {
            Self::Down => "handler down",
            Self::CrashLoop => "handler crash-looping",
            Self::Frozen => "handler frozen",
            Self::Refused => "platform refuses one node",
        }
    }

    /// Returns the number of strikes. In the default report, `--runs` can only lower it.
    fn runs(self, args: &FailoverArgs) -> usize {
        let default = if self == Self::Frozen { RUNS_FROZEN } else { RUNS };
        let runs = args.runs.unwrap_or(default);
        if args.mode.is_some() { runs } else { runs.min(default) }
    }
}

/// Measures only the faults of `mode`.
pub(super) async fn run(
    program: &Path,
    args: &FailoverArgs,
    mode: Mode,
) -> Result<Report, Failure> {
    let (name, nodes) = (mode.name(), args.nodes);
    let has_load = args.load != Spread::None;
    if args.kill.is_some() || args.lease.is_some() || has_load || args.net == Some(Net::Namespaces)
    {
        return Err(Failure::Usage(format!(
            "--mode {name} measures idle clusters with default settings on loopback; remove \
             --kill, --lease, --load and --net"
        )));
    }
    let mut command = format!("botmesh bench failover --mode {name} --nodes {nodes}");
    command.extend(args.runs.map(|runs| format!(" --runs {runs}")));
    let runs = Fault::of(mode).iter().map(|fault| fault.runs(args)).max();
    let mut report = Report::new(command, runs.unwrap_or_default());
    measure(program, args, mode, &mut report).await?;
    Ok(report)
}

/// Measures the faults of `mode` at the same time, and adds their rows to the report.
pub(super) async fn measure(
    program: &Path,
    args: &FailoverArgs,
    mode: Mode,
    report: &mut Report,
) -> Result<(), Failure> {
    let mut clusters = Vec::new();
    for &fault in Fault::of(mode) {
        let runs = fault.runs(args);
        let count = args.clusters.map_or(CLUSTERS, usize::from).min(runs);
        for index in 0..count {
            let share = (runs + index) / count;
            clusters.push((Cluster::start(program, args.nodes, fault).await?, share));
        }
    }
    let (done, total) = (&std::cell::Cell::new(0), clusters.iter().map(|(_, runs)| runs).sum());
    try_join_all(clusters.iter_mut().map(|(cluster, runs)| async move {
        for run in 0..*runs {
            cluster.strike(&format!("c{run}")).await?;
            done.set(done.get() + 1);
            progress(done.get(), total);
        }
        Ok::<_, Failure>(())
    }))
    .await?;

    let (mut samples, mut again) = (Samples::new(), 0);
    for (Cluster { bench, .. }, _) in &mut clusters {
        report.checked(bench.sink.ledger(|ledger| ledger.checks()));
        again += bench.sink.ledger(|ledger| ledger.again());
        for (name, more) in std::mem::take(&mut bench.samples) {
            samples.entry(name).or_default().extend(more);
        }
    }
    for (name, samples) in samples {
        report.add(name, "ms", samples);
    }
    report.add("faulty node: replies in doubt sent again", "1", vec![again as f64]);
    let count = clusters.len();
    report.note(format!("faulty nodes were measured on {count} clusters at the same time"));
    if !HAS_TELEGRAM {
        report.note("this build lacks the `telegram` feature, so faulty nodes have only a webhook");
    }
    Ok(())
}

struct Cluster {
    bench: Bench,
    gates: Vec<Gate>,
    fault: Fault,
}

impl Cluster {
    async fn start(program: &Path, nodes: usize, fault: Fault) -> Result<Self, Failure> {
        let network = Network::Loopback;
        let sink = Sink::open(&network).await?;
        let (mut gates, mut handlers) = (Vec::new(), Vec::new());
        for node in 0..nodes {
            let mut gate = Gate::new(&network.listener(node, 0), sink.address());
            gate.open().await?;
            let telegram = format!(
                "[providers.{TRANSPORT}]\nkind = \"telegram\"\ntoken = \"1000000000:bench\"\n\
                 base_url = {:?}\n",
                gate.url(&sink.poll_url(node))
            );
            let config = if HAS_TELEGRAM { telegram } else { String::new() };
            handlers.push(HandlerNode { reply_url: gate.url(&sink.reply_url(node)), config });
            gates.push(gate);
        }
        let watched_by = Mode::FaultyNode.watched_by();
        let setup =
            Setup { nodes, watched_by, polls: HAS_TELEGRAM, handlers, ..Setup::new(program) };
        let group = Group::start(&setup, &sink, network).await?;
        Ok(Self { bench: Bench::new(group, sink, Mode::FaultyNode).await?, gates, fault })
    }

    /// Strikes once, and restores the cluster.
    async fn strike(&mut self, chat: &str) -> Result<(), Failure> {
        let victim = self.settle(chat).await?;
        let control = self.bench.group.handler_control(victim);
        let pid = handler::pid(&control)?;

        let struck = Instant::now();
        self.bench.sink.struck(&[victim], struck);
        match self.fault {
            Fault::Refused => self.gates[victim].close().await,
            Fault::CrashLoop => handler::set(&control, handler::EXITS_ON_EACH_TURN)?,
            Fault::Down | Fault::Frozen => {
                handler::set(&control, handler::EXITS_AT_STARTUP)?;
                let signal = if self.fault == Fault::Down { Signal::KILL } else { Signal::STOP };
                kill_process(pid, signal).map_err(|error| {
                    Failure::Other(format!("cannot send a signal to a handler: {error}"))
                })?;
            }
        }
        let mut sent = Vec::new();
        if HAS_TELEGRAM {
            let update = self.bench.message();
            self.bench.sink.update(&update, &update);
            sent.push(("Telegram message", update));
        }
        sent.push(("webhook message", self.post(victim, chat).await?));
        sent.push(("webhook chat's next message", self.post(victim, chat).await?));
        for (what, message) in sent {
            let answered = self.reply(&message).await?;
            self.bench.add(format!("{}: {what} answered", self.fault.row()), answered - struck);
        }

        handler::set(&control, handler::HEALTHY)?;
        match self.fault {
            Fault::Refused => self.gates[victim].open().await?,
            Fault::Frozen => {
                // The node may have killed the handler already.
                let _ = kill_process(pid, Signal::CONT);
            }
            Fault::Down | Fault::CrashLoop => {}
        }
        let last = self.post(victim, chat).await?;
        self.reply(&last).await?;
        let stop = Mode::FaultyNode.blow();
        self.bench.group.strike(&[victim], stop)?;
        self.bench.view = self.bench.group.revive(&[victim], stop).await?;
        self.bench.sink.revived(&[victim]);
        Ok(())
    }

    /// Makes the polling node answer `chat`, lets the cluster rest, and returns that node.
    async fn settle(&mut self, chat: &str) -> Result<usize, Failure> {
        let bench = &mut self.bench;
        for _ in 0..ATTEMPTS {
            let polls = bench.view.polls;
            let victim = polls.unwrap_or_else(|| rand::random_range(0..bench.group.len()));
            bench.hold(victim, chat).await?;
            bench.sink.let_go();
            rest().await;
            bench.view = bench.group.well().await?;
            if bench.view.polls == polls {
                return Ok(victim);
            }
        }
        Err(bench.stuck("cannot prepare the failover: the nodes keep changing roles"))
    }

    async fn post(&mut self, node: usize, chat: &str) -> Result<String, Failure> {
        let message = self.bench.message();
        self.bench.group.doors().post(&[node], &message, chat).await?;
        Ok(message)
    }

    /// Returns the time of a message's first reply, or an error if the message is lost.
    async fn reply(&self, message: &str) -> Result<Instant, Failure> {
        let came = self.bench.sink.reply(message, LOST_AFTER, |_| true).await;
        let lost =
            || self.bench.stuck(&format!("{}: no node replied to {message}", self.fault.row()));
        came.map(|came| came.at).ok_or_else(lost)
    }
}
