//! Three or five real nodes, under `botmesh supervise` or without, which whoever measures starts again
//! itself: the supervisor's own pauses would be most of the time.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use serde_json::json;

use super::load::Doors;
use super::mode::Strike;
use super::net::{Network, Partition};
use super::relay::Relay;
use super::sink::Sink;
use crate::cli::client::Client;
use crate::cli::failure::Failure;
use crate::config::HostPort;
use crate::permissions;
use crate::raft::{Role, Secret, Status};
use crate::tls::{Mode, Tls};
use crate::types::ProcessToken;

/// How long the group may take for any one change.
const PATIENCE: Duration = Duration::from_secs(120);
const LOOK: Duration = Duration::from_millis(10);

/// What a group is made of.
pub(crate) struct Setup<'a> {
    /// The `botmesh` binary.
    pub(crate) program: &'a Path,
    pub(crate) nodes: usize,
    /// `None` keeps the default, and with it the default `takeover`.
    pub(crate) lease: Option<Duration>,
    /// What goes before the bot's own command line.
    pub(crate) watched_by: &'static [&'static str],
    /// Whether the bots poll the sink, one at a time.
    pub(crate) polls: bool,
    /// Further arguments of every node.
    pub(crate) flags: Vec<String>,
    /// What the nodes reach each other through, if not directly.
    pub(crate) relay: Option<&'a Relay>,
    /// One entry for each node, if the nodes run HTTP handlers in place of the benchmark's bot.
    pub(crate) handlers: Vec<HandlerNode>,
}

/// The settings of a node that manages an HTTP handler.
pub(crate) struct HandlerNode {
    pub(crate) reply_url: String,
    /// The text of its configuration file.
    pub(crate) config: String,
}

impl<'a> Setup<'a> {
    /// Describes three unsupervised nodes with default settings.
    pub(crate) fn new(program: &'a Path) -> Self {
        Self {
            program,
            nodes: 3,
            lease: None,
            watched_by: &[],
            polls: false,
            flags: Vec::new(),
            relay: None,
            handlers: Vec::new(),
        }
    }
}

struct Member {
    arguments: Vec<String>,
    dir: PathBuf,
    cluster: HostPort,
    public: HostPort,
    client: Client,
    supervisor: Option<Child>,
    /// Supervisors of processes that were replaced before they had told of the death.
    former: Vec<Child>,
}

impl Member {
    fn pid(&self) -> Result<Pid, Failure> {
        let file = self.dir.join("pid");
        let pid = fs::read_to_string(&file).ok().and_then(|text| text.trim().parse().ok());
        pid.and_then(Pid::from_raw)
            .ok_or_else(|| Failure::Other(format!("{} does not contain a pid", file.display())))
    }
}

/// The group. Dropping it kills the processes and removes their data.
pub(crate) struct Group {
    root: PathBuf,
    program: PathBuf,
    watched_by: &'static [&'static str],
    polls: bool,
    members: Vec<Member>,
    doors: Doors,
    secret: Secret,
    tls: Tls,
    // Dropped after the processes that are in it.
    network: Network,
}

impl Drop for Group {
    fn drop(&mut self) {
        for member in &mut self.members {
            for mut child in member.supervisor.take().into_iter().chain(member.former.drain(..)) {
                // Its bot dies with it.
                let _ = child.kill();
                let _ = child.wait();
            }
        }
        let _ = fs::remove_dir_all(&self.root);
    }
}

fn other(what: &str, error: impl std::fmt::Display) -> Failure {
    Failure::Other(format!("{what}: {error}"))
}

/// Who is where in a group that is well, as all of its nodes see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct View {
    /// The node that leads.
    pub(crate) leader: usize,
    /// The node that leads the polled transport.
    pub(crate) polls: Option<usize>,
    /// The incarnations of all sessions.
    pub(crate) sessions: BTreeSet<u64>,
}

/// The takeover metrics of one node.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Takeovers {
    /// The takeovers that it committed as the leader.
    pub(crate) committed: f64,
    /// How often its replica was wrongly suspected.
    pub(crate) wrong: f64,
    /// How often its replica paused.
    pub(crate) pauses: f64,
    /// The wait of its replica, if takeover is in effect.
    pub(crate) wait: Option<Duration>,
}

