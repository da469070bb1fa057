//! Sends, edits and deletes messages, and sends gestures.

use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::account::{Matrix, room_and_thread};
use super::api::{ApiError, ID_BYTES_MAX, TIMEOUT, required, room_path};
use super::{media, text};
use crate::content::{Bound, Content, Kind, Media, MediaKind, Platform, Rules, Unit};
use crate::provider::api_client::Method;
use crate::provider::{Delivery, Gesture, SendError, SentId};
use crate::types::Message;

/// Marks a message that a program has sent (MSC3955), so that two bots do not answer each other.
pub(super) const AUTOMATED: &str = "org.matrix.msc1767.automated";
/// An event can have 65,536 bytes, and JSON takes up to six bytes for one byte of text.
const TEXT_BYTES_MAX: usize = 10_000;
/// The part of an edit that is repeated for clients that do not support edits.
const EDIT_FALLBACK: Bound = Bound::new(200, Unit::Bytes);
/// Synapse's default limit.
const UPLOAD_BYTES_MAX: u64 = 50 << 20;
const TYPING: Duration = Duration::from_secs(10);
/// The timeout of the request that ends a typing indicator, which delays the room's next reply.
const TYPING_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) fn platform() -> Platform {
    Platform::text_only("Matrix")
        .rules(&MatrixRules)
        .text_max(TEXT_BYTES_MAX, Unit::Bytes)
        // The file's name and details need room in the same event.
        .caption_max(TEXT_BYTES_MAX / 2, Unit::Bytes)
        .native(&[Kind::Markup, Kind::Location, Kind::Quote, Kind::Native])
        .native(&Kind::MEDIA)
        .without_caption(&[Kind::Sticker])
        .files(&Kind::MEDIA, UPLOAD_BYTES_MAX)
        .edits()
        .typing_interval(TYPING - Duration::from_secs(2))
}

#[derive(Debug)]
struct MatrixRules;

impl Rules for MatrixRules {
    fn accepts_quote(&self, id: &str) -> bool {
        is_event_id(id)
    }

    fn unmet_requirement(&self, _kind: MediaKind, media: &Media) -> Option<&'static str> {
        let is_stored = media.id.as_deref().and_then(media::path_of).is_some();
        (!media.is_file() && !is_stored)
            .then_some("a file must be uploaded, or have an id that starts with mxc://")
    }
}

pub(super) fn is_event_id(id: &str) -> bool {
    id.starts_with('$') && id.len() <= ID_BYTES_MAX
}

/// Returns a transaction id that depends only on `parts`, so it is the same on every replica.
pub(super) fn transaction_id(parts: &[&str]) -> String {
    URL_SAFE_NO_PAD.encode(Sha256::digest(json!(parts).to_string()))
}

/// Returns the room and the thread that a delivery is sent to.
fn destination(delivery: &Delivery) -> Result<(&str, Option<&str>), SendError> {
    if delivery.chat.chat.starts_with('!') {
        return Ok(room_and_thread(&delivery.chat.chat));
    }
    let why = "the chat is not a Matrix room id; use an id such as !abc:example.org, not an alias \
               or a user id";
    Err(SendError::Refused { why: why.to_owned() })
}

fn relation(delivery: &Delivery, thread: Option<&str>, quote: Option<&str>) -> Option<Value> {
    let Some(root) = thread else {
        return quote.map(|quote| json!({ "m.in_reply_to": { "event_id": quote } }));
    };
    let latest = if is_event_id(&delivery.in_reply_to) { &delivery.in_reply_to } else { root };
    Some(json!({
        "rel_type": "m.thread",
        "event_id": root,
        "is_falling_back": quote.is_none(),
        "m.in_reply_to": { "event_id": quote.unwrap_or(latest) },
    }))
}

impl Matrix {
    pub(super) async fn send_event(
        &self,
        room: &str,
        kind: &str,
        transaction: &str,
        content: &Value,
    ) -> Result<String, ApiError> {
        let path = room_path(room, &["send", kind, transaction]);
        required(&self.call(Method::PUT, &path, content, TIMEOUT).await?, "event_id")
    }

    /// Returns an event's content for the text. An empty `m.mentions` notifies nobody.
    fn text_event(&self, content: &Content) -> Value {
        let mut event = text::fields(content);
        event["msgtype"] = if self.notices { "m.notice" } else { "m.text" }.into();
        event["m.mentions"] = json!({});
        event[AUTOMATED] = true.into();
        event
    }

