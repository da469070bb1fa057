//! A group that is lost, and the two ways back: from a backup, and from one member that is left over.

use std::process::Command;
use std::time::Duration;

use support::cluster::{Cluster, Options};
use support::demo::Demo;

const PATIENCE: Duration = Duration::from_secs(60);

/// Runs a verb: its exit code, and what it printed.
async fn ask(arguments: &[&str]) -> (i32, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_botmesh"));
    command.args(arguments).stdin(std::process::Stdio::null());
    let output = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
    let text = [output.stdout, output.stderr].concat();
    (output.status.code().unwrap(), String::from_utf8(text).unwrap())
}

/// Says something and waits for what is answered.
async fn says(demo: &Demo, node: usize, id: &str, text: &str) -> String {
    demo.post(node, id, "ann", text).await;
    demo.answer_to(node, id, "ann", PATIENCE).await.text
}

#[tokio::test(flavor = "multi_thread")]
async fn l7_a_backup_becomes_a_new_group_that_goes_on_where_it_was() {
    let mut cluster = Cluster::start(Options::nodes(3).lease("2s")).await;
    let demo = Demo::new(cluster.public());
    says(&demo, 1, "m0", "/menu").await;
    assert_eq!(says(&demo, 0, "m1", "order").await, "What would you like?");
    assert_eq!(says(&demo, 0, "m2", "tea").await, "How many?");
    let before = cluster.status(0).await.unwrap()["cluster_id"].clone();
    let path = |name: &str| cluster.root().join(name).display().to_string();
    let (file, cut, secret) = (path("group.backup"), path("cut.backup"), path("secret"));
    let at = cluster.nodes[1].cluster.to_string();
    let (code, said) = ask(&["backup", &file, "--cluster", &at, "--secret-file", &secret]).await;
    assert_eq!(code, 0, "{said}");

    cluster.kill_all();
    for node in &cluster.nodes {
        std::fs::remove_dir_all(&node.dir).unwrap();
    }
    let (dir, address) =
        (cluster.nodes[0].dir.display().to_string(), cluster.nodes[0].cluster.to_string());
    let first = ["--dir", &dir, "--name", "n1", "--advertise", &address];
    let restore = |file: &str| {
        let arguments = [&["restore", file][..], &first].concat();
        let arguments: Vec<String> = arguments.into_iter().map(str::to_owned).collect();
        async move { ask(&arguments.iter().map(String::as_str).collect::<Vec<_>>()).await }
    };
    // One that was cut off is found out, and nothing is left of it.
    let whole = std::fs::read(&file).unwrap();
    let newer = [b"botmesh backup 2", &whole[16..]].concat();
    let cuts =
        [3, 17, whole.len() / 2, whole.len() - 9].map(|end| (&whole[..end], "copy it again"));
    for (bytes, advice) in cuts.into_iter().chain([(&newer[..], "newer version")]) {
        std::fs::write(&cut, bytes).unwrap();
        let (code, said) = restore(&cut).await;
        assert!(code == 4 && said.contains(advice), "{code} {said}");
        assert!(!cluster.nodes[0].dir.exists() && !cluster.root().join("n1.restoring").exists());
    }
    let other = cluster.root().join("other");
    let (_, said) = ask(&["restore", &file, "--json", "--dir", other.to_str().unwrap()]).await;
    assert!(said.starts_with('{') && said.contains("\"cluster_id\""), "{said}");
    assert_eq!(std::fs::read_dir(other.join("blobs/p-demo")).unwrap().count(), 1, "the picture");
    let (code, said) = restore(&file).await;
    assert!(code == 0 && said.contains("first node of the new cluster"), "{said}");
    let (code, said) = restore(&file).await;
    assert!(code == 2 && said.contains("is not empty"), "{said}");

    cluster.restart(0).await;
    let now = cluster.status(0).await.unwrap();
    assert_ne!(now["cluster_id"], before);
    assert!(demo.post(0, "m2", "ann", "tea").await, "it is known");
    assert_eq!(says(&demo, 0, "m3", "2").await, "Where to?");
    cluster.nodes[1].start(&["--join", &address]);
    cluster.wait_ready(1).await;
    assert_eq!(says(&demo, 1, "m4", "Main St 5").await, "Confirm? (yes/no)");
}

#[tokio::test(flavor = "multi_thread")]
async fn l7_a_member_that_is_left_over_becomes_a_group_and_not_while_the_others_live() {
    let mut cluster = Cluster::start(Options::nodes(3).lease("2s")).await;
    let demo = Demo::new(cluster.public());
    assert_eq!(says(&demo, 0, "m1", "order").await, "What would you like?");
    let (dir, address) =
        (cluster.nodes[0].dir.display().to_string(), cluster.nodes[0].cluster.to_string());
    let secret = cluster.root().join("secret").display().to_string();
    let recover = [
        "recover",
        "--dir",
        &dir,
        "--name",
        "n1",
        "--advertise",
        &address,
        "--secret-file",
        &secret,
    ];
    let agreed = [&recover[..], &["--yes"]].concat();
    let (code, said) = ask(&agreed).await;
    assert!(code == 4 && said.contains("in use"), "{code} {said}");
    cluster.nodes[0].kill();
    // Once they have another leader.
    assert_eq!(says(&demo, 1, "m2", "tea").await, "How many?");
    let (code, said) = ask(&agreed).await;
    assert!(code == 6 && said.contains("the cluster is still running"), "{code} {said}");
    let other = cluster.root().join("other").display().to_string();
    std::fs::write(&other, "x".repeat(32)).unwrap();
    let (code, said) = ask(&[&recover[..7], &["--secret-file", &other, "--yes"]].concat()).await;
    assert!(code == 6 && said.contains("the cluster may still be running"), "{code} {said}");
    cluster.restart(0).await;
    cluster.wait_settled().await;

    cluster.kill_all();
    for node in &cluster.nodes[1..] {
        std::fs::remove_dir_all(&node.dir).unwrap();
    }
    let (code, said) = ask(&recover).await;
    assert!(code == 6 && said.contains("Nothing was changed"), "{code} {said}");
    // Where nothing else is said, the secret lies in the directory.
    let own = cluster.nodes[0].dir.join("secret");
    std::fs::copy(&secret, &own).unwrap();
    let (code, said) = ask(&[&recover[..7], &["--yes"]].concat()).await;
    assert_eq!(code, 0, "{said}");
    assert!(cluster.nodes[0].dir.with_file_name("n1.before-recover").exists());
    assert_eq!(std::fs::read_to_string(own).unwrap().trim(), cluster.secret);
    cluster.restart(0).await;
    assert_eq!(says(&demo, 0, "m3", "2").await, "Where to?");
}
