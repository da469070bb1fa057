//! `chat cancel`: cancels the turn that blocks a chat.

use clap::Args;
use serde_json::json;

use super::client::{Client, pretty};
use super::failure::Failure;
use super::node_args::CallArgs;
use super::output::program;
use crate::config::Settings;

#[derive(Debug, Args)]
pub(crate) struct CancelArgs {
    /// Chat key: CHANNEL:CHAT, or CHANNEL:CHAT:PARTICIPANT in a group chat
    #[arg(value_name = "KEY")]
    key: String,
    #[command(flatten)]
    pub(crate) call: CallArgs,
}

pub(crate) async fn cancel(settings: &Settings, args: &CancelArgs) -> Result<String, Failure> {
    let body = json!({ "chat": args.key });
    let response = Client::new(settings)?.change("/console/cancel", body).await?;
    if args.call.json {
        return Ok(pretty(&response));
    }
    let (ticket, program) = (&response["ticket"], program());
    Ok(format!(
        "canceled the turn; its message is a dead letter (retry with `{program} dead retry {ticket}`)"
    ))
}
