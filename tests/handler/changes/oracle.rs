//! Checks a history against the rules for changed conversations. It knows nothing about checkpoints or records.
//!
//! 1. An answer counts only for the question that the user saw.
//! 2. A result counts only for the answers that led to it, and no started call or received signal is rewound.
//! 3. An acknowledged answer or signal is consumed or visible to the operator, and beats the timeout if it is in time.
//! 4. A replay behaves like the first run.

use std::collections::BTreeMap;
use std::time::Duration;

use super::program::{Edit, Kind, Step};
use super::world::{Charge, Event, Fact, Report, Response, TIMED_OUT, World};

type Verdict = Result<(), &'static str>;

fn require(holds: bool, violation: &'static str) -> Verdict {
    if holds { Ok(()) } else { Err(violation) }
}

fn report_of(event: &Event) -> Option<&Report> {
    match event {
        Event::Reported(report) | Event::Charged(Charge { report, .. }, _) => Some(report),
        _ => None,
    }
}

pub(super) struct Oracle<'a> {
    pub(super) world: &'a World,
    pub(super) timeout: Duration,
    /// The chat's dead letters and leftovers as JSON, if the conversation has ended.
    pub(super) visible: Option<&'a str>,
}

impl Oracle<'_> {
    /// Returns each violated rule with its first event.
    pub(super) fn violations(&self) -> BTreeMap<&'static str, String> {
        let mut found = BTreeMap::new();
        for (at, event) in self.events().enumerate() {
            if let Err(rule) = self.check(at, event) {
                found.entry(rule).or_insert_with(|| format!("{event:?}"));
            }
        }
        found
    }

    fn events(&self) -> impl Iterator<Item = &Event> {
        self.world.history.iter().map(|(_, event)| event)
    }

    fn step(&self, revision: usize) -> &Step {
        &self.world.code.steps[revision]
    }

    fn step_of(&self, charge: &Charge) -> &Step {
        self.step(charge.report.at.unwrap())
    }

    /// Returns the answers and signals among the facts.
    fn inputs<'f>(&self, facts: &'f [Fact]) -> Vec<(usize, &'f str)> {
        let inputs = facts.iter().filter(|fact| self.step(fact.0).kind != Kind::Call);
        inputs.map(|(step, _, value)| (self.step(*step).origin, value.as_str())).collect()
    }

    fn check(&self, at: usize, event: &Event) -> Verdict {
        if let Some(report) = report_of(event) {
            (0..report.facts.len()).try_for_each(|fact| self.check_fact(at, report, fact))?;
            self.events().take(at).try_for_each(|earlier| self.check_replay(earlier, report))?;
        }
        match event {
            Event::Answered { value, .. } => {
                require(self.is_accounted_for(value), "rule 3: an answer is lost")
            }
            Event::Signaled { value, .. } => {
                require(self.is_accounted_for(value), "rule 3: a signal is lost")
            }
            Event::Charged(charge, _) => {
                self.check_key(at, charge)?;
                require(self.is_visible(at, charge), "rule 2: a started call is forgotten")
            }
            Event::Routed(text) => {
                let is_answer =
                    |event: &Event| matches!(event, Event::Poisoned(one) if one == text);
                require(!self.events().any(is_answer), "rule 1: a retried answer reaches a route")
            }
            Event::SignalRejectedDuringCall => Err("rule 3: a signal during a call is rejected"),
            Event::Held => {
                let is_cause = |event: &Event| match event {
                    Event::Deployed(edit) => {
                        !matches!(edit, Edit::RewordSafely | Edit::ReorderItems)
                    }
                    Event::Charged(_, response) => *response == Response::Fatal,
                    _ => false,
                };
                require(self.events().take(at).any(is_cause), "rule 4: matching code is held")
            }
            _ => Ok(()),
        }
    }

    /// Checks that the user or the bank has supplied a value for the step that received it.
    fn check_fact(&self, at: usize, report: &Report, index: usize) -> Verdict {
        let (step, item, received) = &report.facts[index];
        let step = self.step(*step);
        if received == TIMED_OUT {
            let is_late = !self.has_input_in_time(at, report, step);
            return require(is_late, "rule 3: a timeout beats an input that was in time");
        }
        let is_source = |event: &Event| match event {
            Event::Answered { value, seen } => {
                value == received && seen.iter().any(|one| step.accepts_answer_to(self.step(*one)))
            }
            Event::Signaled { value, conversation, wait } => {
                (value, conversation, *wait) == (received, &report.conversation, step.origin)
            }
            Event::Charged(charge, response) => {
                *received == format!("{response:?}:{}", charge.key).to_lowercase()
                    && charge.report.conversation == report.conversation
                    && self.is_for(charge, step, *item, &report.facts[..index])
            }
            _ => false,
        };
        let violation = match step.kind {
            Kind::Ask => "rule 1: an answer counts for another question",
            Kind::Call => "rule 2: a result counts for another input",
            Kind::Wait | Kind::Sleep => "rule 3: a signal reaches another wait",
        };
        require(self.events().any(is_source), violation)
    }

    /// Returns `true` if the charge was made for this call. Only `about` lets the runtime see a call's own price.
    fn is_for(&self, charge: &Charge, step: &Step, item: usize, facts: &[Fact]) -> bool {
        let made = self.step_of(charge);
        (made.origin, charge.item) == (step.origin, item)
            && (made.price == step.price || !step.has_about)
            && self.inputs(&charge.report.facts) == self.inputs(facts)
    }

    fn has_input_in_time(&self, at: usize, report: &Report, step: &Step) -> bool {
        let (mut deadline, mut has_input) = (None, false);
        for (time, event) in &self.world.history[..at] {
            let is_in_time = deadline.is_none_or(|deadline| *time < deadline);
            match event {
                Event::Reported(Report { conversation, at: Some(next), .. })
                    if *conversation == report.conversation
                        && self.step(*next).origin == step.origin =>
                {
                    deadline.get_or_insert(*time + self.timeout);
                }
                Event::Asked(again) if self.step(*again).origin == step.origin => has_input = false,
                Event::Answered { seen, .. } if deadline.is_some() && is_in_time => {
                    has_input |=
                        matches!(seen[..], [one] if step.accepts_answer_to(self.step(one)));
                }
                Event::Signaled { conversation, wait, .. } if is_in_time => {
                    has_input |= (conversation, *wait) == (&report.conversation, step.origin);
                }
                _ => {}
            }
        }
        has_input
    }

    /// Checks that a report does not contradict an earlier one.
    fn check_replay(&self, earlier: &Event, report: &Report) -> Verdict {
        let Some(old) = report_of(earlier).filter(|old| old.conversation == report.conversation)
        else {
            return Ok(());
        };
        let (before, now) = (self.inputs(&old.facts), self.inputs(&report.facts));
        if let Some(changed) = before.iter().zip(&now).position(|(one, other)| one != other) {
            require(!matches!(earlier, Event::Charged(..)), "rule 2: a started call is rewound")?;
            let has_signal = before[changed..]
                .iter()
                .any(|(step, value)| self.step(*step).kind == Kind::Wait && *value != TIMED_OUT);
            require(!has_signal, "rule 2: a received signal is rewound")?;
        }
        let call = |fact: &Fact| (self.step(fact.0).origin, fact.1);
        let mut results = old.facts.iter().filter(|fact| self.step(fact.0).kind == Kind::Call);
        let differs =
            |old: &Fact| report.facts.iter().any(|new| call(new) == call(old) && new.2 != old.2);
        require(!results.any(differs), "rule 4: a replay takes another branch after a call")
    }

    fn check_key(&self, at: usize, charge: &Charge) -> Verdict {
        let step = self.step_of(charge);
        for (index, event) in self.events().enumerate().take(at) {
            let Event::Charged(old, response) = event else { continue };
            let mut since = self.events().take(at).skip(index);
            if old.key == charge.key {
                let is_same = self.is_for(old, step, charge.item, &charge.report.facts);
                require(is_same, "rule 4: a key is reused for another input")?;
                // A crash can lose the response, unless the code has already reported it.
                let has_result = |one: &Report| one.facts.iter().any(|f| f.2.ends_with(&old.key));
                let is_lost = since
                    .take_while(|event| !report_of(event).is_some_and(has_result))
                    .any(|event| matches!(event, Event::Crashed));
                let has_returned = matches!(response, Response::Paid | Response::Declined);
                require(!has_returned || is_lost, "rule 4: a call that returned runs again")?;
            } else if old.report.conversation == charge.report.conversation
                && (self.step_of(old).origin, old.item) == (step.origin, charge.item)
            {
                let is_declined = since.any(
                    |event| matches!(event, Event::Charged(one, Response::Declined) if one.key == old.key),
                );
                require(is_declined, "rule 4: a call is charged again with a new key")?;
            }
        }
        Ok(())
    }

    fn is_accounted_for(&self, value: &str) -> bool {
        let mut facts = self.events().filter_map(report_of).flat_map(|report| &report.facts);
        facts.any(|fact| fact.2 == value)
            || self.events().any(|event| matches!(event, Event::Routed(text) if text == value))
            || self.visible.is_none_or(|visible| visible.contains(value))
    }

    /// Returns `true` unless a call may have taken effect without the final code or the operator knowing.
    fn is_visible(&self, at: usize, charge: &Charge) -> bool {
        let mut is_reported = false;
        self.visible.is_none_or(|visible| visible.contains(&charge.key))
            || self.events().skip(at).any(|event| match event {
                Event::Charged(one, Response::Declined) => one.key == charge.key,
                Event::Reported(report) => {
                    let has_result = report.facts.iter().any(|fact| fact.2.ends_with(&charge.key));
                    is_reported |= has_result;
                    has_result && report.at.is_none()
                }
                Event::Canceled { was_held } => is_reported && !was_held,
                _ => false,
            })
    }
}
