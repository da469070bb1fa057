//! Measures the loss of a server, with the default `takeover` and with `takeover = "off"`.
//!
//! The victim is always the node that polls the platform, and it has two chats in flight: the handler of one is
//! running, and the reply of the other is being sent. Its host then goes silent, supervisor included. Each sample ends
//! when the sink receives the chat's reply, or a poll, from another node.
//!
//! The victim's processes are killed before the network is restored, as after a power loss. A process that came back
//! would count as wrongly suspected, and its wait would adapt.
//!
//! A strike without takeover lasts for most of a lease, so several mostly idle clusters run at the same time.

use std::cell::Cell;
use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::args::FailoverArgs;
use super::failover::{ATTEMPTS, Bench, LOST_AFTER, PATIENCE, Samples, progress};
use super::group::{Group, Setup};
use super::load::Spread;
use super::member::WORK;
use super::mode::{Blow, Kill, Mode, Takeover};
use super::net::{Net, Network};
use super::report::Report;
use super::sink::Sink;
use crate::cli::failure::Failure;

/// The default number of clusters that run with takeover, and without.
const CLUSTERS_ON: usize = 4;
const CLUSTERS_OFF: usize = 12;
/// The number of clusters that start at the same time.
const STARTING: usize = 3;
/// The shortest rest before a strike.
const REST: Duration = Duration::from_secs(1);
/// The default lease is renewed at this interval. A random part of it is added to the rest, so that strikes fall
/// evenly between two renewals.
const RENEWAL: Duration = Duration::from_secs(5);

/// What the victim polls.
const PLATFORM: &str = if cfg!(feature = "telegram") { "Telegram" } else { "simulated platform" };

/// Strikes `runs` times for each row, and adds the rows to the report.
pub(super) async fn measure(
    program: &Path,
    args: &FailoverArgs,
    runs: usize,
    report: &mut Report,
) -> Result<(), Failure> {
    let blows = blows(args)?;
    let net = choose_net(args, report)?;
    let strikes = runs * blows.len();
    let clusters = |default| args.clusters.map_or(default, usize::from).min(strikes);
    // The clusters with takeover start last, so that they do not adapt to the load of the others' starts.
    let mut settings = Vec::new();
    if args.takeover != Takeover::Default {
        settings.extend(vec![false; clusters(CLUSTERS_OFF)]);
    }
    if args.takeover != Takeover::Off {
        settings.extend(vec![true; clusters(CLUSTERS_ON)]);
    }
    let starts = stream::iter(&settings).map(|is_on| start(program, args.nodes, net, *is_on));
    let mut benches: Vec<Bench> = starts.buffered(STARTING).try_collect().await?;

    let (begun, done) = (&[Cell::new(0), Cell::new(0)], &Cell::new(0));
    let total = strikes * if args.takeover == Takeover::Both { 2 } else { 1 };
    let blows = &blows;
    let striking = benches.iter_mut().zip(&settings).map(|(bench, &is_on)| async move {
        let begun = &begun[usize::from(is_on)];
        while begun.get() < strikes {
            let number = begun.replace(begun.get() + 1);
            bench.lose_server(blows[number % blows.len()], is_on).await?;
            done.set(done.get() + 1);
            progress(done.get(), total);
        }
        bench.sink.drained(PATIENCE).await;
        Ok::<_, Failure>(())
    });
    try_join_all(striking).await?;

    let mut samples = Samples::new();
    for bench in &mut benches {
        report.checked(bench.sink.ledger(|ledger| ledger.checks()));
        for (name, more) in std::mem::take(&mut bench.samples) {
            samples.entry(name).or_default().extend(more);
        }
    }
    for (name, samples) in samples {
        report.add(name, "ms", samples);
    }
    report.note(format!(
        "lost servers were measured on {} clusters at the same time, with encrypted links",
        benches.len()
    ));
    report.note(match cfg!(feature = "telegram") {
        true => "the Telegram provider polls a fake Bot API in this process",
        false => {
            "this build lacks the `telegram` feature, so a minimal polling provider replaces it"
        }
    });
    Ok(())
}

/// Returns the kinds of victim, or rejects options that do not apply to this mode.
fn blows(args: &FailoverArgs) -> Result<Vec<Blow>, Failure> {
    let kill = args.kill.unwrap_or(Kill::Both);
    if args.lease.is_some() || args.load != Spread::None {
        let why = "--mode lost-server measures idle clusters with default settings; remove --lease \
                   and --load, or use --mode vanished-host";
        return Err(Failure::Usage(why.to_owned()));
    }
    if !matches!(kill, Kill::Holder | Kill::Leader | Kill::Both) {
        let why = "--mode lost-server always strikes the replica that polls; use --kill holder, \
                   leader or both";
        return Err(Failure::Usage(why.to_owned()));
    }
    kill.blows(Mode::LostServer, args.nodes)
}

