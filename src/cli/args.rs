//! What can be typed. Values are taken as text and checked by [`crate::config`], so that a flag, a
//! variable and a line of the file meet the same rules and the same words.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

use super::backup::{BackupArgs, RecoverArgs, RestoreArgs};
use super::bench::args::Measurement;
use super::encryption::CertificatesArgs;
use super::failure::{EXIT_CODES, Failure};
use super::node_args::{CallArgs, LeaveArgs, RunArgs, TuningArgs};
use super::nodes::{DrainArgs, ReplaceArgs};
use super::operate::{CanStopArgs, ChatArgs, ChatVerb, Dead, TopArgs};
use crate::config::{KEYS, Layers};

/// The command line.
#[derive(Debug, Parser)]
#[command(
    name = "botmesh",
    version,
    about = "Chat bots that form their own Raft group",
    long_about = "Chat bots that form their own Raft group: no message lost, doubled or reordered \
                  when one of them dies, and no database to run.",
    after_long_help = after_help(),
    propagate_version = true
)]
pub(crate) struct Cli {
    /// TOML file with settings; variables and flags win over it
    #[arg(long, global = true, value_name = "FILE", env = "BOTMESH_CONFIG")]
    pub(crate) config: Option<PathBuf>,
    /// What to log: error, warn, info, debug, trace, or a filter such as botmesh::raft=debug
    #[arg(long, global = true, value_name = "LEVEL")]
    log: Option<String>,
    #[command(subcommand)]
    pub(crate) verb: Verb,
}

/// The verbs.
#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Start a whole group on this machine, with the demo bot
    Up(UpArgs),
    /// Run one node with the demo bot
    Run(RunArgs),
    /// Talk to the bot in this terminal: no port, no account, nothing stored
    Chat(ChatArgs),
    /// Run any bot's command as a child: report its death to the group, start it again
    Supervise(SuperviseArgs),
    /// Measure on this machine, with processes of its own
    Bench {
        #[command(subcommand)]
        what: Measurement,
    },
    /// Run one node that joins the group of a member: short for `run --join MEMBER`
    Join(JoinArgs),
    /// Take a node out of the group for good
    Leave(LeaveArgs),
    /// Put a new node in the place of a dead one
    Replace(ReplaceArgs),
    /// Hand Raft leadership to another voter
    YieldLeader(CallArgs),
    /// Show nodes, sessions, leads and turns as one node sees them
    Status(CallArgs),
    /// Print a link that opens the console in a browser, once
    Console(CallArgs),
    /// The same as status, kept up to date
    Top(TopArgs),
    /// Look for what a node on this machine would suffer from
    Doctor(CallArgs),
    /// Write certificates of the group for a program that is no node, such as curl
    Certificates(CertificatesArgs),
    /// Messages and replies that were given up
    #[command(subcommand)]
    Dead(Dead),
    /// Say whether the group goes on without a node: exit code 0, else 6
    CanStop(CanStopArgs),
    /// Have a node hand on what it does, and say when it may be stopped
    Drain(DrainArgs),
    /// Have a node write a snapshot of its state at once
    Snapshot(CallArgs),
    /// Write a copy of the whole group to a file, while it runs
    Backup(BackupArgs),
    /// Make a new group of a backup: its first member, in an empty directory
    Restore(RestoreArgs),
    /// Make a new group of a member that is left over, where a majority is lost for good
    Recover(RecoverArgs),
    /// Print the completion script of a shell
    Completions {
        /// Which shell
        shell: clap_complete::Shell,
    },
}

/// `up`.
#[derive(Debug, Args)]
pub(crate) struct UpArgs {
    /// How many nodes, 1 to 9
    #[arg(long, value_name = "N")]
    nodes: Option<String>,
    /// Where data goes; node i keeps its own in DIR/n{i}/
    #[arg(long, value_name = "DIR")]
    dir: Option<String>,
    /// First public listener (webhooks, chat page); node i adds i - 1 to the port
    #[arg(long, value_name = "ADDR")]
    public: Option<String>,
    /// First cluster listener (peers, operators); node i adds i - 1 to the port
    #[arg(long, value_name = "ADDR")]
    cluster: Option<String>,
    /// How long a silent replica keeps its chats
    #[arg(long, value_name = "TIME")]
    lease: Option<String>,
    /// Where the demo webhook POSTs its replies
    #[arg(long, value_name = "URL")]
    reply_url: Option<String>,
    /// Give each message a turn of its own, also where nobody else wants its chat
    #[arg(long)]
    no_sticky: bool,
    #[command(flatten)]
    tuning: TuningArgs,
    /// Leave a node that ended down
    #[arg(long)]
    no_restart: bool,
    #[command(flatten)]
    watch: WatchArgs,
}

/// What `up` and `supervise` do about deaths.
#[derive(Debug, Args)]
pub(crate) struct WatchArgs {
    /// Send no death reports: what a dead process held waits for its lease
    #[arg(long)]
    no_supervise: bool,
    /// Kill a process that is stopped or shows no life for this long, or `off`
    #[arg(long, value_name = "TIME")]
    hang_kill: Option<String>,
}

