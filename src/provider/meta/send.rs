//! What a bot says, as the Graph API takes it.

use std::time::Duration;

use serde_json::{Value, json};

use super::Surface;
use super::identity::GROUP;
use super::rules::{BUTTON, DESCRIPTION, InstagramRules, MessengerRules, TITLE, WhatsAppRules};
use crate::content::{Button, Content, Kind, List, Media, MediaKind, Platform, Section, Unit};
use crate::provider::{Delivery, Gesture, format};
use crate::types::Message;

/// WhatsApp shows a typing indicator for 25 seconds, and Messenger and Instagram for 20.
const TYPING_INTERVAL: Duration = Duration::from_secs(15);

impl Surface {
    /// What the platform takes.
    pub(crate) fn platform(self) -> Platform {
        match self {
            Self::WhatsApp => Platform::text_only("WhatsApp")
                .typing_interval(TYPING_INTERVAL)
                .echoes_button_ids()
                .rules(&WhatsAppRules)
                .text_max(4_096, Unit::Characters)
                .caption_max(1_024, Unit::Characters)
                .text_with_buttons_max(1_024, Unit::Characters)
                .native(&[
                    Kind::Photo,
                    Kind::Video,
                    Kind::Audio,
                    Kind::Voice,
                    Kind::Document,
                    Kind::Sticker,
                    Kind::Location,
                    Kind::Contact,
                    Kind::Markup,
                    Kind::Template,
                    Kind::Quote,
                    Kind::Native,
                ])
                .without_caption(&[Kind::Audio, Kind::Voice, Kind::Sticker])
                .buttons(3, BUTTON)
                .rows(10, TITLE)
                .links(1)
                .buttons_apart_from_links()
                .files(&[Kind::Photo], 5 << 20)
                .files(&[Kind::Video, Kind::Audio, Kind::Voice], 16 << 20)
                .files(&[Kind::Document], 100 << 20)
                .files(&[Kind::Sticker], 500 << 10),
            Self::Messenger => Platform::text_only("Messenger")
                .typing_interval(TYPING_INTERVAL)
                .echoes_button_ids()
                .rules(&MessengerRules)
                .text_max(2_000, Unit::Characters)
                .native(&[
                    Kind::Photo,
                    Kind::Video,
                    Kind::Audio,
                    Kind::Voice,
                    Kind::Document,
                    Kind::Quote,
                    Kind::Native,
                ])
                .without_caption(&Kind::MEDIA)
                .buttons(13, BUTTON)
                .files(&Kind::MEDIA, 25 << 20),
            Self::Instagram => Platform::text_only("Instagram")
                .typing_interval(TYPING_INTERVAL)
                .echoes_button_ids()
                .rules(&InstagramRules)
                .text_max(1_000, Unit::Bytes)
                .native(&[Kind::Photo, Kind::Video, Kind::Audio, Kind::Voice, Kind::Native])
                .without_caption(&Kind::MEDIA)
                .buttons(13, BUTTON),
        }
    }

    /// The request that sends one part to a user.
    pub(crate) fn body(self, delivery: &Delivery, content: &Content, user: &str) -> Value {
        if self == Self::WhatsApp {
            return whatsapp(delivery, content, user);
        }
        let mut body = json!({ "recipient": { "id": user }, "message": message(content) });
        if self == Self::Messenger {
            body["messaging_type"] = "RESPONSE".into();
            if let Some(id) = &content.quote {
                body["reply_to"] = json!({ "mid": id });
            }
        }
        merge(&mut body, content);
        body
    }
}

/// Puts a native form over what was made.
fn merge(body: &mut Value, content: &Content) {
    let Some(Value::Object(fields)) = content.native.as_ref().map(|native| &native.json) else {
        return;
    };
    // The payload takes the place of the fallback text, which Meta would validate too.
    if let Some(body) = body.as_object_mut() {
        if fields.get("type").is_some_and(|kind| Some(kind) != body.get("type")) {
            body.retain(|name, _| name != "text" && name != "interactive");
        }
        if content.text.is_empty() {
            body.remove("message");
        }
    }
    for (name, value) in fields {
        body[name] = value.clone();
    }
}

impl Surface {
    /// The request that makes a gesture about a message; `None` where the platform has none.
    pub(crate) fn gesture(self, message: &Message, gesture: &Gesture, user: &str) -> Option<Value> {
        let id = &message.id;
        if self == Self::WhatsApp {
            let mut read =
                json!({ "messaging_product": "whatsapp", "status": "read", "message_id": id });
            return Some(match gesture {
                Gesture::Read => read,
                Gesture::Typing => {
                    read["typing_indicator"] = json!({ "type": "text" });
                    read
                }
                Gesture::React(emoji) => {
                    let (field, to, whom) = recipient(user);
                    let mut reaction = json!({
                        "messaging_product": "whatsapp", field: to, "type": "reaction",
                        "reaction": { "message_id": id, "emoji": emoji },
                    });
                    if user.starts_with(GROUP) {
                        reaction["recipient_type"] = whom.into();
                    }
                    reaction
                }
            });
        }
        let action = match gesture {
            Gesture::Typing => "typing_on",
            Gesture::Read => "mark_seen",
            Gesture::React(_) => return None,
        };
        Some(json!({ "recipient": { "id": user }, "sender_action": action }))
    }
}

/// What Messenger and Instagram call a medium.
pub(crate) fn attachment(kind: MediaKind) -> &'static str {
    match kind {
        MediaKind::Photo | MediaKind::Sticker => "image",
        MediaKind::Video => "video",
        MediaKind::Audio | MediaKind::Voice => "audio",
        MediaKind::Document => "file",
    }
}

