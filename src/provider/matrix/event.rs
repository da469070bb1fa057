//! Converts room events to messages. An event's content comes from its sender and can be anything.

use percent_encoding::percent_decode_str;
use serde_json::{Value, json};

use super::account::Matrix;
use super::media::VOICE;
use super::rooms::Members;
use super::send::{AUTOMATED, is_event_id};
use crate::content::{File, Location, MediaKind, Received};
use crate::provider::BadItem;
use crate::types::Message;

/// Returns the membership that the event gives to `user`, if it is about that user.
pub(super) fn membership<'a>(event: &'a Value, user: &str) -> Option<&'a str> {
    let is_about_user = event["type"] == "m.room.member" && event["state_key"] == user;
    event["content"]["membership"].as_str().filter(|_| is_about_user)
}

pub(super) fn previous_membership(event: &Value) -> Option<&str> {
    event["unsigned"]["prev_content"]["membership"].as_str()
}

/// Returns `true` if a membership event is a join, and not a change of a name or an avatar.
pub(super) fn is_join(event: &Value) -> bool {
    event["content"]["membership"] == "join" && previous_membership(event) != Some("join")
}

/// Returns the kind of an event that does not start a turn.
pub(super) fn unsupported(event: &Value) -> Option<&str> {
    let content = &event["content"];
    match event["type"].as_str().unwrap_or("event without a type") {
        "m.room.message" | "m.sticker" if event.get("state_key").is_none() => {}
        other => return Some(other),
    }
    if content["m.relates_to"]["rel_type"] == "m.replace" {
        Some("edit")
    } else if content["msgtype"] == "m.notice" || content[AUTOMATED] == true {
        Some("message of a bot")
    } else if content["msgtype"] == "m.key.verification.request" {
        Some("verification request")
    } else if content.as_object().is_some_and(serde_json::Map::is_empty) {
        Some("deleted message")
    } else {
        None
    }
}

pub(super) struct Context<'a> {
    pub(super) matrix: &'a Matrix,
    /// The bot's user id.
    pub(super) user: &'a str,
    pub(super) room: &'a str,
    pub(super) members: Option<&'a Members>,
}

impl Context<'_> {
    pub(super) fn message(&self, event: &Value) -> Result<Message, BadItem> {
        let content = &event["content"];
        let missing = |field: &str| BadItem {
            at: format!("an event in room {}", self.room),
            why: format!("`{field}` is missing or is not a string"),
        };
        let id = event["event_id"].as_str().ok_or_else(|| missing("event_id"))?;
        let sender = event["sender"].as_str().ok_or_else(|| missing("sender"))?;
        let body = content["body"].as_str().ok_or_else(|| missing("body"))?;

        let relation = &content["m.relates_to"];
        let thread = relation["event_id"].as_str().filter(|_| relation["rel_type"] == "m.thread");
        let thread = thread.filter(|root| is_event_id(root));
        let parent = relation["m.in_reply_to"]["event_id"].as_str().filter(|id| is_event_id(id));
        let body = if parent.is_some() { without_quote(body) } else { body };
        // In a thread, clients also add a reply for the clients that do not support threads.
        let parent = parent.filter(|_| thread.is_none() || relation["is_falling_back"] != true);

        let (kind, text, received) = classify(event, body);
        let chat = thread.map_or_else(|| self.room.into(), |root| format!("{}/{root}", self.room));
        let chat = self.matrix.chat(&chat).participant(sender);
        let mut message = Message::text(id, chat, text);
        kind.clone_into(&mut message.kind);
        message.extra = json!({
            "at_ms": event["origin_server_ts"].as_u64(),
            "name": self.name_of(sender),
            "room": self.room,
            "thread": thread,
            "in_reply_to": parent,
            "content": (received != Received::Text).then_some(content),
        });
        let is_in_group = self.members.is_none_or(|members| members.len() > 2);
        let message = message.with_received(&received).in_group(is_in_group);
        Ok(self.with_slash(self.with_mention(message, content)))
    }

    fn name_of(&self, user: &str) -> Option<&str> {
        self.members?.get(user)?.as_deref()
    }

    /// Replaces the command prefix, which may follow a mention of the bot.
    fn with_slash(&self, mut message: Message) -> Message {
        let text = message.text_without_mention();
        if let Some(prefix) = &self.matrix.command_prefix
            && text.strip_prefix(prefix).is_some_and(|rest| rest.starts_with(char::is_alphabetic))
        {
            let at = message.text.len() - text.len();
            message.text.replace_range(at..at + prefix.len(), "/");
        }
        message
    }

    fn with_mention(&self, message: Message, content: &Value) -> Message {
        let mut listed = content["m.mentions"]["user_ids"].as_array().into_iter().flatten();
        let html = content["formatted_body"].as_str().unwrap_or_default();
        let pill = pill_text(html.rsplit("</mx-reply>").next().unwrap_or(html), self.user);
        let is_typed = message
            .text
            .split_whitespace()
            .any(|word| word.trim_end_matches([':', ',', '.', '!', '?']) == self.user);
        if !(listed.any(|user| user == self.user) || pill.is_some() || is_typed) {
            return message;
        }
        // Clients write a mention as a display name, a user id or a Markdown link.
        let link = message.text.strip_prefix('[').and_then(|rest| {
            let (name, rest) = rest.split_once("](")?;
            let url = rest.split_once(')')?.0;
            links_to(url, self.user).then(|| format!("[{name}]({url})"))
        });
        let name = self.name_of(self.user);
        let names = [name.map(str::to_owned), name.map(|name| format!("@{name}")), pill, link];
        let names = names.into_iter().flatten().chain([self.user.to_owned()]);
        names.fold(message.with_mention(true), |message, name| message.with_bot_name(&name))
    }
}

