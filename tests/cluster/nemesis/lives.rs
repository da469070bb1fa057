//! Faults for which processes have to be started in another way first: under a clock that can be put
//! forward, or under a supervisor.

use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process, test_kill_process};

use super::strike::{Nemesis, READY_AGAIN};

/// Where libfaketime is, if it is installed.
pub(super) const FAKETIME: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketime.so.1";
/// After so long each process has looked at the clock's file again.
const CLOCK_SEEN: Duration = Duration::from_secs(1);
/// How long a child may outlive its parent.
const ORPHANED: Duration = Duration::from_secs(5);

/// What gives a process another wall clock, and leaves it the other clocks.
fn clock(how: (&str, &str)) -> Vec<(String, String)> {
    let all = [
        ("LD_PRELOAD", FAKETIME),
        ("DONT_FAKE_MONOTONIC", "1"),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
        how,
    ];
    all.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
}

impl Nemesis {
    /// A node's clock is wrong from its start on.
    pub(super) async fn clock_jump(&mut self, node: usize, lasts: Duration) {
        let before = self.cluster.nodes[node].env.clone();
        self.cluster.nodes[node].env.extend(clock(("FAKETIME", ["+1h", "-1h"][node % 2])));
        self.kill_for(&[node], Duration::ZERO).await;
        self.all_serve().await;
        tokio::time::sleep(lasts).await;
        self.cluster.nodes[node].env = before;
        self.kill_for(&[node], Duration::ZERO).await;
    }

    /// The clocks of all are put forward while they work, and are right again after a restart.
    pub(super) async fn clocks_forward(&mut self, lasts: Duration) {
        let file = self.cluster.root().join("clock");
        std::fs::write(&file, "+0\n").unwrap();
        let before: Vec<_> = self.cluster.nodes.iter().map(|node| node.env.clone()).collect();
        let cached = ("FAKETIME_CACHE_DURATION".to_owned(), CLOCK_SEEN.as_secs().to_string());
        for node in &mut self.cluster.nodes {
            node.env.extend(clock(("FAKETIME_TIMESTAMP_FILE", &file.display().to_string())));
            node.env.push(cached.clone());
        }
        self.kill_for(&[0, 1, 2], Duration::ZERO).await;
        self.all_serve().await;
        std::fs::write(&file, "+1h\n").unwrap();
        tokio::time::sleep(CLOCK_SEEN + lasts).await;
        self.all_serve().await;
        for (node, before) in self.cluster.nodes.iter_mut().zip(before) {
            node.env = before;
        }
        self.kill_for(&[0, 1, 2], Duration::ZERO).await;
    }

    /// The child dies and has a successor; both are told to stop, as systemd does it, which is one order;
    /// the parent dies and takes its child along.
    pub(super) async fn signal_family(&mut self, node: usize, first: usize) {
        self.cluster.nodes[node].supervised = true;
        self.kill_for(&[node], Duration::ZERO).await;
        self.all_serve().await;
        let child = self.child_of(node, None).await;
        kill_process(child, Signal::KILL).unwrap();
        let child = self.child_of(node, Some(child)).await;
        self.all_serve().await;

        let parent = Pid::from_raw(self.cluster.nodes[node].pid().cast_signed()).unwrap();
        let mut family = [parent, child];
        family.rotate_left(first);
        for process in family {
            kill_process(process, Signal::TERM).unwrap();
        }
        let ended = self.cluster.nodes[node].wait_ended(READY_AGAIN).await;
        assert!(ended.success(), "one order to parent and child ended with {ended}");

        self.cluster.nodes[node].start(&[]);
        self.all_serve().await;
        let child = self.child_of(node, None).await;
        self.cluster.nodes[node].kill();
        let killed = Instant::now();
        while test_kill_process(child).is_ok() {
            assert!(killed.elapsed() < ORPHANED, "a child outlives its parent");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        self.cluster.nodes[node].supervised = false;
        self.cluster.nodes[node].start(&[]);
    }

    /// The one child of a node's supervisor, once it is another than before.
    async fn child_of(&self, node: usize, before: Option<Pid>) -> Pid {
        let parent = self.cluster.nodes[node].pid();
        let until = Instant::now() + READY_AGAIN;
        loop {
            let children = format!("/proc/{parent}/task/{parent}/children");
            let children = std::fs::read_to_string(children).unwrap_or_default();
            let child = children.split_whitespace().next().and_then(|pid| pid.parse().ok());
            if let Some(child) = child.and_then(Pid::from_raw).filter(|pid| Some(*pid) != before) {
                return child;
            }
            assert!(Instant::now() < until, "the supervisor of n{} has no child", node + 1);
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}
