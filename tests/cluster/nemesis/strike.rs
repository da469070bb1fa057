//! How each fault is done and undone.

use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::json;

use super::gallery::Gallery;
use super::lives::FAKETIME;
use super::payments::Payments;
use super::plan::{ALL, Fault, Kind};
use super::platform;
use support::bot_api::BotApi;
use support::cluster::{Arena, Cluster, Options};
use support::demo::Demo;
use support::disks::{SmallDisk, Tampering};
use support::links::{Link, Links};
use support::pages::Pages;
use support::talk::Chat;

/// The lease of the nodes' own sessions.
pub(crate) const LEASE: Duration = Duration::from_secs(2);
/// How long the group may take after a fault until all of it serves again. A stopped process may have
/// to be started, to catch up and to be made a voter, on a machine that does other things as well.
pub(crate) const READY_AGAIN: Duration = Duration::from_secs(120);
/// How long each chat may take after a fault's end until it is answered again.
pub(crate) const ANSWERED_AGAIN: Duration = Duration::from_secs(30);
/// How long a message may go on ending processes: their restarts and the pauses between its attempts.
const POISONED_MAX: Duration = Duration::from_secs(60);
/// How many descriptors each node may open, at its start and at most, and how many pages come then.
const DESCRIPTORS: (u64, u64) = (256, 1_024);
const PAGES: usize = 1_200;
/// What a node ends with that cannot use its data directory.
const DIRECTORY: i32 = 4;
/// Holds what an hour of it leaves: the state grows all the while, and sled's file to several times
/// its size.
const SMALL_DISK_BYTES: u64 = 2 << 30;
/// The node on the small disk.
const ON_SMALL_DISK: usize = 2;

/// A group, and what can be done to it.
pub(crate) struct Nemesis {
    /// The group.
    pub(crate) cluster: Cluster,
    /// Its links.
    pub(crate) links: Links,
    /// The chats whose messages were taken by a node that was killed at once.
    pub(crate) chats: Vec<Chat>,
    /// The chat platform that the nodes' bot is on, where their program has it.
    pub(crate) platform: Option<BotApi>,
    /// The files that the bot has sent, if the nodes' program can send any.
    pub(crate) gallery: Option<Gallery>,
    /// The payment workload, if it is on and the nodes' program has the flow.
    pub(crate) payments: Option<Payments>,
    demo: Demo,
    /// Messages so far whose handling ended processes.
    poisoned: usize,
    disk: Option<SmallDisk>,
    // Dropped last: the disk is mounted in it.
    _root: tempfile::TempDir,
}

