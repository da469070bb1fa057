//! Verbs for whoever runs a group: how a chat stands, whether a node may stop, and a view that
//! stays up to date.

use std::time::Duration;

use clap::{Args, Subcommand};
use serde::Deserialize;
use serde_json::{Value, json};

use super::client::{Client, find, pretty};
use super::failure::Failure;
use super::node_args::{CallArgs, HandlerArgs};
use super::output::{clear_screen, escape_line, program, say};
use super::status::{describe, table};
use super::stored_files;
use crate::bot::{ChatStatus, ConversationStatus};
use crate::config::Settings;

pub(super) fn time(at_ms: Option<u64>) -> String {
    let time = at_ms.and_then(|ms| jiff::Timestamp::from_second((ms / 1000).cast_signed()).ok());
    time.map_or("-".to_owned(), |time| time.to_string())
}

/// `chat`.
#[derive(Debug, Args)]
#[command(subcommand_value_name = "SUBCOMMAND")]
pub(crate) struct ChatArgs {
    #[command(subcommand)]
    pub(crate) what: Option<ChatVerb>,
    #[command(flatten)]
    pub(crate) handler: HandlerArgs,
}

/// What can be done about a chat of a running group.
#[derive(Debug, Subcommand)]
pub(crate) enum ChatVerb {
    /// Show the state of one chat in a running cluster
    Show(ShowArgs),
    /// Cancel a chat's running turn, and make its message a dead letter
    Cancel(super::cancel_turn::CancelArgs),
    /// Ignore all messages from a chat
    Block(super::block::BlockArgs),
    /// Accept messages from a blocked chat again
    Unblock(super::block::BlockArgs),
}

/// `chat show`.
#[derive(Debug, Args)]
pub(crate) struct ShowArgs {
    /// Chat key: CHANNEL:CHAT, or CHANNEL:CHAT:PARTICIPANT in a group chat
    #[arg(value_name = "KEY")]
    key: String,
    /// Print everything stored for the chat, including message texts, as JSON
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    pub(crate) call: CallArgs,
}

/// `botmesh chat show`.
pub(crate) async fn show_chat(settings: &Settings, args: &ShowArgs) -> Result<String, Failure> {
    let key = percent_encoding::utf8_percent_encode(&args.key, percent_encoding::NON_ALPHANUMERIC);
    let all = if args.all { "&all=1" } else { "" };
    let answer = Client::new(settings)?.get(&format!("/bot/chat?key={key}{all}")).await?;
    if args.call.json || args.all {
        return Ok(pretty(&answer));
    }
    let status = ChatStatus::deserialize(&answer);
    let status = status.map_err(|error| Failure::Other(format!("unexpected response: {error}")))?;
    let turn = match answer["turn"]["holder"].as_u64() {
        Some(holder) => format!("held by {holder}, {} waiting", answer["turn"]["waiting"]),
        None => "free".to_owned(),
    };
    let conversation = match &status.conversation {
        // The conversation of an HTTP handler has no steps. An older node reports no name.
        Some(one) if !one.name.is_empty() && one.name != one.flow => {
            escape_line(&one.name) + if one.question.is_some() { ", waiting" } else { "" }
        }
        Some(one) if one.question.is_some() => {
            format!("{}, waiting in step {}", one.flow, one.step)
        }
        Some(one) => format!("{}, in step {}", one.flow, one.step),
        None => "none stored".to_owned(),
    };
    let mut text = format!(
        "chat          {}\nturn          {turn}\nconversation  {conversation}\n",
        escape_line(&status.chat.to_string())
    );
    if status.with_person {
        text += "              handed off to a human\n";
    }
    text.extend(status.conversation.as_ref().map(conversation_details));
    text += &format!(
        "replies       {} to be sent, {} undelivered\n",
        status.unsent.len(),
        status.undelivered.len()
    );
    let letters: Vec<String> = status.dead_letters.iter().map(ToString::to_string).collect();
    if !letters.is_empty() {
        let (letters, program) = (letters.join(", "), program());
        text += &format!("dead letters  {letters} (retry with `{program} dead retry ID`)\n");
    }
    if !status.leftovers.is_empty() {
        let (count, program) = (status.leftovers.len(), program());
        text +=
            &format!("leftovers     {count} (see `{program} conversation leftovers --chat KEY`)\n");
    }
    Ok(text)
}

