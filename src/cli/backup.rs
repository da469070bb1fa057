//! Verbs for the day when something is lost: a copy of the whole group, and the two ways back.

use std::io::{BufRead, IsTerminal, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use futures_util::future::join_all;
use serde_json::{Value, json};

use super::backup_verify::{self, BackupVerb};
use super::client::{AGAIN, Client, ELECTION, pretty};
use super::failure::Failure;
use super::node_args::CallArgs;
use super::output::{program, quoted, say, with_progress};
use super::{encryption, secret};
use crate::config::{HostPort, Layers, Settings};
use crate::group::file_records::{self, FileKey};
use crate::raft;
use crate::raft::backup::restore::{Unpacked, recover_keeping};
use crate::raft::storage::files;
use crate::raft::{KnownPeer, NodeError, OpenError, Restored, Secret};
use crate::tls::Tls;

/// `backup`.
#[derive(Debug, Args)]
// Without a `help` subcommand, `help` remains a valid name for the file.
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
#[command(disable_help_subcommand = true)]
pub(crate) struct BackupArgs {
    #[command(subcommand)]
    verb: Option<BackupVerb>,
    /// Path of the backup file, which is created only after the backup is complete and verified
    #[arg(value_name = "FILE", required = true)]
    file: Option<PathBuf>,
    /// Succeed even if stored files are missing on every reachable node
    #[arg(long)]
    allow_missing: bool,
    #[command(flatten)]
    pub(crate) call: CallArgs,
}

/// `restore`.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Backup file written by `backup`
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Restore even if the original cluster is still running, for example to test a backup
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    pub(crate) node: FirstArgs,
}

/// `recover`.
#[derive(Debug, Args)]
pub(crate) struct RecoverArgs {
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
    #[arg(long, value_name = "FILE")]
    secret_file: Option<String>,
    #[command(flatten)]
    node: FirstArgs,
}

/// The node that is to be the first of a new group.
#[derive(Debug, Args)]
pub(crate) struct FirstArgs {
    /// Data directory of the node
    #[arg(long, value_name = "DIR")]
    dir: Option<String>,
    /// Name of the node [default: n1]
    #[arg(long)]
    name: Option<String>,
    /// Address at which other nodes will reach this node's cluster listener
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

impl FirstArgs {
    pub(crate) fn layer(&self, layers: &mut Layers) {
        layers.flag("dir", self.dir.clone());
        layers.flag("name", self.name.clone());
        layers.flag("advertise", self.advertise.clone());
    }
}

impl RecoverArgs {
    pub(crate) fn layer(&self, layers: &mut Layers) {
        self.node.layer(layers);
        layers.flag("secret_file", self.secret_file.clone());
    }
}

fn refused(error: NodeError) -> Failure {
    let text = error.to_string();
    match error {
        NodeError::Open(OpenError::Newer { .. }) => Failure::TooOld(text),
        NodeError::Open(OpenError::Quarantined { dir, why }) => Failure::Directory(format!(
            "{} is corrupt: {why}; recover from another node's directory, or restore a backup",
            dir.display()
        )),
        NodeError::Open(_) => Failure::Directory(text),
        NodeError::Options(_) => Failure::Usage(text),
        _ => Failure::Other(text),
    }
}

/// `botmesh backup`.
pub(crate) async fn backup(settings: &Settings, args: &BackupArgs) -> Result<String, Failure> {
    let file = match (&args.verb, &args.file) {
        (Some(BackupVerb::Verify(args)), _) => return backup_verify::verify(args).await,
        (None, Some(file)) => file,
        (None, None) => unreachable!("clap requires a file or a subcommand"),
    };
    if file.as_os_str() == "verify" {
        tracing::warn!(
            "writing a backup to the file `verify`; to check a backup, run `{} backup verify FILE`",
            program()
        );
    }
    let client = Client::new(settings)?;
    let draft = draft_of(file);
    let progress = || match draft.metadata() {
        Ok(file) => {
            format!("downloading and verifying the backup, {} MiB so far", file.len() >> 20)
        }
        Err(_) => "the node is writing the backup".to_owned(),
    };
    let fetched = with_progress(progress, fetch(&client, &draft, file, args.allow_missing)).await;
    if fetched.is_err() {
        // There may be none yet.
        let _ = std::fs::remove_file(&draft);
    }
    let Written { file, bytes, last, missing } = fetched?;
    let (shown, names) = (file.display(), names(&missing));
    let text = if args.call.json {
        pretty(&json!({ "file": file, "bytes": bytes, "last": last, "missing_files": names }))
    } else {
        let missing: String = names.iter().map(|name| format!("\nmissing file: {name}")).collect();
        format!(
            "{shown}: {bytes} bytes, up to log entry {last}. The backup does not contain the \
             cluster secret; store that separately{missing}"
        )
    };
    if missing.is_empty() || args.allow_missing {
        return Ok(text);
    }
    say(&text);
    Err(Failure::Other(format!(
        "the backup {shown} is incomplete: these stored files are missing: {}. Everything else \
         can be restored from it. Start any nodes that are down, or have the bot send the files \
         again, and take another backup; or pass --allow-missing to accept the loss",
        file_records::names(missing.iter())
    )))
}

fn names(files: &[FileKey]) -> Vec<String> {
    files.iter().map(FileKey::to_string).collect()
}

/// A backup that has been downloaded and verified.
struct Written {
    file: PathBuf,
    bytes: u64,
    last: u64,
    missing: Vec<FileKey>,
}

/// Where a backup is written until it is whole. Several may be, beside each other.
fn draft_of(file: &Path) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(format!(".{}.part", std::process::id()));
    PathBuf::from(name)
}