impl Nemesis {
    /// Starts the group. Also returns the kinds that cannot be done on this machine, and why.
    pub(crate) async fn start(patience: Duration) -> (Self, Vec<(Kind, String)>) {
        let arena = Arena::enter().await;
        let root = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let mut impossible = Vec::new();
        let disk = SmallDisk::mount(root.path(), SMALL_DISK_BYTES);
        let disk = disk.map_err(|why| impossible.push((Kind::FullDisk, why))).ok();
        if let Err(why) = can_trace() {
            impossible.push((Kind::SlowSync, why.clone()));
            impossible.push((Kind::HungDisk, why.clone()));
            impossible.push((Kind::FailedSync, why));
        }
        if !PathBuf::from(FAKETIME).exists() {
            for kind in [Kind::ClockJump, Kind::ClocksForward] {
                impossible.push((kind, format!("{FAKETIME} is not installed")));
            }
        }
        let (mut platform, mut payments) = (None, None);
        if is_poisonous() {
            platform = Some(BotApi::start().await);
            payments = Payments::unless_switched_off().await;
        } else {
            for kind in [Kind::Poison, Kind::StopAll, Kind::PlatformFails, Kind::CorruptFiles] {
                impossible.push((kind, "TEST_BOTMESH_BINARY is not `poisonous`".to_owned()));
            }
        }
        let links = Links::start(3).await;
        let lease = format!("{}ms", LEASE.as_millis());
        let (soft, hard) = DESCRIPTORS;
        let mut options =
            Options::nodes(3).lease(&lease).descriptors(soft, hard).program(program());
        if has_takeover() {
            options.args.push("--takeover=on".to_owned());
        }
        let cluster = Cluster::start_prepared(&options, arena, |cluster| {
            links.lead_to(cluster);
            let (file, notes) = (cluster.root().join("botmesh.toml"), notes_of(cluster));
            std::fs::write(&file, platform.as_ref().map_or_else(String::new, platform::settings))
                .unwrap();
            let pulses = pulses_of(cluster).display().to_string();
            for node in &mut cluster.nodes {
                node.env.push(("PULSES".to_owned(), pulses.clone()));
                node.env.push(("BOTMESH_CONFIG".to_owned(), file.display().to_string()));
                node.env.push(("NOTES".to_owned(), notes.display().to_string()));
                node.env.extend(payments.iter().flat_map(|payments| payments.env("main")));
                // Snapshots and what follows from them come about every two minutes.
                node.env.push(("BOTMESH_SNAPSHOT_EVERY".to_owned(), "3000".to_owned()));
            }
            if let Some(disk) = &disk {
                let at = disk.at.join("node");
                let _ = std::fs::remove_dir_all(&at);
                cluster.nodes[ON_SMALL_DISK].dir = at;
                let mark = ("BOTMESH_DISK_LOW_WATER".to_owned(), "48MiB".to_owned());
                cluster.nodes[ON_SMALL_DISK].env.push(mark);
            }
        })
        .await;
        let demo = Demo::new(cluster.public().impatient(patience));
        let bases = cluster.nodes.iter().map(|node| node.public_base()).collect();
        let gallery = is_poisonous().then(|| Gallery::new(cluster.root(), bases));
        let nemesis = Self {
            cluster,
            links,
            chats: Vec::new(),
            platform,
            gallery,
            payments,
            demo,
            poisoned: 0,
            disk,
            _root: root,
        };
        (nemesis, impossible)
    }

