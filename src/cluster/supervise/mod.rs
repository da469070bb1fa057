//! A parent process that runs child processes, reports their exits to the cluster, and restarts
//! them. It implements the `up` and `supervise` subcommands.
//!
//! To other nodes, a crashed replica looks like a slow one until its lease expires. Its parent
//! process knows for certain that it has exited, and can send a *death report* so that its chats
//! fail over immediately.
//!
//! ```text
//! 1. The parent spawns the child.
//! 2. The child connects to the parent's socket. The parent checks its pid and returns a token.
//! 3. The child opens its sessions with that token, and sends the parent its peers' addresses.
//! 4. When the child exits, the parent posts the token to /cluster/declare-dead on every peer.
//! ```
//!
//! Call [`run`] in the parent and [`attach`](fn@attach) in the child. A child asks the kernel to
//! kill it when its parent dies, and Linux treats the *thread* that spawned the child as its
//! parent. Poll [`run`] on the main thread, which lives as long as the process.
//!
//! The supervisor guarantees that:
//!
//! - an exit is reported only after `waitpid` has returned it, and only with a token that was
//!   issued to that same process, as identified by the kernel;
//! - a pid is never signaled after its process has been reaped;
//! - a child that keeps crashing is restarted with exponential backoff, from 100 ms up to 5 s;
//! - a child's log file has a limited size;
//! - no child is left running after [`run`] returns.

mod attach;
mod children;
mod keeper;
mod link;
mod log;
mod report;

use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::{mpsc, watch};

use children::Children;
use keeper::ChildSupervisor;

pub use attach::{Link, OrphanError, PARENT_VARIABLE, attach};
pub use link::{Contacts, SOCKET_VARIABLE};
pub use report::DEATH_PATH;

/// The destination of a child's stdout and stderr.
#[derive(Clone, Debug)]
pub enum Output {
    /// A log file, which is rotated to `FILE.1` when it is full. Warnings and errors are also
    /// reported as [`Event::Warned`].
    Log(PathBuf),
    /// The parent's stdout and stderr.
    Inherited,
}

/// Describes how to start one child process.
#[derive(Clone, Debug)]
pub struct Spec {
    /// The name that identifies the child in events.
    pub name: String,
    /// The executable to run.
    pub program: PathBuf,
    /// The command-line arguments.
    pub arguments: Vec<String>,
    /// The destination of the child's output.
    pub output: Output,
    /// The child's pid file, if it writes one. The supervisor removes it after the child exits.
    pub pid_file: Option<PathBuf>,
}

/// Options for [`run`].
#[derive(Clone, Debug)]
pub struct Options {
    /// The child processes to start.
    pub children: Vec<Spec>,
    /// Whether to restart a child that exits.
    pub restart: bool,
    /// How long a child has to exit after SIGINT or SIGTERM before it is killed.
    pub grace: Duration,
    /// Whether to report exits to the cluster.
    pub report: bool,
    /// Kills a child that has been suspended, or has stopped sending heartbeats, for this long.
    /// With `None`, a hung child is never killed.
    pub hang_kill: Option<Duration>,
}

/// An instruction to the supervisor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Order {
    /// Keep the children running.
    Run,
    /// Send SIGINT, then SIGKILL after [`Options::grace`].
    Interrupt,
    /// Send SIGTERM, then SIGKILL after [`Options::grace`].
    Stop,
    /// Send SIGKILL immediately.
    Kill,
}

/// A lifecycle event of a child process.
#[derive(Clone, Debug)]
pub enum Event {
    /// A child was started.
    Started {
        /// The child's name.
        name: String,
        /// The child's process id.
        pid: u32,
    },
    /// A child could not be started.
    Failed {
        /// The child's name.
        name: String,
        /// The reason for the failure.
        why: String,
    },
    /// A child exited.
    Ended {
        /// The child's name.
        name: String,
        /// The child's exit status.
        status: ExitStatus,
        /// The delay before the restart, or `None` if the child is not restarted.
        again_in: Option<Duration>,
    },
    /// A process other than the child requested the child's token and was rejected, because it could
    /// outlive the child. This happens if a shell script starts the bot without `exec`.
    Stranger {
        /// The child's name.
        name: String,
        /// The id of the process that requested the token.
        pid: u32,
        /// The id of the supervised process.
        child: u32,
    },
    /// A child is hung and is being killed.
    Hangs {
        /// The child's name.
        name: String,
        /// How the hang was detected.
        why: &'static str,
    },
    /// The cluster has committed the report that a child exited.
    Reported {
        /// The child's name.
        name: String,
        /// How long the report took.
        took: Duration,
    },
    /// A child's exit could not be reported. Its chats fail over when its lease expires.
    Unreported {
        /// The child's name.
        name: String,
        /// The reason for the failure.
        why: String,
    },
    /// A child logged a warning, an error or a panic.
    Warned {
        /// The child's name.
        name: String,
        /// The log line.
        line: String,
    },
}

/// The first pause before a restart; doubled at each early end.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// The longest pause before a restart.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// A child that ran this long is well again: its next pause is the first one.
const WELL_AFTER: Duration = Duration::from_secs(10);

/// Runs the children until `orders` stops them, or until all have exited and will not be restarted.
///
/// Poll this future on the main thread; see the [module documentation](self).
pub async fn run(options: Options, orders: watch::Receiver<Order>, events: mpsc::Sender<Event>) {
    run_with(options, &[], orders, events).await;
}

/// An environment variable to set for each child, or to remove if its value is `None`.
#[doc(hidden)]
pub type Variable = (&'static str, Option<String>);

/// Like [`run`], but changes the children's environment.
#[doc(hidden)]
pub async fn run_with(
    options: Options,
    variables: &[Variable],
    orders: watch::Receiver<Order>,
    events: mpsc::Sender<Event>,
) {
    let children = Children::new();
    let keepers = options.children.iter().map(|spec| {
        let keeper = ChildSupervisor {
            spec,
            options: &options,
            variables,
            children: &children,
            orders: orders.clone(),
            events: events.clone(),
        };
        keeper.keep()
    });
    let keepers = join_all(keepers);
    tokio::select! {
        // First, so that the signal is caught before the first child is started.
        biased;
        error = children.watch() => error!(
            %error,
            "cannot monitor child processes; the supervisor is stopping"
        ),
        _ = keepers => {}
    }
}

#[cfg(test)]
mod tests;
