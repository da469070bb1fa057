//! `botmesh dead`: lists, retries and drops dead letters and undelivered replies.

use clap::{ArgGroup, Args, Subcommand};
use serde::Deserialize;
use serde_json::{Value, json};

use super::client::{Client, columns, pretty};
use super::failure::Failure;
use super::node_args::CallArgs;
use super::operate::time;
use super::output::program;
use crate::bot::recent_failures::wall_ms;
use crate::config::Settings;
use crate::machine::dead_letters::Evictions;

/// `dead`.
#[derive(Debug, Subcommand)]
pub(crate) enum Dead {
    /// List dead-lettered messages and undelivered replies
    List(CallArgs),
    /// Retry dead-lettered messages, or resend an undelivered reply
    Retry(RetryArgs),
    /// Permanently discard a dead-lettered message or an undelivered reply
    Drop(DropArgs),
}

/// `dead retry`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("letters").required(true).multiple(true)))]
pub(crate) struct RetryArgs {
    /// One or more ids from the first column of `dead list`
    #[arg(value_name = "ID", group = "letters", conflicts_with_all = ["all", "chat", "since", "dry_run"])]
    ids: Vec<String>,
    /// Retry all messages, except those with an unfinished call that is older than 23 hours
    #[arg(long, group = "letters")]
    all: bool,
    /// Like --all, for the messages of one chat
    #[arg(long, value_name = "KEY", group = "letters")]
    chat: Option<String>,
    /// Like --all, for the messages that failed since this age (2h) or time (2026-03-01T09:00:00Z)
    #[arg(long, value_name = "TIME", group = "letters", value_parser = since_ms)]
    since: Option<u64>,
    /// List the messages that --all, --chat or --since selects, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    call: CallArgs,
}

/// `dead drop`.
#[derive(Debug, Args)]
pub(crate) struct DropArgs {
    /// One or more ids from the first column of `dead list`
    #[arg(value_name = "ID", required = true)]
    ids: Vec<String>,
    #[command(flatten)]
    call: CallArgs,
}

impl Dead {
    pub(crate) fn call(&self) -> &CallArgs {
        match self {
            Self::List(call) => call,
            Self::Retry(args) => &args.call,
            Self::Drop(args) => &args.call,
        }
    }
}

#[derive(Debug, Deserialize)]
struct Given {
    messages: Vec<Message>,
    replies: Vec<Reply>,
    evicted: Option<Evictions>,
}

#[derive(Debug, Deserialize)]
struct Message {
    ticket: u64,
    chat: String,
    attempts: u32,
    at_ms: Option<u64>,
    error: Option<String>,
}

#[derive(Debug, Deserialize)]
struct Reply {
    id: String,
    chat: String,
    why: String,
    at_ms: u64,
}

/// Moves the items of a page's lists to the same lists of `all`.
fn append(all: &mut Value, page: &mut Value, lists: [&str; 2]) {
    for list in lists {
        if let (Some(all), Some(more)) = (all[list].as_array_mut(), page[list].as_array_mut()) {
            all.append(more);
        }
    }
}

/// Reads all pages of `GET /bot/dead` into one.
async fn all_dead_letters(client: &Client) -> Result<Value, Failure> {
    let mut all = client.get("/bot/dead").await?;
    let mut next = all.as_object_mut().and_then(|all| all.remove("next"));
    while let Some(Value::String(after)) = next {
        let after =
            percent_encoding::utf8_percent_encode(&after, percent_encoding::NON_ALPHANUMERIC);
        let mut page = client.get(&format!("/bot/dead?after={after}")).await?;
        append(&mut all, &mut page, ["messages", "replies"]);
        next = page.get("next").cloned();
    }
    Ok(all)
}

/// `botmesh dead`.
pub(crate) async fn dead(settings: &Settings, what: &Dead) -> Result<String, Failure> {
    let client = Client::new(settings)?;
    let (ids, action, done) = match what {
        Dead::List(call) => return list(&client, call).await,
        Dead::Retry(args) if args.ids.is_empty() => return retry_many(&client, args).await,
        Dead::Retry(args) => (&args.ids, "retry", "queued for retry"),
        Dead::Drop(args) => (&args.ids, "drop", "dropped"),
    };
    for id in ids {
        client.change("/bot/dead", json!({ "id": id, "action": action })).await?;
    }
    match what.call().json {
        true => Ok(pretty(&json!({ "done": ids }))),
        false => Ok(format!("{}: {done}", ids.join(", "))),
    }
}

