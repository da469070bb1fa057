//! Runs the same contract tests on both variants.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use rustix::process::{Rlimit, Signal, getpriority_process};

use super::linux::Linux;
use super::portable::{Portable, socket_path};
use super::{Platform, ProcessGroup};

const VARIANTS: [(&str, &dyn Platform); 2] = [("linux", &Linux), ("portable", &Portable)];
const SOON: Duration = Duration::from_secs(30);
/// Selects what [`child_of_a_parent_that_is_killed`] does.
const ROLE: &str = "TEST_PLATFORM_ROLE";

#[test]
fn mc1_the_clock_advances_and_never_decreases() {
    for (name, system) in VARIANTS {
        let (outer, first) = (Instant::now(), system.since_boot());
        std::thread::sleep(Duration::from_millis(20));
        let mut latest = system.since_boot();
        let (passed, at_most) = (latest - first, outer.elapsed() + Duration::from_millis(1));
        assert!((Duration::from_millis(20)..at_most).contains(&passed), "{name}: {passed:?}");
        for _ in 0..10_000 {
            let now = system.since_boot();
            assert!(now >= latest, "{name}");
            latest = now;
        }
    }
}

#[test]
fn mc1_the_machine_has_a_stable_identity_or_none() {
    assert!(!Linux.host_name().is_empty());
    assert_eq!(Portable.host_name(), Linux.host_name());
    assert_eq!((Linux.boot_id().len(), Linux.boot_id()), (36, Linux.boot_id()));
    // Linux lacks the sysctl of macOS. An error message as the id would make all machines equal.
    assert_eq!(Portable.boot_id(), "");
}

#[tokio::test]
async fn mc1_a_local_socket_identifies_its_client_and_leaves_no_file() {
    for (variant, system) in VARIANTS {
        let name =
            system.socket_name(&format!("{:0>64}", uuid::Uuid::new_v4().simple().to_string()));
        let address = system.socket_address(&name).unwrap();
        let listener = UnixListener::bind_addr(&address).unwrap();
        let _client = UnixStream::connect_addr(&address).unwrap();
        let (accepted, _) = listener.accept().unwrap();
        accepted.set_nonblocking(true).unwrap();
        let peer = tokio::net::UnixStream::from_std(accepted).unwrap().peer_cred().unwrap();
        assert_eq!(peer.pid(), Some(std::process::id().cast_signed()), "{variant}");
        system.remove_socket(&name);
        assert!(!Path::new(&name).exists(), "{variant}");
    }
}

#[test]
fn mc1_linux_keeps_the_socket_address_of_released_supervisors() {
    use std::os::linux::net::SocketAddrExt;
    let address = Linux.socket_address(&Linux.socket_name("botmesh-1")).unwrap();
    assert_eq!(address.as_abstract_name(), Some(&b"botmesh-1"[..]));
}

#[test]
fn mc1_a_socket_path_fits_the_limit_of_macos() {
    let dir = |len: usize| PathBuf::from(format!("/{}", "d".repeat(len)));
    assert_eq!(socket_path(&dir(99), "id").len(), 103);
    assert_eq!(socket_path(&dir(100), "id"), "/tmp/id");
    assert_eq!(socket_path(Path::new("relative"), "id"), "/tmp/id");
}

#[test]
fn mc1_the_descriptor_target_is_between_the_soft_and_the_hard_limit() {
    let limit = |current, maximum| Rlimit { current, maximum };
    for (name, system) in VARIANTS {
        assert_eq!(system.descriptor_target(limit(Some(256), Some(4_096))), Some(4_096), "{name}");
        let high = Some(65_536);
        assert_eq!(system.descriptor_target(limit(high, high)), high, "{name}");
        assert_eq!(system.descriptor_target(limit(None, None)), None, "{name}");
    }
    // The default of macOS.
    assert_eq!(Portable.descriptor_target(limit(Some(256), None)), Some(10_240));
    assert_eq!(Linux.descriptor_target(limit(Some(256), Some(1 << 20))), Some(1 << 20));
}

#[test]
fn mc1_hints_change_no_data_and_no_other_thread() {
    for (name, system) in VARIANTS {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(b"data", 0).and_then(|()| file.sync_data()).unwrap();
        system.evict_cached(&file).unwrap();
        system.read_ahead(&file, 0, 1 << 20);
        let mut read = [0; 4];
        File::read_exact_at(&file, &mut read, 0).unwrap();
        assert_eq!(&read, b"data", "{name}");

        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        system.set_user_timeout(client.as_fd(), SOON);
        client.write_all(b"sent").unwrap();
        listener.accept().unwrap().0.read_exact(&mut read).unwrap();
        assert_eq!(&read, b"sent", "{name}");
        let timeout_ms = rustix::net::sockopt::tcp_user_timeout(&client).unwrap();
        assert_eq!(timeout_ms, if name == "linux" { 30_000 } else { 0 });

        let before = getpriority_process(None).unwrap();
        let lowered = std::thread::spawn(move || {
            system.lower_thread_priority(1).unwrap();
            getpriority_process(None).unwrap()
        });
        let expected = if name == "linux" { (before + 1).min(19) } else { before };
        assert_eq!(lowered.join().unwrap(), expected, "{name}");
        assert_eq!(getpriority_process(None).unwrap(), before, "{name}");
    }
}

