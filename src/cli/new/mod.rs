//! `botmesh new`: writes a project with a bot, a test and a configuration file.
//!
//! Only the `botmesh` binary has this subcommand. It reads no settings.

mod project;
mod sdk;
#[cfg(test)]
mod tests;

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::{ArgMatches, Args, Command, FromArgMatches, ValueEnum};

use super::failure::Failure;
use super::output::{quoted, say};
use project::Project;
use sdk::{Language, Sdk};

/// The name of the subcommand.
pub(crate) const NAME: &str = "new";

/// The longest package name that crates.io accepts.
const PACKAGE_NAME_MAX: usize = 64;
/// Names that Cargo or npm reject, or that a dependency of the project already has.
const RESERVED: &[&str] = &[
    "botmesh",
    "botmesh-client",
    "build",
    "deps",
    "examples",
    "incremental",
    "serde",
    "tokio",
    "typescript",
];

#[derive(Debug, Args)]
struct NewArgs {
    /// Directory of the project; its last component becomes the package name
    #[arg(value_name = "NAME")]
    directory: String,
    /// Language of the bot
    #[arg(long, value_name = "LANGUAGE")]
    lang: Language,
    /// Source of the library: a Botmesh checkout, a wheel, an npm tarball, or a git URL (Rust only)
    /// [default: the one that came with this binary]
    #[arg(long, value_name = "PATH")]
    sdk: Option<String>,
}

/// Returns the subcommand's definition.
pub(crate) fn command() -> Command {
    NewArgs::augment_args(Command::new(NAME))
        .about("Create a project with a working bot, a test and a configuration file")
        .display_order(0)
}

/// Creates the project and prints the commands that test and run it.
pub(crate) fn new(matches: &ArgMatches) -> Result<(), Failure> {
    let args = NewArgs::from_arg_matches(matches).unwrap_or_else(|error| error.exit());
    if args.directory.trim().is_empty() || args.directory.contains(char::is_control) {
        return Err(Failure::Usage(format!(
            "invalid project name {:?}: use a directory name such as my-bot",
            args.directory
        )));
    }
    let binary = std::env::current_exe().and_then(fs::canonicalize).map_err(|error| {
        Failure::Other(format!("cannot find this program's executable: {error}"))
    })?;
    let sdk = match &args.sdk {
        Some(source) => Sdk::specified(args.lang, source)?,
        None => Sdk::of_binary(args.lang, &binary)?,
    };
    let directory = Path::new(&args.directory);
    let project = Project::new(&package_name(directory), &sdk, &binary)?;
    write(directory, &project.files)?;

    let language = args.lang.to_possible_value().expect("no language is hidden");
    say(&format!("Created a {} project in {}. Next:\n", language.get_name(), args.directory));
    // `cd` would read a leading hyphen as an option.
    let prefix = if args.directory.starts_with('-') { "./" } else { "" };
    say(&format!("  cd {}", quoted(&format!("{prefix}{}", args.directory))));
    for command in &project.commands {
        say(&format!("  {command}"));
    }
    say("\nWhen the last command prints `ready`, open http://127.0.0.1:8101/ and send \"order\".");
    Ok(())
}

/// Derives a name that both Cargo and npm accept from the last component of `directory`.
fn package_name(directory: &Path) -> String {
    // Resolves `.` and `..`, which exist.
    let directory = directory.canonicalize().unwrap_or_else(|_| directory.to_owned());
    let last = directory.file_name().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
    let words = last.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let mut name = words.collect::<Vec<_>>().join("-");
    if name.is_empty() {
        name.push_str("bot");
    }
    if name.starts_with(|c: char| c.is_ascii_digit()) || RESERVED.contains(&name.as_str()) {
        name.insert_str(0, "my-");
    }
    name.truncate(PACKAGE_NAME_MAX);
    name.trim_end_matches('-').to_owned()
}

/// Writes all files or none, and never replaces one.
fn write(directory: &Path, files: &[(String, Vec<u8>)]) -> Result<(), Failure> {
    let files: Vec<_> = files.iter().map(|(name, bytes)| (directory.join(name), bytes)).collect();
    if let Some((path, _)) = files.iter().find(|(path, _)| path.symlink_metadata().is_ok()) {
        return Err(Failure::Usage(format!(
            "{} already exists, so nothing was written; choose another name",
            path.display()
        )));
    }
    let mut created = Vec::new();
    for (path, bytes) in files {
        if let Err(error) = create(&path, bytes, &mut created) {
            for path in created.iter().rev() {
                // The first error is the one to report.
                let _ = fs::remove_file(path).or_else(|_| fs::remove_dir(path));
            }
            return Err(Failure::Other(format!("cannot create {}: {error}", path.display())));
        }
    }
    Ok(())
}

/// Creates a file and its missing directories, and adds each of them to `created`.
fn create(path: &Path, bytes: &[u8], created: &mut Vec<PathBuf>) -> io::Result<()> {
    let parents: Vec<&Path> = path.ancestors().skip(1).collect();
    for parent in parents.into_iter().rev() {
        if !parent.as_os_str().is_empty() && !parent.exists() {
            fs::create_dir(parent)?;
            created.push(parent.to_owned());
        }
    }
    let mut file = File::create_new(path)?;
    created.push(path.to_owned());
    file.write_all(bytes)
}