/// Downloads a backup to `draft`, verifies it and gives it its name.
async fn fetch(
    client: &Client,
    draft: &Path,
    file: &Path,
    allow_missing: bool,
) -> Result<Written, Failure> {
    let bytes = client.download("/cluster/backup", draft).await?;
    let fault = |error: std::io::Error| Failure::Directory(format!("{}: {error}", file.display()));
    let (draft, mut file) = (draft.to_owned(), file.to_owned());
    let written = tokio::task::spawn_blocking(move || {
        let contents = raft::backup::read(&draft, None)?;
        // An incomplete backup must not replace one that may have the missing files.
        if !contents.missing.is_empty() && !allow_missing && file.exists() {
            file.as_mut_os_string().push(".incomplete");
        }
        files::rename(&draft, &std::path::absolute(&file)?)?;
        Ok(Written { file, bytes, last: contents.last(), missing: contents.missing })
    });
    written.await.map_err(std::io::Error::other).map_err(fault)?.map_err(fault)
}

/// The node's name and address.
fn first(settings: &Settings) -> (String, String) {
    let address = settings.advertise.clone().unwrap_or_else(|| settings.cluster.dialled_here());
    (settings.name.clone().unwrap_or_else(|| "n1".to_owned()), address.to_string())
}

/// Describes the new cluster as JSON, with the `extra` field.
fn as_json(dir: &Path, name: &str, restored: &Restored, (key, extra): (&str, Value)) -> String {
    let (dir, Restored { cluster_id, last, .. }) = (dir.to_string_lossy(), restored);
    pretty(&json!({ "dir": dir, "name": name, "cluster_id": cluster_id, "last": last, key: extra }))
}

fn next(dir: &Path, name: &str, Restored { cluster_id, last, .. }: &Restored) -> String {
    format!(
        "{} now holds the first node of the new cluster {cluster_id}, with data up to log entry \
         {last}. Start it with `{} run --name {name} --dir {}` and its usual flags, then let the \
         other nodes join it with empty data directories",
        dir.display(),
        program(),
        quoted(&dir.to_string_lossy())
    )
}

/// `botmesh restore`.
pub(crate) async fn restore(settings: &Settings, args: &RestoreArgs) -> Result<String, Failure> {
    let (name, address) = first(settings);
    let restoring = async {
        let unpacked = Unpacked::from_file(&args.file, &settings.dir).await.map_err(refused)?;
        if !args.force {
            check_stopped(&unpacked.members()).await?;
        }
        let missing = unpacked.missing().to_vec();
        Ok::<_, Failure>((unpacked.install((&name, &address)).await.map_err(refused)?, missing))
    };
    let (restored, missing) =
        with_progress(|| "verifying and unpacking the backup".to_owned(), restoring).await?;
    if !missing.is_empty() {
        tracing::warn!(
            "some stored files are missing from the backup, and the new cluster will report them \
             as lost: {}",
            file_records::names(missing.iter())
        );
    }
    Ok(if args.node.json {
        as_json(&settings.dir, &name, &restored, ("missing_files", names(&missing).into()))
    } else {
        next(&settings.dir, &name, &restored)
    })
}