    pub(super) async fn send_part(
        &self,
        delivery: &Delivery,
        content: &Content,
    ) -> Result<SentId, SendError> {
        let (room, thread) = destination(delivery)?;
        let (mut kind, mut event) = ("m.room.message", self.text_event(content));
        if let Some(media) = &content.media {
            kind = self.attach(media, &mut event).await?;
        } else if let Some(place) = &content.location {
            let uri = format!("geo:{},{}", place.latitude, place.longitude);
            let names = place.name.iter().chain(&place.address).map(String::as_str);
            let name = names.chain([uri.as_str()]).collect::<Vec<_>>().join(", ");
            event["msgtype"] = "m.location".into();
            event["body"] = text::without_room_mention(&name).into();
            event["geo_uri"] = uri.into();
        }
        if let Some(relation) = relation(delivery, thread, content.quote.as_deref()) {
            event["m.relates_to"] = relation;
        }
        if let Some(Value::Object(fields)) = content.native.as_ref().map(|native| &native.json) {
            fields.iter().for_each(|(name, value)| event[name] = value.clone());
        }
        let transaction = transaction_id(&[room, "send", &delivery.id]);
        let sent = self.send_event(room, kind, &transaction, &event).await?;
        self.stop_typing(room).await;
        Ok(SentId(sent))
    }

    /// Edits a text message. Returns `None` for other content, and if the message is gone.
    pub(super) async fn replace(
        &self,
        delivery: &Delivery,
        sent: &SentId,
        content: &Content,
    ) -> Result<Option<SentId>, SendError> {
        let (room, _) = destination(delivery)?;
        if content.media.is_some() || content.location.is_some() || content.native.is_some() {
            return Ok(None);
        }
        // A homeserver accepts an edit of a deleted message, but no client displays it.
        let original = self.event(room, &sent.0).await.map_err(media::before_sending)?;
        let kind = original.as_ref().and_then(|event| event["content"]["msgtype"].as_str());
        if !matches!(kind, Some("m.text" | "m.notice")) {
            return Ok(None);
        }
        let mut event = self.text_event(&format!("* {}", EDIT_FALLBACK.cut(&content.text)).into());
        event["m.new_content"] = self.text_event(content);
        event["m.relates_to"] = json!({ "rel_type": "m.replace", "event_id": sent.0 });
        let transaction = transaction_id(&[room, "edit", &delivery.id, &sent.0]);
        self.send_event(room, "m.room.message", &transaction, &event).await?;
        self.stop_typing(room).await;
        // Every later edit must refer to the original event.
        Ok(Some(sent.clone()))
    }

    pub(super) async fn redact(
        &self,
        delivery: &Delivery,
        sent: &SentId,
    ) -> Result<Option<SentId>, SendError> {
        let (room, _) = destination(delivery)?;
        let path =
            room_path(room, &["redact", &sent.0, &transaction_id(&[room, "redact", &sent.0])]);
        match self.call(Method::PUT, &path, &json!({}), TIMEOUT).await {
            Ok(_) => Ok(Some(sent.clone())),
            Err(ApiError::Rejected { status: 404, .. }) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) async fn send_gesture(
        &self,
        message: &Message,
        gesture: &Gesture,
    ) -> Result<(), SendError> {
        let (room, thread) = room_and_thread(&message.chat.chat);
        let sent = match gesture {
            Gesture::Typing => self.start_typing(room).await,
            // The turn was started by a reminder or by the bot itself.
            _ if !is_event_id(&message.id) => Ok(()),
            Gesture::Read => {
                let path = room_path(room, &["receipt", "m.read", &message.id]);
                let receipt = thread.map_or_else(|| json!({}), |root| json!({ "thread_id": root }));
                self.call(Method::POST, &path, &receipt, TIMEOUT).await.map(drop)
            }
            Gesture::React(emoji) => {
                let to =
                    json!({ "rel_type": "m.annotation", "event_id": message.id, "key": emoji });
                let transaction = transaction_id(&[room, "react", &message.id, emoji]);
                let reaction = json!({ "m.relates_to": to });
                self.send_event(room, "m.reaction", &transaction, &reaction).await.map(drop)
            }
        };
        match sent {
            Err(ApiError::Rejected { code, .. }) if code == "M_DUPLICATE_ANNOTATION" => Ok(()),
            sent => Ok(sent?),
        }
    }

    async fn start_typing(&self, room: &str) -> Result<(), ApiError> {
        {
            let (now, mut typing) = (Instant::now(), self.shared.typing.lock());
            typing.retain(|_, until| now < *until);
            typing.insert(room.to_owned(), now + TYPING);
        }
        let body = json!({ "typing": true, "timeout": TYPING.as_secs() * 1_000 });
        self.set_typing(room, &body, TIMEOUT).await
    }

    /// Ends the typing indicator, because a message does not end it.
    async fn stop_typing(&self, room: &str) {
        let was_typing = self.shared.typing.lock().remove(room).is_some();
        if was_typing
            && let Err(error) =
                self.set_typing(room, &json!({ "typing": false }), TYPING_TIMEOUT).await
        {
            tracing::debug!(provider = %self.id, %error, "failed to end the typing indicator");
        }
    }

    async fn set_typing(
        &self,
        room: &str,
        body: &Value,
        timeout: Duration,
    ) -> Result<(), ApiError> {
        let user = match self.shared.user.get() {
            Some(user) => user,
            None => self.whoami().await?,
        };
        self.call(Method::PUT, &room_path(room, &["typing", user]), body, timeout).await.map(drop)
    }
}
