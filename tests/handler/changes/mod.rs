//! Generated conversations stay correct while their code and data change. `oracle` states the rules.

mod case;
mod memory;
mod oracle;
mod program;
mod sdk;
mod world;

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;

use support::programs::have;

use self::case::Outcome;
use self::program::EDITS;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
const RUST_CASES: u64 = 300;
const SDK_CASES: u64 = 12;
const SDK_EVENTS: [&str; 6] = ["Paid", "Unknown", "Held", "Retried", "signal", "finished"];

fn seeds(default_count: u64) -> Range<u64> {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let first = number("TEST_CHANGES_SEED").unwrap_or(0);
    first..first + number("TEST_CHANGES_CASES").unwrap_or(default_count)
}

/// Fails with the seeds and the shortest trace of each violation, or if a full run lacks one of the `events`.
fn assert_correct(outcomes: &[Outcome], default_count: u64, events: &[&str]) {
    let (mut violations, mut covered) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::new());
    for outcome in outcomes {
        for (rule, trace) in &outcome.violations {
            violations.entry(rule).or_default().push((outcome.seed, trace));
        }
        outcome.covered.iter().for_each(|event| *covered.entry(event.as_str()).or_insert(0) += 1);
    }
    println!("{} cases: {covered:?}", outcomes.len());
    for (rule, cases) in &mut violations {
        cases.sort_by_key(|(_, trace)| trace.len());
        let seeds: Vec<_> = cases.iter().map(|(seed, _)| seed).collect();
        println!("\n{rule}, with the seeds {seeds:?}. The first one fails at {}", cases[0].1);
    }
    assert!(violations.is_empty(), "repeat a case with TEST_CHANGES_SEED=N TEST_CHANGES_CASES=1");
    if outcomes.len() as u64 >= default_count {
        for event in events {
            assert!(covered.contains_key(event), "no case covers {event:?}");
        }
    }
}

/// Runs the cases in batches, because each restart affects all cases on the node.
async fn check_sdk(program: &Path, script: &str, (name, sdk): (&str, PathBuf)) {
    let (seeds, mut outcomes) = (seeds(SDK_CASES), Vec::new());
    for first in seeds.clone().step_by(SDK_CASES as usize) {
        let mut handler = Command::new(program);
        handler.arg(format!("{ROOT}/tests/handler/changes/{script}"));
        handler.env(name, &sdk).env("PYTHONDONTWRITEBYTECODE", "1");
        outcomes.extend(sdk::run(handler, first..seeds.end.min(first + SDK_CASES)).await);
    }
    assert_correct(&outcomes, SDK_CASES, &SDK_EVENTS);
}

#[test]
fn ch1_ch2_ch4_ch5_ch7_ch8_generated_rust_conversations_survive_changes() {
    let outcomes: Vec<_> = seeds(RUST_CASES).map(memory::run).collect();
    let edits = EDITS.map(|edit| format!("{edit:?}"));
    let mut events = vec![
        "Declined",
        "Hang",
        "Fatal",
        "Transient",
        "timeout",
        "leftover",
        "resumed",
        "canceled while held",
    ];
    events.extend(edits.iter().map(String::as_str).chain(SDK_EVENTS));
    assert_correct(&outcomes, RUST_CASES, &events);
}

#[tokio::test]
async fn ch1_ch2_generated_python_conversations_survive_changes() {
    let Some(python) = crate::python::python() else { return };
    check_sdk(&python, "interpreter.py", ("PYTHONPATH", Path::new(ROOT).join("clients/python")))
        .await;
}

#[tokio::test]
async fn ch1_ch2_generated_typescript_conversations_survive_changes() {
    if !have(&["node", "tsc"]) {
        return;
    }
    let out = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut tsc = Command::new("tsc");
    tsc.current_dir(Path::new(ROOT).join("clients/typescript"));
    tsc.args(["--skipLibCheck", "--declaration", "false", "--outDir"]).arg(out.path());
    assert!(tsc.status().unwrap().success());
    std::fs::write(out.path().join("package.json"), r#"{"type":"module"}"#).unwrap();
    check_sdk(Path::new("node"), "interpreter.mjs", ("SDK", out.path().join("index.js"))).await;
}
