//! What `botmesh bench` can be told.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::load::Spread;
use super::mode::{Case, Kill, Mode, Takeover};
use super::net::Net;
use crate::cli::node_args::RunArgs;

/// What `bench` measures.
#[derive(Debug, Subcommand)]
pub(crate) enum Measurement {
    /// Measure how long failover takes after a server is lost, or a replica or handler crashes, freezes or stops
    Failover(FailoverArgs),
    /// Count takeovers of healthy replicas on a busy host, a lossy link, or with blocking handlers
    Suspicions(SuspicionsArgs),
    /// Check that renewed leases never expire, on an idle or a fully loaded machine
    Leases(LeasesArgs),
    /// Measure webhook response time while handlers are slow
    Webhook(WebhookArgs),
    /// Measure the throughput and latency of turns and messages, and the phases of a commit
    Turns(TurnsArgs),
    /// Measure the cost of recorded calls and of waits with a timeout
    Steps(StepsArgs),
    /// Compare the throughput and latency of HTTP handlers with those of an in-process handler
    Handler(HandlerBenchArgs),
    /// Measure the latency, log entries, memory use and failover of streamed answers
    Stream(StreamArgs),
    /// Measure memory use and backup, restore, restart and join times with many chats
    Size(SizeArgs),
    /// Measure the CPU time that an open console costs an idle node
    Console(ConsoleBenchArgs),
    /// Run one node of a benchmark cluster
    #[command(hide = true)]
    Member(Box<MemberArgs>),
    /// Serve the Rust handler of `bench handler`
    #[command(hide = true)]
    Echo,
    /// Serve the handler of `bench failover`
    #[command(hide = true)]
    FaultyEcho {
        /// File that names the handler's fault
        control: PathBuf,
    },
}

/// Where figures go.
#[derive(Debug, Args)]
pub(crate) struct OutputArgs {
    /// Write the results to this file as JSON
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
    /// Write a plot of the samples to this file as SVG
    #[arg(long, value_name = "FILE")]
    pub(crate) plot: Option<PathBuf>,
}