    /// Injects the fault and undoes it.
    pub(crate) async fn strike(&mut self, fault: &Fault) {
        let Fault { kind, node, other, lasts, .. } = *fault;
        let (next, after) = ((node + 1 + other) % 3, (node + 2 - other) % 3);
        match kind {
            Kind::KillLeader => {
                let leader = self.cluster.leader().await;
                self.kill_for(&[leader], lasts).await;
            }
            Kind::KillFollower => {
                let follower = self.follower(other).await;
                self.kill_for(&[follower], lasts).await;
            }
            Kind::KillHolder => self.kill_holder(node, lasts).await,
            Kind::KillTwo => self.kill_for(&[next, after], lasts / 2).await,
            Kind::KillAll => self.kill_for(&[0, 1, 2], Duration::ZERO).await,
            Kind::FreezeBriefly => self.freeze(node, LEASE / 4).await,
            Kind::FreezeBeyondLease => self.freeze(node, LEASE * 3 / 2).await,
            Kind::FreezeLeader => {
                let leader = self.cluster.leader().await;
                self.freeze(leader, lasts).await;
            }
            Kind::Stop => {
                self.cluster.nodes[node].signal(Signal::TERM);
                let ended = self.cluster.nodes[node].wait_ended(READY_AGAIN).await;
                assert!(ended.success(), "a planned stop ended with {ended}");
                self.cluster.nodes[node].start(&[]);
            }
            Kind::YieldLeader => self.yield_leader().await,
            Kind::Cut => self.link(lasts, |it| it.set_both(node, next, Link::Cut)).await,
            Kind::CutOneWay => self.link(lasts, |it| it.set(node, next, Link::Cut)).await,
            Kind::AnswersLost => {
                self.link(lasts, |it| it.set(node, next, Link::AnswersLost)).await;
            }
            Kind::IsolateLeader => {
                let leader = self.cluster.leader().await;
                let cut = |links: &Links| {
                    for other in 1..3 {
                        links.set_both(leader, (leader + other) % 3, Link::Cut);
                    }
                };
                self.link(lasts, cut).await;
            }
            Kind::Reset => self.link(lasts, |it| it.set_both(node, next, Link::Reset)).await,
            Kind::Delay => {
                let late = Link::Delayed(Duration::from_millis(60));
                self.link(lasts, |it| it.set_both(node, next, late)).await;
            }
            Kind::Slow => {
                self.link(lasts, |it| it.set_both(node, next, Link::Slow(20_000))).await;
            }
            Kind::Wipe => self.wipe(node).await,
            Kind::Leave => self.leave(node).await,
            Kind::Busy => busy(lasts).await,
            Kind::FullDisk => {
                let disk = self.disk.as_ref().expect("it is no kind of this run without one");
                let junk = disk.fill();
                tokio::time::sleep(lasts).await;
                std::fs::remove_file(junk).unwrap();
            }
            Kind::SlowSync => {
                let inject = "inject=fdatasync:delay_enter=80000";
                let tampering = self.tamper(node, inject).await;
                tokio::time::sleep(lasts).await;
                drop(tampering);
            }
            Kind::FailedSync => {
                let tampering = self.tamper(node, "inject=fdatasync:error=EIO:when=3").await;
                let ended = self.cluster.nodes[node].wait_ended(READY_AGAIN).await;
                drop(tampering);
                assert!(!ended.success(), "a failed sync ended with {ended}");
                self.cluster.nodes[node].start(&[]);
            }
            Kind::ClockJump => self.clock_jump(node, lasts).await,
            Kind::LostDisk => self.lose_disk(node, next, lasts).await,
            Kind::CopiedDirectory => self.copy_directory(node).await,
            Kind::OpenPages => {
                let mut pages = Pages::default();
                pages.open(self.cluster.nodes[node].public, PAGES).await;
                tokio::time::sleep(lasts).await;
            }
            Kind::Poison => self.poison(node).await,
            Kind::ClocksForward => self.clocks_forward(lasts).await,
            Kind::SignalFamily => self.signal_family(node, other).await,
            Kind::StopAll => self.stop_all(lasts / 2).await,
            Kind::HungDisk => {
                // Entries are synced by the one call, small files by the other.
                let call = ["fsync", "fdatasync,fsync"][other];
                let inject = format!("inject={call}:delay_enter=60000000");
                let tampering = self.tamper(node, &inject).await;
                self.kill_for(&[next], Duration::ZERO).await;
                tokio::time::sleep(2 * lasts).await;
                drop(tampering);
            }
            Kind::PlatformFails => {
                let api = self.platform.as_ref().expect("it is no kind of this run without one");
                platform::fail(api, node, lasts).await;
            }
            Kind::ReplaceDisks => self.replace_disks(node).await,
            Kind::CorruptFiles => self.corrupt_files(&[node, next][..=other]).await,
            Kind::ThrottledJoin => self.throttled_join(node, lasts).await,
            Kind::BackupAndRestore => self.back_up_and_restore(node).await,
        }
    }

    /// Waits until the cluster has recovered from a fault, and returns how long that took.
    pub(crate) async fn recover(&mut self) -> Duration {
        let undone = Instant::now();
        self.all_serve().await;
        undone.elapsed()
    }

