//! The bank, the deployed code, and the history of everything that the user and the bank have seen.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::program::{Code, Edit, Random};

/// The value of a question or wait that has timed out.
pub(super) const TIMED_OUT: &str = "timeout";

/// A step's revision, the item of a call, and the value that the code received.
pub(super) type Fact = (usize, usize, String);

/// The code's view of its conversation. The user receives one before each wait, and the bank with each call.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Report {
    pub(super) conversation: String,
    /// The revision of the next step, or `None` at the end.
    pub(super) at: Option<usize>,
    pub(super) facts: Vec<Fact>,
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Charge {
    pub(super) key: String,
    pub(super) item: usize,
    pub(super) report: Report,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Response {
    Paid,
    /// A definite error, which the code catches.
    Declined,
    /// An error after the charge, which the code catches.
    Unknown,
    /// An error after the charge, which fails the attempt.
    Transient,
    /// An error after the charge, which causes a dead letter.
    Fatal,
    /// The call does not return before the process crashes.
    Hang,
}

#[derive(Debug)]
pub(super) enum Event {
    Deployed(Edit),
    Crashed,
    /// The user has sent a unique text after seeing a question. On a real clock, several may be the latest.
    Answered {
        value: String,
        seen: Vec<usize>,
    },
    /// The node has acknowledged a unique value for the wait with this revision.
    Signaled {
        value: String,
        conversation: String,
        wait: usize,
    },
    Asked(usize),
    Reported(Report),
    Routed(String),
    /// The code has failed after it received this value.
    Poisoned(String),
    Held,
    Charged(Charge, Response),
    Retried,
    SignalRejectedDuringCall,
    Canceled {
        was_held: bool,
    },
    /// Appears only in the trace.
    Note(String),
}

pub(super) type Shared = Arc<Mutex<World>>;

pub(super) struct World {
    pub(super) code: Code,
    /// An input has the latest time at which it can have happened, and a reply has the earliest.
    pub(super) history: Vec<(Duration, Event)>,
    pub(super) now: Duration,
    /// The code fails when it receives this value.
    pub(super) poison: Option<String>,
    /// The number of calls to let pass, and the response to the one after them.
    pub(super) fault: Option<(usize, Response)>,
    pub(super) is_hanging: bool,
    is_declined: HashMap<String, bool>,
    random: Random,
}

impl World {
    pub(super) fn generate(seed: u64, has_ids: bool) -> Shared {
        Arc::new(Mutex::new(Self {
            code: Code::generate(seed, has_ids),
            history: Vec::new(),
            now: Duration::ZERO,
            poison: None,
            fault: None,
            is_hanging: false,
            is_declined: HashMap::new(),
            random: Random(!seed),
        }))
    }

    pub(super) fn record(&mut self, event: Event) {
        self.history.push((self.now, event));
    }

    pub(super) fn charge(&mut self, charge: Charge) -> Response {
        let is_declined =
            *self.is_declined.entry(charge.key.clone()).or_insert(self.random.one_in(6));
        let fault = self.fault.take_if(|(after, _)| *after == 0);
        if let Some((after, _)) = &mut self.fault {
            *after -= 1;
        }
        let response = match fault {
            Some((_, response)) => response,
            None if self.random.one_in(5) => Response::Unknown,
            None if is_declined => Response::Declined,
            None => Response::Paid,
        };
        self.is_hanging |= response == Response::Hang;
        self.record(Event::Charged(charge, response));
        response
    }

    pub(super) fn trace(&self) -> String {
        let show = |Report { conversation, at, facts }: &Report| {
            let facts = facts.iter().map(|(step, _, value)| format!("{step}={value:.13}"));
            format!("{conversation} at {at:?} after [{}]", facts.collect::<Vec<_>>().join(" "))
        };
        let lines = self.history.iter().map(|(time, event)| {
            let text = match event {
                Event::Note(text) => text.clone(),
                Event::Reported(report) => format!("Reported {}", show(report)),
                Event::Charged(Charge { key, item, report }, response) => {
                    format!("Charged {key:.4} for item {item} of {}: {response:?}", show(report))
                }
                event => format!("{event:?}"),
            };
            format!("{:6.1} {text}", time.as_secs_f64())
        });
        lines.collect::<Vec<_>>().join("\n")
    }
}
