//! Converts Slack's events, interactions and slash commands to messages.

use serde_json::{Value, json};

use super::account::Slack;
use super::blocks::LINK_ACTION;
use super::text::{as_typed, has_emoji_name, mentions, unescape, with_emoji};
use crate::content::{Choice, File, MediaKind, Received};
use crate::provider::{BadItem, Batch};
use crate::types::{ChatKey, Message};

/// The reason why a payload starts no turn.
enum Skipped {
    /// The payload is expected, and means nothing to the bot.
    Irrelevant,
    Unsupported(String),
    Invalid(&'static str),
}

type Unpacked = Result<Vec<Message>, Skipped>;

impl Slack {
    /// Unpacks a payload of either transport. `bot` is the id of the bot's user.
    pub(super) fn unpack(&self, payload: &Value, bot: &str) -> Batch {
        let kind = text(payload, "type");
        let unpacked = match kind {
            Some("event_callback") => self.event(&payload["event"], bot),
            Some("block_actions") => self.tap(payload),
            Some("app_rate_limited") => Err(Skipped::Invalid(
                "Slack is dropping events because the app receives more than 30,000 per hour; \
                 subscribe to fewer events",
            )),
            Some(other) => Err(Skipped::Unsupported(other.to_owned())),
            None => self.command(payload),
        };
        let mut batch = Batch::default();
        match unpacked {
            Ok(messages) => batch.messages = messages,
            Err(Skipped::Irrelevant) => {}
            Err(Skipped::Unsupported(kind)) => batch.unknown.push(kind),
            Err(Skipped::Invalid(why)) => {
                let at = kind.unwrap_or("slash command").to_owned();
                batch.bad.push(BadItem { at, why: why.to_owned() });
            }
        }
        batch
    }

    fn event(&self, event: &Value, bot: &str) -> Unpacked {
        match required(event, "type", "missing event type")? {
            "message" | "app_mention" => self.message(event, bot),
            "agent_session_stopped" => {
                let channel = required(event, "channel", "missing channel")?;
                let user = required(event, "user", "missing user")?;
                let id = message_id(channel, required(event, "event_ts", "missing event_ts")?);
                let chat = self.key(channel, text(event, "thread_ts"), user);
                Ok(vec![Message::stop(format!("stop-{id}"), chat)])
            }
            "app_uninstalled" | "tokens_revoked" => {
                self.shared.revoked.notify_one();
                Err(Skipped::Irrelevant)
            }
            other => Err(Skipped::Unsupported(other.to_owned())),
        }
    }

    /// Returns one message, or one for each attached file.
    fn message(&self, event: &Value, bot: &str) -> Unpacked {
        let is_bot = |user| [bot, "USLACKBOT"].contains(&user);
        if text(event, "bot_id").is_some() || text(event, "user").is_some_and(is_bot) {
            return Err(Skipped::Irrelevant);
        }
        match text(event, "subtype") {
            // Slack repeats `app_mention` if the message is edited.
            _ if event["edited"].is_object() => return Err(Skipped::Unsupported("edit".into())),
            None | Some("file_share" | "thread_broadcast" | "me_message") => {}
            Some(other) => return Err(Skipped::Unsupported(format!("message.{other}"))),
        }
        let channel = required(event, "channel", "missing channel")?;
        let user = required(event, "user", "missing user")?;
        let ts = required(event, "ts", "missing ts")?;
        let opens_thread = if is_direct(channel) { self.agent } else { self.threads };
        let thread = parent(event).or(opens_thread.then_some(ts));
        let own_text = text(event, "text").unwrap_or_default();
        // The text of a forwarded message is in an attachment.
        let source = text(event, "text").or_else(|| text(&event["attachments"][0], "text"));
        let typed = as_typed(&with_emoji(source.unwrap_or_default(), &event["blocks"]));
        let files: Vec<File> = items(&event["files"]).filter_map(file).collect();
        if typed.is_empty() && files.is_empty() {
            return Err(Skipped::Unsupported("message without content".to_owned()));
        }
        let id = message_id(channel, ts);
        let mut message = Message::text(&id, self.key(channel, thread, user), typed);
        message.extra = json!({
            "at_ms": at_ms(ts),
            "user": user,
            "name": event["user_profile"]["real_name"],
            "message_id": ts,
            "thread": thread,
            "album": (files.len() > 1).then_some(ts),
        });
        let is_named = event["type"] == "app_mention" || mentions(own_text, bot);
        let is_reply = text(event, "parent_user_id") == Some(bot);
        let mut message = message.in_group(!is_direct(channel)).with_mention(is_named || is_reply);
        if is_named {
            message = message.with_bot_name(&format!("<@{bot}>"));
        }
        if files.is_empty() {
            return Ok(vec![message]);
        }
        let with_file = |(index, file): (usize, File)| {
            let mut item = Message { kind: "file".to_owned(), ..message.clone() };
            if index > 0 {
                (item.id, item.text) = (format!("{id}-{index}"), String::new());
            }
            item.with_received(&Received::File(file))
        };
        Ok(files.into_iter().enumerate().map(with_file).collect())
    }

