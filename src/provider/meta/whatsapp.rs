//! WhatsApp's entries: changes with messages and statuses.

use serde_json::{Value, json};

use super::identity::{GROUP, Identity, Other};
use super::unpack::{Unpacking, at_ms, list, text};
use crate::content::{Choice, Contact, File, Location, MediaKind, Received};
use crate::provider::receipt::{Receipt, ReceiptState};
use crate::types::Message;

/// Types of message that are no saying of the user's.
const NOT_SAID: [&str; 7] = [
    "edit",
    "ephemeral",
    "reaction",
    "revoke",
    "deleted",
    // The chat was opened.
    "request_welcome",
    // An edit, a pin, a vote: what the API has no form for.
    "unsupported",
];

impl Unpacking<'_> {
    pub(crate) fn whatsapp_entry(&mut self, entry: &Value, at: &str) {
        let Some(changes) = entry.get("changes").and_then(Value::as_array) else {
            return self.bad(at, "missing list of changes");
        };
        for (n, change) in changes.iter().enumerate() {
            let at = format!("{at}.changes[{n}]");
            match (text(change, "field"), change.get("value")) {
                (Some("messages"), Some(value)) => self.whatsapp_value(value, &at),
                (Some(field), _) => self.unknown(format!("field {field}")),
                (None, _) => self.bad(at, "missing field name"),
            }
        }
    }

    fn whatsapp_value(&mut self, value: &Value, at: &str) {
        let metadata = value.get("metadata").unwrap_or(&Value::Null);
        let Some(account) = text(metadata, "phone_number_id") else {
            return self.bad(format!("{at}.value.metadata"), "missing phone number id");
        };
        if !self.ours(account) {
            return;
        }
        let own = digits(text(metadata, "display_phone_number").unwrap_or_default());
        for (n, message) in list(value, "messages").iter().enumerate() {
            let at = format!("{at}.value.messages[{n}]");
            // Who has another id now is named where that is told.
            let before = message.pointer("/system/previous_user_id").and_then(Value::as_str);
            let sender = before.or_else(|| sender(value, message));
            match (text(message, "id"), text(message, "type"), sender) {
                (Some(id), Some(kind), Some(sender)) => {
                    if sender == account || (!own.is_empty() && digits(sender) == own) {
                        continue; // what the business itself wrote
                    }
                    self.seen.extend(identity(value, account, message, sender));
                    self.whatsapp_message(value, account, (message, id, kind, sender));
                }
                (None, ..) => self.bad(at, "missing id"),
                (_, None, _) => self.bad(at, "missing type"),
                (.., None) => self.bad(at, "missing sender"),
            }
        }
        for (n, status) in list(value, "statuses").iter().enumerate() {
            self.whatsapp_status(status, account, &format!("{at}.value.statuses[{n}]"));
        }
        for (n, error) in list(value, "errors").iter().enumerate() {
            self.bad(format!("{at}.value.errors[{n}]"), format!("Meta reports {}", said(error)));
        }
    }

    fn whatsapp_message(
        &mut self,
        value: &Value,
        account: &str,
        (message, id, kind, sender): (&Value, &str, &str, &str),
    ) {
        if kind == "system" {
            return self.whatsapp_system(message, account, sender);
        }
        if NOT_SAID.contains(&kind) {
            return self.unknown(format!("message {kind}"));
        }
        let part = message.get(kind).unwrap_or(&Value::Null);
        if kind == "interactive" && part.as_object().is_none_or(serde_json::Map::is_empty) {
            return self.unknown("message interactive without content");
        }
        let (said, payload) = match kind {
            "text" => (text(part, "body"), None),
            "button" => (text(part, "text"), text(part, "payload").map(Value::from)),
            "interactive" => interactive(part),
            _ => (text(part, "caption"), None),
        };
        let chat = match text(message, "group_id") {
            // Answered there, and not in private.
            Some(group) => {
                let group = format!("{GROUP}{group}");
                self.meta.chat(account, &group).participant(sender)
            }
            None => self.meta.chat(account, sender),
        };
        let mut taken = Message::text(id, chat, said.unwrap_or_default());
        taken.kind = kind.to_owned();
        taken.extra = json!({
            "at_ms": at_ms(message.get("timestamp")),
            "name": name(value, sender),
            "payload": payload,
            "referral": message.get("referral"),
            "in_reply_to": message.get("context").and_then(|context| context.get("id")),
            "content": if kind == "text" { &Value::Null } else { part },
        });
        let mut taken = taken.with_received(&received(kind, part));
        if taken.chat.participant.is_some() {
            // The webhook has no list of mentions, so the number is looked for in the text.
            let own = digits(text(&value["metadata"], "display_phone_number").unwrap_or_default());
            let replies_to = text(&message["context"], "from").map(digits);
            taken = taken.in_group(true);
            if !own.is_empty() {
                taken = taken.with_mention(replies_to.as_ref() == Some(&own));
                taken = taken.with_bot_name(&format!("@{own}")).with_bot_name(&format!("@+{own}"));
            }
        }
        self.batch.messages.push(taken);
    }

    /// A user has another number, or another id.
    fn whatsapp_system(&mut self, message: &Value, account: &str, sender: &str) {
        let system = message.get("system").unwrap_or(&Value::Null);
        let to = match text(system, "type") {
            Some("user_changed_number") => text(system, "wa_id").or(text(system, "new_wa_id")),
            Some("user_changed_user_id") => text(system, "user_id"),
            _ => None,
        };
        match to {
            Some(to) if to != sender => {
                let (from, to) = (self.meta.chat(account, sender), self.meta.chat(account, to));
                self.batch.moved.push((from, to));
            }
            _ => self.unknown("message system"),
        }
    }

    fn whatsapp_status(&mut self, status: &Value, account: &str, at: &str) {
        let user = text(status, "recipient_id").or_else(|| text(status, "recipient_user_id"));
        let (Some(sent), Some(user)) = (text(status, "id"), user) else {
            return self.bad(at, "missing message id or recipient");
        };
        let state = match text(status, "status") {
            Some("sent") => ReceiptState::Sent,
            Some("delivered") => ReceiptState::Delivered,
            Some("read") => ReceiptState::Read,
            Some("played") => ReceiptState::Played,
            Some("failed") => ReceiptState::Failed,
            other => return self.unknown(format!("status {}", other.unwrap_or("without name"))),
        };
        let receipt = Receipt {
            chat: self.meta.chat(account, user),
            sent: sent.to_owned(),
            state,
            at_ms: at_ms(status.get("timestamp")).unwrap_or_default(),
            why: list(status, "errors").first().map(said),
            watermark: false,
        };
        if let Some(failure) = super::failure::from_status(status, account, &receipt) {
            self.failures.insert(sent.to_owned(), failure);
        }
        self.batch.receipts.push(receipt);
    }
}

