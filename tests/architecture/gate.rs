//! Checks the tests that `.config/nextest.toml` leaves out of the gate.

use std::collections::BTreeSet;

use super::{is_id, root, sources, test_names};

/// These guarantees describe benchmarks and release files, not safety.
const CHECKED_BEFORE_A_RELEASE: [&str; 5] = ["ae6", "hc8", "hi1", "hi2", "tq4"];

/// Returns the arguments of `test(..)` in a profile's default filter.
fn listed(profile: &str) -> BTreeSet<String> {
    let config = std::fs::read_to_string(root().join(".config/nextest.toml")).unwrap();
    let config: toml::Table = config.parse().unwrap();
    let filter = config["profile"][profile]["default-filter"].as_str().unwrap();
    filter.split("test(").skip(1).map(|rest| rest.split_once(')').unwrap().0.to_owned()).collect()
}

fn all_tests() -> Vec<String> {
    let files = ["src", "tests"].into_iter().flat_map(|folder| sources(&root().join(folder)));
    files.flat_map(|(_, text)| test_names(&text)).collect()
}

fn guarantees(test: &str) -> impl Iterator<Item = &str> {
    test.split('_').take_while(|part| is_id(part))
}

#[test]
fn each_test_outside_the_gate_runs_in_another_profile() {
    let (excluded, tests) = (listed("default"), all_tests());
    assert_eq!(excluded, &listed("release") ^ &listed("soak"));
    for entry in &excluded {
        let matched: Vec<_> = tests.iter().filter(|test| test.contains(entry)).collect();
        assert_eq!(matched.len(), 1, "test({entry}) must match one test: {matched:?}");
    }
}

#[test]
fn every_safety_guarantee_has_a_test_in_the_gate() {
    let (excluded, tests) = (listed("default"), all_tests());
    let in_gate = tests.iter().filter(|test| !excluded.iter().any(|entry| test.contains(entry)));
    let tested: BTreeSet<_> = in_gate.flat_map(|test| guarantees(test)).collect();
    let all: BTreeSet<_> = tests.iter().flat_map(|test| guarantees(test)).collect();
    assert_eq!(&all - &tested, BTreeSet::from(CHECKED_BEFORE_A_RELEASE));
}
