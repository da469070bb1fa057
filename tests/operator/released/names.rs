//! The names that operators, scripts and programs in other languages know the release by: flags, settings,
//! exit codes, metrics, routes, and the OpenAPI document.

use std::collections::BTreeSet;
use std::fs;
use std::process::{Command, Output, Stdio};

use reqwest::Method;
use serde_json::Value;

use super::data::{SOON, folder};
use support::cluster::{Arena, Cluster, Options};
use support::demo::Demo;

const VERBS: &[&str] = &[
    "up",
    "run",
    "supervise",
    "join",
    "leave",
    "yield-leader",
    "status",
    "bench failover",
    "bench leases",
    "bench webhook",
];

/// Every setting, with a value that it takes.
const SETTINGS: &[(&str, &str)] = &[
    ("name", "n1"),
    ("dir", "data"),
    ("public", "127.0.0.1:8101"),
    ("cluster", "127.0.0.1:9101"),
    ("advertise", "n1.example:9101"),
    ("public_peers", "127.0.0.1:8101,127.0.0.1:8102"),
    ("secret_file", "secret"),
    ("reply_url", "http://127.0.0.1:1/"),
    ("lease", "15s"),
    ("turn_wait", "2m"),
    ("settle", "1m"),
    ("sticky", "false"),
    ("bootstrap", "true"),
    ("join", "n2.example:9101"),
    ("bootstrap_expect", "1"),
    ("peers", "n1.example:9101"),
    ("nodes", "3"),
    ("restart", "false"),
    ("supervise", "false"),
    ("hang_kill", "2s"),
    ("disk_low_water", "64MiB"),
    ("beat", "50ms"),
    ("dedupe_window", "7d"),
    ("dedupe_ids", "1000000"),
    ("snapshot_every", "50000"),
    ("snapshot_every_bytes", "64MiB"),
    ("log", "info,openraft=warn"),
];

/// Paths of the cluster listener, and of the public one. Those of the coordination API stand in the OpenAPI
/// document.
const CLUSTER: &[(&str, &str)] = &[
    ("GET", "/livez"),
    ("GET", "/readyz"),
    ("GET", "/metrics"),
    ("GET", "/v1/openapi.json"),
    ("GET", "/cluster/status"),
    ("POST", "/cluster/join"),
    ("POST", "/cluster/leave"),
    ("POST", "/cluster/yield-leader"),
    ("POST", "/cluster/declare-dead"),
    ("POST", "/raft/append"),
    ("POST", "/raft/vote"),
    ("POST", "/raft/pre-vote"),
    ("POST", "/raft/transfer-leader"),
    ("POST", "/raft/read-index"),
    ("POST", "/raft/attend"),
    ("POST", "/raft/suspect"),
    ("POST", "/raft/forward"),
    ("POST", "/raft/snapshot"),
];
const PUBLIC: &[(&str, &str)] = &[
    ("GET", "/"),
    ("GET", "/chat"),
    ("GET", "/webchat/nodes"),
    ("GET", "/webchat/events?chat=ann"),
    ("POST", "/webhooks/demo"),
    ("GET", "/webhooks/demo/replies?chat=ann"),
];

fn ask(arguments: &[&str], variables: &[(String, &str)]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_botmesh"));
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("BOTMESH_")) {
        command.env_remove(name);
    }
    command.args(arguments).envs(variables.iter().cloned()).stdin(Stdio::null()).output().unwrap()
}

fn help(verb: &str) -> String {
    let arguments: Vec<&str> = verb.split_whitespace().chain(["--help"]).collect();
    let output = ask(&arguments, &[]);
    assert!(output.status.success(), "{verb} --help");
    String::from_utf8(output.stdout).unwrap()
}

/// Flags, settings and exit codes, as `--help` lists them.
fn helped() -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for verb in VERBS {
        let text = help(verb);
        let options = text.lines().map(str::trim_start).filter(|line| line.starts_with('-'));
        // `-h, --help`, `--lease <TIME>`.
        let flags = options.flat_map(|line| line.split([' ', ',']).take(3));
        let flags = flags.filter(|word| word.starts_with("--"));
        names.extend(flags.map(|flag| format!("flag {verb} {flag}")));
    }
    let text = help("");
    let (settings, codes) = text
        .split_once("Settings (")
        .and_then(|(_, rest)| rest.split_once("\nExit codes:"))
        .expect("the help ends with settings and exit codes");
    let first = |line: &str| line.split_whitespace().next().map(str::to_owned);
    let settings = settings.lines().skip(1).filter_map(first);
    names.extend(settings.map(|setting| format!("setting {setting}")));
    names.extend(codes.lines().filter_map(first).map(|code| format!("exit {code}")));
    names
}

/// Whether a flag or setting that `--help` no longer lists is still accepted.
fn is_hidden_alias(name: &str) -> bool {
    match name.split_once(' ') {
        Some(("flag", typed)) => {
            let arguments: Vec<&str> = typed.split(' ').chain(["1s", "--help"]).collect();
            ask(&arguments, &[]).status.success()
        }
        Some(("setting", key)) => botmesh::config::find(key).is_some(),
        _ => false,
    }
}

/// Each family of metrics, with its kind.
fn measured(text: &str) -> BTreeSet<String> {
    let families = text.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    families.map(|family| format!("metric {family}")).collect()
}

