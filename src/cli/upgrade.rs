//! `upgrade finalize`, and the line about a pending upgrade in `status` and `doctor` (guarantees FN2, FN3).

use std::io::{IsTerminal, Write};

use clap::{Args, Subcommand};
use serde::Deserialize;
use serde_json::{Value, json};

use super::client::{Client, pretty};
use super::failure::Failure;
use super::node_args::CallArgs;
use super::output::{escape_line, program};
use crate::config::{self, Layers, Settings};
use crate::raft::FinalizeUpgrade;
use crate::raft::admin::upgrade::{FINALIZE_PATH, FinalizeAnswer, UpgradeReport};

/// Releases with a lower protocol version cannot read this version's save points.
const ROLLBACK_LEVEL_MIN: u64 = 8;

/// `upgrade`.
#[derive(Debug, Subcommand)]
pub(crate) enum Upgrade {
    /// Switch the cluster to the new protocol version; nodes cannot be rolled back afterwards
    Finalize(FinalizeArgs),
}

/// `upgrade finalize`.
#[derive(Debug, Args)]
pub(crate) struct FinalizeArgs {
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    pub(crate) call: CallArgs,
}

/// Reads the `finalize_upgrade` setting.
pub(crate) fn mode(layers: &Layers) -> Result<FinalizeUpgrade, Failure> {
    let is_manual = config::is_finalization_manual(layers)?;
    Ok(if is_manual { FinalizeUpgrade::Manual } else { FinalizeUpgrade::Auto })
}

/// `botmesh upgrade finalize`.
pub(crate) async fn finalize(settings: &Settings, args: &FinalizeArgs) -> Result<String, Failure> {
    let client = Client::new(settings)?;
    let (status, json) = client.status().await?;
    if json.get("upgrade").is_none() {
        return Err(Failure::Refused(format!(
            "cannot finalize the upgrade: {} runs an older version; upgrade it and retry",
            status.name
        )));
    }
    let mut answer = request(&client, !args.yes).await?;
    if !args.yes && answer.from != answer.to {
        confirm(answer)?;
        answer = request(&client, false).await?;
    }
    let FinalizeAnswer { from, to } = answer;
    Ok(if args.call.json {
        pretty(&json!(answer))
    } else if from == to {
        format!("nothing to finalize: the cluster already uses protocol version {to}")
    } else {
        format!(
            "finalized the upgrade from protocol version {from} to {to}; nodes can no longer be \
             rolled back"
        )
    })
}

async fn request(client: &Client, dry_run: bool) -> Result<FinalizeAnswer, Failure> {
    let answer = client.change(FINALIZE_PATH, json!({ "dry_run": dry_run })).await?;
    FinalizeAnswer::deserialize(&answer)
        .map_err(|error| Failure::Other(format!("the node returned an invalid response: {error}")))
}

fn confirm(FinalizeAnswer { from, to }: FinalizeAnswer) -> Result<(), Failure> {
    let warning = format!(
        "switching from protocol version {from} to {to} is irreversible: no node can be rolled \
         back afterwards"
    );
    if !std::io::stdin().is_terminal() {
        return Err(Failure::Usage(format!("{warning}; pass --yes to confirm")));
    }
    let mut line = String::new();
    write!(std::io::stderr(), "All nodes are ready, but {warning}.\nFinalize the upgrade? [y/N] ")
        .and_then(|()| std::io::stdin().read_line(&mut line))
        .map_err(|error| Failure::Other(format!("cannot ask for confirmation: {error}")))?;
    if matches!(line.trim().to_ascii_lowercase().as_str(), "y" | "yes") {
        Ok(())
    } else {
        Err(Failure::Other("canceled; the upgrade is not finalized".to_owned()))
    }
}

/// Describes the pending upgrade in a node's status, if there is one.
pub(crate) fn pending(status: &Value) -> Option<String> {
    let report = UpgradeReport::deserialize(&status["upgrade"]).ok().filter(|one| one.pending)?;
    let level = status["command_level"].as_u64()?;
    let mut text = format!(
        "finalization of the upgrade from protocol version {level} to {} is pending",
        report.newest_level
    );
    if !report.not_ready.is_empty() {
        text += &format!(": {}", report.not_ready.join(", "));
    }
    if report.manual.is_empty() {
        text += "; it is automatic and irreversible once every node is upgraded";
        return Some(escape_line(&text));
    }
    let (manual, program) = (report.manual.join(", "), program());
    text +=
        &format!("; `finalize_upgrade` is manual on {manual}, so run `{program} upgrade finalize`");
    text += &if level < ROLLBACK_LEVEL_MIN {
        format!("; a rollback is not supported below protocol version {ROLLBACK_LEVEL_MIN}")
    } else {
        format!("; until then, you can roll back to a release with protocol version {level}")
    };
    Some(escape_line(&text))
}