/// `bench failover`.
#[derive(Debug, Args)]
pub(crate) struct FailoverArgs {
    /// Number of failovers: per row in the default report and for lost-server [default: 100], per row for
    /// a faulty node [default, and limit in the default report: 40, or 12 if frozen], otherwise
    /// in total [default: 60]
    #[arg(long, value_name = "N")]
    pub(crate) runs: Option<usize>,
    /// Which replica to fail in each run [default: both]
    #[arg(long, value_enum)]
    pub(crate) kill: Option<Kill>,
    /// How the replica fails, and whether a supervisor reports it [default: supervised, lost-server
    /// and faulty-node; only supervised if --kill, --nodes, --load or --lease is set]
    #[arg(long, value_enum)]
    pub(crate) mode: Option<Mode>,
    /// Which `takeover` settings to measure for a lost server
    #[arg(long, value_enum, default_value = "both", value_name = "SETTING")]
    pub(crate) takeover: Takeover,
    /// Number of clusters per setting or fault that run at the same time [default: 4 with takeover, 12
    /// without, 2 for a faulty node]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=32))]
    pub(crate) clusters: Option<u8>,
    /// Number of nodes: 3 or 5
    #[arg(long, default_value_t = 3, value_name = "N", value_parser = nodes_of_a_bench)]
    pub(crate) nodes: usize,
    /// Network to run the nodes on [default: namespaces for modes that drop packets, otherwise
    /// loopback]
    #[arg(long, value_enum, value_name = "NET")]
    pub(crate) net: Option<Net>,
    /// Background load during the measurement
    #[arg(long, value_enum, default_value = "none")]
    pub(crate) load: Spread,
    /// Messages per second of background load
    #[arg(long, default_value_t = 20, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) rate: u32,
    /// Lease duration of the replicas [default: 1s if failover waits for the lease, otherwise 1m]
    #[arg(long, value_name = "TIME", value_parser = time)]
    pub(crate) lease: Option<Duration>,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

/// `bench suspicions`.
#[derive(Debug, Args)]
pub(crate) struct SuspicionsArgs {
    /// Cases to run at the same time, separated by commas
    #[arg(long, value_enum, value_delimiter = ',', default_value = "busy,lossy,blocking")]
    pub(crate) case: Vec<Case>,
    /// Duration of the measurement, including the adaptation
    #[arg(long, default_value = "10m", value_name = "TIME", value_parser = time)]
    pub(crate) duration: Duration,
    /// Initial period in which the wait adapts [default: a tenth of the duration]
    #[arg(long, value_name = "TIME", value_parser = time)]
    pub(crate) adaptation: Option<Duration>,
    /// Heartbeat interval in the lossy case; distant nodes need one above their round-trip time
    #[arg(long, default_value = "200ms", value_name = "TIME", value_parser = time)]
    pub(crate) lossy_heartbeat: Duration,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

/// `bench leases`.
#[derive(Debug, Args)]
pub(crate) struct LeasesArgs {
    /// Duration in minutes
    #[arg(long, default_value_t = 10.0, value_name = "N", value_parser = minutes)]
    pub(crate) minutes: f64,
    /// Keep every CPU busy during the measurement
    #[arg(long)]
    pub(crate) busy: bool,
    /// Lease duration
    #[arg(long, default_value = "15s", value_name = "TIME", value_parser = time)]
    pub(crate) lease: Duration,
    /// Number of turns held by each of the three HTTP sessions
    #[arg(long, default_value_t = 100, value_name = "N")]
    pub(crate) turns: usize,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

/// `bench console`.
#[derive(Debug, Args)]
pub(crate) struct ConsoleBenchArgs {
    /// Number of chats that send a message before the measurement
    #[arg(long, default_value_t = 1_000, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(crate) chats: u32,
    /// Number of refreshes of each page; a refresh takes five seconds
    #[arg(long, default_value_t = 12, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub(crate) refreshes: u32,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

/// `bench webhook`.
#[derive(Debug, Args)]
pub(crate) struct WebhookArgs {
    /// Messages per second, across all three nodes
    #[arg(long, default_value_t = 500, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) rate: u32,
    /// Duration in seconds
    #[arg(long, default_value_t = 20, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=3_600))]
    pub(crate) seconds: u32,
    /// How long each handler sleeps
    #[arg(long, default_value = "1s", value_name = "TIME", value_parser = time)]
    pub(crate) sleep: Duration,
    /// How a chat's messages are distributed across the nodes
    #[arg(long, value_enum, default_value = "affine")]
    pub(crate) load: Spread,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

/// `bench turns`. Where no part is named, all are measured.
#[derive(Debug, Args)]
pub(crate) struct TurnsArgs {
    /// Measure turns on an embedded node, and the phases of a commit [default: all four parts]
    #[arg(long)]
    pub(crate) turns: bool,
    /// Measure turns from a remote client, over both a persistent connection and the JSON API
    #[arg(long)]
    pub(crate) connection: bool,
    /// Measure turns over the JSON API with reqwest, spread over three separate node processes
    #[arg(long)]
    pub(crate) spread: bool,
    /// Measure the message throughput and latency of a bot
    #[arg(long)]
    pub(crate) messages: bool,
    /// Measure reply latency while 10,000 reminders are due (not run by default)
    #[arg(long)]
    pub(crate) reminders: bool,
    /// Duration of each measurement in seconds
    #[arg(long, default_value_t = 8, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=50))]
    pub(crate) seconds: u32,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

/// `bench steps`.
#[derive(Debug, Args)]
pub(crate) struct StepsArgs {
    /// Number of messages in each measurement
    #[arg(long, default_value_t = 2_000, value_name = "N", value_parser = clap::value_parser!(u32).range(10..=1_000_000))]
    pub(crate) messages: u32,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

/// `bench handler`.
#[derive(Debug, Args)]
pub(crate) struct HandlerBenchArgs {
    /// Also measure this shell command, which must serve a handler that sends one reply to each message; repeat
    /// the flag for several handlers
    #[arg(long, value_name = "NAME=COMMAND", value_parser = named_command)]
    pub(crate) with: Vec<(String, String)>,
    /// Measure conversations and shared updates with this shell command, which must serve the benchmark's form bot;
    /// repeat the flag for several handlers
    #[arg(long, value_name = "NAME=COMMAND", value_parser = named_command)]
    pub(crate) forms: Vec<(String, String)>,
    /// Number of answers in the long form, and of simultaneous shared updates
    #[arg(long, default_value_t = 200, value_name = "N", requires = "forms", value_parser = clap::value_parser!(u16).range(15..=1_000))]
    pub(crate) size: u16,
    /// Duration of each measurement in seconds
    #[arg(long, default_value_t = 8, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=50))]
    pub(crate) seconds: u32,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

/// `bench stream`.
#[derive(Debug, Args)]
pub(crate) struct StreamArgs {
    /// Number of concurrent answers, each with an open chat page
    #[arg(long, default_value_t = 2_000, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=15_000))]
    pub(crate) streams: u32,
    /// Duration of each concurrent answer in seconds
    #[arg(long, default_value_t = 20, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=300))]
    pub(crate) seconds: u32,
    /// Number of answers for which the first preview and the stop are timed
    #[arg(long, default_value_t = 100, value_name = "N")]
    pub(crate) runs: u32,
    /// Number of failovers to measure
    #[arg(long, default_value_t = 10, value_name = "N")]
    pub(crate) kills: u32,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

/// `bench size`.
#[derive(Debug, Args)]
pub(crate) struct SizeArgs {
    /// Number of chats to create; each of four local nodes keeps a copy in memory
    #[arg(long, default_value_t = 100_000, value_name = "N")]
    pub(crate) chats: u32,
    /// Number of replies that each chat receives
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub(crate) replies: u32,
    /// Start a persistent conversation in each chat and leave it open
    #[arg(long)]
    pub(crate) conversations: bool,
    /// Give each conversation's question a timeout and an idle reminder
    #[arg(long, requires = "conversations")]
    pub(crate) timers: bool,
    /// Unload a conversation after its chat has been idle for this long
    #[arg(long, value_name = "TIME", value_parser = time, requires = "conversations")]
    pub(crate) unload_after: Option<Duration>,
    /// Duration of each rate and latency measurement in seconds
    #[arg(long, default_value_t = 10, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=3_600))]
    pub(crate) seconds: u32,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

/// `bench member`.
#[derive(Debug, Args)]
pub(crate) struct MemberArgs {
    /// URL that the exclusive provider polls
    #[arg(long, value_name = "URL")]
    pub(crate) poll: Option<String>,
    /// Poll that URL with the Telegram provider
    #[cfg(feature = "telegram")]
    #[arg(long, requires = "poll")]
    pub(crate) telegram: bool,
    /// How long each handler sleeps
    #[arg(long, value_name = "TIME", value_parser = time)]
    pub(crate) handlers_sleep: Option<Duration>,
    /// Stream answers from a simulated model
    #[arg(long)]
    pub(crate) streams: bool,
    #[command(flatten)]
    pub(crate) run: RunArgs,
}

/// Groups that survive the death of one, or of two.
fn nodes_of_a_bench(text: &str) -> Result<usize, String> {
    match text {
        "3" => Ok(3),
        "5" => Ok(5),
        _ => Err("use 3 or 5".to_owned()),
    }
}

fn named_command(text: &str) -> Result<(String, String), String> {
    let is_name = |name: &str| crate::types::Prefix::new(name).is_ok();
    match text.split_once('=') {
        Some((name, command)) if is_name(name) && !command.trim().is_empty() => {
            Ok((name.to_owned(), command.to_owned()))
        }
        _ => Err("use a name and a command, such as 'python=python3 bot.py'".to_owned()),
    }
}

fn time(text: &str) -> Result<Duration, String> {
    humantime::parse_duration(text)
        .map_err(|error| format!("{error}; use a duration such as 500ms or 15s"))
}

fn minutes(text: &str) -> Result<f64, String> {
    match text.parse() {
        Ok(minutes) if (0.01..=100_000.0).contains(&minutes) => Ok(minutes),
        _ => Err("use a number of minutes from 0.01 to 100000".to_owned()),
    }
}