/// Prefers namespaces, and notes in the report how a host goes silent.
fn choose_net(args: &FailoverArgs, report: &mut Report) -> Result<Net, Failure> {
    let net = match args.net {
        Some(net) => net,
        None => match Network::open(Net::Namespaces, args.nodes) {
            Ok(_) => Net::Namespaces,
            Err(why) => {
                report.note(why.to_string());
                Net::Loopback
            }
        },
    };
    report.note(match net {
        Net::Namespaces => "a lost server is a network namespace whose packets are all dropped",
        Net::Loopback => "a lost server is a node and its supervisor, both stopped with SIGSTOP",
    });
    Ok(net)
}

async fn start(program: &Path, nodes: usize, net: Net, is_on: bool) -> Result<Bench, Failure> {
    let network = Network::open(net, nodes)?;
    let sink = Sink::open(&network).await?;
    // `prefer` is the default. It is repeated here so that the environment cannot turn encryption off.
    let mut flags = vec!["--tls=prefer".to_owned()];
    flags.extend(cfg!(feature = "telegram").then(|| "--telegram".to_owned()));
    flags.extend((!is_on).then(|| "--takeover=off".to_owned()));
    let watched_by = Mode::LostServer.watched_by();
    let setup = Setup { nodes, watched_by, polls: true, flags, ..Setup::new(program) };
    let group = Group::start(&setup, &sink, network).await?;
    Bench::new(group, sink, Mode::LostServer).await
}

/// Waits for a random time before a strike.
pub(super) async fn rest() {
    tokio::time::sleep(REST + RENEWAL.mul_f64(rand::random())).await;
}

impl Bench {
    /// Strikes once, and restores the cluster.
    async fn lose_server(&mut self, blow: Blow, is_on: bool) -> Result<(), Failure> {
        let role = if blow == Blow::Leader { "leader" } else { "follower" };
        let row = format!("lost {role}, takeover {}", if is_on { "on" } else { "off" });
        let victim = self.settle(blow, is_on).await?;
        if is_on && let Some(wait) = self.group.takeovers(victim).await.and_then(|it| it.wait) {
            self.add(format!("{row}: wait in effect"), wait);
        }
        let handled = self.hold_handler(victim).await?;
        let sent = self.hold(victim, &format!("sending-{handled}")).await?;

        let silent = Instant::now();
        self.group.silence(victim)?;
        self.sink.struck(&[victim], silent);
        let update = self.message();
        self.sink.update(&update, &update);
        self.sink.ledger(|ledger| ledger.taken(&update));

        let answers = format!("{PLATFORM} message answered");
        for (what, message) in
            [("handler in flight", handled), ("reply in flight", sent), (&answers, update)]
        {
            match self.sink.reply(&message, LOST_AFTER, |came| came.node != victim).await {
                Some(came) => self.add(format!("{row}: {what}"), came.at - silent),
                None => {
                    return Err(self.stuck(&format!("{row}: no other node replied to {message}")));
                }
            }
        }
        let polled = self.sink.poll_but(&[victim], LOST_AFTER).await;
        let polled = polled.ok_or_else(|| self.stuck(&format!("{row}: no other node polled")))?;
        self.add(format!("{row}: {PLATFORM} polling resumed"), polled - silent);

        self.sink.let_go();
        self.view = self.group.reboot(victim).await?;
        self.sink.hold_work(None);
        self.sink.revived(&[victim]);
        Ok(())
    }

    /// Gives the polling node the role that `blow` needs, lets the cluster rest, and returns that node.
    async fn settle(&mut self, blow: Blow, is_on: bool) -> Result<usize, Failure> {
        for _ in 0..ATTEMPTS {
            // A cluster that is well has a polling node.
            let victim = self.view.polls.unwrap_or_default();
            if (self.view.leader == victim) != (blow == Blow::Leader) {
                let step = usize::from(blow != Blow::Leader);
                self.group.lead((victim + step) % self.group.len()).await?;
            }
            if is_on {
                self.group.takeover_in_effect().await?;
            }
            rest().await;
            self.view = self.group.well().await?;
            let leads = self.view.leader == victim;
            if self.view.polls == Some(victim) && leads == (blow == Blow::Leader) {
                return Ok(victim);
            }
        }
        Err(self.stuck("cannot prepare the failover: the nodes keep changing roles"))
    }

    /// Returns a message whose handler is running on this node, and is waiting for the sink.
    async fn hold_handler(&mut self, node: usize) -> Result<String, Failure> {
        self.sink.hold_work(Some(node));
        for _ in 0..ATTEMPTS {
            let message = self.message();
            self.group.doors().say(&[node], &message, &message, WORK).await?;
            self.sink.ledger(|ledger| ledger.taken(&message));
            if self.sink.worker(&message, PATIENCE).await == Some(node) {
                return Ok(message);
            }
        }
        Err(self.stuck(&format!("cannot prepare the failover: n{} ran no handler", node + 1)))
    }

    pub(super) fn stuck(&self, why: &str) -> Failure {
        Failure::Other(format!("{why}\n{}", self.group.last_words()))
    }
}
