//! Remembers this replica's latest errors in a form that the console may show.
//!
//! Problem: the console never shows message texts, but an error can quote one.
//! Idea: an error's free-form part is retained only if the message that caused it is known, and every quotation of
//! that message is removed. Otherwise, only the kind and place of the error are retained.

use std::collections::{BTreeMap, VecDeque};
use std::time::{SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::error::{Exception, RuntimeError, during_call, step_place};
use crate::types::{TicketId, excerpt};

const FAILURES_MAX: usize = 2_048;
const REDACTED: &str = "[redacted]";
/// A run of this many characters that also occurs in the message is a quotation.
const QUOTE_CHARS: usize = 12;
/// A shorter word of the message is removed only if it is the whole message.
const WORD_BYTES_MIN: usize = 4;
/// The characters at the start of a message that are compared with an error.
const COMPARED_CHARS_MAX: usize = 16_384;

/// An error, without message texts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Failure {
    pub(crate) at_ms: u64,
    pub(crate) chat: Option<String>,
    /// The journaled message whose attempt has failed.
    pub(crate) ticket: Option<TicketId>,
    /// The number of that attempt, or 0.
    pub(crate) attempt: u32,
    pub(crate) error: String,
}

/// The attempt at a message during which an error occurred.
#[derive(Clone, Copy, Default)]
pub(crate) struct FailedAttempt<'a> {
    pub(crate) ticket: Option<TicketId>,
    pub(crate) number: u32,
    pub(crate) text: Option<&'a str>,
}

#[derive(Debug, Default)]
pub(crate) struct RecentFailures {
    failures: Mutex<VecDeque<Failure>>,
    /// When and why each provider last stopped, unless it has connected since.
    providers: Mutex<BTreeMap<String, (u64, String)>>,
}

/// Returns this machine's time in milliseconds since the Unix epoch. It is used only for display.
pub(crate) fn wall_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
}

impl RecentFailures {
    pub(crate) fn add(&self, chat: Option<&str>, error: &RuntimeError, during: FailedAttempt<'_>) {
        let at_ms = wall_ms();
        if let RuntimeError::Provider { provider, why } = error {
            self.providers.lock().insert(provider.clone(), (at_ms, excerpt(why.clone())));
        }
        let failure = Failure {
            at_ms,
            chat: chat.map(str::to_owned),
            ticket: during.ticket,
            attempt: during.number,
            error: describe(error, during.text),
        };
        let mut failures = self.failures.lock();
        if failures.len() == FAILURES_MAX {
            failures.pop_front();
        }
        failures.push_back(failure);
    }

    /// Returns up to `limit` matching failures, newest first.
    pub(crate) fn latest(&self, limit: usize, wanted: impl Fn(&Failure) -> bool) -> Vec<Failure> {
        self.failures.lock().iter().rev().filter(|one| wanted(one)).take(limit).cloned().collect()
    }

    pub(crate) fn provider_connected(&self, provider: &str) {
        self.providers.lock().remove(provider);
    }

    /// Returns when and why a provider stopped, unless it has connected since.
    pub(crate) fn of_provider(&self, provider: &str) -> Option<(u64, String)> {
        self.providers.lock().get(provider).cloned()
    }
}

