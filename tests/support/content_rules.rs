//! The content that each fake platform rejects, written from the platforms' documentation.
//!
//! A fake cannot download a URL, so it judges the file by the URL's extension.

use std::collections::HashSet;

use serde_json::Value;

use super::forms::Posted;

/// A rule's verdict: whether the request violates it, and the platform's error message.
type Verdict = (bool, &'static str);

fn first(verdicts: impl IntoIterator<Item = Verdict>) -> Option<&'static str> {
    verdicts.into_iter().find(|verdict| verdict.0).map(|verdict| verdict.1)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn chars(value: &Value) -> usize {
    text(value).chars().count()
}

fn is_blank(value: &Value) -> bool {
    value.as_str().is_some_and(|text| text.trim().is_empty())
}

fn has_duplicates<'a>(mut values: impl Iterator<Item = &'a Value>) -> bool {
    let mut seen = HashSet::new();
    !values.all(|value| seen.insert(text(value).trim()))
}

/// Returns `true` if `url` is a URL whose path ends with none of the space-separated `extensions`.
fn lacks_extension(url: &Value, extensions: &str) -> bool {
    let path = text(url).split('?').next().unwrap().to_lowercase();
    let found = path.rsplit('.').next().unwrap();
    path.starts_with("http") && !extensions.split(' ').any(|known| known == found)
}

fn lacks_domain(url: &Value) -> bool {
    url.as_str().is_some_and(|url| {
        !url.starts_with("tg://") && !url.split('/').nth(2).is_some_and(|host| host.contains('.'))
    })
}

/// Returns `true` if a Telegram entity has an unknown type, or does not cover whole characters of `shown`.
fn is_invalid_entity(entity: &Value, shown: &[u16]) -> bool {
    let types = "bold italic underline strikethrough spoiler code pre text_link text_mention \
                 blockquote expandable_blockquote custom_emoji";
    let number = |field: &str| usize::try_from(entity[field].as_u64()?).ok();
    let range = number("offset").zip(number("length")).map(|(at, length)| at..at + length);
    let covered = range.and_then(|range| shown.get(range));
    covered.is_none_or(|covered| String::from_utf16(covered).is_err())
        || !types.split(' ').any(|known| entity["type"] == known)
        || (entity["type"] == "text_link") != entity["url"].is_string()
}

/// Checks a Bot API call. `method` is in lowercase.
pub(super) fn telegram(method: &str, asked: &Value, files: &[Posted]) -> Option<&'static str> {
    let entities = [items(&asked["entities"]), items(&asked["caption_entities"])].concat();
    let url_bytes: usize = entities.iter().map(|entity| text(&entity["url"]).len()).sum();
    let shown: Vec<u16> =
        text(asked.get("text").unwrap_or(&asked["caption"])).encode_utf16().collect();
    let keyboard = &asked["reply_markup"]["inline_keyboard"];
    let buttons: Vec<&Value> = items(keyboard).iter().flat_map(items).collect();
    let invisible = |c: char| c.is_whitespace() || "\u{200b}\u{200e}\u{2800}\u{feff}".contains(c);
    let photo = files.first().filter(|_| method == "sendphoto");
    let is_out_of_shape = |file: &Posted| {
        let side = |at: usize| u32::from_be_bytes(file.bytes[at..at + 4].try_into().unwrap());
        let (width, height) = (side(16), side(20));
        width + height > 10_000 || width > height * 20 || height > width * 20
    };
    let is_png = |file: &&Posted| file.bytes.get(12..16).is_some_and(|name| name == b"IHDR");
    first([
        (
            asked["text"].as_str().is_some_and(|text| text.chars().all(invisible)),
            "Bad Request: text must be non-empty",
        ),
        // Telegram ignores the excess entities. The fake rejects them, so that a test notices.
        (entities.len() > 100 || url_bytes > 9_500, "Bad Request: ENTITIES_TOO_LONG"),
        (
            entities.iter().any(|one| lacks_domain(&one["url"])),
            "Bad Request: entity URL is invalid",
        ),
        (
            entities.iter().any(|one| is_invalid_entity(one, &shown)),
            "Bad Request: can't parse entities",
        ),
        (buttons.iter().any(|one| lacks_domain(&one["url"])), "Bad Request: BUTTON_URL_INVALID"),
        (
            buttons.len() > 100 || keyboard.to_string().len() > 10_000,
            "Bad Request: reply markup is too long",
        ),
        (
            ["phone_number", "first_name", "title", "address"]
                .iter()
                .any(|at| is_blank(&asked[at])),
            "Bad Request: a required parameter is empty",
        ),
        (
            lacks_extension(&asked["document"], "pdf zip")
                || lacks_extension(&asked["photo"], "jpg jpeg png webp gif")
                || lacks_extension(&asked["sticker"], "webp")
                || lacks_extension(&asked["voice"], "ogg oga opus"),
            "Bad Request: wrong file identifier/HTTP URL specified",
        ),
        (photo.is_some_and(|file| file.bytes.len() > 10 << 20), "Bad Request: file is too big"),
        (
            photo.filter(is_png).is_some_and(is_out_of_shape),
            "Bad Request: PHOTO_INVALID_DIMENSIONS",
        ),
    ])
}

