//! Prepares outgoing buttons, so that a later tap can be traced to its question and its title.

use super::Scope;
use crate::content::{Content, Platform};
use crate::store::Feature;

impl Scope {
    /// Returns the platform of this chat.
    pub(crate) fn platform(&self) -> Option<&Platform> {
        self.services
            .platforms
            .get(&self.chat().channel)
            .map(|platform| platform.in_chat(self.chat()))
    }

    /// Returns `true` if buttons may carry a token. A replica of an earlier release would take one for an answer.
    pub(super) fn binds_taps(&self) -> bool {
        !self.services.coordinated || self.services.store.supports(Feature::Version9)
    }

    /// Records the titles in the fitted `parts` of `content`, and attaches the token if it is a question.
    pub(super) fn bind_buttons(&self, content: &Content, parts: &mut [Content], to: &Platform) {
        for part in parts.iter_mut().filter(|part| !part.choices().is_empty()) {
            // A client application always reports what the user saw.
            if !to.program {
                let titles =
                    part.choices().into_iter().map(|(id, title)| (id.into(), title.into()));
                self.effects.lock().titles.extend(titles);
            }
            if let Some(token) = &content.question {
                part.bind_choices(token, to);
            }
        }
    }
}
