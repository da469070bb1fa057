//! Reads the content of a reply.
//!
//! `Content`'s own `Deserialize` is the stored format: it ignores unknown fields and accepts internal ones.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::field::{Field, Read};
use crate::content::{
    Button, Change, Contact, Content, List, Location, Media, MediaKind, Native, Row, Section,
    Source, Template,
};
use crate::types::VALUE_BYTES_MAX;

const FIELDS: &[&str] = &[
    "text", "markdown", "buttons", "list", "media", "location", "contact", "template", "native",
    "quote", "tag", "change",
];

const MEDIA_KINDS: &[(&str, MediaKind)] = &[
    ("photo", MediaKind::Photo),
    ("video", MediaKind::Video),
    ("audio", MediaKind::Audio),
    ("voice", MediaKind::Voice),
    ("document", MediaKind::Document),
    ("sticker", MediaKind::Sticker),
];

pub(crate) fn content(field: Field) -> Read<Content> {
    if field.value.is_string() {
        return text(field).map(Content::text);
    }
    if !field.value.is_object() {
        return Err(field.expected("a string or an object"));
    }
    let mut object = field.object(FIELDS)?;
    let mut content = match (object.optional("text", text)?, object.optional("markdown", text)?) {
        (Some(_), Some(_)) => return Err(object.invalid("use either `text` or `markdown`")),
        (None, Some(markdown)) => Content::markdown(markdown),
        (text, None) => Content::text(text.unwrap_or_default()),
    };
    content.buttons = object.optional("buttons", |all| all.list(button))?.unwrap_or_default();
    content.list = object.optional("list", list)?;
    content.media = object.optional("media", media)?.flatten();
    content.location = object.optional("location", location)?;
    content.contact = object.optional("contact", contact)?;
    content.template = object.optional("template", template)?;
    content.native = object.optional("native", native)?;
    content.quote = object.optional("quote", Field::text)?;
    content.tag = object.optional("tag", Field::text)?;
    let changes = [("replace", Change::Replace), ("delete", Change::Delete)];
    content.change = object.optional("change", |change| change.one_of(&changes))?;
    if content.change.is_some() && content.tag.is_none() {
        return Err(object.invalid("`change` requires the `tag` of the earlier message"));
    }
    if content == Content::default() {
        return Err(object.invalid("the content is empty; set `text` or another field"));
    }
    Ok(content)
}

/// Checks the size first, so that an oversized text is never parsed as Markdown.
fn text(field: Field) -> Read<String> {
    match field.value.as_str().map(str::len) {
        Some(bytes) if bytes > VALUE_BYTES_MAX => Err(field.invalid(format!(
            "the text is {bytes} bytes, but the limit is {VALUE_BYTES_MAX}; split it or send a file"
        ))),
        _ => field.text(),
    }
}

pub(crate) fn button(field: Field) -> Read<Button> {
    if field.value.is_string() {
        return field.text().map(Button::from);
    }
    let mut object = field.object(&["id", "title", "url", "single_use"])?;
    let mut button = Button::from(object.required("title", Field::text)?);
    button.url = object.optional("url", Field::text)?;
    button.single_use = object.optional("single_use", Field::flag)?.unwrap_or_default();
    if button.url.is_some() {
        button.id.clear();
    } else if let Some(id) = object.optional("id", Field::text)? {
        button.id = id;
    }
    Ok(button)
}

fn list(field: Field) -> Read<List> {
    let mut object = field.object(&["opener", "sections"])?;
    let opener = object.required("opener", Field::text)?;
    Ok(List { opener, sections: object.required("sections", |all| all.list(section))? })
}

fn section(field: Field) -> Read<Section> {
    let mut object = field.object(&["title", "rows"])?;
    let title = object.optional("title", Field::text)?.unwrap_or_default();
    Ok(Section::new(title, object.required("rows", |all| all.list(row))?))
}

fn row(field: Field) -> Read<Row> {
    if field.value.is_string() {
        return field.text().map(Row::from);
    }
    let mut object = field.object(&["id", "title", "description"])?;
    let mut row = Row::from(object.required("title", Field::text)?);
    row.id = object.optional("id", Field::text)?.unwrap_or(row.id);
    row.description = object.optional("description", Field::text)?;
    Ok(row)
}

fn media(field: Field) -> Read<Option<Media>> {
    let mut object = field.object(&["kind", "url", "base64", "id", "name", "mime"])?;
    let kind = object.required("kind", |kind| kind.one_of(MEDIA_KINDS))?;
    let url = object.optional("url", Field::text)?;
    let bytes = object.optional("base64", decoded)?;
    let mut content = match (url, bytes, object.optional("id", Field::text)?) {
        (Some(url), None, None) => Content::document(Source::Url(url)),
        (None, Some(bytes), None) => Content::document(bytes),
        (None, None, Some(id)) => Content::from_file_id(kind, id),
        _ => return Err(object.invalid("set exactly one of `url`, `base64` and `id`")),
    };
    if let Some(name) = object.optional("name", Field::text)? {
        content = content.file_name(name);
    }
    if let Some(mime) = object.optional("mime", Field::text)? {
        content = content.mime_type(mime);
    }
    Ok(content.media.map(|media| Media { kind, ..media }))
}

fn decoded(field: Field) -> Read<Vec<u8>> {
    let text = field.value.as_str().ok_or_else(|| field.expected("a string"))?;
    BASE64.decode(text).map_err(|_| field.invalid("expected standard base64 with padding"))
}

fn location(field: Field) -> Read<Location> {
    let mut object = field.object(&["latitude", "longitude", "name", "address"])?;
    Ok(Location {
        latitude: object.required("latitude", |degrees| degrees.number(-90.0, 90.0))?,
        longitude: object.required("longitude", |degrees| degrees.number(-180.0, 180.0))?,
        name: object.optional("name", Field::text)?,
        address: object.optional("address", Field::text)?,
    })
}

fn contact(field: Field) -> Read<Contact> {
    let mut object = field.object(&["name", "phone"])?;
    let name = object.required("name", Field::text)?;
    Ok(Contact::new(name, object.required("phone", Field::text)?))
}

fn template(field: Field) -> Read<Template> {
    let mut object = field.object(&["name", "language", "parameters"])?;
    Ok(Template {
        name: object.required("name", Field::text)?,
        language: object.required("language", Field::text)?,
        parameters: object.optional("parameters", |all| all.list(Field::text))?.unwrap_or_default(),
    })
}

fn native(field: Field) -> Read<Native> {
    let mut object = field.object(&["platform", "json"])?;
    Ok(Native {
        platform: object.required("platform", Field::text)?,
        json: object.required("json", |json| json.data(VALUE_BYTES_MAX))?,
    })
}
