//! A backup is complete and verified, or it names what it lacks.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use botmesh::raft::verify_backup;
use support::cluster::{Cluster, Options};

use crate::files::kit::*;
use crate::files::restore::{restore_first, wipe};

#[tokio::test(flavor = "multi_thread")]
async fn s4_a_backup_fetches_what_its_node_lacks_and_names_what_no_node_has() {
    let mut cluster = Cluster::start(Options::nodes(3)).await;
    store_files(&cluster, 0, 0..4).await;
    for number in 0..4 {
        until_all_hold(&cluster, number).await;
    }
    let file = path(&cluster, "backup");
    corrupt(&cluster, 1, 2);
    fs::remove_file(file_path(&cluster, 1, 1)).unwrap();
    succeeds(&cluster, 1, &["backup", &file]).await;
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    let complete = fs::read(&file).unwrap();

    cluster.kill_all();
    (0..3).for_each(|node| corrupt(&cluster, node, 3));
    cluster.restart_all().await;
    let (code, output) = run_at(&cluster, 0, &["backup", &file]).await;
    assert!(code == 1 && output.contains(&digest(3)), "{output}");
    assert!(fs::read(&file).unwrap() == complete, "the complete backup is not replaced");
    succeeds(&cluster, 0, &["backup", &path(&cluster, "accepted"), "--allow-missing"]).await;

    wipe(&mut cluster);
    let output = restore_first(&mut cluster, &format!("{file}.incomplete")).await;
    assert!(output.contains(&digest(3)) && holds(&cluster, 0, 2), "{output}");
    assert_eq!(status(&cluster, 0).await["files"]["lost"], 1);
    wipe(&mut cluster);
    restore_first(&mut cluster, &file).await;
    assert!((0..4).all(|number| holds(&cluster, 0, number)));
}

#[tokio::test(flavor = "multi_thread")]
async fn s4_a_flipped_bit_anywhere_in_a_backup_is_detected() {
    let cluster = Cluster::start(Options::nodes(1)).await;
    store_files(&cluster, 0, 2..4).await;
    let file = cluster.root().join("backup");
    succeeds(&cluster, 0, &["backup", file.to_str().unwrap()]).await;
    let intact = fs::read(&file).unwrap();
    drop(cluster);
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("backup");
    // Every bit of the first file's header, and one bit of every other byte.
    let bits = (0..intact.len() * 8).filter(|bit| bit / 8 < 100 || bit % 8 == bit / 8 % 8);
    for bit in bits {
        let mut flipped = intact.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        fs::write(&file, flipped).unwrap();
        assert!(verify_backup(&file).is_err(), "bit {} of byte {}", bit % 8, bit / 8);
    }
    fs::write(&file, intact).unwrap();
    verify_backup(&file).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn m5_s4_a_backup_of_the_release_restores_with_its_files() {
    let Some(released) = released() else { return };
    let mut cluster = Cluster::start(Options::nodes(1).program(released)).await;
    store_files(&cluster, 0, 1..4).await;
    let demo = support::demo::Demo::new(cluster.public());
    crate::files::restore::converse(&demo, "ann", "a", 9).await;
    let file = path(&cluster, "backup");
    succeeds(&cluster, 0, &["backup", &file]).await;
    wipe(&mut cluster);
    cluster.nodes[0].upgrade();
    restore_first(&mut cluster, &file).await;
    assert!((1..4).all(|number| holds(&cluster, 0, number)));
    assert_eq!(status(&cluster, 0).await["files"]["referenced"], 3);
    crate::files::restore::converse(&demo, "ann", "b", 1).await;
    assert_eq!(demo.replies(0, "ann").await.len(), 10);
}
