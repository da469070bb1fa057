//! Runs `promtool test rules` on the series of a healthy three-node cluster, with one fault at a time.

use std::collections::BTreeSet;
use std::process::Command;

use serde_json::{Value, json};

use super::{RULES, alerts, has_prometheus};

/// The number of samples before a fault starts.
const HEALTHY_SAMPLES: u64 = 24;

const UNAUTHORIZED: &str = r#"platform_errors_total{provider="p",kind="unauthorized"}"#;
const LIMITED: &str = r#"platform_errors_total{provider="p",kind="rate_limited"}"#;
const LIMIT_WAIT: &str = r#"rate_limit_wait_seconds{provider="p"}"#;
const CONNECTED: &str = r#"provider_connected{provider="p"}"#;
const WORKING: &str = r#"provider_working{provider="p"}"#;
const OLDEST_REPLY: &str = r#"oldest_unsent_reply_seconds{provider="p"}"#;
const FAILING: &str = r#"replies_failing{provider="p"}"#;
const ERRORS: &str = r#"handler_runs_total{provider="p",outcome="error"}"#;
const TIMEOUTS: &str = r#"handler_runs_total{provider="p",outcome="timeout"}"#;
const POSTPONED: &str = r#"handler_runs_total{provider="p",outcome="postponed"}"#;
const CALL: &str = r#"oldest_running_call_seconds{kind="call"}"#;
const STREAM: &str = r#"oldest_running_call_seconds{kind="stream"}"#;
const STATUS_404: &str = r#"public_http_responses_total{status="404"}"#;
const STATUS_503: &str = r#"public_http_responses_total{status="503"}"#;
const EXPIRED: &str = r#"lease_lost_total{reason="expired"}"#;
const REFUSED: &str = r#"connections_refused_total{listener="public"}"#;
const HELD: &str = r#"conversations_held{conversation="pay",difference="a sleep has changed"}"#;
const BACKUP: &str = "backup_last_success_timestamp_seconds";

