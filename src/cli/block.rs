//! `chat block` and `chat unblock` (guarantee PL6).

use clap::Args;
use serde_json::json;

use super::client::{Client, pretty};
use super::failure::Failure;
use super::node_args::CallArgs;
use super::output::escape_line;
use crate::config::Settings;
use crate::types::ChatKey;

#[derive(Debug, Args)]
pub(crate) struct BlockArgs {
    /// Chat key: CHANNEL:CHAT, or CHANNEL:CHAT:PARTICIPANT for a user in a group chat
    #[arg(value_name = "KEY")]
    key: ChatKey,
    #[command(flatten)]
    pub(crate) call: CallArgs,
}

pub(crate) async fn set(
    settings: &Settings,
    args: &BlockArgs,
    blocked: bool,
) -> Result<String, Failure> {
    let body = json!({ "chat": args.key, "blocked": blocked });
    let response = Client::new(settings)?.change("/bot/block", body).await?;
    if args.call.json {
        return Ok(pretty(&response));
    }
    let state = match (blocked, response["changed"] == true) {
        (true, true) => "is now blocked",
        (true, false) => "was already blocked",
        (false, true) => "is no longer blocked",
        (false, false) => "was not blocked",
    };
    Ok(format!("{} {state}", escape_line(&args.key.to_string())))
}
