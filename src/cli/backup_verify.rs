//! `botmesh backup verify`: checks a backup without a cluster (guarantees BK1 and BK2).

use std::path::PathBuf;

use clap::{ArgMatches, Args, Command, Subcommand};
use serde_json::json;

use super::client::pretty;
use super::failure::Failure;
use super::output::{say, with_progress};
use crate::env;
use crate::group::file_records;
use crate::raft::backup::Contents;
use crate::raft::backup::verification::{Inventory, verify_all};
use crate::raft::storage::snapshot;

/// The subcommands of `backup`.
#[derive(Debug, Subcommand)]
pub(crate) enum BackupVerb {
    /// Check that a backup can be restored, without a cluster or its secret
    #[command(after_help = EXIT_CODES)]
    Verify(VerifyArgs),
}

const EXIT_CODES: &str = "Exit codes:
  0  The backup is intact and complete.
  1  The backup is intact, but stored files are missing from it.
  4  The file is unreadable, truncated or corrupt, or is not a backup.
  7  The backup requires a newer version of this program.";

/// `backup verify`.
#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    /// Backup file to check
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Succeed even if stored files are missing from the backup
    #[arg(long)]
    allow_missing: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

/// Parses an invalid command line again as `backup FILE`, because the name of that file may be `verify`.
pub(crate) fn parse_as_file_name(command: Command, error: &clap::Error) -> Option<ArgMatches> {
    // clap cannot remove a subcommand, but no argument contains a null character.
    let without_verify = |backup: Command| backup.mut_subcommand("verify", |one| one.name("\0"));
    let command = error.use_stderr().then(|| command.mut_subcommand("backup", without_verify))?;
    command.try_get_matches().ok()
}

pub(crate) async fn verify(args: &VerifyArgs) -> Result<String, Failure> {
    let (path, shown) = (args.file.clone(), args.file.display());
    let reading = env::off_thread(move || verify_all(&path));
    let read = with_progress(|| "verifying the backup".to_owned(), reading).await;
    let contents = read.map_err(std::io::Error::other).and_then(|read| read).map_err(|error| {
        if snapshot::is_newer(&error) {
            Failure::TooOld(format!("{shown} cannot be verified by this version: {error}"))
        } else {
            Failure::Directory(format!("{shown}: {error}"))
        }
    })?;
    let summary = summarize(args, &contents);
    if contents.missing.is_empty() || args.allow_missing {
        return Ok(summary);
    }
    say(summary.trim_end());
    Err(Failure::Other(format!(
        "the backup {shown} is incomplete: these stored files are missing: {}. Everything else \
         can be restored from it; pass --allow-missing to accept the loss",
        file_records::names(contents.missing.iter())
    )))
}

fn summarize(args: &VerifyArgs, contents: &Contents) -> String {
    let Contents { machine, missing, .. } = contents;
    let (file, last, version) = (args.file.to_string_lossy(), contents.last(), machine.level());
    // A pipe has no size.
    let bytes = args.file.metadata().ok().filter(|found| found.is_file()).map(|found| found.len());
    let seconds = i64::try_from(machine.now_ms() / 1000).ok().filter(|seconds| *seconds > 0);
    let time = seconds.and_then(|seconds| jiff::Timestamp::from_second(seconds).ok());
    let time = time.map(|time| time.to_string());
    let Inventory { members, namespaces, rows, queued, dead } = Inventory::of(contents);
    let files = file_records::list(&machine.file_rows()).len() - missing.len();
    let missing: Vec<String> = missing.iter().map(ToString::to_string).collect();
    if args.json {
        return pretty(&json!({
            "file": file, "bytes": bytes, "last": last, "time": time, "protocol_version": version,
            "members": members, "namespaces": namespaces, "rows": rows, "queued_messages": queued,
            "dead_letters": dead, "files": files, "missing_files": missing,
        }));
    }
    let lines = [
        ("size", bytes.map_or("unknown".to_owned(), |bytes| format!("{bytes} bytes"))),
        ("last log entry", last.to_string()),
        ("last write", time.unwrap_or_else(|| "never".to_owned())),
        ("protocol version", version.to_string()),
        ("members", members.join(", ")),
        (
            "namespaces",
            if namespaces.is_empty() { "none".to_owned() } else { namespaces.join(", ") },
        ),
        ("rows", rows.to_string()),
        ("queued messages", queued.to_string()),
        ("dead letters", dead.to_string()),
        ("stored files", files.to_string()),
    ];
    let verdict = if missing.is_empty() { "intact and complete" } else { "intact but incomplete" };
    let lines = lines.into_iter().chain(missing.into_iter().map(|name| ("missing file", name)));
    lines.fold(format!("{file}: the backup is {verdict}"), |text, (label, value)| {
        format!("{text}\n  {label:<17} {value}")
    })
}