/// The series of a healthy cluster, in which all others are 0: the first value on n1 and on the other nodes, and the increase per
/// second. Names lack the prefix `botmesh_`.
const HEALTHY: &[(&str, u64, u64, u64)] = &[
    ("up", 1, 1, 0),
    ("ready", 1, 1, 0),
    ("can_commit", 1, 1, 0),
    ("raft_leader", 1, 0, 0),
    ("raft_term", 2, 2, 0),
    ("members", 3, 3, 0),
    ("members_reachable", 3, 2, 0),
    ("failure_tolerance", 1, 1, 0),
    ("handler_reachable", 1, 1, 0),
    ("handler_working", 1, 1, 0),
    (WORKING, 1, 1, 0),
    ("disk_full", 0, 0, 0),
    ("disk_free_bytes", 10_000, 10_000, 0),
    ("disk_low_water_bytes", 64, 64, 0),
    ("tickets_waiting", 5, 5, 0),
    ("backup_interval_seconds", 60, 60, 0),
    (BACKUP, 0, 0, 1),
    (CONNECTED, 1, 0, 0),
    (r#"public_http_responses_total{status="200"}"#, 0, 0, 10),
    (r#"handler_runs_total{provider="p",outcome="ok"}"#, 0, 0, 1_000),
];

/// A series, the number of nodes on which it changes, and its values from then on. The last value repeats, and one
/// like `0+15` keeps rising. After `new`, the series did not exist before.
type Change = (&'static str, usize, &'static str);

/// The seconds after the start of a fault, the alerts that fire by then without the prefix `Botmesh`, and the fault.
const CASES: &[(u64, &str, &[Change])] = &[
    (15, "PlatformUnauthorized", &[(UNAUTHORIZED, 1, "1")]),
    (135, "ProviderDisconnected", &[(CONNECTED, 3, "0")]),
    (30, "RateLimited", &[(LIMITED, 1, "1+5"), (OLDEST_REPLY, 1, "0+15")]),
    // One response that demands a long wait.
    (180, "RateLimited", &[(LIMITED, 1, "1"), (LIMIT_WAIT, 1, "600"), (OLDEST_REPLY, 1, "0+15")]),
    (105, "RepliesFailing", &[(FAILING, 1, "1"), (OLDEST_REPLY, 1, "0+15")]),
    (330, "RepliesDelayed", &[(OLDEST_REPLY, 1, "0+15")]),
    (15, "RepliesUndelivered", &[("undelivered_total", 1, "1")]),
    (15, "HandlerFailing", &[(ERRORS, 1, "4 4 5")]),
    (15, "HandlerFailing", &[(TIMEOUTS, 3, "1")]),
    (75, "HandlerUnreachable", &[("handler_reachable", 1, "0"), (POSTPONED, 1, "9+9")]),
    (75, "HandlerUnreachable", &[("handler_reachable", 1, "0"), ("handler_working", 1, "0")]),
    (75, "HandlerUnreachable", &[("handler_working", 1, "0")]),
    (135, "ProviderFailing", &[(WORKING, 1, "0")]),
    (135, "ServiceDown", &[("services_down", 1, "1")]),
    (45, "RecordedCallStuck", &[(CALL, 1, "0+15")]),
    // The step timeout cancels the call, and its retry starts from zero.
    (75, "RecordedCallStuck", &[(CALL, 1, "0 15 30 45 0 15")]),
    (15, "DeadLetters", &[("dead_letters_stored", 1, "1")]),
    (135, "ConversationsHeld", &[(HELD, 1, "new 1")]),
    (15, "Leftovers", &[(r#"leftovers_stored{kind="call"}"#, 1, "1")]),
    (15, "Leftovers", &[(r#"leftovers_stored{kind="signal"}"#, 1, "1")]),
    (315, "MessagesWaiting", &[("tickets_waiting", 3, "200+10")]),
    (150, "TimersLate", &[("timer_overdue_seconds", 1, "0+15")]),
    (15, "JobsAbandoned", &[("jobs_given_up_total", 1, "1")]),
    (180, "WebhooksFailing", &[(STATUS_503, 1, "100+100")]),
    (45, "NodeDown", &[("up", 1, "0")]),
    (315, "MetricsMissing", &[("ready", 3, "stale _")]),
    (135, "NodeNotReady", &[("ready", 1, "0")]),
    (75, "MemberUnreachable", &[("members_reachable", 1, "2")]),
    (45, "CannotCommit", &[("can_commit", 3, "0")]),
    (315, "NoFailureTolerance", &[("failure_tolerance", 3, "0")]),
    (105, "FrequentElections", &[("raft_term", 3, "3+1")]),
    (15, "LeasesExpiring", &[(EXPIRED, 1, "1")]),
    (30, "WrongSuspicions", &[("wrong_suspicions_total", 1, "1 2")]),
    (15, "ReplicaIdShared", &[("replica_id_shared_total", 1, "1")]),
    (15, "ConnectionsRefused", &[(REFUSED, 1, "1")]),
    (315, "DedupeWindowShrunk", &[("dedupe_window_shrunk", 3, "1")]),
    (15, "DiskFull", &[("disk_full", 1, "1"), ("disk_free_bytes", 1, "10")]),
    (315, "DiskLow", &[("disk_free_bytes", 1, "200")]),
    (15, "DataCorrupted", &[("scrub_faults_total", 1, "1")]),
    (15, "DataCorrupted", &[("files_damaged_total", 1, "1")]),
    (15, "DataCorrupted", &[("scrub_faults_total", 1, "new 1")]),
    (15, "DataCorrupted", &[("files_damaged_total", 1, "new 1")]),
    (75, "FilesLost", &[("files_lost", 3, "1")]),
    (315, "FilesMissing", &[("files_missing", 1, "1")]),
    (615, "BackupOverdue", &[(BACKUP, 3, "0")]),
    (615, "BackupOverdue", &[(BACKUP, 3, "stale _")]),
    (615, "BackupOverdue", &[(BACKUP, 3, "9000000000")]),
    (15, "BackupFailing", &[("backup_failures_total", 1, "1")]),
    (15, "BackupFailing", &[("backup_failures_total", 1, "new 1")]),
    (86_640, "UpgradePending", &[("upgrade_pending", 3, "1")]),
    // The remaining cases are harmless, and no alert may fire at any time.
    (900, "", &[]),
    (300, "", &[(HELD, 1, "1 1 0"), (r#"leftovers_stored{kind="message"}"#, 1, "1")]),
    (300, "", &[(ERRORS, 1, "1 1 1 2")]),
    (300, "", &[(LIMITED, 1, "1+3"), (LIMIT_WAIT, 1, "1"), (OLDEST_REPLY, 1, "1")]),
    (300, "", &[(FAILING, 1, "1"), (OLDEST_REPLY, 1, "1")]),
    (300, "", &[(STREAM, 1, "0+15"), (CALL, 1, "20")]),
    (300, "", &[(STATUS_404, 3, "900+900"), (STATUS_503, 1, "1+1")]),
    (600, "", &[("members", 3, "1"), ("failure_tolerance", 3, "0")]),
    (900, "", &[(BACKUP, 2, "0")]),
    // A rolling restart.
    (
        600,
        "",
        &[
            ("up", 1, "0 0 1"),
            ("ready", 1, "stale _ 0 1"),
            ("raft_term", 3, "3 3 4 4 5"),
            ("members_reachable", 1, "2 2 2 3"),
            ("failure_tolerance", 3, "0 0 0 0 0 0 0 0 1"),
            (CONNECTED, 1, "0 1"),
        ],
    ),
];

/// Returns the seconds between two samples, which are longer for the one alert that waits for a day.
fn step(after: u64) -> u64 {
    if after > 3_600 { 240 } else { 15 }
}

fn input_series(after: u64, changes: &[Change]) -> Vec<Value> {
    let (step, mut series) = (step(after), Vec::new());
    let samples = after / step + 1;
    let names = HEALTHY.iter().map(|healthy| healthy.0).chain(changes.iter().map(|one| one.0));
    for name in names.collect::<BTreeSet<_>>() {
        let healthy = HEALTHY.iter().find(|healthy| healthy.0 == name);
        let (_, on_first, on_others, rise) = healthy.copied().unwrap_or_default();
        let (metric, labels) = name.split_once('{').unwrap_or((name, "}"));
        let prefix = if metric == "up" { "" } else { "botmesh_" };
        for (node, first) in [on_first, on_others, on_others].into_iter().enumerate() {
            let change = changes.iter().find(|change| change.0 == name && node < change.1);
            let healthy = |count: u64| format!("{first}+{}x{count}", rise * step);
            let values = change.map_or(healthy(HEALTHY_SAMPLES + samples), |(.., values)| {
                let repeated = if values.contains(['+', '_']) { "" } else { "+0" };
                let (before, values) = match values.strip_prefix("new ") {
                    Some(values) => (format!("_x{HEALTHY_SAMPLES}"), values),
                    None => (healthy(HEALTHY_SAMPLES - 1), *values),
                };
                format!("{before} {values}{repeated}x{samples}")
            });
            let name = format!(r#"{prefix}{metric}{{job="botmesh",instance="n{node}",{labels}"#);
            series.push(json!({ "series": name, "values": values }));
        }
    }
    series
}

fn test_of(&(after, alert, changes): &(u64, &str, &[Change])) -> Value {
    let (start, alert) = (HEALTHY_SAMPLES * step(after), format!("Botmesh{alert}"));
    let expect = |expr: String, at: u64, samples: Value| json!({ "expr": expr, "eval_time": format!("{at}s"), "exp_samples": samples });
    let ever =
        |state: &str| format!("group by (alertname) (last_over_time(ALERTS{{{state}}}[2d]))");
    let mut checks = vec![expect(ever(""), start - 1, json!([]))];
    let mut fired = json!([]);
    if let Some((_, rule)) = alerts().find(|(name, _)| *name == alert) {
        fired = json!([{ "labels": format!(r#"{{alertname="{alert}"}}"#), "value": 1 }]);
        // The alert still fires, and has every label that its annotations mention.
        let used = rule.split("$labels.").skip(1).map(|rest| rest.split(' ').next().unwrap());
        let used: String = used.map(|label| format!(r#",{label}!="""#)).collect();
        let now = format!(r#"group by (alertname) (ALERTS{{alertstate="firing"{used}}})"#);
        checks.push(expect(now, start + after, fired.clone()));
    }
    checks.push(expect(ever(r#"alertstate="firing""#), start + after, fired));
    json!({
        "name": format!("{alert} {changes:?}"),
        "interval": format!("{}s", step(after)),
        "input_series": input_series(after, changes),
        "promql_expr_test": checks,
    })
}

#[test]
fn mt6_each_alert_fires_under_its_fault_and_under_no_other() {
    let names = CASES.iter().map(|case| case.1).filter(|name| !name.is_empty());
    let tested: BTreeSet<_> = names.map(|name| format!("Botmesh{name}")).collect();
    assert_eq!(tested, alerts().map(|(name, _)| name.to_owned()).collect());
    if !has_prometheus() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("alerts.yml"), RULES).unwrap();
    for interval in CASES.iter().map(|case| step(case.0)).collect::<BTreeSet<_>>() {
        let cases = CASES.iter().filter(|case| step(case.0) == interval);
        let file = json!({
            "rule_files": ["alerts.yml"],
            "evaluation_interval": format!("{interval}s"),
            "tests": cases.map(test_of).collect::<Vec<_>>(),
        });
        std::fs::write(dir.path().join("test.yml"), file.to_string()).unwrap();
        let mut promtool = Command::new("promtool");
        promtool.args(["test", "rules", "test.yml"]).current_dir(dir.path());
        let output = promtool.output().unwrap();
        let printed = [output.stdout, output.stderr].concat();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&printed));
    }
}