/// Fails if one of the old members is running, because two clusters would then process the same messages.
///
/// Reads the metrics, which need neither the secret nor a certificate. A node that waits to join reports no members.
async fn check_stopped(members: &[KnownPeer]) -> Result<(), Failure> {
    let probes = members.iter().map(async |KnownPeer { name, address, .. }| {
        let client = Client::with(HostPort::parse(address).ok()?, Secret::random(), Tls::off());
        let metrics = client.metrics().await?;
        let is_waiting = metrics.lines().any(|line| line == "botmesh_members 0");
        (!is_waiting).then(|| format!("{name} at {address}"))
    });
    let running: Vec<String> = join_all(probes).await.into_iter().flatten().collect();
    if running.is_empty() {
        return Ok(());
    }
    Err(Failure::Refused(format!(
        "the cluster in the backup may still be running: got a response from {}. Two clusters \
         would process the same messages, so stop all of its nodes first, or pass --force to \
         restore a separate copy. Nothing was changed",
        running.join(", ")
    )))
}

/// What the other members say that answer. Refuses where they have a leader, and where somebody is there
/// who does not say: the group may live.
async fn ask_others(
    peers: &[KnownPeer],
    secret: &Secret,
    tls: &Tls,
) -> Result<Vec<String>, Failure> {
    let mut others = Vec::new();
    for KnownPeer { name, address, .. } in peers {
        let Ok(dialled) = HostPort::parse(address) else {
            others.push(format!("{name} has the invalid address {address} and was not checked"));
            continue;
        };
        match Client::with(dialled, secret.clone(), tls.clone()).status().await {
            Ok((status, _)) if status.leader.is_some() => {
                return Err(Failure::Refused(format!(
                    "the cluster is still running: {name} at {address} has a leader. Restart this \
                     node normally instead, and it will catch up"
                )));
            }
            Ok((status, _)) => {
                others.push(format!("{} has log entries up to {}", status.name, status.committed));
            }
            Err(Failure::NoAnswer(_)) => {}
            Err(why) => {
                return Err(Failure::Refused(format!(
                    "the cluster may still be running: a server responds at the address of {name}, \
                     but its status is unavailable: {why}"
                )));
            }
        }
    }
    Ok(others)
}

/// `botmesh recover`.
pub(crate) async fn recover(settings: &Settings, args: &RecoverArgs) -> Result<String, Failure> {
    let peers = raft::known_peers(&settings.dir).map_err(refused)?;
    let secret = secret::read(&secret::path(settings))?;
    let tls = encryption::of(settings, &secret)?;
    let mut until = None;
    let others = loop {
        let others = ask_others(&peers, &secret, &tls).await?;
        let now = tokio::time::Instant::now();
        // Those that answer may be electing a leader.
        if others.is_empty() || now >= *until.get_or_insert(now + ELECTION) {
            break others;
        }
        tokio::time::sleep(AGAIN).await;
    };
    let others =
        if others.is_empty() { "no other node responded".to_owned() } else { others.join(", ") };
    let warning = format!(
        "This creates a new cluster from {} alone. Acknowledged writes that are missing from this \
         directory will be lost, and the old cluster must never run again. Recover from the node \
         with the most log entries ({others}).",
        settings.dir.display()
    );
    if !args.yes && !agreed(&warning) {
        return Err(Failure::Refused(format!(
            "{warning} Nothing was changed; pass --yes to continue"
        )));
    }
    let (name, address) = first(settings);
    let recovering = recover_keeping(&settings.dir, (&name, &address));
    let (recovered, before) =
        with_progress(|| "reading the log".to_owned(), recovering).await.map_err(refused)?;
    let before = before.map(|path| path.display().to_string());
    Ok(if args.node.json {
        as_json(&settings.dir, &name, &recovered, ("old_data", before.into()))
    } else {
        let kept = before.map(|path| format!(". The old data is kept in {path}"));
        next(&settings.dir, &name, &recovered) + &kept.unwrap_or_default()
    })
}

/// Asks whoever sits there; nobody does not agree.
fn agreed(warning: &str) -> bool {
    let stdin = std::io::stdin();
    if !stdin.is_terminal() {
        return false;
    }
    let mut out = std::io::stderr();
    let asked = write!(out, "{warning}\nContinue? (yes/no) ").and_then(|()| out.flush());
    let mut answer = String::new();
    asked.is_ok() && stdin.lock().read_line(&mut answer).is_ok() && answer.trim() == "yes"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn l7_backups_beside_each_other_have_drafts_of_their_own() {
        let drafts = ["group.mon", "group.tue", "group"].map(|name| draft_of(Path::new(name)));
        assert!(drafts[0] != drafts[1] && drafts[1] != drafts[2], "{drafts:?}");
        assert!(drafts[0].to_string_lossy().starts_with("group.mon."), "{drafts:?}");
    }
}
