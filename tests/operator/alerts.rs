//! The alert rules and the dashboard, tested with Prometheus itself.

mod live;
mod rules;

use std::io::Write as _;
use std::process::{Command, Stdio};

const RULES: &str = include_str!("../../cluster/alerts.yml");

/// Returns each alert's name, and the text of its rule.
fn alerts() -> impl Iterator<Item = (&'static str, &'static str)> {
    RULES.split("- alert: ").skip(1).map(|rule| rule.split_once('\n').unwrap())
}

/// Returns `false`, and reports the test as skipped, if Prometheus is not installed.
pub(crate) fn has_prometheus() -> bool {
    let runs = |program| Command::new(program).arg("--version").output().is_ok();
    let is_installed = runs("prometheus") && runs("promtool");
    if !is_installed {
        println!("SKIPPED: prometheus is not installed");
    }
    is_installed
}

/// Returns the lines that `promtool check metrics` prints about a scrape.
pub(crate) fn lint(scrape: &str) -> Vec<String> {
    let mut command = Command::new("promtool");
    command.args(["check", "metrics"]).stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    child.stdin.take().unwrap().write_all(scrape.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    String::from_utf8_lossy(&output.stderr).lines().map(str::to_owned).collect()
}

#[test]
fn mt6_every_alert_has_a_summary_a_description_and_a_runbook_entry() {
    let runbook = include_str!("../../docs/operate/alerts.md");
    for (name, rule) in alerts() {
        let link = format!("runbook: docs/operate/alerts.md#{}\n", name.to_lowercase());
        for part in ["severity: ", "summary: ", "description: ", &link] {
            assert!(rule.contains(part), "{name} lacks {part:?}");
        }
    }
    let entries: Vec<_> = runbook.lines().filter_map(|line| line.strip_prefix("### ")).collect();
    assert_eq!(entries, alerts().map(|(name, _)| name).collect::<Vec<_>>());
}