    /// Waits until every node runs, serves, and follows one leader.
    pub(super) async fn all_serve(&mut self) {
        let until = Instant::now() + READY_AGAIN;
        loop {
            for node in &mut self.cluster.nodes {
                let Some(ended) = node.ended() else { continue };
                // A disk that fills within a write leaves it half done, and the process ends, as after
                // a failed sync. Whoever watches it starts it again.
                let full = node.last_lines(1).contains("No space left on device");
                assert!(full, "{} ended by itself: {ended:?}", node.name);
                println!("  {} ended on its full disk and is started again", node.name);
                node.start(&[]);
            }
            let mut ready = 0;
            for index in 0..3 {
                ready += usize::from(self.cluster.is_ready(index).await);
            }
            if ready == 3 {
                break;
            }
            let late = Instant::now() >= until;
            assert!(!late, "after {READY_AGAIN:?} {ready} of 3 nodes serve: {}", self.seen().await);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        self.cluster.wait_settled().await;
    }

    /// What each node says of the group.
    async fn seen(&self) -> String {
        let mut seen = String::new();
        for index in 0..3 {
            seen += &format!("{:?}\n", self.cluster.status(index).await);
        }
        seen
    }

    async fn follower(&self, which: usize) -> usize {
        (self.cluster.leader().await + 1 + which) % 3
    }

    pub(super) async fn kill_for(&mut self, nodes: &[usize], down: Duration) {
        // All signals first, so that no survivor acts on the death of another.
        for node in nodes {
            self.cluster.nodes[*node].signal(Signal::KILL);
        }
        for node in nodes {
            self.cluster.nodes[*node].kill();
        }
        tokio::time::sleep(down).await;
        for node in nodes {
            self.cluster.nodes[*node].start(&[]);
        }
    }

    async fn kill_holder(&mut self, node: usize, down: Duration) {
        let name = format!("holder-{}", self.chats.len());
        let mut chat = Chat::new(&self.demo, name, 2 * READY_AGAIN);
        chat.say(node, "hold", "echo: hold").await;
        self.kill_for(&[node], down).await;
        chat.say(node + 1, "on", "echo: on").await;
        self.chats.push(chat);
    }

    async fn freeze(&mut self, node: usize, lasts: Duration) {
        self.cluster.nodes[node].signal(Signal::STOP);
        tokio::time::sleep(lasts).await;
        self.cluster.nodes[node].signal(Signal::CONT);
    }

    async fn yield_leader(&mut self) {
        let leader = self.cluster.leader().await;
        let url = format!("{}/cluster/yield-leader", self.cluster.nodes[leader].base());
        let call = reqwest::Client::new().post(url).bearer_auth(&self.cluster.secret);
        // It may have lost leadership meanwhile; that is a yield as well.
        let _ = call.json(&json!({})).timeout(READY_AGAIN).send().await;
    }

    async fn link(&mut self, lasts: Duration, cut: impl FnOnce(&Links)) {
        cut(&self.links);
        tokio::time::sleep(lasts).await;
        self.links.heal();
    }

    pub(super) async fn wipe(&mut self, node: usize) {
        let (old, via) = (self.cluster.node_id(node).await, (node + 1) % 3);
        self.cluster.nodes[node].kill();
        std::fs::remove_dir_all(&self.cluster.nodes[node].dir).unwrap();
        self.cluster.let_go(via, old).await;
        self.join(node, via);
    }

    async fn leave(&mut self, node: usize) {
        let (old, via) = (self.cluster.node_id(node).await, (node + 1) % 3);
        self.cluster.let_go(via, old).await;
        self.cluster.nodes[node].kill();
        std::fs::remove_dir_all(&self.cluster.nodes[node].dir).unwrap();
        self.join(node, via);
    }

    /// Nobody tells the group that the old member is gone: it has to find out by itself, and stand one
    /// more failure.
    async fn lose_disk(&mut self, node: usize, next: usize, down: Duration) {
        let (old, via) = (self.cluster.node_id(node).await, (node + 1) % 3);
        self.cluster.nodes[node].kill();
        std::fs::remove_dir_all(&self.cluster.nodes[node].dir).unwrap();
        self.join(node, via);
        self.all_serve().await;
        self.until_three_voters(via).await;
        assert_ne!(self.cluster.node_id(node).await, old);
        self.cluster.nodes[next].kill();
        let mut chat = self.new_chat("lost-disk");
        chat.say(node, "still there?", "echo: still there?").await;
        chat.is_answered().await;
        self.chats.push(chat);
        tokio::time::sleep(down).await;
        self.cluster.nodes[next].start(&[]);
    }

    /// Waits until a node reports that the three running nodes are the only members, and all vote.
    pub(super) async fn until_three_voters(&self, via: usize) {
        let until = Instant::now() + READY_AGAIN;
        let mut ids = Vec::new();
        for node in 0..3 {
            ids.push(json!(self.cluster.node_id(node).await));
        }
        loop {
            let seen = self.cluster.status(via).await.unwrap_or_default();
            let members = seen["nodes"].as_array().cloned().unwrap_or_default();
            let ghost = members.iter().any(|member| !ids.contains(&member["id"]));
            if !ghost && members.len() == 3 && seen["failure_tolerance"] == 1 {
                return;
            }
            assert!(Instant::now() < until, "a new node did not become a voter: {seen}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// The copy is refused, and the original goes on.
    async fn copy_directory(&mut self, node: usize) {
        let mut beside = Cluster::prepare(&Options::nodes(1));
        let copy = &mut beside.nodes[0];
        copy.name.clone_from(&self.cluster.nodes[node].name);
        copy.use_secret(&self.cluster.root().join("secret"));
        self.cluster.nodes[node].kill();
        copy_all(&self.cluster.nodes[node].dir, &copy.dir);
        self.cluster.nodes[node].start(&[]);
        self.all_serve().await;
        copy.start(&[]);
        let ended = copy.wait_ended(READY_AGAIN).await;
        assert_eq!(ended.code(), Some(DIRECTORY), "a copy ended otherwise: {}", copy.printed());
    }

    /// Processes that the message ends are started again, as their supervisor would.
    async fn poison(&mut self, node: usize) {
        self.poisoned += 1;
        let name = format!("poisoned-{}", self.poisoned);
        let (demo, next, mut deaths) = (&self.demo, format!("{name}-1"), 0);
        // The message can end a second process while a request is waiting, so restarts must not wait for requests.
        let restart = async {
            loop {
                for node in &mut self.cluster.nodes {
                    let Some(ended) = node.ended() else { continue };
                    assert_eq!(ended.signal(), Some(6), "{} ended otherwise: {ended}", node.name);
                    deaths += 1;
                    node.start(&[]);
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        let talk = async {
            demo.post(node, &format!("{name}-0"), &name, "poison").await;
            demo.post(node, &next, &name, "still there?").await;
            let began = Instant::now();
            loop {
                let replies = demo.replies(node, &name).await;
                if !replies.is_empty() || began.elapsed() > POISONED_MAX {
                    return replies;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        let replies = tokio::select! {
            () = restart => unreachable!("the restarts never end"),
            replies = talk => replies,
        };
        let [reply] = &replies[..] else { panic!("after {deaths} deaths: {replies:?}") };
        assert_eq!((&reply.in_reply_to, &*reply.text), (&next, "echo: still there?"));
        assert!((1..=5).contains(&deaths), "{deaths} processes ended over one message");
    }

    /// All are told to stop while a step runs, which is ended, and done once.
    async fn stop_all(&mut self, into: Duration) {
        let mut chat = self.new_chat("stop-all");
        chat.say(0, "slow", "done").await;
        chat.say(1, "behind", "echo: behind").await;
        let notes = notes_of(&self.cluster);
        let noted = |line: &str| {
            let notes = std::fs::read_to_string(&notes).unwrap_or_default();
            notes.lines().filter(|noted| *noted == line).count()
        };
        let (id, until) = (format!("{}-0", chat.name()), Instant::now() + READY_AGAIN);
        while noted(&format!("begins {id}")) == 0 {
            assert!(Instant::now() < until, "the step of {id} does not begin");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        tokio::time::sleep(into).await;
        self.cluster.nodes.iter().for_each(|node| node.signal(Signal::TERM));
        for node in &mut self.cluster.nodes {
            let ended = node.wait_ended(READY_AGAIN).await;
            assert!(ended.success(), "{}: a planned stop ended with {ended}", node.name);
        }
        for node in &mut self.cluster.nodes {
            node.start(&[]);
        }
        chat.is_answered().await;
        assert_eq!(noted(&id), 1, "times that the step of {id} was done");
        self.chats.push(chat);
    }

    /// A chat that nobody has been in.
    fn new_chat(&self, why: &str) -> Chat {
        Chat::new(&self.demo, format!("{why}-{}", self.chats.len()), ANSWERED_AGAIN)
    }

    pub(super) fn join(&mut self, node: usize, via: usize) {
        let via = self.cluster.nodes[via].cluster.to_string();
        self.cluster.nodes[node].start(&["--join", &via]);
    }

    async fn tamper(&self, node: usize, inject: &str) -> Tampering {
        let said = self.cluster.root().join("strace.said");
        let attached = Tampering::attach(self.cluster.nodes[node].pid(), inject, &said).await;
        attached.unwrap_or_else(|why| panic!("strace did not get hold of n{}: {why}", node + 1))
    }
}

/// Where the bot notes which slow steps it has done.
fn notes_of(cluster: &Cluster) -> PathBuf {
    cluster.root().join("notes")
}

/// Returns the file in which the bot's `pulse` handler records its polls.
pub(crate) fn pulses_of(cluster: &Cluster) -> PathBuf {
    cluster.root().join("pulses")
}

/// Returns `false` if `TEST_TAKEOVER=off` selects failover by lease only.
pub(crate) fn has_takeover() -> bool {
    !std::env::var("TEST_TAKEOVER").is_ok_and(|value| value == "off")
}

/// The kinds that can be done.
pub(crate) fn possible(impossible: &[(Kind, String)]) -> Vec<Kind> {
    let is_not = |kind: &Kind| impossible.iter().any(|(other, _)| other == kind);
    ALL.into_iter().filter(|kind| !is_not(kind)).collect()
}

/// `cp -a`.
fn copy_all(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    let copied = Command::new("cp").arg("-a").arg(from.join(".")).arg(to).status().unwrap();
    assert!(copied.success());
}

/// The program of the nodes: the demo bot, and a message that ends its process.
pub(super) fn program() -> PathBuf {
    if let Some(named) = std::env::var_os("TEST_BOTMESH_BINARY") {
        return named.into();
    }
    support::cluster::example("poisonous")
}

fn is_poisonous() -> bool {
    program().file_name().is_some_and(|name| name.to_string_lossy().contains("poisonous"))
}

/// Whether strace may make calls fail here.
fn can_trace() -> Result<(), String> {
    // Yama, which Ubuntu enables, lets a user trace a new child but not attach to a running node.
    let scope = std::fs::read_to_string("/proc/sys/kernel/yama/ptrace_scope");
    if scope.is_ok_and(|scope| scope.trim() != "0") && !rustix::process::geteuid().is_root() {
        return Err("attaching strace needs root".to_owned());
    }
    let inject = "inject=fdatasync:error=EIO";
    let tried = Command::new("strace")
        .args(["-f", "-qq", "-e", "trace=fdatasync", "-e", inject, "-o", "/dev/null", "true"])
        .output()
        .map_err(|error| format!("strace: {error}"))?;
    let said = String::from_utf8_lossy(&tried.stderr).into_owned();
    if tried.status.success() { Ok(()) } else { Err(said) }
}

/// Spins on every processor.
pub(crate) async fn busy(lasts: Duration) {
    let until = Instant::now() + lasts;
    let threads = std::thread::available_parallelism().map_or(2, usize::from);
    let spinning: Vec<_> =
        (0..threads).map(|_| std::thread::spawn(move || while Instant::now() < until {})).collect();
    let joined = tokio::task::spawn_blocking(move || {
        spinning.into_iter().for_each(|thread| thread.join().expect("it only spins"));
    });
    joined.await.expect("it only waits");
}
