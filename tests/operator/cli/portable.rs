//! `up` and `run` on the portable platform variant, which is the one that macOS uses.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;
use support::cluster::Arena;

use crate::cli::{SOON, Up, alive, failure, free_range, program, signal_pid, wait_until};

/// Returns the program on the portable variant, with its sockets in `sockets` and the soft file
/// descriptor limit of macOS.
fn portable(sockets: &Path) -> Command {
    let mut command = program("/bin/sh".as_ref());
    command.args(["-c", "ulimit -S -n 256 && exec \"$@\"", "sh", env!("CARGO_BIN_EXE_botmesh")]);
    command.env("BOTMESH__PLATFORM", "portable").env("TMPDIR", sockets);
    command
}

/// Returns a directory whose path is short enough for sockets.
fn socket_dir() -> tempfile::TempDir {
    tempfile::tempdir_in("/tmp").unwrap()
}

fn count_files(dir: &Path) -> usize {
    fs::read_dir(dir).unwrap().count()
}

fn soft_descriptor_limit(pid: u32) -> u64 {
    let limits = fs::read_to_string(format!("/proc/{pid}/limits")).unwrap();
    let line = limits.lines().find_map(|line| line.strip_prefix("Max open files")).unwrap();
    line.split_whitespace().next().unwrap().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn mc2_up_fails_over_stops_and_leaves_no_node_behind() {
    let _arena = Arena::enter().await;
    let sockets = socket_dir();
    // The lease is longer than the test waits, so only the supervisor's report causes a failover.
    let start = |(root, ports), more: &[&str]| {
        let flags = [&["--lease", "60s"], more].concat();
        let mut up = Up::spawn_program(portable(sockets.path()), root, ports, &flags);
        up.wait_for("ready");
        up
    };
    let mut up = start(Up::prepare(), &["--no-restart"]);
    let (demo, pids) = (up.demo(), up.pids());
    assert_eq!(count_files(sockets.path()), 3, "each node has a socket file");
    assert!((257..=10_240).contains(&soft_descriptor_limit(pids[0])));

    // kill -9 of the node that handles the conversation.
    demo.post(0, "m1", "bob", "order").await;
    assert_eq!(demo.answer_to(0, "m1", "bob", SOON).await.text, "What would you like?");
    signal_pid(pids[0], Signal::KILL);
    demo.post(2, "m2", "bob", "tea").await;
    assert_eq!(demo.answer_to(2, "m2", "bob", SOON).await.text, "How many?");
    wait_until("the end of the killed node's session", || {
        (up.status(2)?["sessions"].as_array()?.len() == 2).then_some(())
    });

    // Ctrl-C.
    up.signal(Signal::INT);
    assert_eq!(up.wait_ended().code(), Some(0));
    assert!(!pids.into_iter().any(alive));
    assert_eq!(count_files(sockets.path()), 0, "the socket files are removed");

    // The conversation continues after a restart, and a node that stays suspended is replaced.
    let mut up = start(up.end(), &["--hang-timeout", "3s"]);
    // A node is monitored from its first heartbeat, which is due after a quarter of the timeout.
    tokio::time::sleep(Duration::from_millis(750)).await;
    demo.post(2, "m3", "bob", "2").await;
    assert_eq!(demo.answer_to(2, "m3", "bob", SOON).await.text, "Where to?");
    assert_eq!(demo.replies(2, "bob").await.len(), 3);
    let suspended = up.pid(3);
    signal_pid(suspended, Signal::STOP);
    up.wait_for("n3 is hung (no heartbeat); killing it");
    wait_until("another process of n3", || (up.pid(3) != suspended).then_some(()));

    // kill -9 of `up`.
    let pids = up.pids();
    up.signal(Signal::KILL);
    up.wait_ended();
    wait_until("the end of all nodes", || (!pids.iter().copied().any(alive)).then_some(()));
}

#[test]
fn mc3_errors_name_a_fix_that_works_on_macos() {
    let dir = socket_dir();
    let (code, text) = failure(&portable(dir.path()).args(["bench", "turns"]).output().unwrap());
    assert!(code == 8 && text.contains("only on Linux"), "{code} {text}");

    let (public, cluster) = free_range(1);
    let _held = TcpListener::bind(("127.0.0.1", public)).unwrap();
    let output = portable(dir.path())
        .args(["run", "--bootstrap", "--dir"])
        .arg(dir.path().join("n1"))
        .args(["--public", &format!("127.0.0.1:{public}")])
        .args(["--cluster", &format!("127.0.0.1:{cluster}")])
        .output();
    let (code, text) = failure(&output.unwrap());
    assert!(code == 3 && text.contains(&format!("`lsof -i :{public}`")), "{code} {text}");
}
