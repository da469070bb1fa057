//! The takeover benchmarks run, report every row and clean up. No test here judges a time.

use std::fs;
use std::path::Path;
use std::process::{Output, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use support::cluster::Arena;
use tokio::process::Command;

/// Returns a benchmark that keeps its data in `dir`.
fn bench(dir: &Path, arguments: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_botmesh"));
    command.arg("bench").args(arguments.split(' ')).env("TMPDIR", dir);
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    command
}

fn scratch() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Runs a benchmark and returns its JSON report.
async fn report(arguments: &str) -> Value {
    let (dir, results) = (scratch(), scratch());
    let json = results.path().join("report.json");
    let output = bench(dir.path(), arguments).arg("--json").arg(&json).output().await.unwrap();
    assert!(output.status.success(), "{}", stderr(&output));
    println!("{}", String::from_utf8_lossy(&output.stdout));
    serde_json::from_slice(&fs::read(json).unwrap()).unwrap()
}

/// Returns the pids of the processes whose command line names `dir`.
fn processes(dir: &Path) -> Vec<String> {
    let uses_dir = |process: &fs::DirEntry| {
        let line = fs::read(process.path().join("cmdline")).unwrap_or_default();
        String::from_utf8_lossy(&line).contains(dir.to_str().unwrap())
    };
    let all = fs::read_dir("/proc").unwrap().flatten().filter(uses_dir);
    all.map(|process| process.file_name().into_string().unwrap()).collect()
}

async fn until(what: &str, done: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !done() {
        assert!(Instant::now() < deadline, "timed out: {what}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn tq3_a_lost_server_is_measured_with_and_without_takeover() {
    let _arena = Arena::enter().await;
    // The leader is cut off if the machine allows it, and the follower of one cluster is stopped twice.
    let (leader, follower) = tokio::join!(
        report("failover --mode lost-server --runs 1 --kill leader"),
        report(
            "failover --mode lost-server --runs 2 --clusters 1 --kill holder --takeover default --net loopback"
        ),
    );
    for (report, row) in [
        (&leader, "lost leader, takeover on"),
        (&leader, "lost leader, takeover off"),
        (&follower, "lost follower, takeover on"),
    ] {
        for what in [
            "handler in flight",
            "reply in flight",
            "Telegram polling resumed",
            "Telegram message answered",
        ] {
            let ms = report["figures"][format!("{row}: {what}")]["p50"].as_f64();
            assert!(ms.is_some_and(|ms| ms > 0.0), "{row}: {what}: {report:#}");
        }
    }
    assert!(follower["notes"].to_string().contains("SIGSTOP"), "{follower:#}");
}

#[tokio::test]
async fn tq3_a_faulty_node_is_measured_with_each_fault() {
    let _arena = Arena::enter().await;
    let report = report("failover --mode faulty-node --runs 2 --clusters 1").await;
    for row in
        ["handler down", "handler crash-looping", "handler frozen", "platform refuses one node"]
    {
        for what in ["webhook", "Telegram"] {
            let ms = report["figures"][format!("{row}: {what} message answered")]["p50"].as_f64();
            assert!(ms.is_some_and(|ms| ms > 0.0), "{row}: {what}: {report:#}");
        }
    }
}

#[tokio::test]
async fn tq3_an_interrupted_benchmark_leaves_nothing_behind() {
    let _arena = Arena::enter().await;
    let dir = scratch();
    let arguments = "failover --mode lost-server --runs 1 --kill holder --takeover off";
    let running = bench(dir.path(), arguments).spawn().unwrap();
    until("three nodes and their supervisors run", || processes(dir.path()).len() >= 6).await;
    let identify =
        Command::new("ip").args(["netns", "identify", &processes(dir.path())[0]]).output();
    let name = identify.await.map(|output| output.stdout).unwrap_or_default();
    let name = String::from_utf8(name).unwrap();

    kill_process(Pid::from_raw(running.id().unwrap().cast_signed()).unwrap(), Signal::INT).unwrap();
    let output = running.wait_with_output().await.unwrap();
    assert!(stderr(&output).contains("interrupted"), "{}", stderr(&output));
    until("the nodes have exited", || processes(dir.path()).is_empty()).await;
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    match name.trim() {
        "" => eprintln!("SKIPPED the removal of namespaces: this machine allows none"),
        name => assert!(!Path::new("/run/netns").join(name).exists(), "{name}"),
    }
}

#[tokio::test]
async fn tq4_wrong_suspicions_are_counted_in_each_case() {
    let _arena = Arena::enter().await;
    let report = report("suspicions --duration 3s").await;
    for case in ["busy", "lossy", "blocking"] {
        let value = |row: &str| {
            let value = report["figures"][format!("{case}: {row}")]["p50"].as_f64();
            value.unwrap_or_else(|| panic!("{case}: {row}: {report:#}"))
        };
        for counter in ["takeovers", "wrong suspicions"] {
            let late = value(&format!("{counter} after adaptation"));
            assert!((0.0..=value(&format!("{counter} in total"))).contains(&late));
        }
        assert!(value("wait after adaptation") >= 400.0, "{report:#}");
    }
    let fastest = report["figures"]["lossy: webhook response"]["p50"].as_f64().unwrap();
    assert!(fastest >= 80.0, "a commit takes a round trip through the relay: {report:#}");
}

#[tokio::test]
async fn tq3_options_that_do_not_apply_are_rejected() {
    for (arguments, fix) in [
        ("failover --mode lost-server --lease 3s", "remove --lease"),
        ("failover --mode lost-server --kill pair", "use --kill holder"),
        ("failover --mode freeze --takeover off", "add --mode lost-server"),
        ("failover --mode handler-down --kill leader", "remove --kill"),
        ("suspicions --duration 1m --adaptation 2m", "use a longer duration"),
    ] {
        let output = bench(scratch().path(), arguments).output().await.unwrap();
        assert_eq!(output.status.code(), Some(2), "{arguments}");
        assert!(stderr(&output).contains(fix), "{arguments}: {}", stderr(&output));
    }
}
