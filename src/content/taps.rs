//! Ties a button to the question that showed it.
//!
//! Problem: a platform reports a tap by the button's id, and every "Yes" has the same id.
//! Idea: each question has a short token, which its buttons carry to the platform and back. A chat
//! platform gets the token as part of the id. A client application gets the author's id unchanged and
//! the token in a separate field, because it may interpret the id.
//! A single-use button carries its message's token in the same way. An earlier release takes that for the token of a
//! closed question, and so never runs a route twice.
//! Invariant: an id with a token is never longer than [`ID_BYTES_MAX`].

use serde_json::Value;
use sha2::{Digest, Sha256};

use super::platform::Platform;
use super::received::{Choice, Received};
use super::said::{Content, ID_BYTES_MAX};
use crate::types::Message;

/// The start of an id that carries a token.
const PREFIX: &str = "q~";
const TOKEN_LEN: usize = 12;
/// Starts the token of single-use buttons. A question's token is in lowercase.
const SINGLE_USE: char = 'F';
/// The number of bytes that a token adds to an id.
pub(crate) const TOKEN_BYTES: usize = PREFIX.len() + TOKEN_LEN + 1;
/// The longest author's id that fits after the token. A longer one is replaced by its digest.
const INLINE_BYTES_MAX: usize = ID_BYTES_MAX - TOKEN_BYTES;
/// The field of `Message::extra` that holds the token if the id does not.
const TOKEN_FIELD: &str = "botmesh.question";

/// Returns a digest of `text` that can serve as a token.
pub(crate) fn short_digest(text: &str) -> String {
    let digest = Sha256::digest(text);
    digest.iter().take(TOKEN_LEN / 2).map(|byte| format!("{byte:02x}")).collect()
}

/// Returns the token for the single-use buttons of the message that `seed` identifies.
pub(crate) fn single_use_token(seed: &str) -> String {
    format!("{SINGLE_USE}{}", &short_digest(seed)[1..])
}

fn id_with_token(token: &str, id: &str) -> String {
    if id.len() <= INLINE_BYTES_MAX {
        format!("{PREFIX}{token}:{id}")
    } else {
        format!("{PREFIX}{token}#{}", short_digest(id))
    }
}

/// Splits an id into the token, the author's id or its digest, and whether that is a digest.
fn split_id(id: &str) -> Option<(&str, &str, bool)> {
    let (token, rest) = id.strip_prefix(PREFIX)?.split_at_checked(TOKEN_LEN)?;
    let (separator, rest) = rest.split_at_checked(1)?;
    let is_token = token.bytes().all(|byte| byte.is_ascii_hexdigit());
    (is_token && matches!(separator, ":" | "#")).then_some((token, rest, separator == "#"))
}

impl Content {
    /// Attaches a question's token to the choices of this fitted message.
    pub(crate) fn bind_choices(&mut self, token: &str, platform: &Platform) {
        if platform.shows_ids() {
            self.question = Some(token.to_owned());
            return;
        }
        self.question = None;
        self.choice_ids().for_each(|id| *id = id_with_token(token, id));
    }

    /// Attaches a token to the choices of this fitted message that have one of the `ids`.
    pub(crate) fn bind_single_use(&mut self, token: &str, ids: &[&str], platform: &Platform) {
        if platform.shows_ids() {
            // All choices share the field, so it lists those that it applies to.
            let digests: Vec<String> = ids.iter().map(|id| short_digest(id)).collect();
            self.question = Some(format!("{token}.{}", digests.join(".")));
            return;
        }
        // An undelivered reply can be sent again, and must not get a second token.
        self.buttons.iter_mut().for_each(|button| button.single_use = false);
        for id in self.choice_ids().filter(|id| ids.contains(&id.as_str())) {
            *id = id_with_token(token, id);
        }
    }

    fn choice_ids(&mut self) -> impl Iterator<Item = &mut String> {
        let buttons = self.buttons.iter_mut().filter(|button| button.url.is_none());
        let sections = self.list.iter_mut().flat_map(|list| &mut list.sections);
        let rows = sections.flat_map(|section| &mut section.rows);
        buttons.map(|button| &mut button.id).chain(rows.map(|row| &mut row.id))
    }
}

impl Platform {
    /// Returns `true` if the recipient is a program that may interpret the author's ids.
    pub(crate) fn shows_ids(&self) -> bool {
        self.program && !self.echoes_ids
    }
}

impl Message {
    /// Records which question showed the tapped button. An empty token means that no question did.
    pub(crate) fn with_question(mut self, token: &str) -> Self {
        if let Value::Object(extra) = &mut self.extra {
            extra.insert(TOKEN_FIELD.to_owned(), token.into());
        }
        self
    }
}