impl Group {
    pub(crate) async fn start(
        setup: &Setup<'_>,
        sink: &Sink,
        network: Network,
    ) -> Result<Self, Failure> {
        let root = std::env::temp_dir().join(format!("botmesh-bench-{}", ProcessToken::random()));
        permissions::create_dir_all(&root)
            .map_err(|error| other("cannot create a directory", error))?;
        let secret = Secret::random();
        // The nodes go by their own setting, which BOTMESH_TLS may say.
        let tls = Tls::of_secrets(Mode::Prefer, &[secret.reveal()], &[]);
        let tls = tls.map_err(|error| other("cannot create certificates", error))?;
        permissions::write(&root.join("secret"), secret.reveal())
            .map_err(|error| other("cannot write the cluster secret", error))?;
        let clusters: Vec<_> = (0..setup.nodes).map(|node| network.listener(node, 101)).collect();
        let publics: Vec<_> = (0..setup.nodes).map(|node| network.listener(node, 1)).collect();
        let mut peers = clusters.clone();
        if let Some(relay) = setup.relay {
            for peer in &mut peers {
                *peer = relay.to(peer).await?;
            }
        }
        let doors = Doors::new(&publics)?;
        let program = setup.program.to_owned();
        let (watched_by, polls) = (setup.watched_by, setup.polls);
        let members = Vec::new();
        let mut group =
            Self { root, program, watched_by, polls, members, doors, secret, tls, network };
        for node in 0..setup.nodes {
            let arguments =
                group.arguments(setup, sink, node, &peers, (&clusters[node], &publics[node]))?;
            let (dir, cluster) = (group.root.join(name(node)), clusters[node].clone());
            let client = Client::with(cluster.clone(), group.secret.clone(), group.tls.clone());
            let (supervisor, former) = (None, Vec::new());
            let public = publics[node].clone();
            let member = Member { arguments, dir, cluster, public, client, supervisor, former };
            group.members.push(member);
            group.spawn(node)?;
        }
        group.well().await?;
        Ok(group)
    }

