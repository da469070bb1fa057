//! Scheduled backups: retention, restarts, partitions, and directories that are missing or full.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use botmesh::raft::verify_backup;
use support::cluster::{Arena, Cluster, Options};
use support::disks::SmallDisk;

use super::{chat, names_in, store_file, until};

const LAST_SUCCESS: &str = "botmesh_backup_last_success_timestamp_seconds";
const FAILURES: &str = "botmesh_backup_failures_total";

/// Sets the schedule for the node's next start.
fn schedule(cluster: &mut Cluster, node: usize, dir: &Path, interval: &str) {
    let settings = [("DIR", dir.to_str().unwrap()), ("INTERVAL", interval), ("KEEP", "2")];
    let variable = |(key, value): (&str, &str)| (format!("BOTMESH_BACKUP_{key}"), value.to_owned());
    cluster.nodes[node].env = settings.map(variable).to_vec();
}

async fn restart(cluster: &mut Cluster, dir: &Path, interval: &str) {
    cluster.nodes[0].kill();
    schedule(cluster, 0, dir, interval);
    cluster.restart(0).await;
}

async fn metric(cluster: &Cluster, node: usize, name: &str) -> Option<u64> {
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let response = client.get(format!("{}/metrics", cluster.nodes[node].base())).send().await;
    let text = response.unwrap().text().await.unwrap();
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
    Some(value.parse::<f64>().unwrap() as u64)
}

async fn console(cluster: &Cluster) -> String {
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let request = client.get(format!("{}/console/overview", cluster.nodes[0].base()));
    request.bearer_auth(&cluster.secret).send().await.unwrap().text().await.unwrap()
}

/// Waits until a metric has a higher value than it has now.
async fn increases(cluster: &Cluster, node: usize, name: &str) {
    let before = metric(cluster, node, name).await.unwrap_or(0);
    until(name, async || metric(cluster, node, name).await > Some(before)).await;
}

/// Returns the start of the names of a node's backups.
async fn prefix(cluster: &Cluster, node: usize) -> String {
    let status = cluster.status(node).await.unwrap();
    format!("botmesh-{}-n{}-", status["cluster_id"].as_str().unwrap(), node + 1)
}

fn files(dir: &Path, prefix: &str, extension: &str) -> Vec<String> {
    let matches = |name: &String| name.starts_with(prefix) && name.ends_with(extension);
    names_in(dir).into_iter().filter(matches).collect()
}

