//! The way a conversation came: for users who want to go back, and for corrections, which return.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Steps remembered: checkpoints hold them, each with its state.
const PASSED_MAX: usize = 16;
/// All of those states together, as text.
const BYTES_MAX: usize = 64 * 1024;

/// A step that was left, as it was entered.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Passed {
    pub(crate) step: String,
    pub(crate) state: Value,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    returns_to: Option<String>,
}

impl Passed {
    pub(crate) fn new(step: &str, state: Value) -> Self {
        Self { step: step.to_owned(), state, returns_to: None }
    }
}

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Trail {
    /// The newest last.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    passed: Vec<Passed>,
    /// The step that asked for a correction, which the one at work returns to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) returns_to: Option<String>,
    /// Whether anybody can go back.
    #[serde(skip)]
    remembers: bool,
}

impl Trail {
    /// The same, of a flow that has words for going back, or has none.
    pub(crate) fn remembering(self, remembers: bool) -> Self {
        Self { remembers, ..self }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.passed.is_empty() && self.returns_to.is_none()
    }

    /// A step that asked something was left.
    pub(crate) fn leave(&mut self, step: &str, state: &Result<Value, String>) {
        let Some(state) = state.as_ref().ok().filter(|_| self.remembers) else { return };
        let returns_to = self.returns_to.clone().filter(|to| to != step);
        self.passed.push(Passed { step: step.to_owned(), state: state.clone(), returns_to });
        let mut bytes: usize = self.passed.iter().map(|one| one.state.to_string().len()).sum();
        while self.passed.len() > PASSED_MAX || bytes > BYTES_MAX {
            bytes -= self.passed.remove(0).state.to_string().len();
        }
    }

    /// A step begins.
    pub(crate) fn enter(&mut self, step: &str) {
        if self.returns_to.as_deref() == Some(step) {
            self.returns_to = None;
        }
    }

    /// Goes back by a step; `None` where there was none before.
    pub(crate) fn back(&mut self) -> Option<Passed> {
        let passed = self.passed.pop()?;
        self.returns_to.clone_from(&passed.returns_to);
        Some(passed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn o6_the_way_back_is_the_way_that_was_gone() {
        let mut trail = Trail { remembers: true, ..Trail::default() };
        for step in 0..20 {
            trail.leave(&step.to_string(), &Ok(step.into()));
        }
        // A correction of one of them, asked for by the last.
        trail.returns_to = Some("19".to_owned());
        trail.enter("3");
        trail.leave("3", &Ok(30.into()));
        trail.enter("4");
        let stored = serde_json::to_string(&trail).unwrap();
        let mut trail: Trail = serde_json::from_str(&stored).unwrap();
        let back = trail.back().unwrap();
        assert_eq!(
            (&*back.step, back.state, trail.returns_to.as_deref()),
            ("3", 30.into(), Some("19"))
        );
        assert_eq!((trail.back().unwrap().step, &trail.returns_to), ("19".to_owned(), &None));
        let rest = std::iter::from_fn(|| trail.back()).count();
        assert_eq!(rest, PASSED_MAX - 2);
        trail.leave("1", &Ok(1.into()));
        assert!(trail.is_empty(), "a flow without a word for it remembers nothing");
    }
}