/// Returns `true` if Discord rejects a message as an invalid form.
pub(super) fn discord(asked: &Value) -> bool {
    let rows = items(&asked["components"]);
    let is_invalid = |button: &Value| {
        !(1..=80).contains(&chars(&button["label"]))
            || chars(&button["url"]) > 512
            || lacks_domain(&button["url"])
            || (button["url"].is_null() && !(1..=100).contains(&chars(&button["custom_id"])))
    };
    let quote = asked["message_reference"]["message_id"].as_str();
    // A bot can suppress embeds and notifications, and make a message ephemeral.
    let flags = asked["flags"].as_u64().unwrap_or_default();
    rows.len() > 5
        || flags & !(1 << 2 | 1 << 6 | 1 << 12) != 0
        || rows.iter().flat_map(|row| items(&row["components"])).any(is_invalid)
        || items(&asked["embeds"]).iter().any(|embed| chars(&embed["image"]["url"]) > 2_048)
        || quote.is_some_and(|id| id.parse::<u64>().is_err())
}

/// WhatsApp's kinds of media, each with its MIME types and its extensions.
const WHATSAPP_MEDIA: [(&str, &str, &str); 5] = [
    ("image", "image/jpeg image/png", "jpg jpeg png"),
    ("video", "video/mp4 video/3gpp", "mp4 3gp"),
    ("audio", "audio/aac audio/amr audio/mpeg audio/mp4 audio/ogg", "aac amr mp3 m4a ogg"),
    ("sticker", "image/webp", "webp"),
    (
        "document",
        "text/plain application/pdf application/msword application/vnd.ms-excel \
         application/vnd.ms-powerpoint \
         application/vnd.openxmlformats-officedocument.wordprocessingml.document \
         application/vnd.openxmlformats-officedocument.spreadsheetml.sheet \
         application/vnd.openxmlformats-officedocument.presentationml.presentation",
        "txt pdf doc docx xls xlsx ppt pptx",
    ),
];

/// Returns `true` if WhatsApp accepts an upload of this MIME type.
pub(super) fn whatsapp_uploads(mime: &str) -> bool {
    WHATSAPP_MEDIA.iter().flat_map(|media| media.1.split(' ')).any(|known| known == mime)
}

