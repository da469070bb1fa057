//! How a verb ends when it cannot do what it was asked: one line for people, one code for scripts.

use std::process::ExitCode;

use crate::config;

/// The exit codes and their meanings, for `--help` and `docs/reference/cli.md`.
pub(crate) const EXIT_CODES: &[(u8, &str)] = &[
    (0, "Success, or a clean shutdown. `supervise` exits with the code of its command."),
    (1, "The command failed. The reason is on stderr."),
    (2, "Invalid command line, environment variable or configuration."),
    (3, "A port is already in use."),
    (
        4,
        "The data directory is in use, corrupted, not writable, or a copy of one in use; or a backup is unreadable.",
    ),
    (5, "No response: the node is unreachable, or the cluster has no quorum."),
    (6, "Rejected: wrong secret, wrong cluster, or the change is not allowed."),
    (7, "The cluster, the data directory or a backup requires a newer version of this program."),
    (8, "`bench` needs a feature that is unavailable on this machine. See stderr for details."),
    (130, "Killed immediately by a second Ctrl-C."),
];

/// Why a verb failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// Settings.
    #[error(transparent)]
    Config(#[from] config::Error),
    /// What was asked makes no sense.
    #[error("{0}")]
    Usage(String),
    /// Somebody else listens.
    #[error("{0}")]
    PortTaken(String),
    /// The data directory.
    #[error("{0}")]
    Directory(String),
    /// Nobody answers.
    #[error("{0}")]
    NoAnswer(String),
    /// The group has no leader at the moment; nothing was done.
    #[error("{0}")]
    Leaderless(String),
    /// The group says no.
    #[error("{0}")]
    Refused(String),
    /// A newer version has to be started.
    #[error("{0}")]
    TooOld(String),
    /// The machine does not let it be done.
    #[error("{0}")]
    Forbidden(String),
    /// The supervised command did not end well; its code, or 128 and the signal's number.
    #[error("the command exited ({how})")]
    Child {
        /// The code to pass on.
        code: u8,
        /// In the system's words.
        how: String,
    },
    /// Stopped the hard way.
    #[error("the nodes were killed; everything they had acknowledged is on disk")]
    Killed,
    /// Anything else.
    #[error("{0}")]
    Other(String),
}

impl Failure {
    /// The code of [`EXIT_CODES`].
    pub(crate) fn code(&self) -> ExitCode {
        ExitCode::from(match self {
            Self::Other(_) => 1,
            Self::Config(_) | Self::Usage(_) => 2,
            Self::PortTaken(_) => 3,
            Self::Directory(_) => 4,
            Self::NoAnswer(_) | Self::Leaderless(_) => 5,
            Self::Refused(_) => 6,
            Self::TooOld(_) => 7,
            Self::Forbidden(_) => 8,
            Self::Killed => 130,
            Self::Child { code, .. } => *code,
        })
    }
}
