//! Decides whether a replayed question is the one that the user saw (guarantees DA2, DA8 to DA10).
//!
//! Every question is stored with its *prompt*, the digest of its text and choices. An [`Identity`] is stored beside
//! the prompt only if there is more to compare. An earlier release ignores it, and compares the prompts.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::input::yes_and_no::Words;
use crate::content::Content;
use crate::content::taps::short_digest;

/// A question without an id ends its conversation if it differs this many times in a row.
pub(crate) const CHANGES_MAX: u32 = 3;

/// The digests that identify a question, apart from its prompt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Identity {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) id: Option<String>,
    /// With an id: the choices, and `about` or else the numbers in the question.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) subject: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    about: Option<String>,
    /// The parts of the question that the prompt leaves out.
    #[serde(skip_serializing_if = "Option::is_none")]
    details: Option<String>,
}

/// The author's `id`, `about` and former texts.
#[derive(Debug, Default)]
pub(crate) struct Naming {
    pub(crate) id: Option<String>,
    pub(crate) about: Option<Value>,
    pub(crate) formerly: Vec<String>,
}

/// The question at which the last replays of a step diverged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Changed {
    /// Its position in the step, from 0.
    pub(crate) question: u32,
    pub(crate) times: u32,
}

impl Naming {
    /// Returns the question with each former text. A text with a number that is gone may have named another price.
    pub(crate) fn former(&self, content: &Content) -> Vec<Content> {
        let has_same_numbers = |text: &&String| {
            let mut current = numbers(&content.text);
            numbers(text).all(|number| current.any(|other| other == number))
        };
        let texts = self.formerly.iter().filter(has_same_numbers).cloned();
        texts.map(|text| Content { text, ..content.clone() }).collect()
    }

    /// Returns the identity of a question, or `None` if its prompt is sufficient.
    pub(crate) fn identify(&self, content: &Content, words: Option<Words>) -> Option<Identity> {
        let about = self.about.clone().map(|mut about| {
            about.sort_all_objects();
            short_digest(&about.to_string())
        });
        let details = details(content);
        let subject = self.id.as_ref().map(|_| {
            let texts = [&content.text].into_iter().chain(&details).filter(|_| about.is_none());
            let numbers: Vec<&str> = texts.flat_map(|text| numbers(text)).collect();
            short_digest(&json!([meanings(content.choices(), words), about, numbers]).to_string())
        });
        let details = (!details.is_empty()).then(|| short_digest(&details.join("\n")));
        let identity =
            Identity { id: self.id.as_deref().map(short_digest), subject, about, details };
        (identity != Identity::default()).then_some(identity)
    }
}

/// Returns `true` if an answer to the `stored` question counts for the `current` one.
///
/// Only the parts that both have are compared, so an author can add `id` or `about` while users are at the question.
pub(crate) fn is_same(
    stored: Option<&Identity>,
    current: Option<&Identity>,
    is_same_prompt: bool,
) -> bool {
    let Some((stored, current)) = stored.zip(current) else { return is_same_prompt };
    let agree = |one: &Option<String>, other: &Option<String>| {
        one.is_none() || other.is_none() || one == other
    };
    let looks_same = is_same_prompt && agree(&stored.details, &current.details);
    let means_same = stored.subject.is_some() && stored.subject == current.subject;
    agree(&stored.id, &current.id)
        && agree(&stored.about, &current.about)
        && (looks_same || means_same)
}

/// Returns the choices regardless of their order, and of the language of the built-in yes and no.
pub(super) fn meanings<'a>(
    mut choices: Vec<(&'a str, &'a str)>,
    words: Option<Words>,
) -> Vec<(&'a str, &'a str)> {
    for choice in &mut choices {
        if let Some(answer) = words.and_then(|words| words.read(choice.1)) {
            *choice = ("", if answer { "yes" } else { "no" });
        }
    }
    choices.sort_unstable();
    choices
}

/// Returns the texts besides the main text and the titles that can show a price or a date.
fn details(content: &Content) -> Vec<String> {
    let rows = content.list.iter().flat_map(|list| &list.sections).flat_map(|part| &part.rows);
    let mut described: Vec<_> =
        rows.filter_map(|row| Some((&row.id, row.description.as_ref()?))).collect();
    described.sort_unstable();
    let template = content.template.iter().map(|one| json!([one.name, one.parameters]));
    let payloads =
        template.chain(content.native.iter().map(|one| json!(one))).map(|mut payload| {
            payload.sort_all_objects();
            payload.to_string()
        });
    described.into_iter().map(|(id, text)| format!("{id} {text}")).chain(payloads).collect()
}

/// Returns the numbers of a text as they are written, with their signs and separators.
fn numbers(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_numeric() && !".,:/-−٫٬．，".contains(c))
        .map(|run| run.trim_start_matches([',', ':', '/', '，']))
        .map(|run| run.trim_end_matches(|c: char| !c.is_numeric()))
        .filter(|run| !run.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(id: Option<&str>, content: Value) -> Option<Identity> {
        let naming = Naming { id: id.map(str::to_owned), ..Naming::default() };
        naming.identify(&serde_json::from_value(content).unwrap(), None)
    }

    #[test]
    fn da9_numbers_count_with_their_signs_separators_and_order() {
        for (one, other, expected) in [
            ("Pay 10?", "Total: 10. Pay now?", true),
            ("Pay 10?", "请支付10元，好吗？", true),
            ("Pay 10?", "Pay -10?", false),
            ("Pay 1.000?", "Pay 1,000?", false),
            ("Pay .5?", "Pay 5?", false),
            ("Pay ١٠?", "Pay ٩٠?", false),
            ("2 for 10?", "10 for 2?", false),
            ("1 for 23?", "12 for 3?", false),
        ] {
            let [stored, current] =
                [one, other].map(|text| identity(Some("pay"), json!({"text": text})));
            assert_eq!(is_same(stored.as_ref(), current.as_ref(), false), expected, "{other}");
        }
    }

    #[test]
    fn da8_a_price_outside_the_text_is_compared_too() {
        let contents = |price: &str| {
            let rows = json!([{"id": "t", "title": "Tea", "description": price}]);
            [
                json!({"text": "?", "list": {"opener": "Menu", "sections": [{"title": "", "rows": rows}]}}),
                json!({"text": "?", "template": {"name": "pay", "language": "en", "parameters": [price]}}),
                json!({"text": "?", "native": {"platform": "telegram", "json": {"text": price}}}),
            ]
        };
        for id in [None, Some("pay")] {
            for (old, new) in contents("10").into_iter().zip(contents("90")) {
                let (old, new) = (identity(id, old), identity(id, new));
                assert!(is_same(old.as_ref(), old.as_ref(), true));
                assert!(!is_same(old.as_ref(), new.as_ref(), true));
            }
        }
    }

    #[test]
    fn da9_the_stored_digests_never_change() {
        let stored = json!(identity(Some("pay"), json!({"text": "Pay 10?"})));
        assert_eq!(stored, json!({"id": "9350872d712a", "subject": "6b51375ccfaa"}));
        assert_eq!(identity(None, json!({"text": "Pay 10?"})), None);
    }
}
