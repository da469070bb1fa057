//! The open question as the user saw it, and the choice that a tap or a typed text selects from it.
//!
//! The checkpoint stores this record. A replayed step may put the choices in another order, but
//! the user answers the message that was sent.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::identity::{Identity, meanings};
use super::input::yes_and_no::Words;
use crate::bot::command::without_bot_name;
use crate::content::characters::is_negation;
use crate::content::positions::{has_limit, numbering_is_ambiguous, numbers_in, whole_number};
use crate::content::taps::{ShownBy, Tap, short_digest};
use crate::content::{
    Choice, Content, Kind, Platform, Received, fit, is_same_word, matching_titles, simplified,
};
use crate::types::Message;

/// The `kind` of a tap on Telegram and Discord, whose providers report the button's id as the text.
pub(crate) const CALLBACK: &str = "callback";

/// A question that was sent. The default stands for one that an earlier release sent without a record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Shown {
    /// A digest of the question's text and choices.
    pub(crate) prompt: String,
    /// The token that its buttons carry, if they carry one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) token: Option<String>,
    /// The id and title of each choice.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) choices: Vec<(String, String)>,
    /// Whether a typed number can stand for a position.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    numbered: bool,
    /// Whether the recipient is a program that saw the ids.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    ids_shown: bool,
    /// Whether it is a template or a native payload, whose buttons are unknown to the bot.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    opaque: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) identity: Option<Arc<Identity>>,
}

impl Shown {
    /// Describes how `platform` shows a question. The result has no token yet.
    pub(crate) fn new(question: &Content, platform: &Platform) -> Self {
        let choices = question.choices();
        let is_native = |name: &str| name.eq_ignore_ascii_case(platform.name());
        let opaque = question.native.as_ref().is_some_and(|native| is_native(&native.platform))
            || (question.template.is_some() && platform.support(Kind::Template).is_some());
        Self {
            prompt: Self::prompt_of(question),
            token: None,
            identity: None,
            numbered: !choices.is_empty() && !opaque && is_numbered(question, platform),
            ids_shown: !choices.is_empty() && platform.shows_ids(),
            choices: choices.into_iter().map(|(id, title)| (id.into(), title.into())).collect(),
            opaque,
        }
    }

    /// Returns the digest of a question's text and choices.
    pub(crate) fn prompt_of(question: &Content) -> String {
        prompt(&question.text, &question.choices())
    }

    /// Returns `true` if `question` has the same text and the same choices, in any order.
    pub(super) fn has_prompt_of(&self, question: &Content, words: Option<Words>) -> bool {
        let choices: Vec<_> = self.choices.iter().map(|(id, title)| (&**id, &**title)).collect();
        self.prompt == prompt(&question.text, &choices)
            && meanings(choices, words) == meanings(question.choices(), words)
    }

    /// Returns `false` for a question that an earlier release sent.
    pub(crate) fn is_known(&self) -> bool {
        !self.prompt.is_empty()
    }

    /// Returns `true` if the question has buttons that can carry a token.
    pub(crate) fn can_have_token(&self) -> bool {
        !self.choices.is_empty() && !self.opaque
    }

    /// Returns `true` if a tap counts for this question.
    pub(crate) fn owns(&self, tap: &Tap) -> bool {
        match &tap.shown_by {
            ShownBy::Question(token) => self.token.as_ref() == Some(token),
            ShownBy::Menu if self.token.is_some() => false,
            ShownBy::Menu | ShownBy::Unknown => self.opaque || self.tapped(&tap.reported).is_some(),
        }
    }

    /// Converts a message that selects a choice into a tap on that choice, and leaves other answers unchanged.
    /// Returns `None` for a tap on a button that this question does not have.
    ///
    /// `closed` means that the question accepts only its choices.
    pub(crate) fn read(&self, message: Arc<Message>, closed: bool) -> Option<Arc<Message>> {
        let at = match message.choice() {
            Some(tapped) => match self.tapped(&tapped) {
                // A hook may have replaced the text.
                Some(at) if self.choices[at] == (tapped.id.clone(), tapped.title.clone()) => None,
                Some(at) => Some(at),
                // The step has no other way to learn the id of a native button.
                None if self.opaque && message.kind == CALLBACK => {
                    return Some(Arc::new(Message { text: tapped.id, ..Message::clone(&message) }));
                }
                None if self.opaque => None,
                None => return None,
            },
            None if self.choices.is_empty() => None,
            None if closed || message.received() == Received::Text => {
                // "Refund ❌" does not ask for a refund, unless the title has such an emoji too.
                let is_negated = message.text.contains(is_negation);
                self.typed(&without_bot_name(&message.text), closed)
                    .filter(|at| !is_negated || self.choices[*at].1.contains(is_negation))
            }
            None => None,
        };
        let Some((id, title)) = at.map(|at| &self.choices[at]) else { return Some(message) };
        let tap = Message { text: title.clone(), ..Message::clone(&message) };
        Some(Arc::new(tap.with_received(&Received::Choice(Choice::new(id, title)))))
    }

