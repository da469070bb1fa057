//! Updates as messages.

use std::time::Duration;

use serde_json::{Value, json};

use super::account::{Telegram, addressee};
use super::draft::STOPPED;
use super::entities::{marked, mentions};
use super::rich;
use super::topic::Topic;
use crate::content::{Choice, Contact, File, Location, MediaKind, Received};
use crate::provider::batch::{BadItem, Batch};
use crate::types::{ChatKey, Message};

/// What Telegram is asked to send: what makes a turn, and nothing to be thrown away. Messages of business
/// accounts are not among it: they are said in somebody's name, and answered by another call.
const ALLOWED: [&str; 4] = [STOPPED, "message", "callback_query", CHANNEL_POST];
/// What is said in a channel, which is nobody's talk with the bot.
const CHANNEL_POST: &str = "channel_post";

/// How long Telegram may take to hear that a press was heard.
const ANSWER_MAX: Duration = Duration::from_secs(10);

impl Telegram {
    /// The kinds of update that it is asked to send.
    pub(crate) fn allowed(&self) -> &'static [&'static str] {
        &ALLOWED[usize::from(!self.drafts)..if self.channel_posts { 4 } else { 3 }]
    }

    /// Unpacks one update.
    pub(crate) fn unpack(&self, update: &Value, at: &str, batch: &mut Batch) {
        let Some(number) = update.get("update_id").and_then(Value::as_i64) else {
            let why = "missing update_id".to_owned();
            return batch.bad.push(BadItem { at: at.to_owned(), why });
        };
        let id = number.to_string();
        let fields = update.as_object().into_iter().flatten();
        let Some((kind, body)) = fields.into_iter().find(|(field, _)| *field != "update_id") else {
            return batch.unknown.push("empty update".to_owned());
        };
        let taken = match kind.as_str() {
            CHANNEL_POST if !self.channel_posts => return batch.unknown.push(kind.clone()),
            "message" | CHANNEL_POST => {
                if let Some(moved) = self.moved(body) {
                    return batch.moved.push(moved);
                }
                if body.get("migrate_from_chat_id").is_some() {
                    return; // the other half of the same news
                }
                if self.is_own(body) {
                    return;
                }
                if let Some(kind) = self.not_for_us(body) {
                    return batch.unknown.push(kind.to_owned());
                }
                if content(body).is_none() {
                    return batch.unknown.push("service message".to_owned());
                }
                self.message(id, kind, body)
            }
            "callback_query" => self.callback(id, body),
            STOPPED => self.stop(id, body),
            // An edit is of what was answered already; what members do is no saying.
            _ => return batch.unknown.push(kind.clone()),
        };
        match taken {
            Ok(message) => batch.messages.push(message),
            Err(why) => batch.bad.push(BadItem { at: format!("{at}.{kind}"), why: why.to_owned() }),
        }
    }

    /// Whether this bot itself wrote it.
    fn is_own(&self, message: &Value) -> bool {
        self.is_own_user(&message["from"])
    }

    fn is_own_user(&self, user: &Value) -> bool {
        let own = self.token.split(':').next().and_then(|id| id.parse::<i64>().ok());
        own.is_some() && user["id"].as_i64() == own
    }

    /// Records whether `source` is from a group, and whether it mentions the bot or replies to it.
    fn with_addressing(&self, message: Message, source: &Value) -> Message {
        if message.chat.participant.is_none() && source["chat"]["type"] != "channel" {
            return message;
        }
        // A message in a topic that replies to nothing is reported as a reply to the topic's creation.
        let replied = &source["reply_to_message"];
        let is_reply = self.is_own(replied) && replied.get("forum_topic_created").is_none();
        let mut message = message.in_group(true).with_mention(is_reply);
        if source.get("forward_origin").is_some() {
            return message;
        }
        let own = self.name.get();
        for (text, entity) in mentions(source) {
            let name = text.rsplit_once('@').map(|(_, name)| name);
            let is_own = match entity.get("user") {
                Some(user) => self.is_own_user(user),
                None => name.zip(own).is_some_and(|(name, own)| name.eq_ignore_ascii_case(own)),
            };
            if is_own {
                message = message.with_mention(true);
                if entity["type"] != "bot_command" {
                    message = message.with_bot_name(text);
                }
            }
        }
        match own.filter(|_| source.get("rich_message").is_some()) {
            Some(own) => message.with_bot_name(&format!("@{own}")),
            None => message,
        }
    }

    /// Why nobody who speaks to this bot said it.
    fn not_for_us(&self, message: &Value) -> Option<&'static str> {
        let is = |at: &str| message.pointer(at).and_then(Value::as_bool) == Some(true);
        // A channel or an anonymous admin comes with a made-up bot as its sender.
        if is("/from/is_bot") && message.get("sender_chat").is_none() {
            return Some("message of a bot");
        }
        if is("/is_automatic_forward") {
            return Some("post of the linked channel");
        }
        if message.pointer("/direct_messages_topic/user").is_some()
            && message.get("sender_chat").is_some()
        {
            return Some("direct message from the channel");
        }
        let meant = addressee(message)?;
        let own = self.name.get().is_none_or(|name| name.eq_ignore_ascii_case(meant));
        (!own).then_some("command for another bot")
    }

    fn moved(&self, message: &Value) -> Option<(ChatKey, ChatKey)> {
        let to = message.get("migrate_to_chat_id")?.as_i64()?;
        let from = message.pointer("/chat/id")?.as_i64()?;
        Some((self.chat(from), self.chat(to)))
    }

    fn message(&self, id: String, kind: &str, message: &Value) -> Result<Message, &'static str> {
        let chat = self.key(message, message.get("from")).ok_or("missing chat id")?;
        let part = |field: &str| message.get(field).and_then(Value::as_str);
        let (text, list) = match (part("text"), part("caption")) {
            (Some(text), _) => (text, "entities"),
            (None, Some(caption)) => (caption, "caption_entities"),
            (None, None) => ("", "entities"),
        };
        let rich = message.get("rich_message").map(rich::text).unwrap_or_default();
        let text = if text.is_empty() { rich.as_str() } else { text };
        let mut taken = Message::text(id, chat, text);
        taken.kind = match (part("text"), kind) {
            (Some(_), "message") => "text".to_owned(),
            (Some(_), kind) => kind.to_owned(),
            (None, _) => content(message).unwrap_or_default().to_owned(),
        };
        taken.lang = language(message.get("from"));
        let entities = message.get(list).and_then(Value::as_array);
        let entities = entities.into_iter().flatten().map(|entity| {
            let mut entity = entity.clone();
            let marks = Value::from(marked(text, &entity));
            if let Value::Object(fields) = &mut entity {
                // What it marks, so that nobody has to count.
                fields.insert("text".to_owned(), marks);
            }
            entity
        });
        taken.extra = json!({
            "at_ms": at_ms(message),
            "name": message.pointer("/from/first_name"),
            "message_id": message.get("message_id"),
            "thread": message.get("message_thread_id"),
            "album": message.get("media_group_id"),
            "in_reply_to": message.pointer("/reply_to_message/message_id"),
            "entities": entities.collect::<Vec<Value>>(),
            "content": if part("text").is_some() { &Value::Null } else { message },
        });
        let received = match message.get("rich_message").and_then(rich::first_file) {
            Some(block) => received(block),
            None if !rich.is_empty() => Received::Text,
            None => received(message),
        };
        Ok(self.with_addressing(taken.with_received(&received), message))
    }

    /// A button was pressed.
    fn callback(&self, id: String, callback: &Value) -> Result<Message, &'static str> {
        let from = callback.get("from");
        let message = callback.get("message").unwrap_or(&Value::Null);
        let chat = self.key(message, from).ok_or("the callback query's message has no chat")?;
        let data = callback.get("data").and_then(Value::as_str).unwrap_or_default();
        let title = title(message, data).unwrap_or(data);
        let mut taken = Message::text(id, chat, data);
        taken.kind = "callback".to_owned();
        taken.lang = language(from);
        taken.extra = json!({
            "callback_id": callback.get("id"),
            "message_id": message.get("message_id"),
            "name": callback.pointer("/from/first_name"),
        });
        let is_in_group = taken.chat.participant.is_some() || message["chat"]["type"] == "channel";
        Ok(taken.with_received(&Received::Choice(Choice::new(data, title))).in_group(is_in_group))
    }

    /// Tells Telegram that presses were heard, so that the buttons stop to wait. Whether that arrives
    /// changes nothing for the bot.
    pub(crate) fn answer_presses(&self, pressed: Vec<String>) {
        for id in pressed {
            let telegram = self.clone();
            tokio::spawn(async move {
                let told = json!({ "callback_query_id": id });
                let told = telegram.call("answerCallbackQuery", Some(&told), ANSWER_MAX).await;
                if let Err(fault) = told {
                    tracing::debug!(
                        provider = %telegram.id,
                        %fault,
                        "failed to answer a callback query"
                    );
                }
            });
        }
    }

    /// The chat; in a group, with who speaks in it.
    fn key(&self, message: &Value, from: Option<&Value>) -> Option<ChatKey> {
        let chat = message.get("chat")?;
        let mut key = self.chat(chat.get("id")?.as_i64()?);
        if let Some(topic) = Topic::of(message) {
            key.chat = format!("{}/{topic}", key.chat);
            // A direct messages topic has only one user.
            if matches!(topic, Topic::Direct(_)) {
                return Some(key);
            }
        }
        let group = matches!(chat.get("type")?.as_str()?, "group" | "supergroup");
        // One that speaks in the group's or a channel's name is that; `from` then is the same for all.
        let speaker = message.pointer("/sender_chat/id");
        let speaker = speaker.or_else(|| from?.get("id")).and_then(Value::as_i64);
        match speaker {
            Some(speaker) if group => Some(key.participant(speaker.to_string())),
            _ => Some(key),
        }
    }
}

