//! Determines whether an incoming message addresses the bot.
//!
//! WhatsApp lists mentions beside the text, so text that only looks like a mention is not one. The same holds for
//! outgoing messages: the provider never fills that list, and no text that it sends can notify anyone.

use whatsapp_rust::wacore_binary::Jid;
use whatsapp_rust::waproto::whatsapp as wa;

use crate::types::Message;

/// Returns the mentions and the quote of a message.
pub(super) fn context(message: &wa::Message) -> Option<&wa::ContextInfo> {
    macro_rules! first_of {
        ($($kind:ident),+) => {
            None$(.or_else(|| message.$kind.as_option()?.context_info.as_option()))+
        };
    }
    first_of!(
        extended_text_message,
        image_message,
        video_message,
        ptv_message,
        audio_message,
        document_message,
        sticker_message,
        location_message,
        contact_message,
        contacts_array_message
    )
}

/// Records whether `message` mentions or quotes the account, which has a phone number and an anonymous id (LID).
pub(super) fn mark(message: Message, context: &wa::ContextInfo, account: &[Jid]) -> Message {
    let own = |address: &String| {
        let address = address.parse::<Jid>().ok()?;
        account.iter().find(|own| own.is_same_chat_as(&address))
    };
    let is_reply =
        context.stanza_id.is_some() && context.participant.iter().any(|by| own(by).is_some());
    let mut message = message.with_mention(is_reply);
    for mentioned in context.mentioned_jid.iter().filter_map(own) {
        message = message.with_mention(true).with_bot_name(&format!("@{}", mentioned.user));
    }
    message
}
