//! How a request leaves a node, and what it means when no answer comes.
//!
//! Every request of a node goes through [`Clients::send`](super::peers::Clients::send): over HTTP, or
//! in a simulation to another node in the same thread. What went wrong is put into words of our own
//! there, so that whoever asked need not know which of the two it was.

use std::io;

use crate::tls::client::Error;

/// Why there is no answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RequestError {
    /// Nobody listens at the address: certainly not executed.
    Refused(String),
    /// No connection for another reason: certainly not executed.
    Connect(String),
    /// No answer in time.
    Timeout(String),
    /// The connection broke, or what came is no answer.
    Broken(String),
}

impl RequestError {
    /// In words.
    pub(crate) fn why(&self) -> &str {
        match self {
            Self::Refused(why) | Self::Connect(why) | Self::Timeout(why) | Self::Broken(why) => why,
        }
    }
}

/// The innermost cause, in words, and whether a connection was refused. The outer ones only name the URL.
fn cause(error: &(dyn std::error::Error + 'static)) -> (String, bool) {
    let mut cause = error;
    let mut refused = false;
    loop {
        refused |= cause
            .downcast_ref::<io::Error>()
            .is_some_and(|io| io.kind() == io::ErrorKind::ConnectionRefused);
        match cause.source() {
            Some(source) => cause = source,
            None => return (cause.to_string(), refused),
        }
    }
}

impl From<Error> for RequestError {
    fn from(error: Error) -> Self {
        let (why, refused) = cause(&error);
        match &error {
            _ if error.is_connect() && refused => Self::Refused(why),
            _ if error.is_connect() => Self::Connect(why),
            Error::Timeout => Self::Timeout(why),
            Error::Http(_) | Error::Request(_) => Self::Broken(why),
        }
    }
}

/// Of an answer's body: the question has arrived.
impl From<reqwest::Error> for RequestError {
    fn from(error: reqwest::Error) -> Self {
        let (why, _) = cause(&error);
        if error.is_timeout() { Self::Timeout(why) } else { Self::Broken(why) }
    }
}