/// `supervise`.
#[derive(Debug, Args)]
pub(crate) struct SuperviseArgs {
    /// Leave the command down once it has ended, and end with its exit code
    #[arg(long)]
    no_restart: bool,
    #[command(flatten)]
    watch: WatchArgs,
    /// How long one step may run: so long the command may take to stop, and 20 s more
    #[arg(long, value_name = "TIME")]
    settle: Option<String>,
    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<String>,
}

/// `join`.
#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    /// Cluster address of any member of the group
    #[arg(value_name = "MEMBER")]
    pub(crate) member: String,
    #[command(flatten)]
    pub(crate) run: RunArgs,
}

impl Cli {
    /// Reads file, environment and flags, in that order.
    pub(crate) fn layers(&self) -> Result<Layers, Failure> {
        let mut layers = Layers::default();
        if let Some(path) = &self.config {
            layers.file(path)?;
        }
        layers.environment(variables()?.into_iter())?;
        layers.flag("log", self.log.clone());
        match &self.verb {
            Verb::Up(args) => args.layer(&mut layers),
            Verb::Run(args) => args.layer(&mut layers),
            Verb::Bench { what: Measurement::Member(args) } => args.run.layer(&mut layers),
            Verb::Bench { .. } | Verb::Chat(ChatArgs { what: None }) | Verb::Completions { .. } => {
            }
            Verb::Chat(ChatArgs { what: Some(ChatVerb::Show(args)) }) => {
                args.call.layer(&mut layers)
            }
            Verb::Dead(what) => what.call().layer(&mut layers),
            Verb::Backup(args) => args.call.layer(&mut layers),
            Verb::Restore(args) => args.node.layer(&mut layers),
            Verb::Recover(args) => args.layer(&mut layers),
            Verb::CanStop(args) => args.call.layer(&mut layers),
            Verb::Drain(args) => args.call.layer(&mut layers),
            Verb::Replace(args) => args.call.layer(&mut layers),
            Verb::Top(args) => args.call.layer(&mut layers),
            Verb::Supervise(args) => args.layer(&mut layers),
            Verb::Join(args) => {
                args.run.layer(&mut layers);
                layers.flag("join", Some(args.member.clone()));
            }
            Verb::Leave(args) => args.call.layer(&mut layers),
            Verb::Certificates(args) => args.call.layer(&mut layers),
            Verb::YieldLeader(args)
            | Verb::Status(args)
            | Verb::Doctor(args)
            | Verb::Snapshot(args)
            | Verb::Console(args) => {
                args.layer(&mut layers);
            }
        }
        Ok(layers)
    }
}

impl UpArgs {
    fn layer(&self, layers: &mut Layers) {
        layers.flag("nodes", self.nodes.clone());
        layers.flag("dir", self.dir.clone());
        layers.flag("public", self.public.clone());
        layers.flag("cluster", self.cluster.clone());
        layers.flag("lease", self.lease.clone());
        layers.flag("reply_url", self.reply_url.clone());
        layers.flag("sticky", self.no_sticky.then(|| "false".to_owned()));
        layers.flag("restart", self.no_restart.then(|| "false".to_owned()));
        self.tuning.layer(layers);
        self.watch.layer(layers);
    }
}

impl WatchArgs {
    fn layer(&self, layers: &mut Layers) {
        layers.flag("supervise", self.no_supervise.then(|| "false".to_owned()));
        layers.flag("hang_kill", self.hang_kill.clone());
    }
}

impl SuperviseArgs {
    fn layer(&self, layers: &mut Layers) {
        layers.flag("restart", self.no_restart.then(|| "false".to_owned()));
        layers.flag("settle", self.settle.clone());
        self.watch.layer(layers);
    }
}

/// The environment. What others put there need not be text.
fn variables() -> Result<Vec<(String, String)>, Failure> {
    let mut variables = Vec::new();
    for (name, value) in std::env::vars_os() {
        let Some(name) = name.to_str().filter(|name| name.starts_with("BOTMESH_")) else {
            continue;
        };
        let Some(value) = value.to_str() else {
            let why = format!("the variable {name} holds what is not UTF-8; write it in UTF-8");
            return Err(Failure::Usage(why));
        };
        variables.push((name.to_owned(), value.to_owned()));
    }
    Ok(variables)
}

/// The end of `--help`: settings and exit codes.
fn after_help() -> String {
    let mut text = String::from(
        "Settings (key of the file; flag --KEY with '-' for '_'; variable BOTMESH_KEY):\n",
    );
    for key in KEYS {
        text.push_str(&format!("  {:<17} {} [{}]\n", key.name, key.meaning, key.default));
    }
    text.push_str("\nExit codes:\n");
    for (code, meaning) in EXIT_CODES {
        text.push_str(&format!("  {code:<4} {meaning}\n"));
    }
    text
}
