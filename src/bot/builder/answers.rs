//! The builder's methods for inactive buttons, albums and group chats.

use super::BotBuilder;

impl BotBuilder {
    /// Sets the message that a user receives after tapping a button of a question that is no longer open.
    ///
    /// Defaults to "This button is no longer active." in the user's language. Pass an empty string
    /// to disable the message.
    #[doc(alias("stale", "expired"))]
    pub fn inactive_button_message(mut self, text: impl Into<String>) -> Self {
        self.answers.inactive_button_message = Some(text.into());
        self
    }

    /// Sets the notice that a conversation is [held](crate::bot::Event::ConversationHeld). It should
    /// mention `/cancel`. Defaults to a built-in notice in the user's language.
    pub fn held_message(mut self, text: impl Into<String>) -> Self {
        self.answers.held_message = Some(text.into());
        self
    }

    /// Passes every item of an album to the routes, for example to save each image.
    ///
    /// By default, an album counts as one message and only its first item reaches a route.
    #[doc(alias = "media_group")]
    pub fn route_album_items(mut self) -> Self {
        self.answers.routes_album_items = true;
        self
    }

    /// Ignores messages in group chats unless they address the bot. Private chats are unaffected.
    ///
    /// A message addresses the bot if it mentions the bot, replies to it, is one of its commands, is
    /// a tap on one of its buttons, or comes from a participant who has an open question or is
    /// handed off to a human. Other messages reach no access rule, hook, route or history.
    ///
    /// The bot then receives group messages without a leading mention of its name, so
    /// `@shop_bot /order tea` reaches the command `order`.
    #[doc(alias("mention_only", "group", "addressed"))]
    pub fn require_mention(mut self) -> Self {
        self.answers.requires_mention = true;
        self
    }
}
