//! What a deploy does to a program that runs.

use std::fs;

use rustix::process::Signal;

use crate::cli::{Up, ask, botmesh, program, signal_pid, wait_until};
use support::cluster::Arena;

#[tokio::test(flavor = "multi_thread")]
async fn report_p23_nodes_are_started_again_though_their_programs_folder_is_gone() {
    let _arena = Arena::enter().await;
    let release = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let path = release.path().join("botmesh");
    fs::copy(env!("CARGO_BIN_EXE_botmesh"), &path).unwrap();
    let (root, ports) = Up::prepare();
    let mut up = Up::spawn_program(program(&path), root, ports, &[]);
    up.wait_for("ready");
    drop(release);
    assert!(!path.exists());
    let old = up.pid(2);
    signal_pid(old, Signal::KILL);
    wait_until("another process of n2", || (up.pid(2) != old).then_some(()));
    wait_until("it serves", || up.status(2).map(drop));
}

#[test]
fn report_p2_an_environment_that_is_no_text_hinders_nobody() {
    use std::os::unix::ffi::OsStrExt;
    let odd = std::ffi::OsStr::from_bytes(b"gr\xfc\xdfe");
    let output =
        botmesh().env("GREETING", odd).args(["status", "--cluster", "127.0.0.1:1"]).output();
    let said = String::from_utf8_lossy(&output.unwrap().stderr).into_owned();
    assert!(!said.contains("panicked"), "{said}");
    let output = botmesh().env("BOTMESH_DIR", odd).arg("status").output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.code() == Some(2) && said.contains("BOTMESH_DIR"), "{said}");
    // Every setting of a node has a flag of `up`, too.
    let help = ask(&["up", "--help"]);
    assert!(String::from_utf8_lossy(&help.stdout).contains("--snapshot-every"));
}
