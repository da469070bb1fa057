//! The subcommands and their arguments. Values stay text until [`crate::config`] parses them, so that
//! flags, variables and the file follow the same rules. `help` completes the help texts.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

use super::backup::{BackupArgs, RecoverArgs, RestoreArgs};
use super::bench::args::Measurement;
use super::console::ConsoleArgs;
use super::conversation::ConversationVerb;
use super::dead::Dead;
use super::deploy::Deploy;
use super::encryption::CertificatesArgs;
use super::failure::Failure;
use super::node_args::{CallArgs, HandlerArgs, LeaveArgs, RunArgs, TuningArgs};
use super::nodes::{DrainArgs, ReplaceArgs};
use super::operate::{CanStopArgs, ChatArgs, ChatVerb, TopArgs};
use super::upgrade::Upgrade;
use crate::config::Layers;

// No doc comment: clap would use it as the help text.
#[derive(Debug, Parser)]
#[command(propagate_version = true)]
pub(crate) struct Cli {
    /// Configuration file in TOML; environment variables and flags override it
    #[arg(
        long,
        global = true,
        value_name = "FILE",
        env = "BOTMESH_CONFIG",
        hide_env_values = true
    )]
    pub(crate) config: Option<PathBuf>,
    #[arg(long, global = true, value_name = "LEVEL")]
    log: Option<String>,
    #[arg(long, global = true, value_name = "FORMAT")]
    pub(crate) log_format: Option<String>,
    #[command(subcommand)]
    pub(crate) verb: Verb,
}

/// The verbs.
#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Start a local cluster for development, with all nodes on this machine
    Up(UpArgs),
    /// Run one node of a cluster
    Run(NodeArgs),
    /// Chat with the bot in this terminal, without a cluster and without storing anything
    Chat(ChatArgs),
    /// Run a command, report its exit to the cluster for fast failover, and restart it
    Supervise(SuperviseArgs),
    /// Run benchmarks against a temporary cluster on this machine
    Bench {
        #[command(subcommand)]
        what: Measurement,
    },
    /// Run a node that joins an existing cluster (short for `run --join MEMBER`)
    Join(JoinArgs),
    /// Remove a node from the cluster permanently
    Leave(LeaveArgs),
    /// Replace a failed node with a new one
    Replace(ReplaceArgs),
    /// Transfer Raft leadership to another voter
    YieldLeader(CallArgs),
    /// Show the nodes, sessions, leader leases and turns of the cluster
    Status(CallArgs),
    /// Print a single-use login link for the web console
    Console(ConsoleArgs),
    /// Show the status of the cluster and refresh it continuously
    Top(TopArgs),
    /// Check this machine's disk, limits, ports, clock and connections to other nodes
    Doctor(CallArgs),
    /// Check the configuration without starting a node
    #[command(subcommand)]
    Config(ConfigVerb),
    /// Write TLS certificates for an external client, such as curl
    Certificates(CertificatesArgs),
    /// List, retry or drop dead-lettered messages and undelivered replies
    #[command(subcommand)]
    Dead(Dead),
    /// List, end or restart open conversations, and show their leftovers
    #[command(subcommand)]
    Conversation(ConversationVerb),
    /// Check new code before you deploy it, or wait until a deployed node works
    #[command(subcommand)]
    Deploy(Deploy),
    /// Check whether a node can be stopped safely (exit code 0 if so, otherwise 6)
    CanStop(CanStopArgs),
    /// Move a node's work to other nodes, and wait until it can be stopped
    Drain(DrainArgs),
    /// Complete an upgrade of Botmesh that waits for manual finalization
    #[command(subcommand)]
    Upgrade(Upgrade),
    /// Take a snapshot of a node's state immediately
    Snapshot(CallArgs),
    /// Back up a running cluster to a file, or verify a backup
    Backup(BackupArgs),
    /// Create the first node of a new cluster from a backup, in an empty data directory
    Restore(RestoreArgs),
    /// Create a new cluster from a surviving node after permanent quorum loss
    Recover(RecoverArgs),
    /// Print a shell completion script
    Completions {
        /// Shell to generate the script for
        shell: clap_complete::Shell,
    },
}

/// `up`.
#[derive(Debug, Args)]
pub(crate) struct UpArgs {
    #[arg(long, value_name = "N")]
    nodes: Option<String>,
    #[arg(long, value_name = "DIR")]
    dir: Option<String>,
    #[arg(long, value_name = "ADDR")]
    public: Option<String>,
    #[arg(long, value_name = "ADDR")]
    cluster: Option<String>,
    #[arg(long, value_name = "TIME")]
    lease: Option<String>,
    #[arg(long, value_name = "URL")]
    reply_url: Option<String>,
    /// Release ownership of a chat after each message, even if no other replica needs it
    #[arg(long)]
    no_sticky: bool,
    #[command(flatten)]
    tuning: TuningArgs,
    /// Do not restart a node or handler that exits
    #[arg(long)]
    no_restart: bool,
    #[command(flatten)]
    watch: WatchArgs,
    #[command(flatten)]
    handler: HandlerArgs,
}

