//! What this replica knows about the message of each answer that it is streaming.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::content::Content;
use crate::types::Fence;

/// The time after which the state of an answer whose turn was lost is dropped.
const ABANDONED: Duration = Duration::from_secs(600);

/// The answers that this replica is previewing, by the name of their row.
#[derive(Default)]
pub(super) struct Streams(pub(super) Mutex<HashMap<String, (Instant, Answer)>>);

#[derive(Clone)]
pub(super) struct Answer {
    pub(super) fence: Fence,
    /// The timestamp of the answer's message.
    pub(super) ts: Option<String>,
    pub(super) is_stored: bool,
    pub(super) state: State,
}

#[derive(Clone)]
pub(super) enum State {
    /// There is no message yet.
    New,
    /// A message may have been created, and its timestamp is unknown.
    Lost,
    /// The stream is open and shows exactly this Markdown.
    Streaming(String),
    /// The stream may be open, and its text is unknown.
    InDoubt,
    /// The message is not a stream, and shows this content if that is known.
    Edited(Option<Box<Content>>),
}

impl Streams {
    pub(super) fn get(&self, row: &str) -> Option<Answer> {
        self.0.lock().get(row).map(|(_, answer)| answer.clone())
    }

    pub(super) fn set(&self, row: &str, answer: &Answer) {
        let mut all = self.0.lock();
        if all.insert(row.to_owned(), (Instant::now(), answer.clone())).is_none() {
            all.retain(|_, (used_at, _)| used_at.elapsed() < ABANDONED);
        }
    }
}
