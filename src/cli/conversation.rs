//! `conversation`: lists, ends and restarts conversations, and shows their leftovers (guarantees CH3, CH4).

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use futures_util::{StreamExt, stream};
use serde_json::json;

use super::client::{Client, columns, pretty};
use super::failure::Failure;
use super::node_args::CallArgs;
use super::operate::time;
use super::output::{escape_line, say, with_progress};
use super::pages::{Pages, parse};
use crate::bot::admin::chat_status::outcome_of;
use crate::bot::conversation::log::Signal;
use crate::bot::conversation::operator::{Leftover, StartedCall};
use crate::config::Settings;
use crate::http::conversations::{CommandResponse, ListedConversation, ListedLeftover};
use crate::types::ChatKey;

const COMMANDS_AT_ONCE: usize = 16;

#[derive(Debug, Subcommand)]
pub(crate) enum ConversationVerb {
    /// Count the open conversations by name, or list their chats
    List {
        /// List the chats that are in the conversation with this name
        name: Option<String>,
        /// List only held conversations
        #[arg(long)]
        held: bool,
        #[command(flatten)]
        call: CallArgs,
    },
    /// End the conversations with a name, and notify their users
    End(Selection),
    /// Run the current step of the conversations with a name again from its start
    Restart {
        /// Also restart after a started call or a received signal; calls run again with new idempotency keys
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        selection: Selection,
    },
    /// Show the calls, signals and messages that conversations could not use
    Leftovers {
        /// Show only the leftovers of this chat
        #[arg(long, value_name = "KEY")]
        chat: Option<ChatKey>,
        #[command(flatten)]
        call: CallArgs,
    },
    /// Permanently delete leftovers that you have dealt with
    Dismiss {
        /// One or more ids from `conversation leftovers`
        #[arg(value_name = "ID", required = true)]
        ids: Vec<String>,
        #[command(flatten)]
        call: CallArgs,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Selection {
    /// Name of the conversation or flow, as shown by `conversation list`
    name: String,
    /// Select only this chat
    #[arg(long, value_name = "KEY")]
    chat: Option<ChatKey>,
    /// Select only held conversations
    #[arg(long)]
    held: bool,
    #[command(flatten)]
    call: CallArgs,
}

impl ConversationVerb {
    pub(crate) fn call(&self) -> &CallArgs {
        match self {
            Self::List { call, .. } | Self::Leftovers { call, .. } | Self::Dismiss { call, .. } => {
                call
            }
            Self::End(selection) | Self::Restart { selection, .. } => &selection.call,
        }
    }
}

/// `botmesh conversation`.
pub(crate) async fn run(settings: &Settings, verb: &ConversationVerb) -> Result<String, Failure> {
    let (client, is_json) = (&Client::new(settings)?, verb.call().json);
    match verb {
        ConversationVerb::List { name: None, held: false, .. } => count(client, is_json).await,
        ConversationVerb::List { name, held, .. } => {
            list(open(client).with("name", name.as_ref()).with("held", Some(held)), is_json).await
        }
        ConversationVerb::End(selection) => command(client, selection, "end", false).await,
        ConversationVerb::Restart { selection, yes } => {
            command(client, selection, "restart", *yes).await
        }
        ConversationVerb::Leftovers { chat, .. } => leftovers(client, chat.as_ref(), is_json).await,
        ConversationVerb::Dismiss { ids, .. } => {
            for id in ids {
                client.change("/bot/leftovers", json!({ "dismiss": id })).await?;
            }
            Ok(if is_json {
                pretty(&json!({ "done": ids }))
            } else {
                format!("{} dismissed", ids.len())
            })
        }
    }
}

/// Returns the pages of all open conversations.
pub(super) fn open(client: &Client) -> Pages<'_> {
    Pages::new(client, "/bot/conversations", "conversations")
}

async fn count(client: &Client, is_json: bool) -> Result<String, Failure> {
    let (mut pages, mut counts) = (open(client), BTreeMap::<String, (u64, u64)>::new());
    while let Some(page) = pages.next::<ListedConversation>().await? {
        for one in page {
            let (open, held) = counts.entry(one.name).or_default();
            *open += 1;
            *held += u64::from(one.held.is_some());
        }
    }
    if is_json {
        let names = counts
            .iter()
            .map(|(name, (open, held))| json!({ "name": name, "open": open, "held": held }));
        return Ok(pretty(&json!({ "names": names.collect::<Vec<_>>() })));
    }
    if counts.is_empty() {
        return Ok("no open conversations".to_owned());
    }
    let rows =
        counts.into_iter().map(|(name, (open, held))| [name, open.to_string(), held.to_string()]);
    Ok(columns(&["NAME", "OPEN", "HELD"], rows))
}

async fn list(pages: Pages<'_>, is_json: bool) -> Result<String, Failure> {
    let mut all: Vec<ListedConversation> = pages.all().await?;
    all.sort_by(|one, other| (&one.name, &one.chat).cmp(&(&other.name, &other.chat)));
    if is_json {
        return Ok(pretty(&json!({ "conversations": all })));
    }
    if all.is_empty() {
        return Ok("no matching conversations".to_owned());
    }
    let rows = all.into_iter().map(|one| {
        let (since_ms, why) = one.held.map(|hold| (hold.since_ms, hold.why)).unzip();
        [one.name, one.chat.to_string(), time(since_ms), why.unwrap_or_default()]
    });
    Ok(columns(&["NAME", "CHAT", "HELD SINCE", "REASON"], rows))
}

async fn command(
    client: &Client,
    selection: &Selection,
    action: &str,
    confirm: bool,
) -> Result<String, Failure> {
    let Selection { name, chat, held, call } = selection;
    let pages = open(client).with("name", Some(name)).with("chat", chat.as_ref());
    let selected: Vec<ListedConversation> = pages.with("held", Some(held)).all().await?;
    if selected.is_empty() {
        return Err(Failure::Refused(format!(
            "no open conversation named {name:?} matches; `conversation list` shows the names"
        )));
    }
    let send = async |ListedConversation { chat, id, .. }| {
        let body = json!({ "chat": chat, "id": id, "action": action, "confirm": confirm });
        let response = client.change("/bot/conversations", body).await.and_then(parse);
        (chat, response.unwrap_or_else(|error| CommandResponse::Failed { why: error.to_string() }))
    };
    let mut responses = stream::iter(selected).map(send).buffer_unordered(COMMANDS_AT_ONCE);
    let (mut results, mut done, mut unconfirmed, mut failed) = (BTreeMap::new(), 0, 0, 0);
    let waiting = || "the chats' running steps".to_owned();
    while let Some((chat, response)) = with_progress(waiting, responses.next()).await {
        match response {
            CommandResponse::Done => done += 1,
            CommandResponse::Gone => {}
            CommandResponse::NeedsConfirmation { .. } => unconfirmed += 1,
            CommandResponse::NoResult | CommandResponse::Failed { .. } => failed += 1,
        }
        if call.json {
            results.insert(chat.to_string(), response);
        } else {
            say(&format!("{}: {}", escape_line(&chat.to_string()), describe(&response, action)));
        }
    }
    let summary =
        if call.json { pretty(&json!({ "chats": results })) } else { format!("{done} {action}ed") };
    if failed + unconfirmed == 0 {
        return Ok(summary);
    }
    say(&summary);
    Err(if failed > 0 {
        Failure::Other(format!("the command failed or has no result in {failed} of the chats"))
    } else {
        Failure::Refused(format!(
            "{unconfirmed} not restarted, because a restart makes the listed calls again with new \
             idempotency keys, and does not deliver the signals again; pass --yes to confirm"
        ))
    })
}

fn describe(response: &CommandResponse, action: &str) -> String {
    match response {
        CommandResponse::Done => format!("{action}ed"),
        CommandResponse::Gone => "the conversation was already over".to_owned(),
        CommandResponse::NeedsConfirmation { calls, signals } => {
            format!("needs confirmation{}", items(calls, signals))
        }
        CommandResponse::NoResult => {
            "no result; either the chat is busy and the command will still \
            run, or a replica of an older version has ignored it; check with `chat show`"
                .to_owned()
        }
        CommandResponse::Failed { why } => format!("failed: {}", escape_line(why)),
    }
}

/// Returns an indented line, preceded by a line break.
fn item(kind: &str, text: &str) -> String {
    format!("\n  {kind:<8} {}", escape_line(text))
}

fn items(calls: &[StartedCall], signals: &[Signal]) -> String {
    let calls = calls.iter().map(|call| {
        let key = call.key.as_ref().map(|key| format!(", key {key}")).unwrap_or_default();
        let text = format!("{} ({}{key}) {}", call.name, outcome_of(call), call.detail);
        item("call", text.trim_end())
    });
    let signals = signals.iter().map(|one| item("signal", &format!("{} {}", one.name, one.value)));
    calls.chain(signals).collect()
}

async fn leftovers(
    client: &Client,
    chat: Option<&ChatKey>,
    is_json: bool,
) -> Result<String, Failure> {
    let pages = Pages::new(client, "/bot/leftovers", "leftovers").with("chat", chat);
    let mut all: Vec<ListedLeftover> = pages.all().await?;
    all.sort_by_key(|one| one.leftover.at_ms);
    if is_json {
        return Ok(pretty(&json!({ "leftovers": all })));
    }
    let mut text = if all.is_empty() { "no leftovers" } else { "" }.to_owned();
    for ListedLeftover { id, leftover } in all {
        let Leftover { chat, name, at_ms, why, calls, signals, messages, .. } = leftover;
        text += &escape_line(&format!("{}  {chat}  {name}", time(Some(at_ms))));
        text.extend([item("id", &id), item("reason", &why), items(&calls, &signals)]);
        text.extend(messages.iter().map(|one| item("message", &format!("{:?}", one.text))));
        text += "\n\n";
    }
    Ok(text)
}