/// `run`.
#[derive(Debug, Args)]
pub(crate) struct NodeArgs {
    #[command(flatten)]
    run: RunArgs,
    #[command(flatten)]
    handler: HandlerArgs,
}

/// The subcommands of `config`.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigVerb {
    /// Validate the settings that `run` would use, and print each with its source
    Check(CheckArgs),
}

/// `config check`.
#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    node: NodeArgs,
}

/// What `up` and `supervise` do about deaths.
#[derive(Debug, Args)]
pub(crate) struct WatchArgs {
    /// Do not report exits to the cluster, so a crash is handled like a lost server
    #[arg(long)]
    no_supervise: bool,
    #[arg(long, value_name = "TIME")]
    hang_timeout: Option<String>,
    #[arg(long, hide = true)]
    hang_kill: Option<String>,
}

/// `supervise`.
#[derive(Debug, Args)]
pub(crate) struct SuperviseArgs {
    /// Do not restart the command; exit with its exit code
    #[arg(long)]
    no_restart: bool,
    #[command(flatten)]
    watch: WatchArgs,
    /// The bot's step timeout; the command is killed if its shutdown exceeds this by 20s
    /// [default: 1m]
    #[arg(long, value_name = "TIME")]
    step_timeout: Option<String>,
    #[arg(long, hide = true)]
    settle: Option<String>,
    /// Command to run, with its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<String>,
}

/// `join`.
#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    /// Cluster address of an existing member to join through
    #[arg(value_name = "MEMBER")]
    pub(crate) member: String,
    #[command(flatten)]
    pub(crate) run: RunArgs,
    #[command(flatten)]
    handler: HandlerArgs,
}

impl Cli {
    /// Returns the arguments that select an HTTP handler, or `None` if the subcommand runs no bot.
    pub(crate) fn handler(&self) -> Option<&HandlerArgs> {
        match &self.verb {
            Verb::Up(UpArgs { handler, .. })
            | Verb::Run(NodeArgs { handler, .. })
            | Verb::Join(JoinArgs { handler, .. })
            | Verb::Chat(ChatArgs { what: None, handler }) => Some(handler),
            Verb::Config(ConfigVerb::Check(args)) => Some(&args.node.handler),
            _ => None,
        }
    }

    /// Reads file, environment and flags, in that order.
    pub(crate) fn layers(&self) -> Result<Layers, Failure> {
        let mut layers = Layers::default();
        if let Some(path) = &self.config {
            layers.file(path)?;
        }
        layers.environment(variables()?.into_iter())?;
        layers.flag("log", self.log.clone());
        layers.flag("log_format", self.log_format.clone());
        if let Some(handler) = self.handler() {
            handler.layer(&mut layers);
        }
        match &self.verb {
            Verb::Up(args) => args.layer(&mut layers),
            Verb::Run(args) => args.run.layer(&mut layers),
            Verb::Config(ConfigVerb::Check(args)) => args.node.run.layer(&mut layers),
            Verb::Bench { what: Measurement::Member(args) } => args.run.layer(&mut layers),
            Verb::Bench { .. }
            | Verb::Chat(ChatArgs { what: None, .. })
            | Verb::Completions { .. } => {}
            Verb::Chat(ChatArgs { what: Some(ChatVerb::Show(args)), .. }) => {
                args.call.layer(&mut layers)
            }
            Verb::Chat(ChatArgs {
                what: Some(ChatVerb::Block(args) | ChatVerb::Unblock(args)),
                ..
            }) => args.call.layer(&mut layers),
            Verb::Chat(ChatArgs { what: Some(ChatVerb::Cancel(args)), .. }) => {
                args.call.layer(&mut layers)
            }
            Verb::Deploy(Deploy::Wait(args)) => args.call.layer(&mut layers),
            Verb::Dead(what) => what.call().layer(&mut layers),
            Verb::Conversation(what) => what.call().layer(&mut layers),
            Verb::Deploy(Deploy::Check(args)) => {
                args.call.layer(&mut layers);
                args.handler.layer(&mut layers);
            }
            Verb::Backup(args) => args.call.layer(&mut layers),
            Verb::Restore(args) => args.node.layer(&mut layers),
            Verb::Recover(args) => args.layer(&mut layers),
            Verb::CanStop(args) => args.call.layer(&mut layers),
            Verb::Upgrade(Upgrade::Finalize(args)) => args.call.layer(&mut layers),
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
            | Verb::Snapshot(args) => {
                args.layer(&mut layers);
            }
            Verb::Console(args) => args.call.layer(&mut layers),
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
        layers.flag("hang_timeout", self.hang_timeout.clone());
        layers.flag("hang_kill", self.hang_kill.clone());
    }
}

impl SuperviseArgs {
    fn layer(&self, layers: &mut Layers) {
        layers.flag("restart", self.no_restart.then(|| "false".to_owned()));
        layers.flag("step_timeout", self.step_timeout.clone());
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
            let why = format!("the environment variable {name} is not valid UTF-8");
            return Err(Failure::Usage(why));
        };
        variables.push((name.to_owned(), value.to_owned()));
    }
    Ok(variables)
}
