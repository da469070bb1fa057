//! Whether a message was written in a group chat, and whether it addresses the bot.
//!
//! Providers record both in [`Message::extra`], which older replicas store and ignore.

use serde_json::Value;

use crate::types::Message;

const GROUP: &str = "botmesh.group";
const MENTION: &str = "botmesh.mention";
/// The mention of the bot with which the text starts.
const LEADING: &str = "botmesh.leading";
/// The longest name that is searched for. It limits the time of a search.
const NAME_BYTES_MAX: usize = 256;

impl Message {
    /// Returns whether the message was written in a group chat or channel.
    pub fn is_in_group(&self) -> bool {
        self.extra[GROUP] == true
    }

    /// Returns whether the message mentions the bot or replies to one of its messages. In a private
    /// chat, a provider need not report this.
    pub fn mentions_bot(&self) -> bool {
        self.extra[MENTION] == true
    }

    /// Records whether the message was written in a group chat. Providers call this method after
    /// they have set [`Message::extra`].
    #[must_use]
    pub fn in_group(self, is_in_group: bool) -> Self {
        self.flagged(GROUP, is_in_group)
    }

    /// Records whether the message mentions the bot or replies to one of its messages. Providers
    /// call this method after they have set [`Message::extra`].
    #[must_use]
    pub fn with_mention(self, mentions_bot: bool) -> Self {
        self.flagged(MENTION, mentions_bot)
    }

    /// Records a mention if the text contains `name` as a whole word, ignoring ASCII case.
    ///
    /// `name` is the bot's name as the text spells it, such as `@shop_bot` or `<@42>`, in at most
    /// 256 bytes. Providers call this method after [`Message::with_mention`], once for each spelling.
    /// It lets the bot [ignore its name](Message::text_without_mention) before a command or an answer.
    ///
    /// ```
    /// use botmesh::types::{ChatKey, Message};
    ///
    /// let chat = ChatKey::new("x", "room").participant("ann");
    /// let message = Message::text("1", chat, "@Shop_Bot: /order tea").with_bot_name("@shop_bot");
    /// assert!(message.mentions_bot());
    /// assert_eq!(message.text_without_mention(), "/order tea");
    /// ```
    #[must_use]
    pub fn with_bot_name(self, name: &str) -> Self {
        let Some(at) = find_word(&self.text, name) else { return self };
        let mut message = self.with_mention(true);
        if message.text[..at].chars().all(is_blank) {
            message.extra[LEADING] = message.text[..at + name.len()].into();
        }
        message
    }

    /// Returns the text without a mention of the bot at its start. A text that consists only of the
    /// mention is returned unchanged.
    pub fn text_without_mention(&self) -> &str {
        let rest = self.extra[LEADING].as_str().and_then(|name| self.text.strip_prefix(name));
        let rest = rest.map(|rest| {
            let rest = rest.trim_start_matches(is_isolate);
            rest.strip_prefix([',', ':', '，', '：', '、']).unwrap_or(rest).trim_start()
        });
        rest.filter(|rest| rest.chars().any(|c| !is_blank(c))).unwrap_or(&self.text)
    }

    /// Removes the leading mention from the text. A second call changes nothing.
    pub(crate) fn without_leading_mention(mut self) -> Self {
        self.text = self.text_without_mention().to_owned();
        self.flagged(LEADING, false)
    }

    fn flagged(mut self, field: &str, is_set: bool) -> Self {
        match (&mut self.extra, is_set) {
            (Value::Object(extra), true) => _ = extra.insert(field.to_owned(), true.into()),
            (Value::Object(extra), false) => _ = extra.remove(field),
            (extra, true) => *extra = serde_json::json!({ field: true }),
            (_, false) => {}
        }
        self
    }
}

/// Returns `true` for the invisible characters in which some apps enclose a name.
fn is_isolate(c: char) -> bool {
    matches!(c, '\u{2066}'..='\u{2069}' | '\u{200e}' | '\u{200f}')
}

fn is_blank(c: char) -> bool {
    c.is_whitespace() || is_isolate(c)
}

/// Returns `true` if `c` can continue a name. Thai, Chinese and Japanese have no spaces, so their letters cannot.
fn is_name_char(c: char) -> bool {
    c == '_' || (c.is_alphanumeric() && c < '\u{0e00}')
}

/// Returns the position of the first `name` that is not part of a longer name or of an address.
fn find_word(text: &str, name: &str) -> Option<usize> {
    let name = Some(name).filter(|name| name.len() <= NAME_BYTES_MAX)?;
    let (first, last) = (name.chars().next()?, name.chars().next_back()?);
    text.char_indices().map(|(at, _)| at).find(|&at| {
        if !text.get(at..at + name.len()).is_some_and(|found| found.eq_ignore_ascii_case(name)) {
            return false;
        }
        let (before, after) = (&text[..at], &text[at + name.len()..]);
        let follows = before.ends_with(|c| is_name_char(c) || c == '/');
        let continues = after.strip_prefix(['.', '-']).unwrap_or(after).starts_with(is_name_char);
        (first == '<' || !follows) && (last == '>' || !continues)
    })
}
