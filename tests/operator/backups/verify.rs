//! `backup verify`, and the form of `backup` that it must not break.

use std::fs;
use std::path::Path;

use serde_json::json;
use support::cluster::{Cluster, Options};

use super::{Exit, botmesh, names_in, store_file};

fn verify(dir: &Path, bytes: &[u8], flags: &[&str]) -> Exit {
    fs::write(dir.join("file"), bytes).unwrap();
    Exit::of(botmesh(dir, &["backup", "verify", "file"]).args(flags))
}

#[tokio::test(flavor = "multi_thread")]
async fn bk1_bk2_verify_agrees_with_restore_and_backup_accepts_any_file_name() {
    let cluster = Cluster::start(Options::nodes(1)).await;
    let stored = store_file(&cluster).await;
    let picture = fs::read(&stored).unwrap();
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let (address, secret) = (cluster.nodes[0].cluster.to_string(), cluster.root().join("secret"));
    for (name, args) in [
        ("help", &["backup", "help"][..]),
        ("verify", &["backup", "verify"]),
        ("verify", &["backup", "verify", "--json", "--cluster", &address]),
        ("verify", &["backup", "--cluster", &address, "verify"]),
        ("verify", &["backup", "--", "verify"]),
    ] {
        let _ = fs::remove_file(dir.join(name));
        let mut command = botmesh(dir, args);
        let exit =
            Exit::of(command.env("BOTMESH_CLUSTER", &address).env("BOTMESH_SECRET_FILE", &secret));
        assert!(exit.code == 0 && dir.join(name).is_file(), "{args:?}: {exit:?}");
    }
    drop(cluster);

    let whole = fs::read(dir.join("verify")).unwrap();
    let exit = verify(dir, &whole, &[]);
    assert!(exit.code == 0 && exit.stdout.contains("intact and complete"), "{exit:?}");
    let summary = verify(dir, &whole, &["--json"]).json();
    assert_eq!((&summary["bytes"], &summary["files"]), (&json!(whole.len()), &json!(1)));
    assert_eq!((&summary["members"], &summary["namespaces"]), (&json!(["n1"]), &json!(["demo"])));
    assert_eq!(names_in(dir), ["file", "help", "verify"]);

    let file_end =
        whole.windows(picture.len()).position(|at| at == picture).unwrap() + picture.len();
    let incomplete = [&whole[..16], &whole[file_end..]].concat();
    let exit = verify(dir, &incomplete, &["--json"]);
    let name = format!("demo/{}", stored.file_name().unwrap().to_str().unwrap());
    assert_eq!((exit.code, &exit.json()["missing_files"]), (1, &json!([name])), "{exit:?}");
    assert_eq!(verify(dir, &incomplete, &["--allow-missing"]).code, 0);

    let flipped = |at: usize| {
        let mut bytes = whole.clone();
        bytes[at] ^= 0x10;
        bytes
    };
    let head = u32::from_le_bytes(whole[file_end + 2..][..4].try_into().unwrap()) as usize;
    let state_version = file_end + 2 + 4 + head + 8;
    for (bytes, code, cause) in [
        (Vec::new(), 4, "is empty"),
        (whole[..7].to_vec(), 4, "truncated"),
        (whole[..file_end].to_vec(), 4, "truncated"),
        (whole[..whole.len() - 1].to_vec(), 4, "truncated"),
        ([&whole[..], b"\n"].concat(), 4, "checksum"),
        (flipped(file_end - 1), 4, "digest"),
        (flipped(state_version), 4, "checksum"),
        (flipped(whole.len() - 20), 4, "corrupt"),
        (picture.clone(), 4, "not a backup"),
        ([b"botmesh backup 2", &whole[16..]].concat(), 7, "newer version"),
    ] {
        let exit = verify(dir, &bytes, &["--json"]);
        assert!(exit.code == code && exit.stderr.contains(cause), "{cause}: {exit:?}");
        let restored = Exit::of(&mut botmesh(dir, &["restore", "file", "--force", "--dir", "new"]));
        assert_eq!(restored.code, 4, "{cause}: {restored:?}");
    }
    for unreadable in ["absent", "."] {
        assert_eq!(Exit::of(&mut botmesh(dir, &["backup", "verify", unreadable])).code, 4);
    }
    assert_eq!(Exit::of(&mut botmesh(dir, &["backup", "verify", "file", "help"])).code, 2);
}

#[test]
fn bk1_a_backup_of_an_earlier_release_is_verified() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/released");
    let exit = Exit::of(&mut botmesh(&dir, &["backup", "verify", "bd37f2d.backup", "--json"]));
    assert_eq!((exit.code, &exit.json()["files"]), (0, &json!(1)), "{exit:?}");
}

#[test]
fn fn4_restore_warns_that_the_previous_release_cannot_open_its_result() {
    let backup = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/released/bd37f2d.backup");
    let dir = tempfile::tempdir().unwrap();
    let exit = Exit::of(&mut botmesh(dir.path(), &["restore", backup, "--force", "--dir", "new"]));
    assert!(exit.code == 0 && exit.stderr.contains("protocol version 9 instead of 8"), "{exit:?}");
}
