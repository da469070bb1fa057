//! Prepares outgoing buttons, so that a later tap can be traced to its question and its title.

use super::Scope;
use crate::content::taps::single_use_token;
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

    /// Records the titles in the fitted `parts` of the reply `id`, and attaches the token of a question or of
    /// single-use buttons.
    pub(super) fn bind_buttons(
        &self,
        id: &str,
        content: &Content,
        parts: &mut [Content],
        to: &Platform,
    ) {
        let single_use = content.buttons.iter().filter(|one| one.single_use && one.url.is_none());
        let single_use: Vec<&str> = single_use.map(|button| button.id.as_str()).collect();
        for part in parts.iter_mut().filter(|part| !part.choices().is_empty()) {
            // A client application always reports what the user saw, but a token can displace a long id.
            if !to.program || (!single_use.is_empty() && !to.shows_ids()) {
                let titles =
                    part.choices().into_iter().map(|(id, title)| (id.into(), title.into()));
                self.effects.lock().titles.extend(titles);
            }
            if let Some(token) = &content.question {
                part.bind_choices(token, to);
            } else if !content.is_question {
                self.bind_menu(id, part, &single_use, to);
            }
        }
    }

    fn bind_menu(&self, id: &str, menu: &mut Content, single_use: &[&str], to: &Platform) {
        let token = single_use_token(&format!("{id} {}", self.message.id));
        if to.shows_ids() {
            let tokens = menu.choices().into_iter().map(|(id, _)| {
                (
                    id.to_owned(),
                    if single_use.contains(&id) { token.clone() } else { id.to_owned() },
                )
            });
            self.effects.lock().button_tokens.extend(tokens);
        }
        if !single_use.is_empty() {
            menu.bind_single_use(&token, single_use, to);
        }
    }
}