/// What stands on the button that was pressed: the message it hangs on has it.
fn title<'a>(message: &'a Value, data: &str) -> Option<&'a str> {
    let rows = message.pointer("/reply_markup/inline_keyboard")?.as_array()?;
    let mut buttons = rows.iter().filter_map(Value::as_array).flatten();
    let pressed =
        buttons.find(|button| button.get("callback_data").and_then(Value::as_str) == Some(data));
    pressed?.get("text")?.as_str()
}

/// The presses among messages, by the ids that Telegram wants back.
pub(crate) fn presses(messages: &[Message]) -> Vec<String> {
    let pressed = messages.iter().filter(|message| message.kind == "callback");
    let id = |message: &Message| Some(message.extra.get("callback_id")?.as_str()?.to_owned());
    pressed.filter_map(id).collect()
}

/// What a message holds, in the form that is the same everywhere.
fn received(message: &Value) -> Received {
    const FILES: [(&str, MediaKind); 9] = [
        ("photo", MediaKind::Photo),
        ("voice", MediaKind::Voice),
        ("voice_note", MediaKind::Voice),
        ("audio", MediaKind::Audio),
        ("video", MediaKind::Video),
        ("video_note", MediaKind::Video),
        ("animation", MediaKind::Video),
        ("sticker", MediaKind::Sticker),
        ("document", MediaKind::Document),
    ];
    let text = |of: &Value, field: &str| of.get(field).and_then(Value::as_str).map(str::to_owned);
    if message.get("text").is_some() {
        return Received::Text;
    }
    for (field, kind) in FILES {
        let Some(found) = message.get(field) else { continue };
        // A photo comes in several sizes; the last one is the largest.
        let found = found.as_array().and_then(|sizes| sizes.last()).unwrap_or(found);
        if let Some(id) = text(found, "file_id") {
            let mut file = File::new(kind, id);
            file.size = found.get("file_size").and_then(Value::as_u64);
            (file.mime, file.name) = (text(found, "mime_type"), text(found, "file_name"));
            return Received::File(file);
        }
    }
    if let Some(place) = message.get("location") {
        let degrees = |field: &str| place.get(field).and_then(Value::as_f64);
        if let (Some(latitude), Some(longitude)) = (degrees("latitude"), degrees("longitude")) {
            let mut location = Location::at(latitude, longitude);
            if let Some(venue) = message.get("venue") {
                (location.name, location.address) = (text(venue, "title"), text(venue, "address"));
            }
            return Received::Location(location);
        }
    }
    if let Some(contact) = message.get("contact") {
        let names = ["first_name", "last_name"].into_iter().filter_map(|name| text(contact, name));
        let name = names.collect::<Vec<_>>().join(" ");
        return Received::Contact(Contact::new(
            name,
            text(contact, "phone_number").unwrap_or_default(),
        ));
    }
    Received::Other
}