    fn tapped(&self, tapped: &Choice) -> Option<usize> {
        // A custom provider may report an id that it made up.
        let by_title = || self.only(|_, title| title == tapped.title);
        self.only(|id, _| id == tapped.id).or_else(by_title)
    }

    /// Returns the choice that a text selects, or `None` if it selects none or several.
    fn typed(&self, text: &str, closed: bool) -> Option<usize> {
        let titles: Vec<&str> = self.choices.iter().map(|(_, title)| title.as_str()).collect();
        let number = whole_number(text);
        match matching_titles(text, &titles)[..] {
            [] => {}
            [at] => return Some(at),
            _ if number.is_none() => return None,
            _ => {}
        }
        let Some(number) = number else {
            let by_id = || self.only(|id, _| is_same_word(id, text));
            return self.whole_line(text).or_else(|| by_id().filter(|_| closed || self.ids_shown));
        };
        // If numbers are suggested and others are allowed, a typed number is the answer itself.
        let is_free = !closed && titles.iter().any(|title| whole_number(title).is_some());
        if self.numbered && !is_free && (1..=titles.len()).contains(&number) {
            return Some(number - 1);
        }
        if !closed {
            return None;
        }
        let mentions = |title: &str| numbers_in(title).any(|found| found == number);
        if titles.iter().any(|title| mentions(title)) {
            // Under "Keep" and "Delete 1 file", the user may mean the first button by 1.
            let is_lone = titles.iter().filter(|one| numbers_in(one).next().is_some()).count() == 1;
            let may_be_position = is_lone && (1..=titles.len()).contains(&number);
            let found = self.only(|_, title| mentions(title)).filter(|at| !has_limit(titles[*at]));
            return found.filter(|at| !may_be_position || at + 1 == number);
        }
        // A person can mean a numeric id only if the title starts with it, as "18:00" does with 18.
        let digits = number.to_string();
        let starts = |title: &str| simplified(title).split(':').next() == Some(digits.as_str());
        self.only(|id, title| id == digits && (self.ids_shown || starts(title)))
    }

    /// Matches a copied line of the numbered list, such as "2. Beef".
    fn whole_line(&self, text: &str) -> Option<usize> {
        let (position, title) = text.trim().split_once(' ').filter(|_| self.numbered)?;
        let at = whole_number(position)?.checked_sub(1)?;
        is_same_word(&self.choices.get(at)?.1, title).then_some(at)
    }

    /// Returns the position of the only choice whose id and title satisfy `matches`.
    fn only(&self, matches: impl Fn(&str, &str) -> bool) -> Option<usize> {
        let mut found = self.choices.iter().enumerate().filter(|(_, one)| matches(&one.0, &one.1));
        found.next().map(|(at, _)| at).filter(|_| found.next().is_none())
    }
}

fn prompt(text: &str, choices: &[(&str, &str)]) -> String {
    short_digest(&format!("{text}\n{choices:?}"))
}

/// Returns `true` if the user sees the position of each choice.
fn is_numbered(question: &Content, platform: &Platform) -> bool {
    let titles: Vec<&str> = question.choices().into_iter().map(|(_, title)| title).collect();
    if numbering_is_ambiguous(&titles) {
        return false;
    }
    if platform.shows_ids() {
        // A client application renders the choices itself, and may number them.
        return titles.iter().all(|title| whole_number(title).is_none());
    }
    // The attachment is not loaded yet, and does not affect how the choices are shown.
    let choices = Content { media: None, ..question.clone() }.caption("?");
    fit(&choices, platform).is_ok_and(|parts| parts.iter().all(|part| part.choices().is_empty()))
}
