//! Data directories and files are private to their owner.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use botmesh::raft::DataDir;
use support::cluster::{Cluster, Options};
use support::demo::Demo;

use crate::access::eventually;

fn mode(path: &Path) -> Option<u32> {
    Some(fs::metadata(path).ok()?.permissions().mode() & 0o7777)
}

/// `path` and everything below it.
fn tree(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    entries.flat_map(|entry| tree(&entry.path())).chain([path.to_owned()]).collect()
}

fn assert_private(root: &Path) {
    for path in tree(root) {
        let (is_dir, found) = (path.is_dir(), mode(&path));
        // A running node may have removed it.
        let Some(found) = found else { continue };
        assert_eq!(found, if is_dir { 0o700 } else { 0o600 }, "{}: {found:o}", path.display());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn u1_a_nodes_files_are_private_under_a_permissive_umask() {
    let scripts = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let program = scripts.path().join("botmesh");
    let script = format!("#!/bin/sh\numask 000\nexec {} \"$@\"\n", env!("CARGO_BIN_EXE_botmesh"));
    fs::write(&program, script).unwrap();
    fs::set_permissions(&program, Permissions::from_mode(0o700)).unwrap();
    let options = crate::access::with_args(3, &["--snapshot-every", "50"]);
    let cluster = Cluster::start(Options { program: Some(program), ..options }).await;
    let demo = Demo::new(cluster.public());
    let mut sent = 0;
    eventually("a snapshot and a stored file on each node", async || {
        sent += 1;
        demo.post(0, &sent.to_string(), "ann", "/menu").await;
        let has_file = |dir: PathBuf| tree(&dir).iter().any(|path| path.is_file());
        let mut dirs = cluster.nodes.iter().map(|node| &node.dir);
        dirs.all(|dir| has_file(dir.join("snapshots")) && has_file(dir.join("blobs"))).then_some(())
    })
    .await;
    cluster.nodes.iter().for_each(|node| assert_private(&node.dir));
}

#[test]
fn u1_a_directory_of_the_released_version_becomes_private() {
    let root = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/released/one.tar.gz");
    let unpacked = Command::new("tar").args(["-xpzf", archive, "-C"]).arg(root.path()).status();
    assert!(unpacked.unwrap().success());
    let dir = root.path().join("n1");
    assert_eq!(mode(&dir.join("log/db")), Some(0o644));
    DataDir::open(&dir, "test").unwrap();
    assert_private(&dir);
}

#[test]
fn u1_the_operators_files_and_a_shared_directory_keep_their_modes() {
    let root = tempfile::tempdir().unwrap();
    let script = root.path().join("up.sh");
    fs::write(&script, "").unwrap();
    fs::set_permissions(&script, Permissions::from_mode(0o755)).unwrap();
    fs::set_permissions(root.path(), Permissions::from_mode(0o1777)).unwrap();
    DataDir::open(root.path(), "test").unwrap();
    assert_eq!((mode(root.path()), mode(&script)), (Some(0o1777), Some(0o755)));
    assert_private(&root.path().join("boot"));
}
