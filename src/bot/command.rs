//! Commands that name their bot. In a group chat, Telegram sends `/cancel` as `/cancel@this_bot`.

use std::borrow::Cow;

use crate::content::is_same_word;

/// Removes the bot's name from a command. The provider has already dropped commands for other bots.
pub(crate) fn without_bot_name(text: &str) -> Cow<'_, str> {
    if !text.starts_with('/') {
        return text.into();
    }
    let (word, arguments) = text.split_at(text.find(char::is_whitespace).unwrap_or(text.len()));
    match word.split_once('@') {
        Some((command, _)) => format!("{command}{arguments}").into(),
        None => text.into(),
    }
}

/// Returns `true` if the user typed `word`, with or without the bot's name.
pub(crate) fn is_typed(word: &str, typed: &str) -> bool {
    is_same_word(word, typed)
        || matches!(without_bot_name(typed), Cow::Owned(plain) if is_same_word(word, &plain))
}