async fn list(client: &Client, call: &CallArgs) -> Result<String, Failure> {
    let answer = all_dead_letters(client).await?;
    if call.json {
        return Ok(pretty(&answer));
    }
    let given = Given::deserialize(&answer);
    let given = given.map_err(|error| Failure::Other(format!("unexpected response: {error}")))?;
    let messages = given.messages.iter().map(|one| {
        let plural = if one.attempts == 1 { "" } else { "s" };
        let mut why = format!("message failed after {} attempt{plural}", one.attempts);
        why.extend(one.error.iter().map(|error| format!(": {error}")));
        [one.ticket.to_string(), one.chat.clone(), why, time(one.at_ms)]
    });
    let replies = given.replies.iter().map(|one| {
        [
            one.id.clone(),
            one.chat.clone(),
            format!("reply not delivered: {}", one.why),
            time(Some(one.at_ms)),
        ]
    });
    let text = match given.messages.len() + given.replies.len() {
        0 => "no dead letters".to_owned(),
        _ => columns(&["ID", "CHAT", "REASON", "TIME"], messages.chain(replies)),
    };
    let Some(Evictions { count, last_ms }) = given.evicted else { return Ok(text) };
    let (text, last) = (text.trim_end(), time(Some(last_ms)));
    Ok(format!("{text}\n{count} deleted because there were too many, most recently at {last}"))
}

async fn retry_many(client: &Client, args: &RetryArgs) -> Result<String, Failure> {
    let mut request = json!({ "chat": args.chat, "since_ms": args.since, "dry_run": args.dry_run });
    let mut all = json!({ "retried": [], "skipped": [], "dry_run": args.dry_run });
    loop {
        let mut page = client.change("/bot/dead/retry", request.clone()).await?;
        append(&mut all, &mut page, ["retried", "skipped"]);
        let Some(next) = page.get("next") else { break };
        request["next"] = next.clone();
    }
    if args.call.json {
        return Ok(pretty(&all));
    }
    let [retried, skipped] =
        ["retried", "skipped"].map(|list| all[list].as_array().map_or(&[][..], Vec::as_slice));
    let row = |one: &Value| {
        let action = one["why"].as_str().map_or("retry".to_owned(), |why| format!("skip: {why}"));
        let chat = one["chat"].as_str().unwrap_or_default().to_owned();
        [one["ticket"].to_string(), chat, action, time(one["at_ms"].as_u64())]
    };
    let rows: Vec<_> = retried.iter().filter(|_| args.dry_run).chain(skipped).map(row).collect();
    let mut lines = Vec::new();
    if !rows.is_empty() {
        lines.push(
            columns(&["ID", "CHAT", "ACTION", "TIME"], rows.into_iter()).trim_end().to_owned(),
        );
    }
    let done = if args.dry_run { "would be retried" } else { "queued for retry" };
    lines.push(format!("{} {done}, {} skipped", retried.len(), skipped.len()));
    if !skipped.is_empty() {
        lines.push(format!(
            "A service may have forgotten an old idempotency key. Check whether the call took \
             effect, and then run `{0} dead retry ID` or `{0} dead drop ID`.",
            program()
        ));
    }
    Ok(lines.join("\n"))
}

/// Parses an age or a timestamp into milliseconds since the Unix epoch.
fn since_ms(text: &str) -> Result<u64, &'static str> {
    if let Ok(age) = humantime::parse_duration(text) {
        return Ok(wall_ms().saturating_sub(age.as_millis().try_into().unwrap_or(u64::MAX)));
    }
    let time = text.parse::<jiff::Timestamp>();
    time.map(|time| time.as_millisecond().try_into().unwrap_or(0))
        .map_err(|_| "use an age such as 2h, or a time such as 2026-03-01T09:00:00Z")
}