/// Describes an error. `text` is the message that was being handled, if it is known.
pub(crate) fn describe(error: &RuntimeError, text: Option<&str>) -> String {
    let with = |what: String, detail: &dyn std::fmt::Display| match text {
        Some(text) => format!("{what}: {}", without_quotes(&detail.to_string(), text)),
        None => what,
    };
    // A route's description, such as `any message`, is not a name.
    let named = |place: &str| match place.strip_prefix("handler ") {
        Some(route) => format!("the handler for {route}"),
        None => place.to_owned(),
    };
    excerpt(match error {
        RuntimeError::Handler { route, source, .. } => match Exception::of(&**source) {
            Some(Exception { message, place }) => {
                with(format!("the handler failed in {place}"), message)
            }
            None => with(format!("the handler for {route} failed"), source),
        },
        RuntimeError::Step { flow, step, source, .. } => match Exception::of(&**source) {
            Some(Exception { message, place }) => {
                with(format!("{} failed in {place}", step_place(flow, step)), message)
            }
            None => with(format!("{} failed", step_place(flow, step)), source),
        },
        RuntimeError::Panicked { place, what, .. } => {
            with(format!("{} panicked", named(place)), what)
        }
        RuntimeError::Enter { source, .. } => with("failed to enter a flow".to_owned(), source),
        RuntimeError::TimedOut { place, limit, call, .. } => {
            let during = during_call(call.as_deref());
            format!("{} exceeded the step timeout of {limit:?}{during}", named(place))
        }
        RuntimeError::Interrupted { times, .. } => {
            format!("{times} processes exited while handling the message")
        }
        RuntimeError::Store { source, .. } => format!("failed to load the chat: {source}"),
        RuntimeError::Commit { source, .. } => format!("failed to commit the turn: {source}"),
        RuntimeError::Unsent { source, .. } => format!("a reply is waiting: {source}"),
        // These can quote a text that is not known here.
        RuntimeError::Message { .. } => "failed to decode the message".to_owned(),
        RuntimeError::Checkpoint { flow, .. } => format!("cannot resume the flow {flow}"),
        RuntimeError::Signal { .. } => "a signal was discarded".to_owned(),
        RuntimeError::Send { .. } | RuntimeError::UnknownReplyFailed { .. } => {
            "a reply was not delivered".to_owned()
        }
        RuntimeError::QuestionUndelivered { flow, .. } => {
            format!("the flow {flow} ended because its question was not delivered")
        }
        RuntimeError::Coordination(_)
        | RuntimeError::StepTooLong { .. }
        | RuntimeError::Blocked { .. }
        | RuntimeError::Job { .. }
        | RuntimeError::Item { .. }
        | RuntimeError::Provider { .. } => error.to_string(),
    })
}

/// Shortens an error, and replaces its quotations of `text`: the whole text, longer runs of it, and words that look
/// like numbers or addresses. Case and escapes such as `\n` are ignored.
pub(crate) fn without_quotes(error: &str, text: &str) -> String {
    let lower = |c: char| c.to_lowercase().next().unwrap_or(c);
    let text: String = text.trim().chars().take(COMPARED_CHARS_MAX).map(lower).collect();
    let escaped = format!("{text:?}");
    let escaped = &escaped[1..escaped.len() - 1];
    let shown: Vec<char> = excerpt(error.to_owned()).chars().collect();
    let compared: Vec<char> = shown.iter().copied().map(lower).collect();
    let mut is_quoted = vec![false; shown.len()];

    for (start, run) in compared.windows(QUOTE_CHARS).enumerate() {
        let run: String = run.iter().collect();
        if text.contains(&run) || escaped.contains(&run) {
            is_quoted[start..start + QUOTE_CHARS].fill(true);
        }
    }
    let words =
        text.split_whitespace().map(|word| word.trim_matches(|c| !char::is_alphanumeric(c)));
    let personal = words.filter(|word| {
        word.len() >= WORD_BYTES_MIN && word.contains(|c: char| c.is_numeric() || c == '@')
    });
    // A handler usually quotes a command's arguments without the command.
    let arguments = text.split_once(' ').filter(|_| text.starts_with('/'));
    let whole = [text.as_str(), escaped, arguments.map_or("", |(_, rest)| rest.trim())];
    let is_boundary = |c: Option<&char>| !c.is_some_and(char::is_ascii_alphanumeric);
    for quote in whole.into_iter().chain(personal).filter(|quote| !quote.is_empty()) {
        let quote: Vec<char> = quote.chars().collect();
        for (start, run) in compared.windows(quote.len()).enumerate() {
            let end = start + quote.len();
            if run == quote
                && is_boundary(compared[..start].last())
                && is_boundary(compared.get(end))
            {
                is_quoted[start..end].fill(true);
            }
        }
    }

    let mut result = String::new();
    for (at, c) in shown.into_iter().enumerate() {
        if !is_quoted[at] {
            result.push(if c.is_control() { ' ' } else { c });
        } else if at == 0 || !is_quoted[at - 1] {
            result.push_str(REDACTED);
        }
    }
    result
}