    /// The command line of a node.
    fn arguments(
        &self,
        setup: &Setup<'_>,
        sink: &Sink,
        node: usize,
        peers: &[HostPort],
        (cluster, public): (&HostPort, &HostPort),
    ) -> Result<Vec<String>, Failure> {
        let peers: Vec<String> = peers.iter().map(HostPort::to_string).collect();
        let log = "warn,openraft=error,botmesh::raft=info,botmesh::bot::run=debug";
        let mut pairs = vec![
            ("--name", name(node)),
            ("--dir", self.root.join(name(node)).display().to_string()),
            ("--public", public.to_string()),
            ("--cluster", cluster.to_string()),
            ("--advertise", peers[node].clone()),
            ("--secret-file", self.root.join("secret").display().to_string()),
            ("--bootstrap-expect", setup.nodes.to_string()),
            ("--peers", peers.join(",")),
            ("--log", log.to_owned()),
        ];
        let mut last = setup.flags.clone();
        let verb = if let Some(handler) = setup.handlers.get(node) {
            let config = self.root.join(format!("{}.toml", name(node)));
            permissions::write(&config, handler.config.as_str())
                .map_err(|error| other("cannot write a node's configuration", error))?;
            pairs.push(("--config", config.display().to_string()));
            pairs.push(("--reply-url", handler.reply_url.clone()));
            let program = self.program.display().to_string();
            last.extend(["--", &program, "bench", "faulty-echo"].map(str::to_owned));
            last.push(self.handler_control(node).display().to_string());
            ["run", "--demo-webhook"]
        } else {
            pairs.push(("--reply-url", sink.reply_url(node)));
            pairs.extend(setup.polls.then(|| ("--poll", sink.poll_url(node))));
            ["bench", "member"]
        };
        if let Some(lease) = setup.lease {
            pairs.push(("--lease", format!("{}ms", lease.as_millis())));
        }
        let pairs = pairs.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value]);
        Ok(verb.map(str::to_owned).into_iter().chain(pairs).chain(last).collect())
    }

    /// Returns the file that controls a node's HTTP handler.
    pub(crate) fn handler_control(&self, node: usize) -> PathBuf {
        self.root.join(format!("{}-handler", name(node)))
    }

    /// How many nodes it has.
    pub(crate) fn len(&self) -> usize {
        self.members.len()
    }

    /// Its webhooks.
    pub(crate) fn doors(&self) -> &Doors {
        &self.doors
    }

    /// Returns a node's public listener.
    pub(crate) fn public(&self, node: usize) -> &HostPort {
        &self.members[node].public
    }

    /// Returns the process id of a node's bot.
    pub(crate) fn pid(&self, node: usize) -> Result<u32, Failure> {
        Ok(self.members[node].pid()?.as_raw_nonzero().get().unsigned_abs())
    }

    /// Its cluster listeners.
    pub(crate) fn clusters(&self) -> Vec<HostPort> {
        self.members.iter().map(|member| member.cluster.clone()).collect()
    }

    pub(crate) fn secret(&self) -> &Secret {
        &self.secret
    }

    /// How its cluster listeners are spoken to.
    pub(crate) fn tls(&self) -> &Tls {
        &self.tls
    }

    /// What these nodes have logged.
    pub(crate) fn logged(&self, nodes: &[usize]) -> Vec<String> {
        let read = |node: &usize| fs::read_to_string(self.log(*node)).unwrap_or_default();
        nodes.iter().map(read).collect()
    }

    fn log(&self, node: usize) -> PathBuf {
        self.root.join(format!("{}.log", name(node)))
    }

    /// The last words of every node, for whoever has to say what went wrong.
    pub(crate) fn last_words(&self) -> String {
        let last = |node: usize| {
            let log = self.logged(&[node]).concat();
            let lines: Vec<&str> = log.lines().rev().take(5).collect();
            format!("{}: {}", name(node), lines.into_iter().rev().collect::<Vec<_>>().join(" / "))
        };
        (0..self.len()).map(last).collect::<Vec<_>>().join("\n")
    }

    fn spawn(&mut self, node: usize) -> Result<(), Failure> {
        let log = File::options().create(true).append(true).open(self.log(node));
        let log = log.map_err(|error| other("cannot write a node's log file", error))?;
        let err =
            log.try_clone().map_err(|error| other("cannot write a node's log file", error))?;
        let mut command = self.network.command(node, &self.program);
        if !self.watched_by.is_empty() {
            command.args(self.watched_by).arg(&self.program);
        }
        let child = command
            .args(&self.members[node].arguments)
            .stdin(Stdio::null())
            .stdout(log)
            .stderr(err)
            .spawn()
            .map_err(|error| other("cannot start a node", error))?;
        self.members[node].supervisor = Some(child);
        Ok(())
    }

    /// What one node says, if it does.
    pub(crate) async fn status(&self, node: usize) -> Option<Status> {
        Some(self.members[node].client.status().await.ok()?.0)
    }

    /// Reads a node's takeover metrics. Returns `None` if the node does not respond with all of them.
    pub(crate) async fn takeovers(&self, node: usize) -> Option<Takeovers> {
        let text = self.members[node].client.metrics().await?;
        let value = |name: &str| {
            text.lines()
                .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse::<f64>().ok())
        };
        let wait = Duration::try_from_secs_f64(value("botmesh_takeover_wait_seconds")?).ok();
        Some(Takeovers {
            committed: value("botmesh_takeovers_total")?,
            wrong: value("botmesh_wrong_suspicions_total")?,
            pauses: value("botmesh_takeover_pauses_total")?,
            wait: wait.filter(|wait| !wait.is_zero()),
        })
    }

    /// Waits until takeover is in effect for every replica.
    pub(crate) async fn takeover_in_effect(&self) -> Result<(), Failure> {
        let until = Instant::now() + PATIENCE;
        for node in 0..self.len() {
            while self.takeovers(node).await.is_none_or(|metrics| metrics.wait.is_none()) {
                if Instant::now() >= until {
                    return Err(Failure::Other(format!(
                        "takeover did not start on {}; remove `takeover` and `lease` from the \
                         environment and the configuration file\n{}",
                        name(node),
                        self.last_words()
                    )));
                }
                tokio::time::sleep(LOOK * 5).await;
            }
        }
        Ok(())
    }

    /// Waits until all nodes serve and see the same group: one leader, all of them voters, one session
    /// each, and somebody who polls where somebody should.
    pub(crate) async fn well(&self) -> Result<View, Failure> {
        let until = Instant::now() + PATIENCE;
        loop {
            let mut views = Vec::new();
            for node in 0..self.len() {
                let Some(view) = self.view(node).await else { break };
                views.push(view);
            }
            if views.len() == self.len() && views.iter().all(|view| *view == views[0]) {
                return Ok(views.swap_remove(0));
            }
            if Instant::now() >= until {
                let why = format!("the cluster did not start\n{}", self.last_words());
                return Err(Failure::Other(why));
            }
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Has this node lead the group.
    pub(crate) async fn lead(&self, node: usize) -> Result<View, Failure> {
        let until = Instant::now() + PATIENCE;
        loop {
            let view = self.well().await?;
            if view.leader == node {
                return Ok(view);
            }
            if Instant::now() >= until {
                return Err(Failure::Other(format!("{} did not become the leader", name(node))));
            }
            let client = &self.members[node].client;
            let id = client.status().await?.0.node_id;
            // It may have to catch up first; then the next attempt is heard.
            let _ = client.change("/cluster/yield-leader", json!({ "to": id })).await;
        }
    }

    async fn view(&self, node: usize) -> Option<View> {
        // With a polled transport, its lead says more: see below.
        if !self.polls && !self.members[node].client.is_ready().await {
            return None;
        }
        let status = self.status(node).await?;
        let voters = status.nodes.iter().filter(|node| node.role != Role::Learner).count();
        if voters != self.len() || status.nodes.len() != self.len() {
            return None;
        }
        let index = |id| {
            let found = status.nodes.iter().find(|node| node.id == id)?;
            (0..self.len()).find(|node| name(*node) == found.name)
        };
        let of = |incarnation: u64| {
            let mut all = status.sessions.iter();
            index(all.find(|session| session.incarnation == incarnation)?.node_id)
        };
        let polls = status.leads.iter().find(|lead| lead.name.ends_with("provider:poll"));
        let polls = polls.and_then(|lead| of(lead.holder));
        let holders: BTreeSet<u64> =
            status.sessions.iter().map(|session| session.node_id).collect();
        let sessions: BTreeSet<u64> =
            status.sessions.iter().map(|session| session.incarnation).collect();
        let whole = holders.len() == self.len() && sessions.len() == self.len();
        let leader = index(status.leader?)?;
        (whole && polls.is_some() == self.polls).then_some(View { leader, polls, sessions })
    }

    /// Whether a node's process, or its supervisor, has ended.
    pub(crate) fn ended(&mut self, node: usize) -> bool {
        let child = self.members[node].supervisor.as_mut();
        child.is_none_or(|child| !matches!(child.try_wait(), Ok(None)))
    }

    /// Strikes nodes at one instant.
    pub(crate) fn strike(&self, nodes: &[usize], how: Strike) -> Result<(), Failure> {
        match how {
            Strike::Partition(how) => self.network.partition(nodes, self.len(), how),
            Strike::Signal(signal) => {
                let pids: Vec<Pid> =
                    nodes.iter().map(|node| self.members[*node].pid()).collect::<Result<_, _>>()?;
                for pid in pids {
                    kill_process(pid, signal)
                        .map_err(|error| other("cannot send a signal to a node", error))?;
                }
                Ok(())
            }
        }
    }

    /// Makes a node's host go silent: drops its packets, or on loopback stops the supervisor and the node.
    pub(crate) fn silence(&self, node: usize) -> Result<(), Failure> {
        if matches!(self.network, Network::Namespaces(_)) {
            return self.strike(&[node], Strike::Partition(Partition::Whole));
        }
        if let Some(supervisor) = &self.members[node].supervisor {
            kill_process(Pid::from_child(supervisor), Signal::STOP)
                .map_err(|error| other("cannot stop a supervisor", error))?;
        }
        self.strike(&[node], Strike::Signal(Signal::STOP))
    }

    /// Kills the processes of a silent host, reconnects it, starts its node, and waits until the cluster is whole.
    #[cfg(target_os = "linux")]
    pub(crate) async fn reboot(&mut self, node: usize) -> Result<View, Failure> {
        use rustix::event::{PollFd, PollFlags, Timespec, poll};
        use rustix::io::Errno;
        use rustix::process::{PidfdFlags, pidfd_open};

        let fault = |error: Errno| other("cannot wait for a node to exit", error);
        // The node is the supervisor's child, so this process cannot reap it.
        let process = pidfd_open(self.members[node].pid()?, PidfdFlags::empty()).map_err(fault)?;
        if let Some(supervisor) = &self.members[node].supervisor {
            // The kernel kills the node with its parent.
            kill_process(Pid::from_child(supervisor), Signal::KILL).map_err(fault)?;
        }
        let (until, at_once) = (Instant::now() + PATIENCE, Timespec::default());
        while poll(&mut [PollFd::new(&process, PollFlags::IN)], Some(&at_once)) != Ok(1) {
            if Instant::now() >= until {
                return Err(fault(Errno::TIMEDOUT));
            }
            tokio::time::sleep(LOOK).await;
        }
        self.network.heal()?;
        self.revive_one(node).await?;
        self.well().await
    }

    #[cfg(not(target_os = "linux"))]
    pub(crate) async fn reboot(&mut self, _node: usize) -> Result<View, Failure> {
        Err(needs_linux())
    }

    /// Starts a node whose process was killed, without waiting for what its supervisor has to tell.
    pub(crate) async fn restart_at_once(&mut self, node: usize) -> Result<(), Failure> {
        let pid = self.members[node].pid()?;
        let until = Instant::now() + PATIENCE;
        // Unwatched, it is this process's child, and has to be waited for.
        while !self.ended(node) && test_kill_process(pid).is_ok() {
            if Instant::now() >= until {
                return Err(Failure::Other(format!("{} did not exit", name(node))));
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let member = &mut self.members[node];
        member.former.extend(member.supervisor.take());
        let _ = fs::remove_file(member.dir.join("pid"));
        self.spawn(node)
    }

    /// Undoes what was done to these nodes, and waits until the group is whole.
    pub(crate) async fn revive(&mut self, nodes: &[usize], how: Strike) -> Result<View, Failure> {
        match how {
            Strike::Partition(_) => self.network.heal()?,
            Strike::Signal(_) => {
                for &node in nodes {
                    self.revive_one(node).await?;
                }
            }
        }
        let view = self.well().await?;
        for member in &mut self.members {
            // Those that have told by now.
            member.former.retain_mut(|child| matches!(child.try_wait(), Ok(None)));
        }
        Ok(view)
    }

    async fn revive_one(&mut self, node: usize) -> Result<(), Failure> {
        let until = Instant::now() + PATIENCE;
        while !self.ended(node) {
            if Instant::now() >= until {
                let why = format!("{} did not exit\n{}", name(node), self.last_words());
                return Err(Failure::Other(why));
            }
            tokio::time::sleep(LOOK).await;
        }
        let _ = fs::remove_file(self.members[node].dir.join("pid"));
        self.spawn(node)
    }

    /// Stops all, as an operator would.
    pub(crate) async fn stop(mut self) {
        for member in &mut self.members {
            let pid = member.supervisor.as_ref().map(Pid::from_child);
            if let Some(pid) = pid {
                // It may have ended; the drop waits for it.
                let _ = kill_process(pid, Signal::TERM);
            }
        }
        let until = Instant::now() + PATIENCE;
        while Instant::now() < until && !(0..self.len()).all(|node| self.ended(node)) {
            tokio::time::sleep(LOOK).await;
        }
    }
}

/// What a node is called.
fn name(node: usize) -> String {
    format!("n{}", node + 1)
}

/// Returns the error for a benchmark on another operating system.
pub(super) fn needs_linux() -> Failure {
    Failure::Forbidden(
        "`bench` runs only on Linux; use a Linux machine, virtual machine or container".to_owned(),
    )
}
