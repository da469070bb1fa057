//! Mail as messages.
//!
//! A mail is what its sender's program made of it, right or wrong. Its parser takes everything; what
//! is refused here is what nobody could answer: no author, or more than one.

use bytes::Bytes;
use lettre::Address;
use mail_parser::{
    HeaderName, HeaderValue, Message as Mail, MessageParser, MessagePart, MimeHeaders, PartType,
};
use serde_json::json;

use super::account::Email;
use super::identity::is_plain;
use super::incoming::{IncomingMail, Parsed};
use super::{attachments, automatic, html, quoted};
use crate::types::{ChatKey, Message};

/// The longest text that is taken; the rest is cut, and `extra.cut` says so.
pub(crate) const TEXT_BYTES_MAX: usize = 128 * 1024;
/// The longest repeated part that is kept.
const QUOTED_BYTES_MAX: usize = 32 * 1024;
/// The longest subject, file name or name.
const LINE_CHARS_MAX: usize = 200;
/// `References` that are kept: the first, and so many of the last.
const REFERENCES_MAX: usize = 10;

impl Email {
    /// Reads a mail that is known by `id`.
    pub(crate) fn read(&self, id: &str, raw: &[u8]) -> Parsed {
        let Some(mail) = MessageParser::default().parse(raw) else {
            return Parsed::Bad("the email has no headers".to_owned());
        };
        let automated = |kind| match self.bounce(&mail) {
            Some(failure) => Parsed::Bounce(kind, Box::new(failure)),
            None => Parsed::Silent(kind),
        };
        let from = match author(&mail) {
            Ok(from) => from,
            // A bounce need not have one.
            Err(why) => {
                let kind = automatic::automatic(mail.headers_raw(), "", &content_type(&mail));
                return kind.map_or_else(|| Parsed::Bad(why.to_owned()), automated);
            }
        };
        if self.is_own(&from) || self.is_own_id(id) {
            return Parsed::Silent("own mail");
        }
        let kind = automatic::automatic(mail.headers_raw(), &from, &content_type(&mail));
        if let Some(kind) = kind {
            return automated(kind);
        }
        let subject = line(mail.subject().unwrap_or_default());
        let replied = ids(mail.in_reply_to());
        let mut references = ids(mail.references());
        if references.is_empty() {
            references.clone_from(&replied);
        }
        if references.len() > REFERENCES_MAX {
            references.drain(1..references.len() - (REFERENCES_MAX - 1));
        }
        let (message, files) = self.message(id, from, &mail, &subject, replied.first());
        let message_id = mail.message_id().filter(|named| *named == id && is_plain(id));
        let message_id = message_id.map(str::to_owned);
        Parsed::IncomingMail(Box::new(IncomingMail {
            message,
            message_id,
            references,
            subject,
            files,
        }))
    }

    fn message(
        &self,
        id: &str,
        from: String,
        mail: &Mail<'_>,
        subject: &str,
        in_reply_to: Option<&String>,
    ) -> (Message, Vec<Bytes>) {
        let bodies: Vec<String> = mail.text_bodies().filter_map(text_of).collect();
        let mut whole = bodies.join("\n");
        if whole.is_empty() {
            whole = unclosed(mail).unwrap_or_default();
        }
        let whole = whole.replace("\r\n", "\n");
        let (own, rest) = quoted::split(&whole);
        let text = cut(own, TEXT_BYTES_MAX);
        let is_cut = text.len() < own.len();
        let attached = attachments::list(mail, !text.trim().is_empty());
        let files =
            attached.iter().map(|one| Bytes::copy_from_slice(one.part.contents())).collect();
        let attachments: Vec<_> = attached
            .iter()
            .map(|attachments::Attachment { part, is_decoration }| {
                let kind = part.content_type().map(|kind| {
                    line(&format!("{}/{}", kind.ctype(), kind.subtype().unwrap_or_default()))
                });
                let mut listed = json!({
                    "name": part.attachment_name().map(line),
                    "type": kind,
                    "bytes": part.contents().len(),
                });
                if *is_decoration {
                    listed["decoration"] = true.into();
                }
                listed
            })
            .collect();
        let mut taken = Message::text(id, ChatKey::new(&self.id, from), text);
        if taken.text.is_empty() && attached.iter().any(|one| !one.is_decoration) {
            taken.kind = "file".to_owned();
        }
        let name = mail.from().and_then(|from| from.first()).and_then(|from| from.name());
        taken.extra = json!({
            "subject": subject,
            "name": name.map(line),
            "at_ms": mail.date().and_then(|date| u64::try_from(date.to_timestamp()).ok())
                .map(|seconds| seconds.saturating_mul(1_000)),
            "reply_to": mail.reply_to().and_then(|to| to.first()).and_then(|to| to.address())
                .map(line),
            "in_reply_to": in_reply_to,
            "quoted": cut(rest, QUOTED_BYTES_MAX),
            "cut": is_cut,
            "attachments": attachments,
        });
        (taken, files)
    }
}