/// What a message holds, in the form that is the same everywhere.
fn received(kind: &str, part: &Value) -> Received {
    let media = match kind {
        "text" => return Received::Text,
        "image" => MediaKind::Photo,
        "video" => MediaKind::Video,
        "audio" if part.get("voice").and_then(Value::as_bool) == Some(true) => MediaKind::Voice,
        "audio" => MediaKind::Audio,
        "document" => MediaKind::Document,
        "sticker" => MediaKind::Sticker,
        "location" => {
            let degrees = |field: &str| part.get(field).and_then(Value::as_f64);
            let (Some(latitude), Some(longitude)) = (degrees("latitude"), degrees("longitude"))
            else {
                return Received::Other;
            };
            let mut place = Location::at(latitude, longitude);
            place.name = text(part, "name").map(str::to_owned);
            place.address = text(part, "address").map(str::to_owned);
            return Received::Location(place);
        }
        "contacts" => {
            let contact = part.get(0).unwrap_or(&Value::Null);
            let name = contact.pointer("/name/formatted_name").and_then(Value::as_str);
            let phone = contact.pointer("/phones/0/phone").and_then(Value::as_str);
            return Received::Contact(Contact::new(
                name.unwrap_or_default(),
                phone.unwrap_or_default(),
            ));
        }
        "button" => {
            let title = text(part, "text").unwrap_or_default();
            let id = text(part, "payload").unwrap_or(title);
            return Received::Choice(Choice::new(id, title));
        }
        "interactive" => {
            let chosen = part.get("button_reply").or_else(|| part.get("list_reply"));
            let Some((id, chosen)) = chosen.and_then(|one| Some((text(one, "id")?, one))) else {
                return Received::Other;
            };
            return Received::Choice(Choice::new(id, text(chosen, "title").unwrap_or_default()));
        }
        _ => return Received::Other,
    };
    let Some(id) = text(part, "id") else { return Received::Other };
    let mut file = File::new(media, id);
    file.mime = text(part, "mime_type").map(str::to_owned);
    file.name = text(part, "filename").map(str::to_owned);
    Received::File(file)
}

