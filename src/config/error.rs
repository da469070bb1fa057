//! Configuration errors, each with the source of the offending value.

use std::fmt;
use std::path::PathBuf;

/// The source of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// A line of the configuration file, counted from 1.
    Line(PathBuf, usize),
    /// An environment variable.
    Variable(String),
    /// A command-line flag.
    Flag(String),
}

impl Place {
    /// Returns the precedence of this source. The higher one wins.
    pub(crate) fn rank(&self) -> u8 {
        match self {
            Self::Line(..) => 1,
            Self::Variable(_) => 2,
            Self::Flag(_) => 3,
        }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Line(path, line) => write!(f, "{} line {line}", path.display()),
            Self::Variable(name) => write!(f, "environment variable {name}"),
            Self::Flag(flag) => write!(f, "flag {flag}"),
        }
    }
}

/// An error in the configuration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The configuration file cannot be read.
    #[error("cannot read the configuration file {path}: {why}")]
    Read {
        /// The path of the file.
        path: String,
        /// The operating system's error message.
        why: String,
    },
    /// The configuration file is not valid TOML.
    #[error("{place}: invalid TOML: {why}")]
    Syntax {
        /// The location of the error.
        place: Place,
        /// The parser's error message.
        why: String,
    },
    /// No setting has this name.
    #[error("{place}: unknown setting `{key}`{hint}")]
    Unknown {
        /// The source of the key.
        place: Place,
        /// The unknown key.
        key: String,
        /// A suggested spelling, or a pointer to the list of settings.
        hint: String,
    },
    /// A setting has an invalid value.
    #[error("{place}: invalid value {value:?} for `{key}`: {why}")]
    Impossible {
        /// The source of the value.
        place: Place,
        /// The name of the setting.
        key: &'static str,
        /// The invalid value, without any credentials that it contained.
        value: String,
        /// A description of the valid values.
        why: String,
    },
    /// Two mutually exclusive settings are both set.
    #[error("{place}: `{key}` conflicts with `{other}` ({other_place}); set only one of them")]
    Contradiction {
        /// The source of the first setting.
        place: Place,
        /// The name of the first setting.
        key: &'static str,
        /// The name of the second setting.
        other: &'static str,
        /// The source of the second setting.
        other_place: Place,
    },
    /// A `[providers.ID]` table is invalid.
    #[error("{place}: provider `{provider}`: {why}")]
    Provider {
        /// The location of the error.
        place: Place,
        /// The provider's id.
        provider: String,
        /// A description of the problem.
        why: String,
    },
    /// A required setting is missing.
    #[error("`{key}` is not set: {why}")]
    Missing {
        /// The name of the setting.
        key: &'static str,
        /// Why the setting is required, and how to set it.
        why: &'static str,
    },
}
