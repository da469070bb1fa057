//! Runs the TypeScript SDK's tests, its examples and the conformance suite against the real binary.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Where Debian installs Express.
const NODE_PATH: &str = "/usr/share/nodejs";

/// Runs a command in the repository, asserts that it succeeds, and returns its output.
fn run(command: &mut Command) -> String {
    let output = command
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .env("BOTMESH_BINARY", env!("CARGO_BIN_EXE_botmesh"))
        .env("NODE_PATH", NODE_PATH)
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .env_remove("BOTMESH_HANDLER_SECRET")
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{command:?} failed:\n{text}");
    text
}

/// Compiles all TypeScript into a directory of one test. Returns `None` if a program is missing.
pub(crate) fn build(test: &str) -> Option<PathBuf> {
    for program in ["node", "tsc", "python3"] {
        if Command::new(program).arg("--version").output().is_err() {
            println!("SKIPPED: {program} is not installed");
            return None;
        }
    }
    let out = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("typescript-{test}"));
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/typescript/tests/build");
    run(Command::new(script).arg(&out));
    Some(out)
}

fn node_test(file: &Path) {
    let output = run(Command::new("node").arg("--test-reporter=tap").arg(file));
    assert!(output.contains("\nok 1 ") && output.contains("\n# fail 0"), "{output}");
}

#[test]
fn ht1_the_typescript_sdk_passes_the_conformance_suite() {
    let Some(out) = build("conformance") else { return };
    let bot = out.join("clients/typescript/tests/conformance.js");
    let runner = ["clients/conformance/run.py", "--", "node"];
    let output = run(Command::new("python3").args(runner).arg(bot));
    assert!(output.contains("ok      crash_of_both"), "{output}");
}

#[test]
fn ht2_ht3_the_typescript_sdk_authenticates_turns_and_tolerates_awkward_handlers() {
    let Some(out) = build("sdk") else { return };
    let tests = out.join("clients/typescript/tests");
    node_test(&tests.join("server.test.js"));
    node_test(&tests.join("turn.test.js"));
    if Path::new(NODE_PATH).join("express").is_dir() {
        node_test(&tests.join("express.test.js"));
    } else {
        println!("SKIPPED: node-express is not installed");
    }
}

#[test]
fn ch7_ch10_ch11_ch18_typescript_conversations_replay_faithfully_and_clean_up() {
    let Some(out) = build("conversations") else { return };
    node_test(&out.join("clients/typescript/tests/replay.test.js"));
    node_test(&out.join("clients/typescript/tests/control.test.js"));
}

#[test]
fn the_typescript_examples_book_a_table_and_refund_an_order() {
    let Some(out) = build("examples") else { return };
    node_test(&out.join("examples/typescript/restaurant.test.js"));
    node_test(&out.join("examples/typescript/assistant.test.js"));
}
