//! What a bot says, as the Bot API takes it.

use serde_json::{Value, json};

use super::account::Telegram;
use super::api::{BotApiError, PATIENCE, send_error};
use super::reaction;
use super::rules::TelegramRules;
use super::topic::Topic;
use crate::content::{Bound, Button, Content, Kind, Media, MediaKind, Platform, Run, Unit};
use crate::provider::api_client::Form;
use crate::provider::{Delivery, Gesture, SendError, SentId};
use crate::types::Message;

/// What Telegram takes. Buttons may be longer than this, and are cut on a phone.
pub(crate) fn platform() -> Platform {
    let media = [
        Kind::Photo,
        Kind::Video,
        Kind::Audio,
        Kind::Voice,
        Kind::Document,
        Kind::Sticker,
        Kind::Location,
        Kind::Contact,
        Kind::Markup,
        Kind::Quote,
        Kind::Native,
    ];
    Platform::text_only("Telegram")
        .echoes_button_ids()
        // The apps split at a paragraph or line break, which can be as early as half the limit.
        .splits_long_input(2_048)
        .rules(&TelegramRules)
        .text_max(4_096, Unit::Utf16)
        .caption_max(1_024, Unit::Utf16)
        .native(&media)
        .without_caption(&[Kind::Sticker])
        .buttons(100, Bound::new(64, Unit::Characters))
        .links(100)
        .hears_replies()
        .edits()
        .files(&[Kind::Photo], 10 << 20)
        .files(&[Kind::Sticker], 512 << 10)
        .files(&[Kind::Video, Kind::Audio, Kind::Voice, Kind::Document], 50 << 20)
}

/// What the part of a request is called that has the file.
const ATTACHED: &str = "attached";

impl Telegram {
    /// Sends one part; to the new id, where the chat moved.
    pub(crate) async fn send_part(
        &self,
        delivery: &Delivery,
        content: &Content,
    ) -> Result<SentId, SendError> {
        let Some((mut chat, topic)) = place(&delivery.chat.chat) else {
            let why = format!("{} is not a valid Telegram chat", delivery.chat);
            return Err(SendError::Refused { why });
        };
        let sent = match self.send_to(chat, topic, content).await {
            Err(BotApiError::Said { moved_to: Some(to), .. }) => {
                chat = to;
                self.send_to(chat, topic, content).await
            }
            sent => sent,
        };
        let sent = match as_link(content, &sent) {
            Some(link) => self.send_to(chat, topic, &link).await,
            None => sent,
        };
        Ok(sent_id(&sent.map_err(send_error)?))
    }

    /// Shows that the bot writes, or puts an emoji to a message. Telegram's bots do not say what they read.
    pub(crate) async fn make_gesture(
        &self,
        message: &Message,
        gesture: &Gesture,
    ) -> Result<(), SendError> {
        let Some((chat, topic)) = place(&message.chat.chat) else { return Ok(()) };
        let (method, mut body) = match gesture {
            // Telegram does not support chat actions in direct messages to a channel.
            Gesture::Typing if matches!(topic, Some(Topic::Direct(_))) => return Ok(()),
            Gesture::Typing => ("sendChatAction", json!({ "action": "typing" })),
            Gesture::React(emoji) => {
                let reaction = json!([{ "type": "emoji", "emoji": reaction::accepted(emoji) }]);
                let id = message.extra.get("message_id");
                ("setMessageReaction", json!({ "message_id": id, "reaction": reaction }))
            }
            Gesture::Read => return Ok(()),
        };
        body["chat_id"] = chat.into();
        if let (Gesture::Typing, Some(topic)) = (gesture, topic) {
            topic.address(&mut body);
        }
        self.call(method, &body, PATIENCE).await.map(drop).map_err(send_error)
    }

    async fn send_to(
        &self,
        chat: i64,
        topic: Option<Topic>,
        content: &Content,
    ) -> Result<Value, BotApiError> {
        let (method, mut body) = call(content);
        // A bot that hears all need not open a reply at the user's.
        if self.hears_all.get() == Some(&true) && content.awaits_reply && content.buttons.is_empty()
        {
            body.as_object_mut().and_then(|fields| fields.remove("reply_markup"));
        }
        body["chat_id"] = chat.into();
        if let Some(topic) = topic {
            topic.address(&mut body);
        }
        let media = content.media.as_ref().and_then(|media| Some((media, media.bytes()?)));
        match media {
            Some((media, bytes)) => {
                let form = Form::new().fields(&body).file(ATTACHED, media, bytes);
                self.call(&method, form, PATIENCE).await
            }
            None => self.call(&method, &body, PATIENCE).await,
        }
    }
}