/// The kind of message that showed a tapped button.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ShownBy {
    /// The question with this token.
    Question(String),
    /// A message that is not a question.
    Menu,
    /// The tap has no token, and its provider does not always return one.
    Unknown,
}

/// A tap as a provider reported it.
#[derive(Clone, Debug)]
pub(crate) struct Tap {
    pub(crate) shown_by: ShownBy,
    /// The id and title as they arrived.
    pub(crate) reported: Choice,
    /// The author's id, or its digest.
    id: String,
    is_digest: bool,
    /// The token of the message, if the button is single-use.
    pub(crate) single_use: Option<String>,
}

impl Tap {
    /// Returns the tap that a message reports, if any.
    pub(crate) fn of(message: &Message, platform: &Platform) -> Option<Self> {
        // A custom provider may report only the id, as the text.
        let as_text = || split_id(&message.text).map(|_| Choice::new(&*message.text, ""));
        let reported = message.choice().or_else(as_text)?;
        if let Some((token, id, is_digest)) = split_id(&reported.id) {
            let (token, id) = (token.to_owned(), id.to_owned());
            let (shown_by, single_use) = match token.starts_with(SINGLE_USE) {
                true => (ShownBy::Menu, Some(token)),
                false => (ShownBy::Question(token), None),
            };
            return Some(Self { shown_by, reported, id, is_digest, single_use });
        }
        let mut single_use = None;
        let shown_by = match message.extra.get(TOKEN_FIELD).and_then(Value::as_str) {
            Some("") => ShownBy::Menu,
            Some(field) if field.starts_with(SINGLE_USE) => {
                let (token, digests) = field.split_once('.').unwrap_or_default();
                single_use =
                    digests.contains(&short_digest(&reported.id)).then(|| token.to_owned());
                ShownBy::Menu
            }
            Some(token) => ShownBy::Question(token.to_owned()),
            None if platform.echoes_ids => ShownBy::Menu,
            None => ShownBy::Unknown,
        };
        Some(Self { shown_by, id: reported.id.clone(), reported, is_digest: false, single_use })
    }

    /// Finds the tapped button among pairs of an author's id and a title.
    pub(crate) fn find<'a>(&self, choices: &'a [(String, String)]) -> Option<&'a (String, String)> {
        let is_tapped = |id: &str| {
            if self.is_digest { short_digest(id) == self.id } else { id == self.id }
        };
        choices.iter().find(|(id, _)| is_tapped(id))
    }

    /// Returns the author's id and the title that the user saw. `sent` is a recently sent button with this id.
    ///
    /// An author can reuse an id with another title, so a complete title from the platform takes priority.
    pub(crate) fn choice(&self, sent: Option<&(String, String)>) -> Choice {
        let Choice { id: reported_id, title } = &self.reported;
        let reported =
            Some(title.as_str()).filter(|title| !title.is_empty() && title != reported_id);
        let is_cut = |full: &str| {
            let start = title.strip_suffix('…').or_else(|| title.strip_suffix("..."));
            start.is_some_and(|start| full.starts_with(start))
        };
        match sent {
            Some((id, full)) => Choice::new(id, reported.filter(|_| !is_cut(full)).unwrap_or(full)),
            // An id that the author did not set is the title.
            None if self.is_digest => {
                let title = reported.unwrap_or_default();
                Choice::new(title, title)
            }
            None => Choice::new(&*self.id, reported.unwrap_or(&self.id)),
        }
    }

    /// Returns the message as author code sees it: with the title as its text, and without the token.
    pub(crate) fn reveal(&self, message: &Message, choice: Choice) -> Message {
        let mut message = message.clone();
        // A client application may send a text that is neither the id nor the title.
        if ["", self.reported.id.as_str(), self.reported.title.as_str()].contains(&&*message.text) {
            message.text.clone_from(&choice.title);
        }
        if let Value::Object(extra) = &mut message.extra {
            extra.remove(TOKEN_FIELD);
        }
        if self.reported.id != self.id {
            replace_string(&mut message.extra, &self.reported.id, &choice.id);
        }
        message.with_received(&Received::Choice(choice))
    }
}

fn replace_string(value: &mut Value, old: &str, new: &str) {
    match value {
        Value::String(text) if text == old => new.clone_into(text),
        Value::Array(items) => items.iter_mut().for_each(|item| replace_string(item, old, new)),
        Value::Object(fields) => fields.values_mut().for_each(|one| replace_string(one, old, new)),
        _ => {}
    }
}
