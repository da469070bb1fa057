//! The command line: what each verb parses, runs and exits with.
//!
//! Every verb goes the same way: settings from file, environment and flags; the work; one line on
//! stderr and an exit code of [`failure::EXIT_CODES`] where it failed. `up` and `supervise` stay on
//! the main thread and its single-threaded runtime, because their children's lives hang on that
//! thread (see [`crate::supervise`]); everything else runs on a runtime of its own.

pub(crate) mod args;
pub(crate) mod backup;
pub(crate) mod bench;
pub(crate) mod chat;
pub(crate) mod client;
pub mod demo;
pub(crate) mod doctor;
pub(crate) mod encryption;
pub(crate) mod exposure;
pub(crate) mod failure;
pub(crate) mod frame;
pub(crate) mod health;
pub(crate) mod node_args;
pub(crate) mod nodes;
pub(crate) mod operate;
pub(crate) mod output;
pub(crate) mod ports;
pub(crate) mod providers;
pub(crate) mod run;
pub(crate) mod secret;
pub(crate) mod supervise;
pub(crate) mod up;

use std::io::Write;
use std::process::ExitCode;

use clap::{CommandFactory, Parser};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use crate::bot::BotBuilder;
use crate::config;
use crate::config::Settings;
use args::{Cli, Verb};
use failure::Failure;
use frame::Frame;
use operate::{ChatArgs, ChatVerb};
use output::{call, say};

/// Runs the command line of this process and returns its exit code.
pub fn main() -> ExitCode {
    main_with(demo::flows)
}

/// What a binary adds to a bot that has its store, its coordination and its providers already.
pub type Flows = fn(BotBuilder) -> BotBuilder;

/// Everything `botmesh` can do, with these flows and handlers instead of the demo's: a `main` for a
/// bot of one's own. The [crate's first page](crate) shows one.
///
/// `flows` is called in each process that runs a node, not by `up`, `status` and the like. The bot has
/// the webhook `demo` and the chat page besides what `flows` adds.
pub fn main_with(flows: Flows) -> ExitCode {
    finish(dispatch(Box::new(flows), Frame::Demo))
}

/// As [`main_with`], for a bot that is all one's own: `bot` may own what it captured, and the only provider
/// that it does not add itself is the chat page.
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
pub fn run(bot: impl FnOnce(BotBuilder) -> BotBuilder) -> ExitCode {
    finish(dispatch(Box::new(bot), Frame::Own))
}

fn finish(done: Result<(), Failure>) -> ExitCode {
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            // Nobody may read stderr any more; the code still says it.
            let _ = writeln!(std::io::stderr(), "error: {failure}");
            failure.code()
        }
    }
}

/// Not generic: otherwise each build of a user's bot would compile the whole command line again.
fn dispatch(
    flows: Box<dyn FnOnce(BotBuilder) -> BotBuilder + '_>,
    frame: Frame,
) -> Result<(), Failure> {
    let cli = Cli::parse();
    let layers = cli.layers()?;
    let mut settings = Settings::from_layers(&layers)?;
    let unset = config::find("log").is_some_and(|key| key.default == settings.log);
    if matches!(cli.verb, Verb::Chat(ChatArgs { what: None })) && unset {
        // What the bot says is not to be looked for among lines of the log.
        settings.log = "warn".to_owned();
    }
    if matches!(cli.verb, Verb::Bench { .. }) && unset {
        // It kills and overloads nodes on purpose.
        settings.log = "error,openraft=off".to_owned();
    }
    start_log(&settings);
    match &cli.verb {
        Verb::Up(_) => {
            // Its nodes read them, too; what is wrong is said here, once.
            providers::of(&layers)?;
            up::up(&settings, cli.config.as_deref())
        }
        Verb::Status(args) => call(client::show_status(&settings, args)),
        Verb::YieldLeader(args) => call(client::yield_leader(&settings, args)),
        Verb::Leave(args) => call(client::leave(&settings, args)),
        Verb::Run(_) | Verb::Join(_) => {
            let flows = providers::adding(providers::of(&layers)?, flows);
            run::run(&settings, flows, frame)
        }
        Verb::Chat(ChatArgs { what: None }) => chat::chat(flows),
        Verb::Chat(ChatArgs { what: Some(ChatVerb::Show(args)) }) => {
            call(operate::show_chat(&settings, args))
        }
        Verb::Dead(what) => call(operate::dead(&settings, what)),
        Verb::CanStop(args) => call(operate::can_stop(&settings, args)),
        Verb::Drain(args) => call(nodes::drain(&settings, args)),
        Verb::Replace(args) => call(nodes::replace(&settings, args)),
        Verb::Snapshot(args) => call(nodes::snapshot(&settings, args)),
        Verb::Backup(args) => call(backup::backup(&settings, args)),
        Verb::Restore(args) => call(backup::restore(&settings, args)),
        Verb::Recover(args) => call(backup::recover(&settings, args)),
        Verb::Top(args) => call(operate::top(&settings, args)),
        Verb::Console(_) => {
            let secret = secret::read(&secret::path(&settings))?;
            say(&crate::http::console::link(&settings.cluster.dialled_here().to_string(), &secret));
            Ok(())
        }
        Verb::Doctor(args) => {
            // Their secrets may only be available to the service's user.
            let providers = providers::of(&layers).unwrap_or_default();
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
            clap_complete::generate(*shell, &mut Cli::command(), name, &mut std::io::stdout());
            Ok(())
        }
        Verb::Bench { what } => bench::bench(&settings, what),
        Verb::Supervise(args) => supervise::supervise(&settings, &args.command),
    }
}

/// Logs go to stderr; under `up` that is the node's log file.
fn start_log(settings: &Settings) {
    // A custom filter gets every line that it selects.
    let is_default = config::find("log").is_some_and(|key| key.default == settings.log);
    let mut filter = tracing_subscriber::EnvFilter::try_new(&settings.log).unwrap_or_default();
    // At trace they log whole frames, and a bot's token is in one of those.
    for capped in ["tungstenite=info", "tokio_tungstenite=info"] {
        filter = filter.add_directive(capped.parse().expect("a target and a level"));
    }
    // Only a second call in one process fails, and then the first one's stays.
    let _ = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .with_ansi(false)
        .finish()
        .with(is_default.then(crate::raft::log_filter::LastingFailures::default))
        .try_init();
}
