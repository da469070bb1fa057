//! How long a chat is mute when its replica goes: from the instant to the next holder *acting*.
//!
//! Problem: the instant at which a dead replica's chat goes on shows only where somebody outside
//! sees the bot act. Idea: real processes, and an address that the bot POSTs its replies to. A
//! message is given to one node; its reply comes and is not answered, so that node owns the chat's
//! outbox and waits. It is killed, frozen or cut off. The sample ends when *another* node POSTs that
//! reply: it was told of the death, or the lease ended, it got the outbox, and sent. Under a supervisor
//! the lease is a minute: whatever takes less was told. At the same instant another message is given to
//! a survivor: when it is taken, the group commits again (`writes back`).
//!
//! What is measured has the whole way in it: the kernel's burial, the parent's `waitpid`, the report,
//! its commit (after an election, where the dead one led), the hand-over, the new connection.
//!
//! The leader of an exclusive transport has to be seen from outside too: its bots poll the far end, one
//! at a time, and the sample ends with the first poll by another one. What was put there at the instant
//! of the blow is answered through it (`transport answers`).
//!
//! A replica that is asked to stop leaves nothing to wait for. There, one message after another goes
//! through it, and through a survivor once it takes none, each when the reply to the last one has
//! come. The samples are how long it took until another node had answered one, the longest of all round
//! trips from the stop until the process is gone (`gap`), and the longest within as long before it, when
//! nothing is done to anybody: some of the gap is what the disk does by itself.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use super::args::FailoverArgs;
use super::group::{Group, Setup, View};
use super::load::{Load, LoadOptions, Spread};
use super::mode::{Blow, Kill, Mode, Takeover};
use super::net::Network;
use super::report::Report;
use super::sink::Sink;
use super::{faulty, lost, phases};
use crate::cli::failure::Failure;

/// The default number of failovers: in total for one mode, and per row of the default report.
const RUNS: usize = 60;
const RUNS_PER_ROW: usize = 100;
/// A reply that comes later than this is lost: the lease has long ended.
pub(super) const LOST_AFTER: Duration = Duration::from_secs(150);
/// How long what does not depend on a death may take.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);
/// A node that was cut off does not answer: so long it is waited for.
const ATTEMPT: Duration = Duration::from_secs(2);
/// Chats, in turn.
const CHATS: usize = 10;
/// Chats of the load.
const LOAD_CHATS: u32 = 20;
/// Round trips after the end of the process.
const AROUND: usize = 20;
/// About as long as a stop takes.
const CALM: Duration = Duration::from_millis(600);
/// Whoever acts may be faster than the one who says what it did: so long its line is waited for.
const LOGGED_WITHIN: Duration = Duration::from_secs(2);
const LOOK: Duration = Duration::from_millis(10);
/// Attempts to have a reply on the wire of the node that is to be struck.
pub(super) const ATTEMPTS: usize = 10;

/// Samples by figure, in milliseconds.
pub(super) type Samples = BTreeMap<String, Vec<f64>>;

/// Measures. Progress goes to stderr.
pub(crate) async fn run(program: &Path, args: &FailoverArgs) -> Result<Report, Failure> {
    let is_plain =
        args.kill.is_none() && args.nodes == 3 && args.load == Spread::None && args.lease.is_none();
    let per_row = args.runs.unwrap_or(RUNS_PER_ROW);
    let mut command =
        format!("botmesh bench failover --runs {per_row} --takeover {}", typed(args.takeover));
    command.extend(args.net.map(|net| format!(" --net {}", net.name())));
    let mut report = match args.mode {
        None if is_plain => {
            // Crashes take milliseconds, so they are measured while nothing else runs.
            let crashes =
                one_mode(program, args, Mode::Supervised, per_row.saturating_mul(2)).await?;
            crashes.titled(command, per_row)
        }
        Some(Mode::LostServer) => {
            let (kill, nodes) = (typed(args.kill.unwrap_or(Kill::Both)), args.nodes);
            Report::new(
                format!("{command} --mode lost-server --kill {kill} --nodes {nodes}"),
                per_row,
            )
        }
        _ if args.takeover != Takeover::Both => {
            let why = "--takeover applies only to a lost server; add --mode lost-server";
            return Err(Failure::Usage(why.to_owned()));
        }
        Some(mode) if !faulty::Fault::of(mode).is_empty() => {
            return faulty::run(program, args, mode).await;
        }
        mode => {
            let mode = mode.unwrap_or(Mode::Supervised);
            return one_mode(program, args, mode, args.runs.unwrap_or(RUNS)).await;
        }
    };
    lost::measure(program, args, per_row, &mut report).await?;
    if args.mode.is_none() {
        faulty::measure(program, args, Mode::FaultyNode, &mut report).await?;
    }
    Ok(report)
}

