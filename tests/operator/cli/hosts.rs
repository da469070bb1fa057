//! The files of `cluster/` for hosts that are not containers of one machine: what can be held of them without such a
//! host. `tests/operator/containers.rs` boots the others.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;

use crate::cli::{botmesh, failure};
use support::cluster::{Cluster, Options, free_address};
use support::demo::Demo;

fn shipped(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("cluster").join(name)
}

/// Runs a program; what it printed, or nothing where it is not there.
fn says(program: &str, arguments: &[&str]) -> Option<(bool, String)> {
    let output = Command::new(program).args(arguments).output().ok()?;
    let text = [output.stdout, output.stderr].concat();
    Some((output.status.success(), String::from_utf8_lossy(&text).into_owned()))
}

/// The lines `NAME=VALUE` of a unit or an environment file.
fn lines(text: &str) -> Vec<(String, String)> {
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    lines.filter_map(|line| line.split_once('=')).map(|(n, v)| (n.into(), v.into())).collect()
}

/// Starts a verb with these settings, which read nothing else and reach nobody.
fn settings_are_taken(settings: &[(String, String)], verb: &[&str]) {
    let secret = tempfile::NamedTempFile::new().unwrap();
    fs::write(secret.path(), "0123456789abcdef").unwrap();
    let mut command = botmesh();
    command.args(verb).envs(settings.iter().cloned());
    command.env("BOTMESH_SECRET_FILE", secret.path());
    command.env("BOTMESH_CLUSTER", free_address().to_string());
    let (code, said) = failure(&command.output().unwrap());
    assert!(code == 5 && said.contains("no response"), "{settings:?}: {code} {said}");
}

/// System calls that a unit allows: groups it names, less those with `~`.
fn allowed(unit: &str) -> Option<BTreeSet<String>> {
    let (_, listed) = says("systemd-analyze", &["syscall-filter", "--no-pager"])?;
    let of = |group: &str| {
        let mut calls = BTreeSet::new();
        let mut groups = vec![group.to_owned()];
        while let Some(group) = groups.pop() {
            let lines = listed.lines().skip_while(|line| *line != group).skip(1);
            for line in lines.take_while(|line| line.starts_with(' ')).map(str::trim) {
                match line.chars().next() {
                    Some('@') => groups.push(line.to_owned()),
                    Some('#') | None => {}
                    Some(_) => drop(calls.insert(line.to_owned())),
                }
            }
        }
        assert!(!calls.is_empty(), "{group} is no group");
        calls
    };
    let mut allowed = of("@default");
    for (_, filter) in lines(unit).iter().filter(|(name, _)| name == "SystemCallFilter") {
        match filter.strip_prefix('~') {
            Some(not) => not.split(' ').for_each(|group| {
                let not = of(group);
                allowed.retain(|call| !not.contains(call));
            }),
            None => filter.split(' ').for_each(|group| allowed.extend(of(group))),
        }
    }
    Some(allowed)
}