/// Who wrote: the number, else the id of one who hides it.
fn sender<'a>(value: &'a Value, message: &'a Value) -> Option<&'a str> {
    let own = text(message, "from").or_else(|| text(message, "from_user_id"));
    own.or_else(|| match list(value, "contacts") {
        [contact] => text(contact, "wa_id").or_else(|| text(contact, "user_id")),
        _ => None,
    })
}

/// The id that WhatsApp gives to who wrote, beside the number or the id before it.
fn identity(value: &Value, account: &str, message: &Value, sender: &str) -> Option<Identity> {
    let account = account.to_owned();
    if let Some(system) = message.get("system") {
        let (now, id) =
            (text(system, "wa_id").or(text(system, "new_wa_id")), text(system, "user_id"));
        let user = id.or_else(|| text(message, "from_user_id"))?.to_owned();
        let before = text(system, "previous_user_id").map(|id| Other::Before(id.to_owned()));
        let other = before.or_else(|| Some(Other::Number(now?.to_owned())));
        return Some(Identity { account, user, other: other? });
    }
    let is = |contact: &&Value| text(contact, "wa_id") == Some(sender);
    let contact = list(value, "contacts").iter().find(is);
    let user = text(message, "from_user_id").or_else(|| text(contact?, "user_id"));
    let user = user.or_else(|| Some(sender).filter(|_| !is_number(sender)))?.to_owned();
    let other = if is_number(sender) { Other::Number(sender.to_owned()) } else { Other::Nothing };
    Some(Identity { account, user, other })
}

fn is_number(sender: &str) -> bool {
    sender.bytes().all(|byte| byte.is_ascii_digit())
}

/// How the sender is called.
fn name<'a>(value: &'a Value, sender: &str) -> Option<&'a str> {
    let is = |contact: &&Value| {
        text(contact, "wa_id") == Some(sender) || text(contact, "user_id") == Some(sender)
    };
    text(list(value, "contacts").iter().find(is)?.get("profile")?, "name")
}

/// What was pressed, chosen or filled in, and what stands behind it.
fn interactive(part: &Value) -> (Option<&str>, Option<Value>) {
    for chosen in ["button_reply", "list_reply"] {
        if let Some(reply) = part.get(chosen) {
            return (text(reply, "title"), text(reply, "id").map(Value::from));
        }
    }
    let Some(form) = part.get("nfm_reply") else { return (None, None) };
    // JSON inside a string; mostly an object, but nobody keeps a form from answering otherwise.
    let answers = match form.get("response_json") {
        Some(Value::String(inner)) => {
            serde_json::from_str(inner).unwrap_or_else(|_| Value::from(inner.as_str()))
        }
        Some(other) => other.clone(),
        None => Value::Null,
    };
    (text(form, "body"), Some(answers))
}

/// An error as Meta describes it: number and title, which hold nothing a user wrote.
fn said(error: &Value) -> String {
    let code = error.get("code").and_then(Value::as_u64).unwrap_or_default();
    format!("error {code}: {}", text(error, "title").unwrap_or("no title"))
}

fn digits(number: &str) -> String {
    number.chars().filter(char::is_ascii_digit).collect()
}