/// What is in the released document and not in this one. Texts for people may change.
fn missing(released: &Value, now: &Value, path: &str, faults: &mut Vec<String>) {
    match (released, now) {
        (Value::Object(released), Value::Object(now)) => {
            for (name, value) in released {
                if ["description", "summary", "title", "version", "example"]
                    .contains(&name.as_str())
                    && !value.is_object()
                {
                    continue;
                }
                let path = format!("{path}/{name}");
                match now.get(name) {
                    Some(now) => missing(value, now, &path, faults),
                    None => faults.push(format!("{path} is gone")),
                }
            }
        }
        (Value::Array(released), Value::Array(now)) => {
            for (number, value) in released.iter().enumerate() {
                // In whatever order: one of today's has all that this one has.
                let has = |now: &Value| {
                    let mut faults = Vec::new();
                    missing(value, now, "", &mut faults);
                    faults.is_empty()
                };
                if !now.iter().any(has) {
                    faults.push(format!("{path}/{number} is gone: {value}"));
                }
            }
        }
        (released, now) if released != now => faults.push(format!("{path}: {released} is {now}")),
        _ => {}
    }
}

/// The names of this build, and its OpenAPI document.
async fn said_by(cluster: &Cluster) -> (BTreeSet<String>, String) {
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    let get = async |path: &str| {
        let call = http.get(format!("{}{path}", cluster.nodes[0].base()));
        call.bearer_auth(&cluster.secret).send().await.unwrap().text().await.unwrap()
    };
    let mut names = helped();
    names.extend(measured(&get("/metrics").await));
    (names, get("/v1/openapi.json").await)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn m5_every_name_of_the_release_is_still_there() {
    let arena = Arena::enter().await;
    let mut cluster = Cluster::start_prepared(&Options::nodes(1), arena, |_| {}).await;
    // Handovers are listed from the first one on.
    let demo = Demo::new(cluster.public());
    demo.post(0, "m1", "ann", "order").await;
    demo.answer_to(0, "m1", "ann", SOON).await;
    cluster.nodes[0].kill();
    cluster.restart(0).await;
    demo.post(0, "m2", "ann", "tea").await;
    demo.answer_to(0, "m2", "ann", SOON).await;
    let (names, openapi) = said_by(&cluster).await;
    let released = fs::read_to_string(folder().join("names.txt")).unwrap();
    let mut faults: Vec<String> = released
        .lines()
        .filter(|name| !names.contains(*name) && !is_hidden_alias(name))
        .map(|name| format!("{name} is gone"))
        .collect();
    let released: Value =
        serde_json::from_slice(&fs::read(folder().join("openapi.json")).unwrap()).unwrap();
    missing(&released, &serde_json::from_str(&openapi).unwrap(), "openapi", &mut faults);

    let (http, node) = (reqwest::Client::builder().no_proxy().build().unwrap(), &cluster.nodes[0]);
    for (base, routes) in [(node.base(), CLUSTER), (node.public_base(), PUBLIC)] {
        for (method, path) in routes {
            let method: Method = method.parse().unwrap();
            let call = http.request(method, format!("{base}{path}")).bearer_auth(&cluster.secret);
            let status = call.send().await.unwrap().status().as_u16();
            if [404, 405].contains(&status) {
                faults.push(format!("{path} answers {status}"));
            }
        }
    }
    assert!(faults.is_empty(), "names of the release:\n{}", faults.join("\n"));
}

fn in_toml(key: &str, value: &str) -> String {
    let value = match value {
        "true" | "false" => value.to_owned(),
        number if number.parse::<u64>().is_ok() => number.to_owned(),
        list if list.contains(",127") => format!("{:?}", list.split(',').collect::<Vec<_>>()),
        text => format!("{text:?}"),
    };
    format!("{key} = {value}\n")
}

/// By variable and by file. The flags stand in `names.txt`.
#[test]
fn m5_every_setting_of_the_release_is_still_taken() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("botmesh.toml");
    let named = file.to_str().unwrap();
    let done = ["supervise", "--no-restart", "--", "true"];
    let (together, alone): (Vec<_>, Vec<_>) =
        SETTINGS.iter().partition(|(key, _)| ["bootstrap_expect", "peers"].contains(key));
    for settings in alone.into_iter().map(|setting| vec![setting]).chain([together]) {
        let variable = |(key, value): &(&str, &'static str)| {
            (format!("BOTMESH_{}", key.to_ascii_uppercase()), *value)
        };
        let variables: Vec<_> = settings.iter().copied().map(variable).collect();
        let output = ask(&done, &variables);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{variables:?}: {said}");

        let toml: String = settings.iter().map(|(key, value)| in_toml(key, value)).collect();
        fs::write(&file, &toml).unwrap();
        let output = ask(&[&["--config", named], &done[..]].concat(), &[]);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{toml}: {said}");
    }
    let released = fs::read_to_string(folder().join("names.txt")).unwrap();
    let settings = released.lines().filter_map(|line| line.strip_prefix("setting "));
    let tried: BTreeSet<&str> = SETTINGS.iter().map(|(key, _)| *key).collect();
    assert_eq!(settings.collect::<BTreeSet<_>>(), tried);
}
