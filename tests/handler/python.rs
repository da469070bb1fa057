//! Runs the Python SDK's tests, its examples and the conformance suite against the real binary.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const BINARY: &str = env!("CARGO_BIN_EXE_botmesh");

/// Returns the interpreter of the virtual environment that `tests/install` creates.
pub(crate) fn python() -> Option<PathBuf> {
    let python = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("uvicorn/bin/python");
    let status =
        Command::new(&python).args(["-c", "import uvicorn"]).stderr(Stdio::null()).status();
    let is_installed = status.is_ok_and(|status| status.success());
    if !is_installed {
        println!("SKIPPED: uvicorn is not installed");
    }
    is_installed.then_some(python)
}

/// Runs Python in a folder of the repository, asserts that it succeeds, and returns its output.
fn run(python: &Path, folder: &str, arguments: &[&str]) -> String {
    let output = Command::new(python)
        .args(arguments)
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(folder))
        .env("PYTHONPATH", Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/python"))
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .env("BOTMESH_BINARY", BINARY)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{arguments:?} failed in {folder}:\n{text}");
    text
}

fn unittest(folder: &str, module: &str) {
    let Some(python) = python() else { return };
    let output = run(&python, folder, &["-m", "unittest", module]);
    assert!(!output.contains("Ran 0 tests"), "{output}");
}

#[test]
fn hy1_the_python_sdk_passes_the_conformance_suite() {
    let Some(python) = python() else { return };
    let bot =
        ["conformance/run.py", "--", python.to_str().unwrap(), "python/tests/conformance_bot.py"];
    let output = run(&python, "clients", &bot);
    assert!(output.contains("ok      crash_of_both"), "{output}");
}

#[test]
fn hy2_the_python_sdk_runs_only_authenticated_turns_and_cancels_lost_ones() {
    unittest("clients/python/tests", "test_requests");
}

#[test]
fn hy3_python_turns_tolerate_concurrency_cancellation_and_swallowed_exceptions() {
    unittest("clients/python/tests", "test_turns");
}

#[test]
fn ch2_python_conversations_stay_correct_when_their_code_changes() {
    unittest("clients/python/tests", "test_changes");
}

#[test]
fn ch7_python_replays_have_the_results_and_exceptions_of_the_first_run() {
    unittest("clients/python/tests", "test_recorded");
}

#[test]
fn ch10_python_control_flow_works_or_fails_at_once() {
    unittest("clients/python/tests", "test_control_flow");
}

#[test]
fn the_python_restaurant_books_a_table() {
    unittest("examples/python", "test_restaurant");
}

#[test]
fn the_python_assistant_streams_and_refunds() {
    unittest("examples/python", "test_assistant");
}
