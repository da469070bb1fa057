//! Separates the files that a sender attached from the parts that their mail program added.
//!
//! A signature's logo and a pasted photo are both images that the HTML text embeds. They differ
//! only in their typical size, and in that a logo accompanies a text.

use std::collections::HashSet;

use mail_parser::{Message as Mail, MessagePart, MimeHeaders, PartType};

/// The number of attachments that are stored for one email.
const ATTACHMENTS_MAX: usize = 32;
/// The size from which an embedded image is treated as a pasted photo.
const PHOTO_BYTES_MIN: usize = 100 * 1024;

pub(super) struct Attachment<'a> {
    pub(super) part: &'a MessagePart<'a>,
    /// Whether the part is a logo or a cryptographic signature.
    pub(super) is_decoration: bool,
}

/// Returns the attached files, followed by pasted photos and then decorations.
pub(super) fn list<'a>(mail: &'a Mail<'a>, has_text: bool) -> Vec<Attachment<'a>> {
    let embedded = embedded_ids(mail);
    let rank = |part: &MessagePart<'_>| {
        let (kind, subtype) = content_type(part);
        let is_embedded =
            kind == "image" && part.content_id().is_some_and(|id| embedded.contains(id));
        let is_signature =
            matches!(subtype, "pgp-signature" | "pkcs7-signature" | "x-pkcs7-signature");
        let is_logo = is_embedded && has_text && part.contents().len() < PHOTO_BYTES_MIN;
        (is_logo || is_signature, is_embedded)
    };
    let mut parts: Vec<_> = mail.attachments().map(|part| (rank(part), part)).collect();
    parts.sort_by_key(|(rank, _)| *rank);
    let parts = parts.into_iter().take(ATTACHMENTS_MAX);
    parts.map(|((is_decoration, _), part)| Attachment { part, is_decoration }).collect()
}

/// Returns the content ids that the HTML refers to, or that are grouped with it as its resources.
fn embedded_ids<'a>(mail: &'a Mail<'a>) -> HashSet<&'a str> {
    let mut ids = HashSet::new();
    for part in &mail.parts {
        match &part.body {
            PartType::Html(html) => {
                let is_end = |c: char| c.is_whitespace() || matches!(c, '"' | '\'' | '>' | ')');
                ids.extend(html.split("cid:").skip(1).filter_map(|rest| rest.split(is_end).next()));
            }
            PartType::Multipart(children) if content_type(part).1 == "related" => {
                let children = children.iter().filter_map(|child| mail.part(*child));
                let inline = children.filter(|child| {
                    !child.content_disposition().is_some_and(|kind| kind.is_attachment())
                });
                ids.extend(inline.filter_map(|child| child.content_id()));
            }
            _ => {}
        }
    }
    ids
}

/// Returns the type and subtype, which the parser has converted to lowercase.
pub(super) fn content_type<'a>(part: &'a MessagePart<'_>) -> (&'a str, &'a str) {
    part.content_type().map_or(("", ""), |kind| (kind.ctype(), kind.subtype().unwrap_or_default()))
}
