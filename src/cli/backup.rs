//! Verbs for the day when something is lost: a copy of the whole group, and the two ways back.

use std::io::{BufRead, IsTerminal, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::json;

use super::client::{AGAIN, Client, ELECTION, pretty};
use super::failure::Failure;
use super::node_args::CallArgs;
use super::output::{program, quoted, with_progress};
use super::{encryption, secret};
use crate::config::{HostPort, Layers, Settings};
use crate::raft;
use crate::raft::{KnownPeer, NodeError, OpenError, Restored, Secret};
use crate::tls::Tls;

/// `backup`.
#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// File to write; it appears only after the backup is complete and verified
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    pub(crate) call: CallArgs,
}

/// `restore`.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Backup file written by `backup`
    #[arg(value_name = "FILE")]
    file: PathBuf,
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
        NodeError::Open(_) => Failure::Directory(text),
        NodeError::Options(_) => Failure::Usage(text),
        _ => Failure::Other(text),
    }
}

/// `botmesh backup`.
pub(crate) async fn backup(settings: &Settings, args: &BackupArgs) -> Result<String, Failure> {
    let client = Client::new(settings)?;
    let draft = draft_of(&args.file);
    let progress = || match draft.metadata() {
        Ok(file) => {
            format!("downloading and verifying the backup, {} MiB so far", file.len() >> 20)
        }
        Err(_) => "the node is writing the backup".to_owned(),
    };
    let fetched = with_progress(progress, fetch(&client, &draft, &args.file)).await;
    if fetched.is_err() {
        // There may be none yet.
        let _ = std::fs::remove_file(&draft);
    }
    let (bytes, last) = fetched?;
    let shown = args.file.display();
    Ok(match args.call.json {
        true => pretty(&json!({ "file": args.file, "bytes": bytes, "last": last })),
        false => format!(
            "{shown}: {bytes} bytes, up to log entry {last}. The backup does not contain the \
             cluster secret; store that separately"
        ),
    })
}

/// Where a backup is written until it is whole. Several may be, beside each other.
fn draft_of(file: &Path) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(format!(".{}.part", std::process::id()));
    PathBuf::from(name)
}

/// Writes a backup and checks it; its bytes, and the last entry that is in it.
async fn fetch(client: &Client, draft: &Path, file: &Path) -> Result<(u64, u64), Failure> {
    let bytes = client.download("/cluster/backup", draft).await?;
    let shown = file.display();
    let fault = |error: std::io::Error| Failure::Directory(format!("{shown}: {error}"));
    let checked = draft.to_owned();
    let last = tokio::task::spawn_blocking(move || raft::verify_backup(&checked));
    let last = last.await.map_err(std::io::Error::other).map_err(fault)?.map_err(fault)?;
    std::fs::rename(draft, file).map_err(fault)?;
    Ok((bytes, last))
}

/// The node's name and address.
fn first(settings: &Settings) -> (String, String) {
    let address = settings.advertise.clone().unwrap_or_else(|| settings.cluster.dialled_here());
    (settings.name.clone().unwrap_or_else(|| "n1".to_owned()), address.to_string())
}

fn next(
    dir: &Path,
    name: &str,
    Restored { cluster_id, last, .. }: &Restored,
    json: bool,
) -> String {
    if json {
        return pretty(
            &json!({ "dir": dir.to_string_lossy(), "name": name, "cluster_id": cluster_id, "last": last }),
        );
    }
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
    let restoring = raft::restore(&args.file, &settings.dir, (&name, &address));
    let restored =
        with_progress(|| "verifying and unpacking the backup".to_owned(), restoring).await;
    Ok(next(&settings.dir, &name, &restored.map_err(refused)?, args.node.json))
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
        if others.is_empty() { "no other node responds".to_owned() } else { others.join(", ") };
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
    let held = secret.accepted().join("\n");
    let recovering = raft::recover(&settings.dir, (&name, &address));
    let recovered =
        with_progress(|| "reading the log".to_owned(), recovering).await.map_err(refused)?;
    // Where the secret lay in the directory, it is in the one that was set aside.
    let path = secret::path(settings);
    if !path.exists() {
        secret::write(&path, &held)?;
    }
    Ok(next(&settings.dir, &name, &recovered, args.node.json))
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