#[test]
#[ignore = "runs as the child of the other tests here"]
fn child_of_a_parent_that_is_killed() {
    let Ok(role) = std::env::var(ROLE) else { return };
    let _group = if let Some((_, system)) = VARIANTS.iter().find(|(name, _)| *name == role) {
        system.die_with_parent().unwrap();
        println!("\nready");
        None
    } else {
        let group = ProcessGroup::new().unwrap();
        let member = start_member(&group, Stdio::inherit());
        Some((group, member))
    };
    std::thread::sleep(SOON * 2);
}

/// Starts a shell that has a child of its own. Both ignore SIGTERM.
fn start_member(group: &ProcessGroup, stdout: Stdio) -> Child {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", "trap '' TERM; sleep 60 & printf '\\nready\\n'; wait"]).stdout(stdout);
    group.add(&mut command);
    command.spawn().unwrap()
}

/// Runs [`child_of_a_parent_that_is_killed`] with `script`, in which `"$@"` is its command.
fn start_child(script: &str, role: &str) -> Child {
    Command::new("/bin/sh")
        .args(["-c", script, "sh"])
        .arg(std::env::current_exe().unwrap())
        .args(["child_of_a_parent_that_is_killed", "--ignored", "--nocapture"])
        .env(ROLE, role)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap()
}

/// Waits for the line `ready`. The result receives a message when every process that shares this
/// output has exited.
fn wait_ready(output: Option<ChildStdout>) -> mpsc::Receiver<()> {
    let mut lines = BufReader::new(output.unwrap()).lines().map(Result::unwrap);
    assert!(lines.any(|line| line == "ready"));
    let (sender, exited) = mpsc::channel();
    std::thread::spawn(move || {
        lines.for_each(drop);
        sender.send(())
    });
    exited
}

#[test]
fn mc1_a_process_runs_until_its_parent_is_killed() {
    for (name, _) in VARIANTS {
        let mut parent = start_child("\"$@\" >&1 & exec sleep 60 >/dev/null", name);
        let exited = wait_ready(parent.stdout.take());
        assert!(exited.recv_timeout(Duration::from_millis(200)).is_err(), "{name} exited early");
        parent.kill().and_then(|()| parent.wait()).unwrap();
        exited.recv_timeout(SOON).expect(name);
    }
}

#[test]
fn mc1_a_process_group_ends_when_its_owner_is_killed() {
    let mut owner = start_child("exec \"$@\"", "group");
    let exited = wait_ready(owner.stdout.take());
    owner.kill().and_then(|()| owner.wait()).unwrap();
    exited.recv_timeout(SOON).unwrap();
}

#[test]
fn mc1_a_process_group_forwards_signals_and_ends_when_it_is_dropped() {
    let group = ProcessGroup::new().unwrap();
    let mut stubborn = start_member(&group, Stdio::piped());
    let exited = wait_ready(stubborn.stdout.take());
    let mut command = Command::new("sleep");
    group.add(command.arg("60"));
    let mut polite = command.spawn().unwrap();

    group.signal(Signal::TERM);
    assert_eq!(polite.wait().unwrap().signal(), Some(15));
    assert!(stubborn.try_wait().unwrap().is_none());
    drop(group);
    assert_eq!(stubborn.wait().unwrap().signal(), Some(9));
    exited.recv_timeout(SOON).unwrap();
}

/// The type check for macOS runs only before a release, and it cannot find paths or `nice`.
#[test]
fn mc1_only_this_module_and_the_benchmarks_use_linux_interfaces() {
    const LINUX_ONLY: [&str; 11] = [
        "\"/proc",
        "\"/sys/",
        "os::linux",
        "target_os = \"linux\")]",
        "Boottime",
        "fadvise",
        "pidfd",
        "process::nice",
        "rustix::thread",
        "death_signal",
        "tcp_user_timeout",
    ];
    // The last two contain only tests.
    const EXEMPT: [&str; 4] =
        ["src/cluster/platform", "src/cli/bench", "codec/hostile.rs", "tests.rs"];
    let mut pending = vec![Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()];
    let mut faults = Vec::new();
    while let Some(path) = pending.pop() {
        if EXEMPT.iter().any(|exempt| path.ends_with(exempt)) {
            continue;
        }
        if path.is_dir() {
            pending.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).unwrap();
            let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
            let found = LINUX_ONLY.iter().filter(|name| code.contains(**name));
            faults.extend(found.map(|name| format!("{}: {name}", path.display())));
        }
    }
    assert!(faults.is_empty(), "move these to src/cluster/platform: {faults:#?}");
}
