//! `deploy check`: replays the cluster's open conversations against new code (guarantee CH14).
//!
//! The cluster receives only `GET` requests. Each page of conversations is copied into a private bot and replayed there.

mod report;
mod sandbox;
pub(super) mod wait;

use std::cell::Cell;

use clap::{Args, Subcommand};

use super::client::Client;
use super::conversation;
use super::failure::Failure;
use super::frame::{Entry, Program};
use super::handler::Handler;
use super::handler::process::Mode;
use super::node_args::{CallArgs, HandlerArgs};
use super::node_bot::default_options;
use super::output::{say, with_progress};
use crate::bot::{Bot, BotBuilder, Coordination};
use crate::config::{HandlerSettings, HostPort, Layers, Settings};
use report::{Report, Verdict};
use sandbox::Sandbox;

#[derive(Debug, Subcommand)]
pub(crate) enum Deploy {
    /// Replay the open conversations against new code; recorded calls do not run, but the code outside `once` does
    Check(DeployCheckArgs),
    /// Wait until a restarted node is ready and its handler and providers work
    Wait(wait::WaitArgs),
}

#[derive(Debug, Args)]
pub(crate) struct DeployCheckArgs {
    /// Succeed even if conversations would newly be held
    #[arg(long)]
    allow_held: bool,
    /// Succeed even if replays fail
    #[arg(long)]
    allow_failed: bool,
    /// Address at which an HTTP handler calls back to this command
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:0", value_parser = HostPort::parse)]
    listen: HostPort,
    #[command(flatten)]
    pub(crate) call: CallArgs,
    #[command(flatten)]
    pub(crate) handler: HandlerArgs,
}

/// Returns the handler to check. The URLs in a node's configuration lead to the running handler and to that node, so
/// only the flags count.
fn select_handler(
    entry: Entry,
    layers: &Layers,
    args: &HandlerArgs,
) -> Result<Option<Handler>, Failure> {
    let command = &args.handler_command;
    if entry != Entry::Binary {
        return Handler::select(entry, layers, command, false);
    }
    if command.is_empty() && args.handler_url.is_none() {
        return Err(Failure::Usage(
            "no code to check; pass the new handler's command after `--` or its URL with \
             --handler-url, or run `deploy check` with the new build of your Rust program"
                .to_owned(),
        ));
    }
    let mut settings = HandlerSettings::read(layers)?;
    settings.url.take_if(|_| args.handler_url.is_none());
    settings.turn_url.take_if(|_| args.handler_turn_url.is_none());
    Handler::new(settings, command).map(Some)
}

/// `botmesh deploy check`.
pub(crate) fn check(
    settings: &Settings,
    layers: &Layers,
    args: &DeployCheckArgs,
    flows: impl FnOnce(BotBuilder) -> BotBuilder,
    mut program: Program,
) -> Result<(), Failure> {
    program.handler = select_handler(program.entry, layers, &args.handler)?;
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let runtime = runtime
        .map_err(|error| Failure::Other(format!("cannot start the async runtime: {error}")))?;
    eprintln!("note: the check makes no recorded calls, but it runs your code outside `once`");
    let _command = program.start_handler(Mode::DeployCheck, true)?;
    let report = crate::task::block_on(&runtime, replay_all(settings, args, flows, &program));
    // The author's code may still block a thread.
    runtime.shutdown_background();
    let report = report?;
    say(if args.call.json { report.to_json() } else { report.to_text() }.trim_end());
    match (report.count(Verdict::NewlyHeld), report.count(Verdict::Failed)) {
        (held @ 1.., _) if !args.allow_held => Err(Failure::Refused(format!(
            "this deploy would hold {held} of the open conversations; fix the code, or pass --allow-held"
        ))),
        (_, failed @ 1..) if !args.allow_failed => Err(Failure::Refused(format!(
            "{failed} of the replays failed; fix the code, or pass --allow-failed"
        ))),
        _ => Ok(()),
    }
}

async fn replay_all(
    settings: &Settings,
    args: &DeployCheckArgs,
    flows: impl FnOnce(BotBuilder) -> BotBuilder,
    program: &Program,
) -> Result<Report, Failure> {
    let (client, handler) = (Client::new(settings)?, program.handler.as_ref());
    let host = args.listen.dialled_here().host;
    let _turns = handler.map(|one| one.listen_for_turns(&args.listen, &host)).transpose()?;
    let _manifest = handler.map(Handler::follow_manifest);
    let mut code =
        handler.map_or_else(|| flows(Bot::builder()), |one| one.http.install(Bot::builder()));
    let options = code.take_store_and_coordination().1.or_else(|| program.coordination.clone());
    let Coordination { handover, .. } = options.unwrap_or_else(default_options);
    let mut sandbox = Sandbox::new(&client, code, handover, settings.settle).await?;
    // A handler reads shared state only through recorded calls.
    if handler.is_none() {
        sandbox.fetch_shared_state().await?;
    }
    let checked = Cell::new(0);
    let replays = async {
        let (mut pages, mut report) = (conversation::open(&client), Report::default());
        while let Some(page) = pages.next().await? {
            for (listed, result) in sandbox.replay(&page).await? {
                report.add(listed, result);
            }
            checked.set(checked.get() + page.len());
        }
        Ok(report)
    };
    with_progress(|| format!("{} conversations replayed so far", checked.get()), replays).await
}
