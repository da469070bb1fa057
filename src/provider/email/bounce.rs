//! Recognizes a bounce of one of the bot's replies.
//!
//! A standard bounce (RFC 3464) has a status part and a copy of the original headers. Exim and qmail
//! put the same facts into plain text. This module therefore reads fields from the lines of all
//! parts. A warning about a delay is not a failure.

use mail_parser::{Message as Mail, PartType};

use super::account::Email;
use crate::provider::{DeliveryFailure, SendError, SentId};

/// The number of bytes that are read from the start of each part.
const PART_BYTES_MAX: usize = 32 * 1024;
/// The number of parts that are read.
const PARTS_MAX: usize = 16;
/// The number of characters that are retained from the server's explanation.
const WHY_CHARS_MAX: usize = 300;

impl Email {
    /// Returns the failure that an automated email reports, if it is a bounce of a reply.
    pub(super) fn bounce(&self, mail: &Mail<'_>) -> Option<DeliveryFailure> {
        let body = unfolded_body(mail);
        let header = |name: &str| {
            let mut headers = mail.headers_raw();
            headers
                .find(|(found, _)| found.eq_ignore_ascii_case(name))
                .map(|(_, value)| value.trim())
        };
        let has_failed = match field(&body, "action").next() {
            Some(_) => field(&body, "action")
                .any(|action| action.to_ascii_lowercase().starts_with("failed")),
            None => header("x-failed-recipients").is_some() || body.contains("permanent error"),
        };
        if !has_failed {
            return None;
        }
        let ids = field(&body, "message-id").chain(header("in-reply-to")).map(bare);
        let id = ids.into_iter().find(|id| self.is_own_id(id))?;
        // The original recipient comes first, because the email may have been forwarded.
        let names = ["to", "original-recipient", "final-recipient"];
        let to = names.into_iter().find_map(|name| field(&body, name).next());
        let chat = self.chat(bare(after_type(to.or_else(|| header("x-failed-recipients"))?)));
        let why = field(&body, "diagnostic-code").chain(field(&body, "status")).next();
        let why = why.map_or("no reason given", after_type).chars().filter(|c| !c.is_control());
        let why = format!("the email bounced: {}", why.take(WHY_CHARS_MAX).collect::<String>());
        let failure = DeliveryFailure::new(chat, SentId(id.to_owned()), SendError::Refused { why });
        Some(failure.tracking_id(id))
    }
}

/// Returns the start of each part, with folded fields on one line.
fn unfolded_body(mail: &Mail<'_>) -> String {
    let parts = mail.parts.iter().filter(|part| !matches!(part.body, PartType::Multipart(_)));
    let texts = parts.take(PARTS_MAX).map(|part| {
        let bytes = part.contents();
        String::from_utf8_lossy(&bytes[..bytes.len().min(PART_BYTES_MAX)])
    });
    let body = texts.collect::<Vec<_>>().join("\n\n");
    body.replace("\r\n", "\n").replace("\n ", " ").replace("\n\t", " ")
}

/// Returns the values of the lines that start with `name` and a colon.
fn field<'a>(body: &'a str, name: &'a str) -> impl Iterator<Item = &'a str> {
    let fields = body.lines().filter_map(|line| line.split_once(':'));
    fields.filter(move |(found, _)| found.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
}

/// Removes the type from a value such as `rfc822; ann@example.org`.
fn after_type(value: &str) -> &str {
    value.split_once(';').map_or(value, |(_, rest)| rest.trim())
}

/// Returns the text between angle brackets, or all of it if there are none.
fn bare(value: &str) -> &str {
    let inner = value.rsplit_once('<').and_then(|(_, rest)| rest.split_once('>'));
    inner.map_or(value, |(inner, _)| inner)
}