fn language(from: Option<&Value>) -> Option<String> {
    Some(from?.get("language_code")?.as_str()?.to_owned())
}

/// Seconds, says Telegram; milliseconds do no harm.
fn at_ms(message: &Value) -> Option<u64> {
    let date = message.get("date")?.as_u64()?;
    Some(if date < 100_000_000_000 { date.saturating_mul(1_000) } else { date })
}

/// What a message holds; nothing that was said, where it only tells what members did.
fn content(message: &Value) -> Option<&'static str> {
    /// What begins the names of fields that tell of members, topics, calls, payments to others.
    const SERVICE: [&str; 29] = [
        "chat_owner_",
        "checklist_tasks_",
        "poll_option_",
        "paid_message_price",
        "managed_bot_",
        "new_chat_",
        "left_chat_",
        "delete_chat_",
        "group_chat_",
        "supergroup_chat_",
        "channel_chat_",
        "message_auto_delete",
        "migrate_",
        "pinned_message",
        "connected_website",
        "write_access_",
        "proximity_alert",
        "boost_added",
        "chat_background",
        "forum_topic_",
        "general_forum_",
        "giveaway",
        "video_chat_",
        "gift",
        "unique_gift",
        "direct_message_price",
        "suggested_post_",
        "refunded_payment",
        "passport_data",
    ];
    const KINDS: [&str; 21] = [
        "text",
        "photo",
        // It comes as a document, too.
        "animation",
        "document",
        "voice",
        "audio",
        "video",
        "video_note",
        "sticker",
        "location",
        "contact",
        "poll",
        "dice",
        "rich_message",
        "checklist",
        "story",
        "paid_media",
        "web_app_data",
        "users_shared",
        "chat_shared",
        "successful_payment",
    ];
    let known = KINDS.into_iter().find(|kind| message.get(kind).is_some());
    let fields = message.as_object().into_iter().flatten();
    let is_service = |name: &String| SERVICE.iter().any(|begins| name.starts_with(begins));
    let told = || fields.map(|(name, _)| name).any(is_service);
    // What is new since is rather something that was said than nothing.
    known.or_else(|| (!told()).then_some("other"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::codec::hostile;

    const UPDATES: [&str; 3] = [
        r#"{"update_id":7,"message":{"message_id":1,"date":1767225600,"chat":{"id":-5,
            "type":"supergroup"},"from":{"id":9,"first_name":"Ann","language_code":"de"},
            "text":"/order \ud83e\udd80","entities":[{"type":"bot_command","offset":0,"length":6}],
            "reply_to_message":{"message_id":4},"message_thread_id":3}}"#,
        r#"{"update_id":8,"callback_query":{"id":"c","from":{"id":9},"data":"yes",
            "message":{"message_id":2,"chat":{"id":5,"type":"private"}}}}"#,
        r#"{"update_id":9,"message":{"chat":{"id":-5,"type":"group"},"migrate_to_chat_id":-100}}"#,
    ];

    #[test]
    fn m1_an_entity_that_is_no_object_stays_what_it_is() {
        let mut batch = Batch::default();
        let chat = json!({ "id": 5, "type": "private" });
        let message = json!({ "chat": chat, "text": "hi", "entities": [true, { "offset": 0 }] });
        let update = json!({ "update_id": 7, "message": message });
        Telegram::new("telegram", "123:token").unpack(&update, "update", &mut batch);
        let entities = &batch.messages[0].extra["entities"];
        assert_eq!(*entities, json!([true, { "offset": 0, "text": null }]));
    }

    fn unpacked(message: Value) -> Batch {
        let mut batch = Batch::default();
        let telegram = Telegram::new("telegram", "123:token");
        telegram.name.set("shop_bot".to_owned()).unwrap();
        let mut whole = json!({ "chat": { "id": -5, "type": "supergroup" }, "from": { "id": 9 } });
        whole.as_object_mut().unwrap().extend(message.as_object().unwrap().clone());
        telegram.unpack(&json!({ "update_id": 7, "message": whole }), "update", &mut batch);
        batch
    }

    #[test]
    fn p1_td1_what_people_say_in_forms_of_its_own_makes_a_turn() {
        let blocks =
            json!([{ "type": "paragraph", "text": "tea" }, { "items": [{ "text": "hot" }] }]);
        let rich = unpacked(json!({ "rich_message": { "blocks": blocks } }));
        assert_eq!(
            (&*rich.messages[0].text, &*rich.messages[0].kind),
            ("tea\nhot", "rich_message")
        );
        for field in ["checklist", "web_app_data", "successful_payment", "of_next_year"] {
            assert_eq!(unpacked(json!({ field: {} })).messages.len(), 1, "{field}");
        }
        for field in ["new_chat_members", "pinned_message", "forum_topic_created"] {
            assert!(unpacked(json!({ field: {} })).messages.is_empty(), "{field}");
        }
    }

    #[test]
    fn p1_td3_td10_commands_and_messages_of_other_bots_are_left_to_them() {
        assert_eq!(unpacked(json!({ "text": "/start@Shop_Bot now" })).messages.len(), 1);
        assert!(unpacked(json!({ "text": "/start@other_bot" })).messages.is_empty());
        let bot = json!({ "id": 8, "is_bot": true });
        assert!(unpacked(json!({ "text": "hi", "from": bot })).messages.is_empty());
        let post = json!({ "text": "news", "is_automatic_forward": true });
        assert!(unpacked(post).messages.is_empty());
    }

    #[test]
    fn p1_td26_what_is_posted_in_a_channel_is_said_to_its_readers() {
        let chat = json!({ "id": -6, "type": "channel" });
        let post = json!({ "update_id": 1, "channel_post": { "message_id": 1, "chat": chat, "text": "news" } });
        let quiet = Telegram::new("telegram", "123:token");
        for (telegram, turns) in [(quiet.clone(), 0), (quiet.channel_posts(), 1)] {
            let mut batch = Batch::default();
            telegram.unpack(&post, "update", &mut batch);
            assert_eq!((batch.messages.len(), batch.unknown.len()), (turns, 1 - turns));
            assert_eq!(telegram.allowed().contains(&CHANNEL_POST), turns == 1);
        }
    }

    #[test]
    fn p1_td14_what_is_said_in_a_business_chat_is_not_asked_for_and_answers_nothing() {
        let telegram = Telegram::new("telegram", "123:token");
        assert!(!telegram.allowed().contains(&"business_message"));
        let said = json!({ "chat": { "id": 5, "type": "private" }, "from": { "id": 5 }, "text": "yes",
            "business_connection_id": "b" });
        let mut batch = Batch::default();
        telegram.unpack(&json!({ "update_id": 1, "business_message": said }), "update", &mut batch);
        assert_eq!(
            (batch.messages.len(), &batch.unknown[..]),
            (0, &["business_message".into()][..])
        );
    }

    #[test]
    fn p1_td24_a_moving_picture_is_none_that_stands_still() {
        let file = json!({ "file_id": "f", "mime_type": "video/mp4" });
        let taken = unpacked(json!({ "animation": file, "document": file })).messages.remove(0);
        assert_eq!(taken.kind, "animation");
        let Received::File(file) = taken.received() else { panic!("{taken:?}") };
        assert_eq!(file.kind, MediaKind::Video);
    }

    #[test]
    fn p3_td13_who_writes_as_a_channel_is_that_channel_and_a_topic_is_a_chat() {
        let as_channel = |channel: i64| {
            let from = json!({ "id": 136_817_688, "is_bot": true });
            unpacked(json!({ "text": "yes", "from": from, "sender_chat": { "id": channel } }))
        };
        let speaker = |batch: Batch| batch.messages[0].chat.participant.clone().unwrap();
        assert_eq!((speaker(as_channel(-1)), speaker(as_channel(-2))), ("-1".into(), "-2".into()));
        let topic = json!({ "text": "hi", "message_thread_id": 3, "is_topic_message": true });
        assert_eq!(unpacked(topic).messages[0].chat.chat, "-5/3");
        let reply = unpacked(json!({ "text": "hi", "message_thread_id": 3 }));
        assert_eq!(reply.messages[0].chat.chat, "-5");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]
        #[test]
        fn m1_whatever_an_update_holds_it_is_one_thing_or_nothing(
            update in hostile::json_of(&UPDATES),
        ) {
            let mut batch = Batch::default();
            Telegram::new("telegram", "123:token").unpack(&update, "update", &mut batch);
            let Batch { messages, receipts, bad, unknown, moved } = batch;
            let all = messages.len() + receipts.len() + bad.len() + unknown.len() + moved.len();
            prop_assert!(all <= 1);
        }
    }
}