/// Returns the ids of the messages in a call's result, separated by commas.
///
/// A native call can create several messages, such as an album, or none, such as a ban.
fn sent_id(result: &Value) -> SentId {
    let messages = result.as_array().map_or(std::slice::from_ref(result), Vec::as_slice);
    let ids = messages.iter().filter_map(|message| message["message_id"].as_i64());
    SentId(ids.map(|id| id.to_string()).collect::<Vec<_>>().join(","))
}

/// Returns the message ids that [`sent_id`] has joined.
pub(super) fn message_ids(sent: &SentId) -> Vec<i64> {
    sent.0.split(',').filter_map(|id| id.parse().ok()).collect()
}

/// Returns a document as a link in its caption, if Telegram rejected its URL and its type is unknown.
///
/// Telegram downloads only some types of document, and the URL did not reveal the type at the call.
fn as_link(content: &Content, sent: &Result<Value, BotApiError>) -> Option<Content> {
    let Err(BotApiError::Said { code: 400, said, .. }) = sent else { return None };
    let media = content.media.as_ref().filter(|media| media.kind == MediaKind::Document)?;
    let url = media.url.as_ref().filter(|_| media.known_type().is_none())?;
    if !said.contains("HTTP URL") && !said.contains("web page content") {
        return None;
    }
    tracing::warn!(error = %said, "Telegram cannot download a document; sending its URL instead");
    let mut link = Content { media: None, ..content.clone() };
    let separator = if link.text.is_empty() { "" } else { "\n" };
    link.text = format!("{}{separator}{url}", link.text);
    Some(link)
}

/// A chat's id, and the topic's in it.
pub(crate) fn place(chat: &str) -> Option<(i64, Option<Topic>)> {
    match chat.split_once('/') {
        Some((chat, topic)) => Some((chat.parse().ok()?, Some(Topic::parse(topic)?))),
        None => Some((chat.parse().ok()?, None)),
    }
}

/// The method that says it, and what it is given besides the chat.
pub(crate) fn call(content: &Content) -> (String, Value) {
    let (method, mut body) = what(content);
    if let Some(message) = content.quote.as_ref().and_then(|id| id.parse::<i64>().ok()) {
        let parameters = json!({ "message_id": message, "allow_sending_without_reply": true });
        body["reply_parameters"] = parameters;
    }
    if !content.buttons.is_empty() {
        body["reply_markup"] = json!({ "inline_keyboard": keyboard(&content.buttons) });
    } else if content.awaits_reply {
        // For who is answered by it; where that is nobody, for all.
        let selective = content.quote.is_some();
        body["reply_markup"] = json!({ "force_reply": true, "selective": selective });
    }
    (method, body)
}

fn what(content: &Content) -> (String, Value) {
    if let Some(native) = &content.native {
        let mut body = native.json.clone();
        let method = body.as_object_mut().and_then(|fields| fields.remove("method"));
        let method = method.and_then(|method| method.as_str().map(str::to_owned));
        let body = if body.is_object() { body } else { json!({}) };
        return (method.unwrap_or_else(|| "sendMessage".to_owned()), body);
    }
    if let Some(place) = &content.location {
        let mut body = json!({ "latitude": place.latitude, "longitude": place.longitude });
        if let Some(name) = &place.name {
            // A venue needs both a title and an address.
            let address = place.address.as_ref().unwrap_or(name);
            (body["title"], body["address"]) = (name.clone().into(), address.clone().into());
            return ("sendVenue".to_owned(), body);
        }
        return ("sendLocation".to_owned(), body);
    }
    if let Some(contact) = &content.contact {
        let body = json!({ "phone_number": contact.phone, "first_name": contact.name });
        return ("sendContact".to_owned(), body);
    }
    let (text, entities) = (text(content), entities(&content.runs));
    let Some(media) = &content.media else {
        let mut body = json!({ "text": text });
        if content.is_markdown() {
            // To build a preview, Telegram would request the URL and whatever data is in it.
            body["link_preview_options"] = json!({ "is_disabled": true });
        }
        if !entities.is_empty() {
            body["entities"] = entities.into();
        }
        return ("sendMessage".to_owned(), body);
    };
    let (method, field) = method(media);
    let attached = || media.bytes().map(|_| format!("attach://{ATTACHED}"));
    let mut body = json!({ field: media.id.clone().or_else(attached).or(media.url.clone()) });
    if !text.is_empty() {
        body["caption"] = text.into();
    }
    if !entities.is_empty() {
        body["caption_entities"] = entities.into();
    }
    (method.to_owned(), body)
}

