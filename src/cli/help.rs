//! Completes `--help` with the program's identity and the descriptions of the settings.

use std::fmt::Write;

use clap::error::{ContextKind, ContextValue};
use clap::{Arg, Command, CommandFactory};

use super::args::Cli;
use super::failure::EXIT_CODES;
use super::frame::{Entry, Program};
use crate::config::{self, KEYS, Key};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Returns the command line of this program.
pub(crate) fn command(program: &Program) -> Command {
    let demo = program.entry == Entry::Binary;
    let version = match &program.version {
        _ if demo => VERSION.to_owned(),
        Some(version) => format!("{version} (botmesh {VERSION})"),
        None => format!("(botmesh {VERSION})"),
    };
    let about = match &program.about {
        _ if demo => {
            "Fault-tolerant chat bots whose replicas form their own Raft cluster.\n\n\
             This binary runs a bot that is written in any language as an HTTP handler, as in \
             `botmesh up -- python bot.py`. Without a handler, it runs a demo bot. It also \
             administers any Botmesh cluster."
        }
        Some(about) => about,
        None => "A chat bot built with Botmesh.",
    };
    // clap needs static strings, and this runs at most twice per process.
    let (name, version): (&str, &str) = (program.name.clone().leak(), version.leak());
    describe(Cli::command(), program)
        .subcommands(demo.then(super::new::command))
        .name(name)
        .version(version)
        .about(about.to_owned())
        .after_long_help(settings_and_exit_codes(program))
        // It measures the demo bot, not the program's own.
        .mut_subcommands(|command| {
            let hidden = command.is_hide_set() || (command.get_name() == "bench" && !demo);
            command.hide(hidden)
        })
}

/// Adds a tip to the error for a handler's command that lacks the preceding `--`.
pub(crate) fn suggest_separator(mut error: clap::Error) -> clap::Error {
    let context = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    if error.kind() == clap::error::ErrorKind::UnknownArgument
        && !context(ContextKind::InvalidArg).starts_with('-')
        && context(ContextKind::Usage).contains("[-- <COMMAND>...]")
    {
        let tip = "to start a handler, put `--` before its command, as in `-- python3 bot.py`";
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

/// Returns whether a setting has any effect in this program.
pub(crate) fn applies(key: &Key, program: &Program) -> bool {
    if key.name.starts_with("handler_") {
        return program.entry == Entry::Binary;
    }
    program.has_demo_webhook() || !matches!(key.name, "demo_webhook" | "reply_url")
}

/// Gives each flag that has no help text of its own the description of its setting.
fn describe(command: Command, program: &Program) -> Command {
    let describe_flag = |flag: Arg| {
        let name = flag.get_id().as_str();
        if name == "handler_command" {
            return flag.hide(program.entry != Entry::Binary);
        }
        let Some(key) = config::find(name.strip_prefix("no_").unwrap_or(name)) else { return flag };
        if !applies(key, program) {
            return flag.hide(true);
        }
        if flag.get_help().is_some() {
            return flag;
        }
        let default = match key.default {
            "none" | "false" => String::new(),
            default => format!(" [default: {default}]"),
        };
        flag.help(format!("{}{default}", key.summary()))
            .long_help(format!("{}{default}", key.meaning))
    };
    command.mut_args(describe_flag).mut_subcommands(|command| describe(command, program))
}

fn settings_and_exit_codes(program: &Program) -> String {
    let mut text = String::from(
        "Settings (keys of the --config file; each is also a flag and a BOTMESH_KEY variable):\n",
    );
    for key in KEYS.iter().filter(|key| applies(key, program)) {
        let _ = writeln!(text, "  {:<21} {} [default: {}]", key.name, key.summary(), key.default);
    }
    text.push_str("\nExit codes:\n");
    for (code, meaning) in EXIT_CODES {
        let _ = writeln!(text, "  {code:<4} {meaning}");
    }
    text
}