/// Measures `runs` failovers of one cluster.
async fn one_mode(
    program: &Path,
    args: &FailoverArgs,
    mode: Mode,
    runs: usize,
) -> Result<Report, Failure> {
    let FailoverArgs { nodes, load: spread, rate, .. } = *args;
    let kill = args.kill.unwrap_or(Kill::Both);
    let blows = kill.blows(mode, nodes)?;
    let net = mode.net(args.net)?;
    let network = Network::open(net, nodes)?;
    let sink = Sink::open(&network).await?;
    let lease = Some(args.lease.unwrap_or(mode.lease()));
    let (watched_by, polls) = (mode.watched_by(), blows.iter().any(|blow| blow.polls()));
    let setup = Setup { nodes, lease, watched_by, polls, ..Setup::new(program) };
    let group = Group::start(&setup, &sink, network).await?;
    let doors = group.doors().clone().impatient(ATTEMPT);
    let load = Load::start(&doors, &sink, LoadOptions { spread, rate, chats: LOAD_CHATS });
    let mut bench = Bench::new(group, sink, mode).await?;
    for run in 0..runs {
        bench.once(blows[run % blows.len()], run).await?;
        progress(run + 1, runs);
    }
    let answers = load.stop().await?;
    bench.sink.drained(PATIENCE).await;
    let command = format!(
        "botmesh bench failover --mode {} --kill {} --nodes {nodes} --net {} --load {} --runs {runs}",
        mode.name(),
        typed(kill),
        net.name(),
        spread.name()
    );
    let mut report = Report::new(command, runs);
    for (name, samples) in bench.samples {
        report.add(name, "ms", samples);
    }
    report.add("webhook answers the load", "ms", answers);
    let again = bench.sink.ledger(|ledger| ledger.again());
    report.add("sent again under its id", "1", vec![again as f64]);
    report.checked(bench.sink.ledger(|ledger| ledger.checks()));
    bench.group.stop().await;
    Ok(report)
}

/// Shows the number of finished runs on a terminal.
pub(super) fn progress(done: usize, runs: usize) {
    if std::io::stderr().is_terminal() {
        eprint!("\r{done} of {runs}{}", if done == runs { "\n" } else { "" });
    }
}