/// Waits until a node has exactly two backups, and has deleted its first one.
async fn rotates(dir: &Path, prefix: &str) {
    until("the first backup is deleted", async || {
        let found = files(dir, prefix, ".backup");
        found.len() == 2 && !found[0].starts_with(&format!("{prefix}000001"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bk3_bk5_bk7_nodes_share_a_directory_and_a_partitioned_node_keeps_its_backups() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let mut options = Options::nodes(3);
    let flags = ["--backup-dir", dir.to_str().unwrap(), "--backup-interval=1s", "--backup-keep=2"];
    options.args.extend(flags.map(str::to_owned));
    let mut cluster = Cluster::start(options).await;
    let own = prefix(&cluster, 0).await;
    let others = [
        "monday.backup".to_owned(),
        "monday.backup.17.part".to_owned(),
        format!("botmesh-{}-n1-000001-20200101T000000Z.backup", uuid::Uuid::nil()),
        format!("{own}000001-20200101T000000Z.backup.gz"),
        // These belong to nodes named `n1-2` and `n10`.
        format!("{own}2-000001-20200101T000000Z.backup"),
        format!("{}0-000001-20200101T000000Z.part", own.trim_end_matches('-')),
    ];
    others.iter().for_each(|name| fs::write(dir.join(name), "other").unwrap());
    let backups = || {
        let found = files(dir, &own, ".backup").into_iter();
        found.filter(|name| !others.contains(name)).collect::<Vec<_>>()
    };
    for node in 1..3 {
        rotates(dir, &prefix(&cluster, node).await).await;
    }
    chat(&cluster, "m1", "order").await;
    let acknowledged = cluster.status(0).await.unwrap()["applied"].as_u64().unwrap();
    // The first of these may have begun before the message.
    for _ in 0..3 {
        increases(&cluster, 0, LAST_SUCCESS).await;
    }
    assert_eq!(metric(&cluster, 0, "botmesh_backup_interval_seconds").await, Some(1));

    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    increases(&cluster, 0, FAILURES).await;
    let (before, last) = (backups(), metric(&cluster, 0, LAST_SUCCESS).await);
    increases(&cluster, 0, FAILURES).await;
    assert_eq!((&backups(), metric(&cluster, 0, LAST_SUCCESS).await), (&before, last));
    assert!(cluster.nodes[0].printed().contains("up to date with a majority"));
    assert_eq!(before.len(), 2, "{before:?}");
    let newest = dir.join(&before[1]);
    assert!(verify_backup(&newest).unwrap() >= acknowledged);
    assert_eq!(fs::metadata(newest).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(others.iter().all(|name| dir.join(name).exists()), "{:?}", names_in(dir));
}

#[tokio::test(flavor = "multi_thread")]
async fn bk4_the_schedule_continues_across_restarts() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let mut cluster = Cluster::start(Options::nodes(1)).await;
    assert_eq!(metric(&cluster, 0, FAILURES).await, None);
    let prefix = prefix(&cluster, 0).await;
    let name = |rest: &str| format!("{prefix}{rest}");
    let started = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();

    // A backup is overdue, and a crash has left a partial file.
    fs::write(dir.join(name("000007-20200101T000000Z.backup")), "old").unwrap();
    fs::write(dir.join(name("000008-20200102T000000Z.part")), "partial").unwrap();
    restart(&mut cluster, dir, "1d").await;
    until("a backup", async || metric(&cluster, 0, LAST_SUCCESS).await >= Some(started)).await;
    assert_eq!(metric(&cluster, 0, FAILURES).await, Some(1));
    let (before, last) = (names_in(dir), metric(&cluster, 0, LAST_SUCCESS).await);
    assert!(before.len() == 2 && before[1].starts_with(&name("000008")), "{before:?}");

    // No backup is due, even under a new host name.
    cluster.nodes[0].name = "recreated".to_owned();
    restart(&mut cluster, dir, "1d").await;
    until("the metric", async || metric(&cluster, 0, LAST_SUCCESS).await.is_some()).await;
    chat(&cluster, "m1", "order").await;
    assert_eq!((&names_in(dir), metric(&cluster, 0, LAST_SUCCESS).await), (&before, last));

    // The clock was wrong when the newest backup was taken.
    let future = name("000008-29990101T000000Z.backup");
    fs::rename(dir.join(&before[1]), dir.join(&future)).unwrap();
    restart(&mut cluster, dir, "1d").await;
    until("the oldest backup is replaced", async || !dir.join(&before[0]).exists()).await;
    let after = names_in(dir);
    assert!(after[0] == future && after[1].starts_with(&name("000009")), "{after:?}");

    // That date is never reported.
    cluster.nodes[0].kill();
    fs::rename(dir.join(&future), dir.join(name("000010-29990101T000000Z.backup"))).unwrap();
    restart(&mut cluster, dir, "1d").await;
    let is_known = async || {
        let last = metric(&cluster, 0, LAST_SUCCESS).await;
        assert!(last < Some(started + 86_400), "{last:?}");
        last.is_some()
    };
    until("the metric", is_known).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bk5_bk6_a_missing_directory_and_a_lost_file_are_failures_that_delete_nothing() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = &temporary.path().join("unmounted");
    let prepare = |cluster: &mut Cluster| schedule(cluster, 0, dir, "1s");
    let mut cluster =
        Cluster::start_prepared(&Options::nodes(1), Arena::enter().await, prepare).await;
    increases(&cluster, 0, FAILURES).await;
    let stored = store_file(&cluster).await;
    assert!(cluster.nodes[0].printed().contains("create or mount the directory") && !dir.exists());
    assert_eq!(metric(&cluster, 0, LAST_SUCCESS).await, Some(0));
    let shown = console(&cluster).await;
    assert!(shown.contains("backup_failing") && shown.contains("create or mount"), "{shown}");
    fs::create_dir(dir).unwrap();
    rotates(dir, &prefix(&cluster, 0).await).await;
    until("the problem ends", async || !console(&cluster).await.contains("backup_failing")).await;

    cluster.nodes[0].kill();
    let (complete, picture) = (files(dir, "", ".backup"), fs::read(&stored).unwrap());
    fs::remove_file(&stored).unwrap();
    cluster.restart(0).await;
    until("an incomplete backup", async || !files(dir, "", ".incomplete").is_empty()).await;
    let first = dir.join(&files(dir, "", ".incomplete")[0]);
    until("it is replaced", async || !first.exists()).await;
    assert_eq!(files(dir, "", ".backup"), complete);
    assert!(metric(&cluster, 0, FAILURES).await >= Some(2));

    cluster.nodes[0].kill();
    fs::write(&stored, picture).unwrap();
    cluster.restart(0).await;
    until("a complete backup", async || files(dir, "", ".incomplete").is_empty()).await;
    assert_ne!(files(dir, "", ".backup"), complete);
}

#[tokio::test(flavor = "multi_thread")]
async fn bk6_a_full_disk_stops_the_backups_and_not_the_node() {
    let arena = Arena::enter().await;
    let root = tempfile::tempdir().unwrap();
    let disk = match SmallDisk::mount(root.path(), 256 << 20) {
        Ok(disk) => disk,
        Err(why) => return eprintln!("SKIPPED bk6: no small disk on this machine: {why}"),
    };
    let dir = &disk.at.join("backups");
    fs::create_dir(dir).unwrap();
    let prepare = |cluster: &mut Cluster| schedule(cluster, 0, dir, "1s");
    let mut cluster = Cluster::start_prepared(&Options::nodes(1), arena, prepare).await;
    increases(&cluster, 0, LAST_SUCCESS).await;
    cluster.nodes[0].kill();
    files(dir, "", ".part").iter().for_each(|name| fs::remove_file(dir.join(name)).unwrap());
    // ext4 frees the blocks of a deleted file at its next commit.
    rustix::fs::syncfs(fs::File::open(dir).unwrap()).unwrap();
    let (junk, before) = (disk.fill(), names_in(dir));
    cluster.restart(0).await;
    until("the log", async || cluster.nodes[0].printed().contains("free some disk space")).await;
    increases(&cluster, 0, FAILURES).await;
    chat(&cluster, "m1", "order").await;
    until("only the old backups remain", async || names_in(dir) == before).await;
    fs::remove_file(junk).unwrap();
    increases(&cluster, 0, LAST_SUCCESS).await;
    cluster.nodes[0].kill();

    // A second cluster has its data on the same disk, with enough space for the node but not for more.
    fs::write(disk.at.join("junk"), vec![1; 64 << 20]).unwrap();
    let mut sharing = Cluster::prepare(&Options::nodes(1));
    sharing.nodes[0].dir = disk.at.join("data");
    schedule(&mut sharing, 0, dir, "1s");
    sharing.nodes[0].start(&["--bootstrap"]);
    sharing.wait_ready(0).await;
    until("the log", async || sharing.nodes[0].printed().contains("on the same disk")).await;
    chat(&sharing, "m1", "order").await;
    assert_eq!(metric(&sharing, 0, LAST_SUCCESS).await, Some(0));
}