    fn tap(&self, payload: &Value) -> Unpacked {
        let action = &payload["actions"][0];
        let action_id = required(action, "action_id", "missing action_id")?;
        if action_id.starts_with(LINK_ACTION) {
            return Err(Skipped::Irrelevant);
        }
        let Some(channel) = text(&payload["channel"], "id") else {
            return Err(Skipped::Unsupported("action outside a message".to_owned()));
        };
        let user = required(&payload["user"], "id", "missing user")?;
        let ts = required(action, "action_ts", "missing action_ts")?;
        let container = &payload["container"];
        let thread = text(container, "thread_ts").or_else(|| parent(&payload["message"]));
        let thread = thread.filter(|thread| text(container, "message_ts") != Some(thread));
        let chosen = action.get("selected_option").filter(|o| o.is_object()).unwrap_or(action);
        let value = text(chosen, "value").unwrap_or(action_id);
        // Slack has replaced the title's emoji with names. The bot knows the titles that it sent.
        let title = text(&chosen["text"], "text").filter(|title| !has_emoji_name(title));
        let choice = Choice::new(value, unescape(title.unwrap_or_default()));
        let id = format!("tap-{}-{user}", message_id(channel, ts));
        let mut message = Message::text(id, self.key(channel, thread, user), value);
        message.kind = "callback".to_owned();
        message.extra = json!({
            "at_ms": at_ms(ts),
            "user": user,
            "name": payload["user"]["name"],
            "message_id": container["message_ts"],
            "thread": thread,
            "action": action,
        });
        Ok(vec![message.with_received(&Received::Choice(choice)).in_group(!is_direct(channel))])
    }

    fn command(&self, payload: &Value) -> Unpacked {
        let command = required(payload, "command", "missing command")?;
        let channel = required(payload, "channel_id", "missing channel_id")?;
        let user = required(payload, "user_id", "missing user_id")?;
        // A trigger id lets the app open a dialog for three seconds, and is useless without the token.
        let id = format!("command-{}", required(payload, "trigger_id", "missing trigger_id")?);
        let arguments = as_typed(text(payload, "text").unwrap_or_default());
        let typed = format!("{command} {arguments}");
        let mut message = Message::text(id, self.key(channel, None, user), typed.trim_end());
        message.kind = "command".to_owned();
        message.extra = json!({ "user": user, "name": payload["user_name"] });
        Ok(vec![message.in_group(!is_direct(channel)).with_mention(true)])
    }

    fn key(&self, channel: &str, thread: Option<&str>, user: &str) -> ChatKey {
        let key = thread.map_or_else(|| self.chat(channel), |ts| self.thread(channel, ts));
        if is_direct(channel) { key } else { key.participant(user) }
    }
}

/// Only `message` events have a `channel_type`, so all payloads are classified by the id.
fn is_direct(channel: &str) -> bool {
    channel.starts_with('D')
}

fn message_id(channel: &str, ts: &str) -> String {
    format!("{channel}-{ts}")
}

/// Returns the thread that a message is a reply in. A message that has replies names itself.
fn parent(message: &Value) -> Option<&str> {
    text(message, "thread_ts").filter(|thread| text(message, "ts") != Some(thread))
}

fn at_ms(ts: &str) -> Option<u64> {
    let (seconds, fraction) = ts.split_once('.')?;
    format!("{seconds}{}", fraction.get(..3)?).parse().ok()
}

fn file(found: &Value) -> Option<File> {
    let mime = text(found, "mimetype");
    let kind = match mime.and_then(|mime| mime.split('/').next()) {
        _ if found["subtype"] == "slack_audio" => MediaKind::Voice,
        Some("image") => MediaKind::Photo,
        Some("video") => MediaKind::Video,
        Some("audio") => MediaKind::Audio,
        _ => MediaKind::Document,
    };
    let mut file = File::new(kind, text(found, "id")?);
    file.mime = mime.map(str::to_owned);
    file.name = text(found, "name").map(str::to_owned);
    file.size = found["size"].as_u64();
    Some(file)
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns a text field, unless it is empty.
pub(super) fn text<'a>(value: &'a Value, field: &str) -> Option<&'a str> {
    value[field].as_str().filter(|text| !text.is_empty())
}

fn required<'a>(value: &'a Value, field: &str, why: &'static str) -> Result<&'a str, Skipped> {
    text(value, field).ok_or(Skipped::Invalid(why))
}