/// The text of a mail that was broken off: to its parser a part that is not closed is an attachment.
fn unclosed(mail: &Mail<'_>) -> Option<String> {
    let mut parts = mail.attachments().filter(|part| {
        part.attachment_name().is_none()
            && !part.content_disposition().is_some_and(|kind| kind.is_attachment())
    });
    parts.find_map(text_of)
}

fn text_of(part: &MessagePart<'_>) -> Option<String> {
    match &part.body {
        PartType::Text(text) => Some(text.trim().to_owned()),
        PartType::Html(html) => Some(html::to_text(html).trim().to_owned()),
        _ => None,
    }
}

/// Who wrote it, in lower case.
fn author(mail: &Mail<'_>) -> Result<String, &'static str> {
    let mut fields = mail.headers().iter().filter(|header| header.name == HeaderName::From);
    let (Some(field), None) = (fields.next(), fields.next()) else {
        return Err(match mail.from() {
            None => "missing From header",
            Some(_) => "more than one From header",
        });
    };
    let from = addresses(&field.value);
    let author = match &from[..] {
        [] => return Err("the From header is empty"),
        [one] => one.clone(),
        // Several authors: one of them sent it.
        several => {
            let sender = mail.sender().map(|sender| HeaderValue::Address(sender.clone()));
            let sender = sender.map(|sender| addresses(&sender)).unwrap_or_default();
            let sent = sender.first().filter(|sender| several.contains(sender));
            sent.cloned()
                .ok_or("the From header has several addresses, and no Sender header selects one")?
        }
    };
    match author.parse::<Address>() {
        Ok(_) => Ok(author),
        Err(_) => Err("the From header is not a valid address"),
    }
}

fn addresses(value: &HeaderValue<'_>) -> Vec<String> {
    let list = value.as_address().into_iter().flat_map(|address| address.iter());
    let named = list.filter_map(|one| Some(one.address()?.trim().to_lowercase()));
    named.filter(|address| !address.is_empty()).collect()
}

fn content_type(mail: &Mail<'_>) -> String {
    let kind = mail.content_type();
    let kind = kind.map(|kind| format!("{}/{}", kind.ctype(), kind.subtype().unwrap_or_default()));
    kind.unwrap_or_default().to_ascii_lowercase()
}

/// The ids that a field refers to.
fn ids(value: &HeaderValue<'_>) -> Vec<String> {
    let found: Vec<&str> = match value {
        HeaderValue::Text(one) => vec![one.as_ref()],
        HeaderValue::TextList(many) => many.iter().map(AsRef::as_ref).collect(),
        _ => Vec::new(),
    };
    found.into_iter().filter(|id| is_plain(id)).map(str::to_owned).collect()
}

/// A text that fits into one line.
fn line(text: &str) -> String {
    let text = text.chars().map(|c| if c.is_control() { ' ' } else { c });
    text.take(LINE_CHARS_MAX).collect::<String>().trim().to_owned()
}

/// So many bytes of a text at most, whole characters.
fn cut(text: &str, bytes: usize) -> &str {
    let mut end = text.len().min(bytes);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}