/// Returns the message's kind, text and content.
fn classify<'a>(event: &Value, body: &'a str) -> (&'static str, &'a str, Received) {
    let content = &event["content"];
    let (kind, media) = match content["msgtype"].as_str().unwrap_or_default() {
        _ if event["type"] == "m.sticker" => ("sticker", MediaKind::Sticker),
        "m.text" => return ("text", body, Received::Text),
        "m.emote" => return ("emote", body, Received::Text),
        "m.location" => {
            let location = content["geo_uri"].as_str().and_then(location);
            return ("location", "", location.map_or(Received::Other, Received::Location));
        }
        "m.image" => ("photo", MediaKind::Photo),
        "m.video" => ("video", MediaKind::Video),
        "m.audio" if content.get(VOICE).is_some() => ("voice", MediaKind::Voice),
        "m.audio" => ("audio", MediaKind::Audio),
        "m.file" => ("document", MediaKind::Document),
        _ => return ("other", body, Received::Other),
    };
    // The body is a caption only if the file has a different name.
    let name = content["filename"].as_str().unwrap_or(body);
    let caption = if name == body { "" } else { body };
    let Some(url) = content["url"].as_str() else { return (kind, caption, Received::Other) };
    let mut file = File::new(media, url);
    file.name = Some(name.to_owned()).filter(|name| !name.is_empty());
    file.mime = content["info"]["mimetype"].as_str().map(str::to_owned);
    file.size = content["info"]["size"].as_u64();
    (kind, caption, Received::File(file))
}

/// Parses a URI such as `geo:47.07,15.43;u=35`.
fn location(uri: &str) -> Option<Location> {
    let mut degrees = uri.strip_prefix("geo:")?.split([',', ';']).map(str::parse::<f64>);
    let (latitude, longitude) = (degrees.next()?.ok()?, degrees.next()?.ok()?);
    (latitude.abs() <= 90.0 && longitude.abs() <= 180.0).then(|| Location::at(latitude, longitude))
}

/// Removes the quote of the original message that older clients put before a reply.
fn without_quote(body: &str) -> &str {
    if !body.starts_with("> <@") && !body.starts_with("> * <@") {
        return body;
    }
    let quote = body.split_inclusive('\n').take_while(|line| line.starts_with('>'));
    let rest = &body[quote.map(str::len).sum()..];
    rest.strip_prefix('\n').unwrap_or(rest)
}

fn links_to(url: &str, user: &str) -> bool {
    let target = url.strip_prefix("https://matrix.to/#/").and_then(|rest| rest.split('?').next());
    target.is_some_and(|target| percent_decode_str(target).decode_utf8_lossy() == user)
}

/// Returns the text of the first link to `user`, which clients display as a mention.
fn pill_text(html: &str, user: &str) -> Option<String> {
    html.split("href=").skip(1).find_map(|link| {
        let url = link.split(['"', '\'']).nth(1)?;
        let text = link.split_once('>')?.1.split_once("</a>")?.0;
        links_to(url, user).then(|| text.to_owned())
    })
}
