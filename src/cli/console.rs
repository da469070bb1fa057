//! `console`: prints a login link for the console, or a read-only token.

use std::time::{Duration, SystemTime};

use clap::Args;
use serde_json::json;

use super::client::pretty;
use super::failure::Failure;
use super::node_args::CallArgs;
use super::secret;
use crate::config::Settings;
use crate::http::console::link;
use crate::http::console::pass::{Access, token};
use crate::types::ChatAccess;

const TOKEN_LIFETIME_MAX: Duration = Duration::from_secs(366 * 24 * 3_600);

/// `console`.
#[derive(Debug, Args)]
pub(crate) struct ConsoleArgs {
    /// Print a link to a console that cannot change anything
    #[arg(long)]
    read_only: bool,
    /// Print a bearer token for the read-only HTTP routes instead of a link; it expires after TIME, such as 30d
    #[arg(long, value_name = "TIME")]
    read_only_token: Option<String>,
    #[command(flatten)]
    pub(crate) call: CallArgs,
}

/// `botmesh console`. The credential is signed with the cluster secret, so no node is contacted.
pub(crate) fn credential(settings: &Settings, args: &ConsoleArgs) -> Result<String, Failure> {
    let lifetime = args.read_only_token.as_deref().map(parse_lifetime).transpose()?;
    let secret = secret::read(&secret::path(settings))?;
    if (args.read_only || lifetime.is_some()) && settings.webchat == ChatAccess::Open {
        tracing::warn!(
            "this credential reveals chat ids, and with `webchat = \"open\"` anyone who knows an id \
             can use that chat on the public listener; set `webchat` to `signed` or `off` on the \
             nodes before you share the credential"
        );
    }
    let Some(lifetime) = lifetime else {
        let access = if args.read_only { Access::ReadOnly } else { Access::Full };
        return Ok(link(&settings.cluster.dialled_here().to_string(), &secret, access));
    };
    let expires = SystemTime::now() + lifetime;
    let token = token(&secret, expires);
    if !args.call.json {
        return Ok(token);
    }
    let expires = humantime::format_rfc3339_seconds(expires).to_string();
    Ok(pretty(&json!({ "token": token, "expires": expires })))
}

fn parse_lifetime(text: &str) -> Result<Duration, Failure> {
    let range = Duration::from_secs(1)..=TOKEN_LIFETIME_MAX;
    humantime::parse_duration(text).ok().filter(|time| range.contains(time)).ok_or_else(|| {
        Failure::Usage(format!(
            "invalid --read-only-token {text:?}: use a duration from 1s to 366d, such as 30d"
        ))
    })
}