#[test]
fn l5_the_systemd_unit_is_valid_and_narrow_and_its_settings_are_taken() {
    let unit = fs::read_to_string(shipped("botmesh.service")).unwrap();
    let environment = lines(&fs::read_to_string(shipped("botmesh.env")).unwrap());
    settings_are_taken(&environment, &["drain", "--wait", "0s"]);
    // Both give a stop the same time.
    let compose = fs::read_to_string(shipped("compose.yaml")).unwrap();
    assert!(unit.contains("\nTimeoutStopSec=30\n") && compose.contains("stop_grace_period: 30s"));

    let dir = tempfile::tempdir().unwrap();
    let here = dir.path().join("botmesh.service");
    let program = env!("CARGO_BIN_EXE_botmesh");
    fs::write(&here, unit.replace("/usr/local/bin/botmesh", program)).unwrap();
    let here = here.to_str().unwrap();
    let Some((valid, said)) = says("systemd-analyze", &["verify", "--man=no", here]) else {
        return eprintln!("SKIPPED: systemd-analyze is not installed");
    };
    assert!(valid && !said.contains("botmesh.service"), "{said}");
    let offline = ["security", "--offline=true", "--threshold=20", "--no-pager", here];
    let (narrow, said) = says("systemd-analyze", &offline).unwrap();
    assert!(narrow, "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn l5_a_node_makes_no_system_call_that_the_systemd_unit_forbids() {
    let unit = fs::read_to_string(shipped("botmesh.service")).unwrap();
    let (Some(allowed), Some(_)) = (allowed(&unit), says("strace", &["--version"])) else {
        return eprintln!("SKIPPED: systemd-analyze or strace is not installed");
    };
    let mut cluster = Cluster::start(Options::nodes(1)).await;
    cluster.nodes[0].kill();
    // Its whole life: from its start through a snapshot to its stop, with its supervisor.
    let (root, dir) = (cluster.root().to_owned(), cluster.nodes[0].dir.clone());
    let (calls, address) = (root.join("calls"), cluster.nodes[0].cluster.to_string());
    let mut traced = Command::new("strace")
        .args(["-f", "-qq", "-o"])
        .arg(&calls)
        .args([env!("CARGO_BIN_EXE_botmesh"), "supervise", "--", env!("CARGO_BIN_EXE_botmesh")])
        .args(["run", "--name", "n1", "--cluster", &address, "--dir"])
        .arg(&dir)
        .args(["--public", &cluster.nodes[0].public.to_string(), "--secret-file"])
        .arg(root.join("secret"))
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let until = std::time::Instant::now() + Duration::from_secs(60);
    while !cluster.is_ready(0).await {
        if let Some(ended) = traced.try_wait().unwrap() {
            return eprintln!("SKIPPED: strace is not allowed here: {ended}");
        }
        assert!(std::time::Instant::now() < until, "the traced node is not ready");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let demo = Demo::new(cluster.public());
    demo.post(0, "m", "ann", "/menu").await;
    demo.answer_to(0, "m", "ann", Duration::from_secs(30)).await;
    let url = format!("{}/cluster/snapshot", cluster.nodes[0].base());
    let taken = reqwest::Client::new().post(url).bearer_auth(&cluster.secret).send().await;
    assert!(taken.unwrap().status().is_success());
    // The supervisor is strace's only child.
    let children = format!("/proc/{0}/task/{0}/children", traced.id());
    let supervisor: i32 = fs::read_to_string(children).unwrap().trim().parse().unwrap();
    let supervisor = rustix::process::Pid::from_raw(supervisor).unwrap();
    rustix::process::kill_process(supervisor, Signal::TERM).unwrap();
    let ended = tokio::task::spawn_blocking(move || traced.wait().unwrap()).await.unwrap();
    assert!(ended.success(), "{ended}");

    let calls = fs::read_to_string(&calls).unwrap();
    let made: BTreeSet<&str> = calls
        .lines()
        .filter_map(|line| line.split_once(' ')?.1.trim_start().split_once('('))
        .map(|(name, _)| name)
        .filter(|name| name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_'))
        .collect();
    assert!(made.len() > 40 && made.contains("fdatasync"), "{made:?}");
    let forbidden: Vec<_> = made.iter().filter(|name| !allowed.contains(**name)).collect();
    assert!(forbidden.is_empty(), "the unit forbids {forbidden:?}");
}

/// Python with the schemas of Kubernetes, where `.ci/run` put it.
fn schemas() -> Option<PathBuf> {
    let own = std::env::current_exe().unwrap();
    let python = own.ancestors().nth(3)?.join("kubernetes_validate/bin/python");
    says(python.to_str()?, &["-c", "import kubernetes_validate"])?.0.then_some(python)
}

#[tokio::test(flavor = "multi_thread")]
async fn l5_the_kubernetes_file_has_known_fields_real_probes_and_a_drain_that_works() {
    let Some(python) = schemas() else {
        return println!("SKIPPED: kubernetes_validate is not installed");
    };
    let (python, file) = (python.to_str().unwrap(), shipped("kubernetes.yaml"));
    let file = file.to_str().unwrap();
    let script = "import json, sys, yaml, kubernetes_validate as k\n\
                  all = list(yaml.safe_load_all(open(sys.argv[1])))\n\
                  for one in all: k.validate(one, '1.30', strict=True)\n\
                  print(json.dumps(all))";
    let (valid, said) = says(python, &["-c", script, file]).unwrap();
    assert!(valid, "{said}");
    let all: Vec<Value> = serde_json::from_str(&said).unwrap();
    let kinds: Vec<&str> = all.iter().map(|one| one["kind"].as_str().unwrap()).collect();
    assert_eq!(kinds, ["Service", "Service", "PodDisruptionBudget", "StatefulSet"]);
    // All of them mean the same pods.
    let (set, app) = (&all[3]["spec"], &all[3]["spec"]["template"]["metadata"]["labels"]);
    let (pod, bot) = (&set["template"]["spec"], &set["template"]["spec"]["containers"][0]);
    let budget = &all[2]["spec"]["selector"]["matchLabels"];
    for selected in [&all[0]["spec"]["selector"], &all[1]["spec"]["selector"], budget] {
        assert_eq!(selected, app);
    }
    assert_eq!(set["serviceName"], all[0]["metadata"]["name"]);

    // Its settings, with those of the image, are a node's.
    let image = fs::read_to_string(shipped("Dockerfile")).unwrap();
    let image = image.lines().find_map(|line| line.strip_prefix("ENV ")).unwrap();
    let mut settings = lines(&image.replace(' ', "\n"));
    for variable in bot["env"].as_array().unwrap() {
        let name = variable["name"].as_str().unwrap().to_owned();
        let value = variable["value"].as_str().unwrap_or("botmesh-0");
        settings.push((name, value.replace("$(BOTMESH_NAME)", "botmesh-0")));
    }
    settings_are_taken(&settings, &["drain", "--wait", "0s"]);
    let port = |name: &str| {
        let ports = bot["ports"].as_array().unwrap().iter();
        ports.clone().find(|port| port["name"] == name).unwrap()["containerPort"].to_string()
    };
    for (name, listener) in [("public", "BOTMESH_PUBLIC"), ("cluster", "BOTMESH_CLUSTER")] {
        let address = &settings.iter().find(|(name, _)| name == listener).unwrap().1;
        assert_eq!(address.rsplit(':').next().unwrap(), port(name));
    }

    let mut cluster = Cluster::start(Options::nodes(3)).await;
    for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
        let probe = &bot[probe]["httpGet"];
        assert_eq!(probe["port"], "cluster");
        let url = format!("{}{}", cluster.nodes[0].base(), probe["path"].as_str().unwrap());
        assert!(reqwest::get(url).await.unwrap().status().is_success(), "{probe}");
    }
    let drain = bot["lifecycle"]["preStop"]["exec"]["command"].as_array().unwrap();
    let drain: Vec<String> = drain.iter().map(|part| part.as_str().unwrap().to_owned()).collect();
    assert_eq!(drain[0], "bot");
    let mut command = botmesh();
    command.args(&drain[1..]).env("BOTMESH_CLUSTER", cluster.nodes[0].cluster.to_string());
    command.env("BOTMESH_SECRET_FILE", cluster.root().join("secret"));
    let began = std::time::Instant::now();
    let output = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
    assert!(output.status.success(), "{output:?}");
    cluster.nodes[0].signal(Signal::TERM);
    assert!(cluster.nodes[0].wait_ended(Duration::from_secs(30)).await.success());
    let grace = pod["terminationGracePeriodSeconds"].as_u64().unwrap();
    assert!(began.elapsed() < Duration::from_secs(grace), "{:?}", began.elapsed());
}