fn conversation_details(status: &ConversationStatus) -> String {
    const LISTED_MAX: usize = 20;
    let line = |title: &str, text: &str| format!("{title:<13} {}\n", escape_line(text));
    let mut text = String::new();
    if let Some(hold) = &status.held {
        text += &line("held", &format!("since {}: {}", time(Some(hold.since_ms)), hold.why));
        text.extend(hold.answer.iter().map(|id| line("kept answer", &format!("message {id}"))));
    }
    let calls = status.calls.iter().map(|call| format!("{} ({})", call.name, call.state));
    for (title, mut items) in
        [("calls", calls.collect::<Vec<_>>()), ("signals", status.signals.clone())]
    {
        if let earlier @ 1.. = items.len().saturating_sub(LISTED_MAX) {
            items.splice(..earlier, [format!("{earlier} earlier (see --json)")]);
        }
        if !items.is_empty() {
            text += &line(title, &items.join(", "));
        }
    }
    text
}

/// `can-stop`.
#[derive(Debug, Args)]
pub(crate) struct CanStopArgs {
    /// Id or name of the node [default: the node at --cluster]
    #[arg(value_name = "NODE")]
    node: Option<String>,
    /// How long to wait for the node to become safe to stop
    #[arg(long, value_name = "TIME")]
    wait: Option<String>,
    /// Proceed even if another node's handler or provider does not work
    #[arg(long)]
    ignore_broken: bool,
    #[command(flatten)]
    pub(crate) call: CallArgs,
}

/// `botmesh can-stop`.
pub(crate) async fn can_stop(settings: &Settings, args: &CanStopArgs) -> Result<String, Failure> {
    let client = Client::new(settings)?;
    let wait = args.wait.as_deref().map(humantime::parse_duration).transpose();
    let wait = wait.map_err(|error| {
        Failure::Usage(format!("invalid --wait: {error}; use a duration such as 30s or 2m"))
    })?;
    let until = tokio::time::Instant::now() + wait.unwrap_or_default();
    let looks = async || {
        let (status, json) = client.status().await?;
        let none = || Failure::Refused(format!("{} has not joined a cluster yet", status.name));
        let id = match &args.node {
            Some(node) => find(&status, node)?,
            None => status.node_id.ok_or_else(none)?,
        };
        let refused = |why| Failure::Refused(format!("node {id} cannot be stopped safely: {why}"));
        status.goes_on_without(id).map_err(refused)?;
        if let Some(files) = stored_files::check(&client, &status, &json).await? {
            files.allows_stop(&status, id).map_err(refused)?;
        }
        if !args.ignore_broken {
            let health = super::cluster_health::check(&client, &status).await?;
            health.allows_stop(id).map_err(refused)?;
        }
        Ok(id)
    };
    loop {
        match looks().await {
            Ok(id) if args.call.json => {
                return Ok(pretty(&json!({ "node_id": id, "can_stop": true })));
            }
            Ok(id) => return Ok(format!("node {id} can be stopped; the cluster stays available")),
            // Also where the node is not there yet, or the one that is asked.
            Err(why) if tokio::time::Instant::now() >= until => return Err(why),
            Err(_) => tokio::time::sleep(Duration::from_millis(200)).await,
        }
    }
}

/// `top`.
#[derive(Debug, Args)]
pub(crate) struct TopArgs {
    /// Refresh interval
    #[arg(long, value_name = "TIME", default_value = "1s")]
    every: String,
    /// Exit after this many refreshes
    #[arg(long, value_name = "N")]
    times: Option<u64>,
    #[command(flatten)]
    pub(crate) call: CallArgs,
}

/// `botmesh top`: the status, again and again.
pub(crate) async fn top(settings: &Settings, args: &TopArgs) -> Result<String, Failure> {
    let client = Client::new(settings)?;
    let every = humantime::parse_duration(&args.every);
    let every = every.map_err(|error| {
        Failure::Usage(format!("invalid --every: {error}; use a duration such as 1s"))
    })?;
    let every = every.max(Duration::from_millis(100));
    let (mut before, mut looks) = (None, 0);
    loop {
        let at = tokio::time::Instant::now();
        let shown = match client.status().await {
            Ok((status, value)) => {
                let rate = before.replace((at, status.applied)).map_or(0.0, |(then, applied)| {
                    status.applied.saturating_sub(applied) as f64 / (at - then).as_secs_f64()
                });
                if args.call.json {
                    line(value, rate)
                } else {
                    let table = table(&status, &describe(&client, &status).await);
                    format!("{}\n{rate:.0} log entries/s", table.trim_end())
                }
            }
            // It may come back, and that is what somebody looks for.
            Err(Failure::NoAnswer(why)) if looks > 0 => why,
            Err(error) => return Err(error),
        };
        if !args.call.json {
            clear_screen();
        }
        looks += 1;
        if args.times.is_some_and(|times| looks >= times) {
            return Ok(shown);
        }
        say(&shown);
        tokio::time::sleep_until(at + every).await;
    }
}

/// A look as one line of JSON.
fn line(mut value: Value, rate: f64) -> String {
    value["entries_per_s"] = rate.into();
    value.to_string()
}
