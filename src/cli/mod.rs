//! A complete command line for a bot program.
//!
//! Call [`run`](fn@run) from `main`, or use [`App`] to set options and add HTTP routes. Your program
//! then has the same subcommands as the `botmesh` binary, including:
//!
//! | Subcommand | Purpose |
//! |---|---|
//! | `chat` | Chat with the bot in the terminal. |
//! | `up` | Start a local three-node cluster for development. |
//! | `run` | Run one node in production. |
//! | `deploy check` | Replay a cluster's open conversations against this build. |
//! | `status`, `doctor`, `drain`, `backup` | Operate a running cluster. |
//!
//! Settings come from a TOML file, `BOTMESH_*` environment variables and flags. A subcommand that
//! fails prints the reason to stderr and returns one of the exit codes that `--help` lists.
//!
//! These entry points create their own Tokio runtime. Call them from a plain `fn main`, not from
//! `#[tokio::main]`.

pub(crate) mod app;
pub(crate) mod args;
pub(crate) mod backup;
pub(crate) mod backup_schedule;
pub(crate) mod backup_verify;
pub(crate) mod banner;
pub(crate) mod bench;
pub(crate) mod block;
pub(crate) mod bot_health;
pub(crate) mod cancel_turn;
pub(crate) mod chat;
pub(crate) mod client;
pub(crate) mod cluster_health;
pub(crate) mod config_check;
pub(crate) mod console;
pub(crate) mod conversation;
mod dead;
pub mod demo;
pub(crate) mod demo_guard;
pub(crate) mod deploy;
pub(crate) mod doctor;
pub(crate) mod encryption;
pub(crate) mod exposure;
pub(crate) mod failure;
pub(crate) mod frame;
pub(crate) mod handler;
pub(crate) mod health;
pub(crate) mod help;
pub(crate) mod log;
pub(crate) mod new;
pub(crate) mod node_args;
pub(crate) mod node_bot;
pub(crate) mod node_metrics;
pub(crate) mod nodes;
pub(crate) mod operate;
pub(crate) mod output;
pub(crate) mod pages;
pub(crate) mod ports;
pub(crate) mod providers;
pub(crate) mod public_limits;
pub(crate) mod public_routes;
pub(crate) mod run;
pub(crate) mod secret;
pub(crate) mod status;
pub(crate) mod stored_files;
pub(crate) mod supervise;
pub(crate) mod up;
pub(crate) mod upgrade;

use std::process::ExitCode;

use clap::FromArgMatches;

use crate::bot::BotBuilder;
use crate::config;
use crate::config::Settings;
use crate::json_log;
pub use app::App;
use args::{Cli, ConfigVerb, Verb};
use failure::Failure;
use frame::{Entry, Program};
use handler::Handler;
use handler::process::Mode;
use operate::{ChatArgs, ChatVerb};
use output::{call, escape, say};

/// Runs the `botmesh` binary with its demo bot or an HTTP handler, and returns the exit code for `main`.
pub fn main() -> ExitCode {
    start(Program::new(Entry::Binary), Box::new(demo::flows))
}

/// A function that adds handlers, flows and providers to a bot, as accepted by [`main_with`].
pub type Flows = fn(BotBuilder) -> BotBuilder;

/// Like [`run`](fn@run), but also serves the unauthenticated webhook `/webhooks/demo`.
///
/// Prefer [`run`](fn@run). If you use this function, set `demo_webhook = false` in production.
pub fn main_with(flows: Flows) -> ExitCode {
    start(Program::new(Entry::MainWith), Box::new(flows))
}

/// Runs a bot as a complete program, and returns the exit code for `main`.
///
/// Parses the command line and runs the [subcommand](crate::cli). `bot` adds your handlers, flows and
/// providers, and is called only by the subcommands that run the bot. Botmesh adds the chat page and
/// the providers from the configuration file.
///
/// ```no_run
/// use botmesh::Route;
///
/// fn main() -> std::process::ExitCode {
///     let greeting = std::env::var("GREETING").unwrap_or("Hello".to_owned());
///     botmesh::run(move |bot| {
///         bot.on(Route::Any, async move |ctx| Ok(ctx.reply(format!("{greeting}!")).await?))
///     })
/// }
/// ```
///
/// Use [`App`] to set the program's version, handover and timeouts, or to add HTTP routes.
///
/// A node supplies its own store and coordinator. If `bot` calls [`BotBuilder::store`] or
/// [`BotBuilder::coordination`], the node logs a warning and does not use them. The node still
/// applies the other coordination options, except that durability stays on.
#[doc(alias("main", "serve"))]
pub fn run(bot: impl FnOnce(BotBuilder) -> BotBuilder) -> ExitCode {
    start(Program::new(Entry::Run), Box::new(bot))
}

