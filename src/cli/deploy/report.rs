//! Groups the results of a deploy check by verdict, conversation and reason.

use std::collections::BTreeMap;

use serde_json::json;

use crate::bot::conversation::operator::CommandResult;
use crate::cli::client::{columns, pretty};
use crate::http::conversations::ListedConversation;
use crate::types::excerpt;

/// The rows of the table. The JSON has all groups.
const ROWS_MAX: usize = 50;

/// The worst comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    NewlyHeld,
    Failed,
    AlreadyHeld,
    AskedAgain,
    Continues,
}

impl Verdict {
    const ALL: [Self; 5] =
        [Self::Continues, Self::AskedAgain, Self::NewlyHeld, Self::AlreadyHeld, Self::Failed];

    fn code(self) -> &'static str {
        match self {
            Self::NewlyHeld => "newly_held",
            Self::Failed => "failed",
            Self::AlreadyHeld => "already_held",
            Self::AskedAgain => "asked_again",
            Self::Continues => "continue",
        }
    }

    fn words(self) -> String {
        self.code().replace('_', " ")
    }
}

/// The chats of each verdict, name and reason.
#[derive(Default)]
pub(super) struct Report(BTreeMap<(Verdict, String, String), Vec<String>>);

impl Report {
    pub(super) fn add(&mut self, listed: &ListedConversation, result: CommandResult) {
        let is_held = listed.held.is_some();
        let (verdict, why) = match result {
            CommandResult::Gone => return,
            CommandResult::Done if is_held => {
                (Verdict::Continues, "the code matches again".to_owned())
            }
            CommandResult::Done => (Verdict::Continues, String::new()),
            CommandResult::WouldCall(name) => {
                (Verdict::Continues, format!("checked only up to call {name:?}, which would run"))
            }
            CommandResult::WouldAskAgain(why) => (Verdict::AskedAgain, why),
            CommandResult::WouldBeHeld(why) | CommandResult::Failed(why) if is_held => {
                (Verdict::AlreadyHeld, why)
            }
            CommandResult::WouldBeHeld(why) => (Verdict::NewlyHeld, why),
            CommandResult::Failed(why) => (Verdict::Failed, why),
            other => (Verdict::Failed, format!("unexpected result {other:?}")),
        };
        let chats = self.0.entry((verdict, listed.name.clone(), excerpt(why))).or_default();
        chats.push(listed.chat.to_string());
    }

    pub(super) fn count(&self, verdict: Verdict) -> usize {
        self.0.iter().filter(|(group, _)| group.0 == verdict).map(|(_, chats)| chats.len()).sum()
    }

    pub(super) fn to_json(&self) -> String {
        let counts = BTreeMap::from(Verdict::ALL.map(|one| (one.code(), self.count(one))));
        let groups = self.0.iter().map(|((verdict, name, why), chats)| {
            json!({ "result": verdict.code(), "name": name, "why": why, "chats": chats })
        });
        pretty(&json!({ "counts": counts, "groups": groups.collect::<Vec<_>>() }))
    }

    pub(super) fn to_text(&self) -> String {
        if self.0.is_empty() {
            return "no open conversations".to_owned();
        }
        let rows = self.0.iter().take(ROWS_MAX).map(|((verdict, name, why), chats)| {
            let example = chats.iter().min().cloned().unwrap_or_default();
            [verdict.words(), name.clone(), chats.len().to_string(), example, why.clone()]
        });
        let mut text = columns(&["RESULT", "NAME", "CHATS", "EXAMPLE", "REASON"], rows);
        if self.0.len() > ROWS_MAX {
            text += "pass --json for the remaining rows\n";
        }
        let counts = Verdict::ALL.map(|one| format!("{} {}", self.count(one), one.words()));
        format!("{text}\n{}", counts.join(", "))
    }
}
