//! Warnings about what a listener that is not on loopback leaves open.

use std::path::Path;
use std::process::Command;

use support::cluster::{Cluster, Options};

const CONFIG: &str =
    "[providers.shop]\nkind = \"webhook\"\nsecret = \"key\"\nsigning = \"github\"\n";
const WARNINGS: [&str; 3] =
    ["the chat page is open", "/webhooks/demo is open", "/webhooks/shop/replies is open"];

/// Runs `doctor` before and after starting a node. Only the first one and the node get the settings.
const SCRIPT: &str = r#"
ip link set lo up
with_settings="env BOTMESH_PUBLIC=0.0.0.0:8101 BOTMESH_CONFIG=config.toml $*"
$with_settings "$0" doctor > before
$with_settings "$0" run --name n1 --bootstrap > log 2>&1 &
for _ in $(seq 900); do grep -q 'public http://' log && break; sleep 0.1; done
"$0" doctor > after
kill $!
wait
"#;

/// Returns the outputs of [`SCRIPT`]. It runs in a network namespace that no other machine can reach.
fn outputs(variables: &[&str]) -> Option<[String; 3]> {
    let probe = Command::new("unshare").args(["-rn", "ip", "link"]).output();
    if !probe.is_ok_and(|output| output.status.success()) {
        eprintln!("SKIPPED: network namespaces are not available");
        return None;
    }
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    std::fs::write(dir.path().join("config.toml"), CONFIG).unwrap();
    let mut shell = Command::new("unshare");
    shell.args(["-rn", "sh", "-c", SCRIPT, env!("CARGO_BIN_EXE_botmesh")]).args(variables);
    shell.current_dir(&dir).status().unwrap();
    let outputs = ["before", "log", "after"];
    let outputs = outputs.map(|name| std::fs::read_to_string(dir.path().join(name)).unwrap());
    assert!(outputs[1].contains("public http://0.0.0.0:8101"), "{}", outputs[1]);
    Some(outputs)
}

#[test]
fn u6_open_defaults_are_reported_at_startup_and_by_doctor() {
    for output in outputs(&[]).into_iter().flatten() {
        assert!(WARNINGS.iter().all(|warning| output.contains(warning)), "{output}");
    }
}

#[test]
fn u6_the_deployment_files_leave_nothing_open() {
    let read = |name| {
        std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("cluster").join(name))
    };
    let safe =
        ["BOTMESH_WEBCHAT=signed", "BOTMESH_WEBHOOK_REPLIES=signed", "BOTMESH_DEMO_WEBHOOK=false"];
    for name in ["botmesh.env", "Dockerfile", "compose.yaml", "kubernetes.yaml"] {
        let text = read(name).unwrap();
        for (key, value) in safe.iter().filter_map(|setting| setting.split_once('=')) {
            assert!(
                text.lines().any(|line| line.contains(key) && line.contains(value)),
                "{name}: {key}"
            );
        }
    }
    for output in outputs(&safe).into_iter().flatten() {
        assert!(!output.contains("is open"), "{output}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn u6_a_healthy_first_start_on_loopback_logs_no_warning_about_access_or_raft() {
    let cluster = Cluster::start(Options::nodes(3)).await;
    for node in &cluster.nodes {
        let log = node.printed();
        assert!(!log.contains("is open") && !log.contains("WARN openraft"), "{log}");
    }
}