/// Not generic: otherwise each build of a user's bot would compile the whole command line again.
fn start(program: Program, flows: Box<dyn FnOnce(BotBuilder) -> BotBuilder + '_>) -> ExitCode {
    match dispatch(program, flows) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            let text = format!("error: {}", escape(&failure.to_string()));
            json_log::print(tracing::Level::ERROR, &text);
            failure.code()
        }
    }
}

/// `up` and `supervise` stay on the main thread, because their children's lives are tied to that thread
/// (see [`crate::supervise`]).
fn dispatch(
    mut program: Program,
    mut flows: Box<dyn FnOnce(BotBuilder) -> BotBuilder + '_>,
) -> Result<(), Failure> {
    let matches = help::command(&program)
        .try_get_matches()
        .or_else(|error| {
            backup_verify::parse_as_file_name(help::command(&program), &error).ok_or(error)
        })
        .unwrap_or_else(|error| help::suggest_separator(error).exit());
    // Only the `botmesh` binary has this subcommand, and `subcommand_matches` panics on an unknown name.
    if let Some((new::NAME, matches)) = matches.subcommand() {
        return new::new(matches);
    }
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    log::guess_format(cli.log_format.as_deref());
    let layers = cli.layers()?;
    let is_inherited =
        matches!(&cli.verb, Verb::Supervise(args) if log::has_json_flag(&args.command));
    json_log::set_on(config::logs_json(&layers)? || is_inherited);
    let mut settings = Settings::from_layers(&layers)?;
    let unset = config::find("log").is_some_and(|key| key.default == settings.log);
    if matches!(
        cli.verb,
        Verb::Chat(ChatArgs { what: None, .. }) | Verb::Config(_) | Verb::Deploy(_)
    ) && unset
    {
        // What the bot says is not to be looked for among lines of the log.
        settings.log = "warn".to_owned();
    }
    if matches!(cli.verb, Verb::Bench { .. }) && unset {
        // It kills and overloads nodes on purpose.
        settings.log = "error,openraft=off".to_owned();
    }
    let is_node = matches!(cli.verb, Verb::Run(_) | Verb::Join(_));
    let _traces = log::start(&settings, &layers, is_node.then_some(&program))?;
    for warning in layers.warnings() {
        tracing::warn!("{warning}");
    }
    if let Some(options) = &program.coordination {
        // Not only nodes need them: `up` and `supervise` derive their shutdown grace from the timeouts.
        node_bot::apply_defaults(options, &layers, &mut settings);
    }
    let is_check = matches!(cli.verb, Verb::Config(_));
    let is_node = is_check || matches!(cli.verb, Verb::Run(_) | Verb::Join(_));
    if let Some(args) = cli.handler() {
        // A witness may share its configuration with the other nodes.
        let is_witness = settings.witness && is_node;
        if !is_witness {
            program.handler =
                Handler::select(program.entry, &layers, &args.handler_command, is_check)?;
        } else if !args.handler_command.is_empty() {
            let why = "a witness runs no handler; remove the command after `--`";
            return Err(Failure::Usage(why.to_owned()));
        }
    }
    if let Some(Handler { http, .. }) = program.handler.clone() {
        flows = Box::new(move |bot| http.install(bot));
    }
    let has_handler = program.handler.is_some() || layers.is_set("handler_url");
    if has_handler && (is_node || matches!(cli.verb, Verb::Doctor(_))) {
        // In production, a real bot gets no unauthenticated webhook unless the operator enables it.
        settings.demo_webhook &= layers.is_set("demo_webhook");
    }
    match &cli.verb {
        Verb::Up(_) => {
            // Its nodes read them, too; what is wrong is said here, once.
            providers::of(&layers)?;
            if cli.config.is_none() && std::path::Path::new("botmesh.toml").is_file() {
                tracing::warn!("botmesh.toml is not read unless you pass `--config botmesh.toml`");
            }
            up::up(&settings, &layers, cli.config.as_deref(), &program)
        }
        Verb::Status(args) => call(status::show(&settings, args)),
        Verb::YieldLeader(args) => call(client::yield_leader(&settings, args)),
        Verb::Leave(args) => call(client::leave(&settings, args)),
        Verb::Run(_) | Verb::Join(_) => {
            let flows = providers::adding(providers::watched(&layers)?, flows);
            let _command = program.start_handler(Mode::Node, true)?;
            run::run(&settings, &layers, flows, program)
        }
        Verb::Config(ConfigVerb::Check(args)) => {
            let flows = providers::adding(providers::of(&layers)?, flows);
            config_check::check(&settings, &layers, flows, program, args.json)
        }
        Verb::Chat(ChatArgs { what: None, .. }) => {
            let _command = program.start_handler(Mode::Quiet, true)?;
            chat::chat(flows, &settings, program.handler.as_ref())
        }
        Verb::Chat(ChatArgs { what: Some(ChatVerb::Show(args)), .. }) => {
            call(operate::show_chat(&settings, args))
        }
        Verb::Chat(ChatArgs { what: Some(ChatVerb::Block(args)), .. }) => {
            call(block::set(&settings, args, true))
        }
        Verb::Chat(ChatArgs { what: Some(ChatVerb::Unblock(args)), .. }) => {
            call(block::set(&settings, args, false))
        }
        Verb::Chat(ChatArgs { what: Some(ChatVerb::Cancel(args)), .. }) => {
            call(cancel_turn::cancel(&settings, args))
        }
        Verb::Dead(what) => call(dead::dead(&settings, what)),
        Verb::Conversation(what) => call(conversation::run(&settings, what)),
        Verb::Deploy(deploy::Deploy::Check(args)) => {
            deploy::check(&settings, &layers, args, flows, program)
        }
        Verb::Deploy(deploy::Deploy::Wait(args)) => call(deploy::wait::wait(&settings, args)),
        Verb::CanStop(args) => call(operate::can_stop(&settings, args)),
        Verb::Drain(args) => call(nodes::drain(&settings, args)),
        Verb::Upgrade(upgrade::Upgrade::Finalize(args)) => call(upgrade::finalize(&settings, args)),
        Verb::Replace(args) => call(nodes::replace(&settings, args)),
        Verb::Snapshot(args) => call(nodes::snapshot(&settings, args)),
        Verb::Backup(args) => call(backup::backup(&settings, args)),
        Verb::Restore(args) => call(backup::restore(&settings, args)),
        Verb::Recover(args) => call(backup::recover(&settings, args)),
        Verb::Top(args) => call(operate::top(&settings, args)),
        Verb::Console(args) => console::credential(&settings, args).map(|text| say(&text)),
        Verb::Doctor(args) => {
            // Their secrets may only be available to the service's user.
            let providers = providers::of(&layers).unwrap_or_default();
            let frame = program.frame(settings.demo_webhook);
            call(doctor::doctor(&settings, args, exposure::predict(&settings, frame, providers)))
        }
        Verb::Certificates(args) => {
            say(&encryption::certificates(&settings, args)?);
            Ok(())
        }
        Verb::Completions { shell } => {
            let name = std::env::args().next().unwrap_or_default();
            let name = std::path::Path::new(&name).file_name().unwrap_or("botmesh".as_ref());
            let name = name.to_string_lossy().into_owned();
            clap_complete::generate(
                *shell,
                &mut help::command(&program),
                name,
                &mut std::io::stdout(),
            );
            Ok(())
        }
        Verb::Bench { what } => bench::bench(&settings, &layers, what),
        Verb::Supervise(args) => supervise::supervise(&settings, &args.command, &program.name),
    }
}

/// Returns the command line of the `botmesh` binary, from which the CLI reference is generated.
#[doc(hidden)]
pub fn command() -> clap::Command {
    help::command(&Program::new(Entry::Binary))
}
