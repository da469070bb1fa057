//! The exception of a handler in another process.

use std::error::Error;

use super::SOURCES_MAX;

#[derive(Debug, thiserror::Error)]
#[error("{message}, in {place}")]
pub(crate) struct Exception {
    /// The exception's type and text, which can quote a user's message.
    pub(crate) message: String,
    /// The function, file and line.
    pub(crate) place: String,
}

impl Exception {
    /// Returns the exception among an error and its sources.
    pub(crate) fn of<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a Self> {
        let sources = std::iter::successors(Some(error), |&error| error.source());
        sources.take(SOURCES_MAX).find_map(|error| error.downcast_ref())
    }
}
