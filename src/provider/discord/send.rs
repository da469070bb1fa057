//! What a bot says, as Discord takes it.

use std::time::Duration;

use serde_json::{Value, json};

use super::rules::DiscordRules;
use crate::content::{Bound, Button, Content, Kind, Platform, Unit};
use crate::provider::api_client::{Form, Payload};
use crate::provider::format;

/// How many buttons stand side by side.
const BESIDE: usize = 5;
/// The message flag that turns off link previews.
const SUPPRESS_EMBEDS: u32 = 1 << 2;

/// What Discord takes. Of media it shows pictures by their address; other files are links, which it
/// unfolds by itself.
pub(crate) fn platform() -> Platform {
    Platform::text_only("Discord")
        .echoes_button_ids()
        .rules(&DiscordRules)
        .text_max(2_000, Unit::Utf16)
        .native(&[Kind::Photo, Kind::Markup, Kind::Quote, Kind::Native])
        .buttons(25, Bound::new(80, Unit::Utf16))
        .links(25)
        .edits()
        // Discord shows the indicator for 10 seconds.
        .typing_interval(Duration::from_secs(8))
        .files(&Kind::MEDIA, 10 << 20)
}

/// What a request carries: the message, with its file where it has one.
pub(crate) fn payload<'a>(body: &'a Value, content: &Content) -> Payload<'a> {
    match content.media.as_ref().and_then(|media| Some((media, media.bytes()?))) {
        Some((media, bytes)) => {
            let form = Form::new().text("payload_json", &body.to_string());
            form.file("files[0]", media, bytes).into()
        }
        None => body.into(),
    }
}

/// A message as it is sent. It pings nobody: what users write may be in it.
pub(crate) fn body(content: &Content) -> Value {
    let mut body = json!({
        "content": format::for_discord(content),
        "allowed_mentions": { "parse": [] },
    });
    if let Some(url) = content.media.as_ref().and_then(|media| media.url.as_ref()) {
        body["embeds"] = json!([{ "image": { "url": url } }]);
    }
    if content.is_markdown() && !format::has_embed(content) {
        body["flags"] = SUPPRESS_EMBEDS.into();
    }
    if !content.buttons.is_empty() {
        let row = |buttons: &[Button]| {
            let buttons: Vec<Value> = buttons.iter().map(button).collect();
            json!({ "type": 1, "components": buttons })
        };
        body["components"] = content.buttons.chunks(BESIDE).map(row).collect();
    }
    if let Some(id) = &content.quote {
        body["message_reference"] = json!({ "message_id": id, "fail_if_not_exists": false });
    }
    if let Some(Value::Object(fields)) = content.native.as_ref().map(|native| &native.json) {
        for (name, value) in fields {
            body[name] = value.clone();
        }
    }
    body
}

fn button(button: &Button) -> Value {
    match &button.url {
        Some(url) => json!({ "type": 2, "style": 5, "label": button.title, "url": url }),
        None => json!({ "type": 2, "style": 2, "label": button.title, "custom_id": button.id }),
    }
}
