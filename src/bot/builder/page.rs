//! The builder's options for the chat page and its visitors.

use super::BotBuilder;
use crate::bot::error::Fault;
use crate::provider::webchat::ChatPage;

impl BotBuilder {
    /// Sets the title of the built-in chat page, the sites that may embed it, and whether it accepts files.
    ///
    /// On a node, the `webchat_*` settings override these options. An invalid
    /// option makes [`build`](Self::build) fail.
    pub fn chat_page(mut self, page: ChatPage) -> Self {
        self.page = page;
        self
    }

    pub(crate) fn page_mut(&mut self) -> &mut ChatPage {
        &mut self.page
    }

    /// Makes the bot apply blocks, even if its author has set no access rules. Returns whether it replies to blocked users.
    pub(crate) fn enable_blocks(&mut self) -> bool {
        self.access.get_or_insert_default().on_refusal.is_some()
    }

    pub(super) fn check_page(&self, faults: &mut Vec<Fault>) {
        let fault = |(given, allowed)| Fault::Option { option: "chat_page", given, allowed };
        faults.extend(self.page.faults().into_iter().map(fault));
    }
}