/// Checks a message to the Graph API. `files` are the uploads, by id.
pub(super) fn graph(body: &Value, files: &[(String, Posted)]) -> Option<&'static str> {
    let kind = text(&body["type"]);
    let attachment_id = text(&body["message"]["attachment"]["payload"]["attachment_id"]);
    let in_groups = !["interactive", "location", "contacts"].contains(&kind);
    first([
        (is_blank(&body["text"]["body"]) || is_blank(&body["message"]["text"]), "text is empty"),
        (body["recipient_type"] == "group" && !in_groups, "not supported in groups"),
        (attachment_id.contains("://"), "invalid attachment id"),
        (is_blank(&body["context"]["message_id"]), "invalid context"),
        (is_blank(&body["contacts"][0]["name"]["formatted_name"]), "the contact needs a name"),
    ])
    .or_else(|| whatsapp_media(body, files))
    .or_else(|| whatsapp_media(&body["interactive"]["header"], files))
    .or_else(|| whatsapp_interactive(&body["interactive"]))
    .or_else(|| whatsapp_template(body.get("template")?))
}

fn whatsapp_media(holder: &Value, files: &[(String, Posted)]) -> Option<&'static str> {
    let (kind, types, extensions) =
        WHATSAPP_MEDIA.iter().find(|media| holder["type"] == media.0)?;
    let media = &holder[kind];
    let file = files.iter().find(|file| media["id"] == file.0).map(|file| &file.1);
    let is_other_type = |file: &Posted| !types.split(' ').any(|known| known == file.mime);
    let is_opus = |file: &Posted| file.bytes.get(28..36).is_some_and(|name| name == b"OpusHead");
    let needs_opus = |file: &&Posted| media["voice"] == true || file.mime == "audio/ogg";
    let is_large_and_static =
        |file: &Posted| file.bytes.len() > 100 << 10 && file.bytes[20] & 2 == 0;
    first([
        (lacks_extension(&media["link"], extensions), "unsupported media type"),
        (file.is_some_and(is_other_type), "unsupported media type"),
        (file.filter(needs_opus).is_some_and(|file| !is_opus(file)), "the codec is not Opus"),
        (*kind == "sticker" && file.is_some_and(is_large_and_static), "the sticker is too large"),
        (chars(&media["filename"]) > 240, "the file name is too long"),
    ])
}

fn whatsapp_interactive(interactive: &Value) -> Option<&'static str> {
    let action = &interactive["action"];
    let (buttons, sections) = (items(&action["buttons"]), items(&action["sections"]));
    let replies = || buttons.iter().map(|button| &button["reply"]);
    let choices = || replies().chain(sections.iter().flat_map(|section| items(&section["rows"])));
    let is_bad_id = |id: &str| id.is_empty() || id.trim() != id;
    let is_list = interactive["type"] == "list";
    first([
        (has_duplicates(replies().map(|reply| &reply["title"])), "Duplicate button title"),
        (choices().any(|one| is_bad_id(text(&one["id"]))), "invalid id"),
        (choices().any(|one| text(&one["title"]).matches('*').count() > 1), "markdown in a title"),
        (choices().any(|one| is_blank(&one["description"])), "empty description"),
        (is_list && !(1..=20).contains(&chars(&action["button"])), "invalid list button"),
        (is_list && !(1..=10).contains(&sections.len()), "a list has 1 to 10 sections"),
        (sections.iter().any(|section| items(&section["rows"]).is_empty()), "empty section"),
        (
            sections.len() > 1 && sections.iter().any(|section| chars(&section["title"]) == 0),
            "each of several sections needs a title",
        ),
    ])
}

fn whatsapp_template(template: &Value) -> Option<&'static str> {
    let parameters = items(&template["components"][0]["parameters"]).iter();
    let mut values = parameters.map(|parameter| text(&parameter["text"]));
    let is_invalid = |value: &str| {
        value.is_empty() || value.contains(['\n', '\t']) || value.contains(&" ".repeat(5))
    };
    first([
        (text(&template["language"]["code"]).contains('-'), "unknown language"),
        (values.any(is_invalid), "invalid parameter text"),
    ])
}