fn method(media: &Media) -> (&'static str, &'static str) {
    match media.kind {
        MediaKind::Photo => ("sendPhoto", "photo"),
        MediaKind::Video => ("sendVideo", "video"),
        MediaKind::Audio => ("sendAudio", "audio"),
        MediaKind::Voice => ("sendVoice", "voice"),
        MediaKind::Document => ("sendDocument", "document"),
        MediaKind::Sticker => ("sendSticker", "sticker"),
    }
}

/// Returns the text without the characters that stand in for entities.
fn text(content: &Content) -> String {
    if !content.is_markdown() {
        return content.text.clone();
    }
    // `as_link` appends to the text.
    let covered: usize = content.runs.iter().map(|run| run.text.len()).sum();
    let runs = content.runs.iter().filter(|run| !run.fallback).map(|run| run.text.as_str());
    runs.chain(content.text.get(covered..)).collect()
}

/// What is marked in a text, counted as Telegram does: in UTF-16.
fn entities(runs: &[Run]) -> Vec<Value> {
    let (mut at, mut entities) = (0, Vec::new());
    // The position of the open quote in the text, and of its entity.
    let mut quote: Option<(usize, usize)> = None;
    for run in runs.iter().filter(|run| !run.fallback) {
        let length = Unit::Utf16.len(&run.text);
        quote = quote.filter(|_| run.quote);
        if run.quote && quote.is_none() {
            quote = Some((at, entities.len()));
            entities.push(json!({ "type": "blockquote", "offset": at }));
        }
        if let Some((start, index)) = quote {
            entities[index]["length"] = (at + length - start).into();
        }
        if let Some(language) = &run.block {
            let mut block = json!({ "type": "pre", "offset": at, "length": length });
            if !language.is_empty() {
                block["language"] = language.as_str().into();
            }
            entities.push(block);
        }
        let code = run.code && run.block.is_none();
        for (on, kind) in [
            (run.bold, "bold"),
            (run.italic, "italic"),
            (run.strikethrough, "strikethrough"),
            (code, "code"),
        ] {
            if on {
                entities.push(json!({ "type": kind, "offset": at, "length": length }));
            }
        }
        if let Some(url) = &run.link {
            let link = json!({ "type": "text_link", "offset": at, "length": length, "url": url });
            entities.push(link);
        }
        at += length;
    }
    entities
}

/// Rows of buttons: as many side by side as a phone shows whole.
fn keyboard(buttons: &[Button]) -> Vec<Vec<Value>> {
    let longest = buttons.iter().map(|button| button.title.chars().count()).max().unwrap_or(0);
    let beside = match longest {
        0..=6 => 4,
        7..=10 => 3,
        11..=16 => 2,
        _ => 1,
    };
    let shown = |button: &Button| match &button.url {
        Some(url) => json!({ "text": button.title, "url": url }),
        None => json!({ "text": button.title, "callback_data": button.id }),
    };
    buttons.chunks(beside).map(|row| row.iter().map(shown).collect()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::content::fit;
    use crate::markup;

    #[test]
    fn o4_marks_are_counted_in_utf_16() {
        let said = markup!("😀 **{}** [x](https://a.example)", "*Ann*");
        let (method, body) = call(&said);
        assert_eq!((method.as_str(), &body["text"]), ("sendMessage", &json!("😀 *Ann* x")));
        let wanted = json!([
            { "type": "bold", "offset": 3, "length": 5 },
            { "type": "text_link", "offset": 9, "length": 1, "url": "https://a.example" },
        ]);
        assert_eq!(body["entities"], wanted);
    }

    #[test]
    fn o1_a_native_form_is_given_as_it_is() {
        let dice = Content::native("telegram", json!({ "method": "sendDice", "emoji": "🎯" }));
        let parts = fit(&dice, &platform()).unwrap();
        assert_eq!(call(&parts[0]), ("sendDice".to_owned(), json!({ "emoji": "🎯" })));
    }
}
