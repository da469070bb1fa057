//! Verbs that prepare a node for what is to be done with it: hand on its work, write a snapshot, take a dead one's place.

use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::client::{Client, find, pretty};
use super::failure::Failure;
use super::node_args::CallArgs;
use super::output::{escape_line, with_progress};
use super::stored_files;
use crate::config::Settings;
use crate::http::drain::{PATH, PATH_IGNORING_BROKEN};
use crate::types::NodeId;

/// Between two questions.
const AGAIN: Duration = Duration::from_millis(100);
/// The minimum time that `drain` allows for a check of the stored files, even if `--wait` has expired.
const FILE_CHECK_MIN: Duration = Duration::from_secs(3);

/// `drain`.
#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    /// Id or name of the node [default: the node at --cluster]
    #[arg(value_name = "NODE")]
    node: Option<String>,
    /// Cancel the drain and return the node to service
    #[arg(long, conflicts_with_all = ["notice", "wait"])]
    undo: bool,
    /// How long to keep accepting messages after reporting not ready, so that load balancers
    /// have time to react
    #[arg(long, value_name = "TIME", default_value = "2s")]
    notice: String,
    /// How long to wait for the drain to finish
    #[arg(long, value_name = "TIME", default_value = "60s")]
    wait: String,
    /// Proceed even if another node's handler or provider does not work
    #[arg(long)]
    ignore_broken: bool,
    #[command(flatten)]
    pub(crate) call: CallArgs,
}

/// `replace`.
#[derive(Debug, Args)]
pub(crate) struct ReplaceArgs {
    /// Id or name of the failed node
    #[arg(value_name = "OLD")]
    old: String,
    /// Id or name of its replacement [default: the only non-voting node]
    #[arg(value_name = "NEW")]
    new: Option<String>,
    /// How long to wait for the replacement to join and catch up
    #[arg(long, value_name = "TIME", default_value = "0s")]
    wait: String,
    #[command(flatten)]
    pub(crate) call: CallArgs,
}

pub(super) fn time(flag: &str, text: &str) -> Result<Duration, Failure> {
    humantime::parse_duration(text).map_err(|error| {
        Failure::Usage(format!("invalid --{flag}: {error}; use a duration such as 30s or 2m"))
    })
}

/// Says what is waited for, whenever that is something else, to whoever looks on.
#[derive(Default)]
pub(super) struct Waits {
    said: String,
}

impl Waits {
    pub(super) fn say(&mut self, what: String) {
        if self.said != what {
            eprintln!("waiting: {}", escape_line(&what));
            self.said = what;
        }
    }
}

/// Has the members check their stored files now, and fails unless they can do without the node.
///
/// A drained node knows only their last reports, which can be a minute old.
async fn confirm_files(client: &Client, id: Option<NodeId>) -> Result<(), Failure> {
    let (status, json) = client.status().await?;
    let files = stored_files::check(client, &status, &json).await?;
    let Some((files, id)) = files.zip(id.or(status.node_id)) else { return Ok(()) };
    files.allows_stop(&status, id).map_err(Failure::Refused)
}

/// `botmesh drain`.
pub(crate) async fn drain(settings: &Settings, args: &DrainArgs) -> Result<String, Failure> {
    let (notice, wait) = (time("notice", &args.notice)?, time("wait", &args.wait)?);
    let client = Client::new(settings)?;
    let (until, mut waits) = (Instant::now() + wait, Waits::default());
    let id = match &args.node {
        Some(node) => Some(find(&client.status().await?.0, node)?),
        None => None,
    };
    let notice_ms = u64::try_from(notice.as_millis()).unwrap_or(u64::MAX);
    let body = match args.undo {
        true => json!({ "node_id": id, "undo": true }),
        false => json!({ "node_id": id, "notice_ms": notice_ms }),
    };
    let path = if args.ignore_broken { PATH_IGNORING_BROKEN } else { PATH };
    let mut has_begun = false;
    loop {
        let answer = match client.change(path, body.clone()).await {
            // The others may be on their way back: in a rolling deploy they are.
            Err(Failure::NoAnswer(why) | Failure::Leaderless(why))
                if !args.undo && Instant::now() < until =>
            {
                waits.say(why);
                tokio::time::sleep(AGAIN).await;
                continue;
            }
            Err(Failure::NoAnswer(why)) if has_begun => {
                let why = format!("{why}; the node stays drained until you run `drain --undo`");
                return Err(Failure::NoAnswer(why));
            }
            answer => answer?,
        };
        has_begun = true;
        let name = answer["name"].as_str().unwrap_or_default().to_owned();
        let listed = answer["waits_for"].as_array().into_iter().flatten();
        let mut what = listed.filter_map(Value::as_str).collect::<Vec<_>>().join(", ");
        let mut may_stop = false;
        if answer["may_stop"] == true {
            let deadline = until.max(Instant::now() + FILE_CHECK_MIN);
            match tokio::time::timeout_at(deadline, confirm_files(&client, id)).await {
                Ok(Ok(())) => may_stop = true,
                Ok(Err(why)) => what = format!("the other nodes: {why}"),
                Err(_) => what = "the other nodes to check their stored files".to_owned(),
            }
        }
        if may_stop || args.undo {
            return Ok(match args.call.json {
                true => pretty(&answer),
                false if args.undo => format!("{name} is back in service"),
                false => format!("{name} is drained and can be stopped"),
            });
        }
        if Instant::now() >= until {
            return Err(Failure::NoAnswer(format!(
                "{name} is still waiting for {what}; stopping it now cancels that work, and \
                 another node will redo it"
            )));
        }
        waits.say(format!("{name} is waiting for {what}"));
        tokio::time::sleep(AGAIN).await;
    }
}

/// `botmesh snapshot`.
pub(crate) async fn snapshot(settings: &Settings, args: &CallArgs) -> Result<String, Failure> {
    let client = Client::new(settings)?;
    let writing = client.change("/cluster/snapshot", json!({}));
    let answer = with_progress(|| "the node is writing the snapshot".to_owned(), writing).await?;
    Ok(match args.json {
        true => pretty(&answer),
        false => format!(
            "node {} has a snapshot of {} bytes, up to log entry {}",
            answer["node_id"], answer["bytes"], answer["index"]
        ),
    })
}

/// `botmesh replace`.
pub(crate) async fn replace(settings: &Settings, args: &ReplaceArgs) -> Result<String, Failure> {
    let until = Instant::now() + time("wait", &args.wait)?;
    let (client, mut waits) = (Client::new(settings)?, Waits::default());
    // By its id, which is never another's: who comes may have the same name.
    let old = find(&client.status().await?.0, &args.old)?;
    let answer = loop {
        let asked = async {
            let (status, _) = client.status().await?;
            let by = match &args.new {
                Some(new) => Some(find(&status, new)?),
                None => None,
            };
            let body = json!({ "node_id": old, "by": by, "membership": status.membership });
            client.change("/cluster/replace", body).await
        };
        match asked.await {
            // A new node that joins changes the membership, too.
            Err(Failure::Refused(why) | Failure::Usage(why) | Failure::Leaderless(why))
                if Instant::now() < until =>
            {
                waits.say(why);
                tokio::time::sleep(AGAIN).await;
            }
            answer => break answer?,
        }
    };
    Ok(match args.call.json {
        true => pretty(&answer),
        false => format!(
            "node {} replaced node {old}; voters: {}\nnode {old} must never run again: delete its data directory",
            answer["by"], answer["voters"]
        ),
    })
}
