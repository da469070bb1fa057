//! Generates the CLI and configuration references, and fails if the committed pages are stale.
//!
//! Only the text between a page's two markers is generated. To update it, run
//! `UPDATE_DOCS=1 tests/run --test operator cli::reference`.

use std::fmt::Write;
use std::fs;
use std::path::Path;

use botmesh::config::{KEYS, Key};
use clap::{Arg, Command};

const BEGIN: &str = "<!-- Generated from the source. To update: UPDATE_DOCS=1 tests/run --test operator cli::reference -->\n";
const END: &str = "<!-- End of the generated part. -->\n";

fn check(page: &str, generated: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(page);
    let committed = fs::read_to_string(&path).unwrap();
    let (before, rest) = committed.split_once(BEGIN).expect("the page has a begin marker");
    let (_, after) = rest.split_once(END).expect("the page has an end marker");
    let current = format!("{before}{BEGIN}\n{generated}{END}{after}");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        fs::write(path, current).unwrap();
    } else {
        let update = "UPDATE_DOCS=1 tests/run --test operator cli::reference";
        assert!(committed == current, "{page} is out of date; run `{update}`");
    }
}

/// Returns the documented subcommands at every depth, each with its full name.
fn subcommands(parent: &Command, prefix: &str) -> Vec<(String, Command)> {
    let mut found = Vec::new();
    for command in parent.get_subcommands().filter(|command| !command.is_hide_set()) {
        let name = format!("{prefix}{}", command.get_name());
        found.push((name.clone(), command.clone()));
        found.extend(subcommands(command, &format!("{name} ")));
    }
    found
}

fn setting(argument: &Arg) -> Option<&'static Key> {
    let name = argument.get_long()?.replace('-', "_");
    KEYS.iter().find(|key| key.name == name.strip_prefix("no_").unwrap_or(&name))
}

/// Returns an argument as it is typed, such as `--lease TIME`.
fn syntax(argument: &Arg) -> String {
    let value = match argument.get_value_names() {
        Some([name, ..]) => name.to_string(),
        _ => argument.get_id().as_str().to_uppercase(),
    };
    match argument.get_long() {
        Some(flag) if argument.get_action().takes_values() => format!("--{flag} {value}"),
        Some(flag) => format!("--{flag}"),
        None => value,
    }
}

fn arguments(command: &Command, is_setting: bool, page: &mut String) {
    let mut visible = command.get_arguments().filter(|argument| !argument.is_hide_set()).peekable();
    if visible.peek().is_none() {
        return;
    }
    *page += "| Argument | Description |\n|---|---|\n";
    for argument in visible {
        let mut name = format!("`{}`", syntax(argument));
        if let Some(key) = setting(argument).filter(|_| is_setting) {
            name = format!("[{name}](configuration.md#{})", key.name);
        }
        let help = argument.get_help();
        let mut help = help.unwrap_or_else(|| panic!("{name} has no help text")).to_string();
        if argument.get_action().takes_values() {
            if let [default] = argument.get_default_values() {
                write!(help, " [default: {}]", default.to_string_lossy()).unwrap();
            }
            for value in argument.get_possible_values() {
                let meaning = value.get_help().map(|text| format!(": {text}")).unwrap_or_default();
                write!(help, "<br>`{}`{meaning}", value.get_name()).unwrap();
            }
        }
        writeln!(page, "| {name} | {help} |").unwrap();
    }
    *page += "\n";
}

#[test]
fn l12_the_cli_reference_is_current() {
    let root = botmesh::cli::command();
    root.clone().debug_assert();
    let mut page = "## Subcommands\n\n| Subcommand | Description |\n|---|---|\n".to_owned();
    for command in root.get_subcommands() {
        let (name, about) = (command.get_name(), command.get_about().unwrap());
        writeln!(page, "| [`{name}`](#{name}) | {about} |").unwrap();
    }
    page += "\nEvery subcommand accepts these flags:\n\n";
    arguments(&root, true, &mut page);
    for (name, command) in subcommands(&root, "") {
        let heading = if name.contains(' ') { "###" } else { "##" };
        let usage = command.clone().bin_name(format!("botmesh {name}")).render_usage().to_string();
        let (about, usage) = (command.get_about().unwrap(), usage.trim_start_matches("Usage: "));
        writeln!(page, "{heading} {name}\n\n{about}.\n\n```text\n{usage}\n```\n").unwrap();
        // The `--nodes` and `--lease` of a benchmark are not the settings with those names.
        arguments(&command, !name.starts_with("bench"), &mut page);
    }
    page += "## Exit codes\n\n| Code | Meaning |\n|---|---|\n";
    let help = root.get_after_long_help().unwrap().to_string();
    for line in help.split_once("Exit codes:\n").unwrap().1.lines() {
        let (code, meaning) = line.trim().split_once(' ').unwrap();
        writeln!(page, "| {code} | {} |", meaning.trim()).unwrap();
    }
    check("docs/reference/cli.md", &(page + "\n"));
}

#[test]
fn l12_the_configuration_reference_is_current() {
    let root = botmesh::cli::command();
    let commands = subcommands(&root, "");
    let commands = commands.iter().filter(|(name, _)| !name.starts_with("bench"));
    let commands: Vec<&Command> = commands.map(|(_, command)| command).chain([&root]).collect();
    let mut page = String::new();
    for key in KEYS {
        let mut flags = commands.iter().flat_map(|command| command.get_arguments());
        let flag = flags.find(|flag| setting(flag).is_some_and(|found| found.name == key.name));
        let flag = syntax(flag.unwrap_or_else(|| panic!("`{}` has no flag", key.name)));
        let is_literal = !key.default.contains(' ') && key.default != "none";
        let default =
            if is_literal { format!("`{}`", key.default) } else { key.default.to_owned() };
        let (name, meaning, variable) = (key.name, key.meaning, key.variable());
        writeln!(
            page,
            "### {name}\n\n{meaning}\n\nDefault: {default}. Flag: `{flag}`. Variable: `{variable}`.\n"
        )
        .unwrap();
    }
    check("docs/reference/configuration.md", &page);
}