/// As it is typed.
pub(super) fn typed(value: impl clap::ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

/// A measurement at work.
pub(super) struct Bench {
    pub(super) group: Group,
    pub(super) sink: Sink,
    /// The group as it was before the blow.
    pub(super) view: View,
    mode: Mode,
    pub(super) samples: Samples,
    /// Messages said so far; each has a number of its own.
    said: usize,
}

impl Bench {
    pub(super) async fn new(group: Group, sink: Sink, mode: Mode) -> Result<Self, Failure> {
        let view = group.well().await?;
        Ok(Self { group, sink, view, mode, samples: Samples::new(), said: 0 })
    }

    async fn once(&mut self, blow: Blow, run: usize) -> Result<(), Failure> {
        let victims = self.pick(blow, run)?;
        if blow == Blow::Leads && self.view.leader != victims[0] {
            self.view = self.group.lead(victims[0]).await?;
        }
        if self.mode == Mode::Graceful {
            self.stop(blow, &victims, run).await?;
        } else {
            self.strike(blow, &victims, run).await?;
        }
        let left = if self.is_started_again(blow) { &victims[..1] } else { &victims[..] };
        self.view = self.group.revive(left, self.mode.blow()).await?;
        self.sink.revived(&victims);
        Ok(())
    }

    /// Whom to strike; the first one holds.
    fn pick(&self, blow: Blow, run: usize) -> Result<Vec<usize>, Failure> {
        let leader = self.view.leader;
        let others: Vec<usize> = (0..self.group.len()).filter(|node| *node != leader).collect();
        let other = others[run % others.len()];
        Ok(match blow {
            Blow::Holder => vec![other],
            Blow::Leader => vec![leader],
            Blow::Pair => vec![other, leader],
            Blow::Transport | Blow::Leads => {
                let polls = self.view.polls;
                vec![polls.ok_or_else(|| {
                    Failure::Other(
                        "cannot choose a node to stop because no replica is polling for messages"
                            .to_owned(),
                    )
                })?]
            }
        })
    }

    /// Whether the group needs one of the struck before it decides anything.
    fn is_started_again(&self, blow: Blow) -> bool {
        blow == Blow::Pair && self.group.len() < 5
    }

    fn name(&self, blow: Blow) -> &'static str {
        blow.name(self.group.len())
    }

    pub(super) fn add(&mut self, name: String, sample: Duration) {
        self.samples.entry(name).or_default().push(sample.as_secs_f64() * 1_000.0);
    }

    /// The id of the next message.
    pub(super) fn message(&mut self) -> String {
        self.said += 1;
        format!("m-{}", self.said)
    }

    /// A message whose reply is on the wire of this node, unanswered. What another node answers (it has
    /// the chat's outbox still, or this one's lease just ended) is let through.
    pub(super) async fn hold(&mut self, node: usize, chat: &str) -> Result<String, Failure> {
        for _ in 0..ATTEMPTS {
            let message = self.message();
            self.sink.hold(&message);
            self.group.doors().post(&[node], &message, chat).await?;
            self.sink.ledger(|ledger| ledger.taken(&message));
            let reply = self.sink.reply(&message, PATIENCE, |_| true).await;
            let reply = reply.ok_or_else(|| {
                let words = self.group.last_words();
                Failure::Other(format!("the reply to {message} did not arrive\n{words}"))
            })?;
            if reply.node == node {
                return Ok(message);
            }
            self.sink.let_go();
        }
        Err(Failure::Other(format!(
            "cannot prepare the failover: n{} did not handle any of the messages sent to it",
            node + 1
        )))
    }

    /// One blow that leaves a reply unsent.
    async fn strike(&mut self, blow: Blow, victims: &[usize], run: usize) -> Result<(), Failure> {
        let name = self.name(blow);
        let message = self.hold(victims[0], &format!("c{}", run % CHATS)).await?;
        let writes = self.message();
        let mut seeing: Vec<usize> =
            (0..self.group.len()).filter(|node| !victims.contains(node)).collect();
        let again = self.is_started_again(blow);
        let (died, died_at) = (Instant::now(), SystemTime::now());
        self.group.strike(victims, self.mode.blow())?;
        self.sink.struck(victims, died);
        let polled = blow.polls().then(|| self.message());
        if let Some(update) = &polled {
            self.sink.update(update, "polled");
            self.sink.ledger(|ledger| ledger.taken(update));
        }
        let doors = self.group.doors().clone();
        let written = async {
            doors.post(&seeing[..1], &writes, "writes").await?;
            Ok::<_, Failure>(died.elapsed())
        };
        let acted = self.sink.reply(&message, LOST_AFTER, |came| !victims.contains(&came.node));
        // The one that is started again may act as well: it is another process.
        let restarted =
            self.sink.reply(&message, LOST_AFTER, |came| again && came.node == victims[1]);
        let acted = async {
            tokio::select! {
                Some(came) = acted => Some(came),
                Some(came) = restarted, if again => Some(came),
                else => None,
            }
        };
        let started =
            async { if again { self.group.restart_at_once(victims[1]).await } else { Ok(()) } };
        let (acted, written, started) = futures_util::join!(acted, written, started);
        started?;
        self.sink.let_go();
        self.sink.ledger(|ledger| ledger.taken(&writes));
        self.add(format!("{name}: writes back"), written?);
        match acted {
            Some(came) => {
                let acted = if polled.is_some() { "chat acted" } else { "acted" };
                self.add(format!("{name}: {acted}"), came.at.saturating_duration_since(died));
            }
            None => self.sink.ledger(|ledger| ledger.lose()),
        }
        if let Some(update) = polled {
            self.polled(name, victims, died, &update).await;
        }
        if again {
            seeing.push(victims[1]);
        }
        for (point, after) in self.phases(died_at, &seeing).await {
            self.add(format!("{name}: {point}"), after);
        }
        Ok(())
    }

    /// The turning points since then, as these nodes have logged them.
    async fn phases(&self, died_at: SystemTime, seeing: &[usize]) -> Vec<(&'static str, Duration)> {
        let until = Instant::now() + LOGGED_WITHIN;
        loop {
            let points = phases::since(died_at, &self.group.logged(seeing));
            if phases::are_whole(&points) || Instant::now() >= until {
                return points;
            }
            tokio::time::sleep(LOOK).await;
        }
    }

    /// When the far end saw another poller, and when what was put there was answered.
    async fn polled(&mut self, name: &str, victims: &[usize], died: Instant, update: &str) {
        match self.sink.poll_but(victims, LOST_AFTER).await {
            Some(at) => self.add(format!("{name}: acted"), at.saturating_duration_since(died)),
            None => self.sink.ledger(|ledger| ledger.lose()),
        }
        // One that does not come stays open, and is lost in the end.
        let answered = self.sink.reply(update, LOST_AFTER, |_| true).await;
        if let Some(came) = answered {
            let after = came.at.saturating_duration_since(died);
            self.add(format!("{name}: transport answers"), after);
        }
    }

    /// One stop under a stream of messages: the longest round trip from then on, and how long it took
    /// until another node had answered.
    async fn stop(&mut self, blow: Blow, victims: &[usize], run: usize) -> Result<(), Failure> {
        let (name, chat, victim) = (self.name(blow), format!("c{}", run % CHATS), victims[0]);
        let next = (0..self.group.len()).find(|node| !victims.contains(node)).unwrap_or_default();
        let (mut stopped, mut acted): (Option<Instant>, Option<Duration>) = (None, None);
        let (mut before, mut longest) = (Duration::ZERO, Duration::ZERO);
        let (mut left, began) = (AROUND, Instant::now());
        while left > 0 {
            if stopped.is_none() && began.elapsed() >= CALM {
                // Nothing is struck as far as the ledger goes: a stop excuses no repetition.
                self.sink.struck(&[], Instant::now());
                stopped = Some(Instant::now());
                self.group.strike(victims, self.mode.blow())?;
            }
            let message = self.message();
            let asked = Instant::now();
            self.group.doors().post(&[victim, next], &message, &chat).await?;
            self.sink.ledger(|ledger| ledger.taken(&message));
            let Some(came) = self.sink.reply(&message, LOST_AFTER, |_| true).await else { break };
            let took = came.at.saturating_duration_since(asked);
            let Some(stopped) = stopped else {
                before = before.max(took);
                continue;
            };
            if took > longest {
                longest = took;
                let (after, by) = (asked.saturating_duration_since(stopped), came.node + 1);
                tracing::debug!(run, ?took, ?after, by, "the longest round trip so far");
            }
            if !victims.contains(&came.node) {
                acted.get_or_insert(came.at.saturating_duration_since(stopped));
            }
            // What comes after the end of the processes is counted down.
            let ended = victims.iter().all(|node| self.group.ended(*node));
            left -= usize::from(ended);
        }
        if let Some(acted) = acted {
            self.add(format!("{name}: another answers"), acted);
        }
        self.add(format!("{name}: longest in as long before"), before);
        self.add(format!("{name}: gap"), longest);
        if blow.polls()
            && let Some(stopped) = stopped
        {
            match self.sink.poll_but(victims, LOST_AFTER).await {
                Some(at) => {
                    let after = at.saturating_duration_since(stopped);
                    self.add(format!("{name}: acted"), after);
                }
                None => self.sink.ledger(|ledger| ledger.lose()),
            }
        }
        Ok(())
    }
}