fn message(content: &Content) -> Value {
    let mut message = match &content.media {
        Some(media) => {
            let kind = attachment(media.kind);
            let payload = match &media.id {
                Some(id) => json!({ "attachment_id": id }),
                None => json!({ "url": media.url }),
            };
            json!({ "attachment": { "type": kind, "payload": payload } })
        }
        None => json!({ "text": content.text }),
    };
    if !content.buttons.is_empty() {
        let reply = |button: &Button| json!({ "content_type": "text", "title": button.title, "payload": button.id });
        message["quick_replies"] = content.buttons.iter().map(reply).collect();
    }
    message
}

/// Returns the field that names a WhatsApp recipient, its value, and the recipient's type.
fn recipient(user: &str) -> (&'static str, &str, &'static str) {
    // A number is written to as such, an id of one who hides it by another field.
    match user.strip_prefix(GROUP) {
        Some(group) => ("to", group, "group"),
        None if user.bytes().all(|b| b.is_ascii_digit()) => ("to", user, "individual"),
        None => ("recipient", user, "individual"),
    }
}

fn whatsapp(delivery: &Delivery, content: &Content, user: &str) -> Value {
    let (field, to, whom) = recipient(user);
    let (kind, said) = whatsapp_object(content);
    let mut body = json!({
        "messaging_product": "whatsapp",
        "recipient_type": whom,
        field: to,
        "type": kind,
        kind: said,
        "biz_opaque_callback_data": delivery.id,
    });
    if let Some(id) = &content.quote {
        body["context"] = json!({ "message_id": id });
    }
    merge(&mut body, content);
    body
}

fn whatsapp_object(content: &Content) -> (&'static str, Value) {
    let text = format::for_whatsapp(content);
    if let Some(template) = &content.template {
        let parameter = |text: &String| json!({ "type": "text", "text": text });
        let parameters: Vec<Value> = template.parameters.iter().map(parameter).collect();
        let mut said = json!({ "name": template.name, "language": { "code": template.language } });
        if !parameters.is_empty() {
            said["components"] = json!([{ "type": "body", "parameters": parameters }]);
        }
        return ("template", said);
    }
    if let Some(place) = &content.location {
        let (latitude, longitude) = (place.latitude, place.longitude);
        let mut said = json!({ "latitude": latitude, "longitude": longitude });
        for (field, value) in [("name", &place.name), ("address", &place.address)] {
            if let Some(value) = value {
                said[field] = value.clone().into();
            }
        }
        return ("location", said);
    }
    if let Some(contact) = &content.contact {
        let name = json!({ "formatted_name": contact.name, "first_name": contact.name });
        let said = json!([{ "name": name, "phones": [{ "phone": contact.phone }] }]);
        return ("contacts", said);
    }
    if content.list.is_some() || !content.buttons.is_empty() {
        return ("interactive", interactive(content, &text));
    }
    let Some(media) = &content.media else {
        return ("text", json!({ "body": text, "preview_url": false }));
    };
    let (kind, mut said) = whatsapp_media(media);
    if !text.is_empty() {
        said["caption"] = text.into();
    }
    (kind, said)
}

fn whatsapp_media(media: &Media) -> (&'static str, Value) {
    let mut said = match &media.id {
        Some(id) => json!({ "id": id }),
        None => json!({ "link": media.url }),
    };
    let kind = match media.kind {
        MediaKind::Photo => "image",
        MediaKind::Video => "video",
        MediaKind::Audio => "audio",
        MediaKind::Voice => {
            said["voice"] = true.into();
            "audio"
        }
        MediaKind::Document => {
            if let Some(name) = &media.name {
                said["filename"] = name.clone().into();
            }
            "document"
        }
        MediaKind::Sticker => "sticker",
    };
    (kind, said)
}

/// Something to press, below a text and perhaps a picture.
fn interactive(content: &Content, text: &str) -> Value {
    let mut said = json!({ "body": { "text": text } });
    let link = content.buttons.iter().find_map(|button| Some((button, button.url.as_ref()?)));
    if let Some(List { opener, sections }) = &content.list {
        said["type"] = "list".into();
        let sections: Vec<Value> = sections.iter().map(section).collect();
        said["action"] = json!({ "button": BUTTON.cut(opener), "sections": sections });
    } else if let Some((button, url)) = link {
        said["type"] = "cta_url".into();
        let parameters = json!({ "display_text": button.title, "url": url });
        said["action"] = json!({ "name": "cta_url", "parameters": parameters });
    } else {
        said["type"] = "button".into();
        let reply = |button: &Button| json!({ "type": "reply", "reply": { "id": button.id, "title": button.title } });
        let buttons: Vec<Value> = content.buttons.iter().map(reply).collect();
        said["action"] = json!({ "buttons": buttons });
    }
    if let Some(media) = &content.media {
        let (kind, header) = whatsapp_media(media);
        said["header"] = json!({ "type": kind, kind: header });
    }
    said
}

fn section(section: &Section) -> Value {
    let row = |row: &crate::content::Row| {
        let mut said = json!({ "id": row.id, "title": row.title });
        if let Some(text) = &row.description {
            said["description"] = DESCRIPTION.cut(text).into();
        }
        said
    };
    let mut said = json!({ "rows": section.rows.iter().map(row).collect::<Vec<Value>>() });
    if !section.title.is_empty() {
        said["title"] = TITLE.cut(&section.title).into();
    }
    said
}
