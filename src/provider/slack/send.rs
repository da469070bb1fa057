//! Sends, edits and deletes messages, and adds reactions.

use std::time::Duration;

use serde_json::Value;

use super::account::{Place, Slack};
use super::api::{ApiError, POST_MESSAGE, TIMEOUT, required};
use super::{blocks, emoji};
use crate::content::Content;
use crate::provider::api_client::{Method, Payload};
use crate::provider::{Delivery, SendError, SentId};
use crate::types::Message;

/// The prefix of the rows that hold the `response_url` of a command or tap.
pub(super) const RESPONSE_ROWS: &str = "response:";
pub(super) const RESPONSE_TTL: Duration = Duration::from_secs(30 * 60);
/// The errors after which a message can only be replaced with a new one.
const NOT_EDITABLE: &[&str] = &["message_not_found", "cant_update_message", "edit_window_closed"];

/// The parts of a [`SentId`], as in `C123:1712345678.000100:F123`. Each part can be empty.
#[derive(Clone, Copy)]
pub(super) struct Sent<'a> {
    pub(super) channel: &'a str,
    pub(super) ts: &'a str,
    pub(super) file: &'a str,
}

impl<'a> Sent<'a> {
    pub(super) fn message(channel: &'a str, ts: &'a str) -> Self {
        Self { channel, ts, file: "" }
    }

    fn parse(id: &'a SentId) -> Self {
        let mut parts = id.0.split(':');
        let mut next = || parts.next().unwrap_or_default();
        Self { channel: next(), ts: next(), file: next() }
    }

    pub(super) fn id(self) -> SentId {
        let Self { channel, ts, file } = self;
        SentId(format!("{channel}:{ts}:{file}").trim_end_matches(':').to_owned())
    }

    pub(super) fn address(self, mut body: Value) -> Value {
        (body["channel"], body["ts"]) = (self.channel.into(), self.ts.into());
        body
    }
}

impl Slack {
    pub(super) async fn send_part(
        &self,
        delivery: &Delivery,
        content: &Content,
    ) -> Result<SentId, SendError> {
        let place = Place::of(&delivery.chat);
        if let Some(media) = &content.media
            && let Some(bytes) = media.bytes()
        {
            return self.upload(place, content, media, bytes).await;
        }
        if let Some(sent) = self.finish_stream(delivery, content).await? {
            return Ok(sent);
        }
        match self.post(place, content).await {
            // The channel differs if the message was addressed to a user.
            Ok((channel, ts)) => Ok(Sent::message(&channel, &ts).id()),
            Err(error) if error.is(&["not_in_channel", "channel_not_found"]) => {
                self.respond(delivery, content, error).await
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Posts a message, and returns its channel and timestamp.
    pub(super) async fn post(
        &self,
        place: Place<'_>,
        content: &Content,
    ) -> Result<(String, String), ApiError> {
        let posted = self.write(POST_MESSAGE, content, |body| place.address(body)).await?;
        Ok((required(&posted, "channel")?, required(&posted, "ts")?))
    }

    /// Calls a method with a message. Slack rejects the whole message if it cannot load an image or
    /// accept the formatting, so the message is then sent without them.
    async fn write(
        &self,
        method: &'static str,
        content: &Content,
        address: impl Fn(Value) -> Value,
    ) -> Result<Value, ApiError> {
        match self.call(method, &address(blocks::message(content))).await {
            Err(error) if error.is(&["invalid_blocks", "msg_blocks_too_long"]) => {
                let Some(simple) = blocks::simplified(content) else { return Err(error) };
                tracing::warn!(provider = %self.id, %error, "sending a message as plain text");
                self.call(method, &address(blocks::message(&simple))).await
            }
            written => written,
        }
    }

    /// Answers a command or tap in a channel that the app is not a member of.
    async fn respond(
        &self,
        delivery: &Delivery,
        content: &Content,
        cause: ApiError,
    ) -> Result<SentId, SendError> {
        let url = self.read_row(&format!("{RESPONSE_ROWS}{}", delivery.in_reply_to)).await?;
        // A response cannot be edited, so the preview of a streamed answer would stay unfinished.
        let is_preview = delivery.id.starts_with("botmesh.stream.") && delivery.id.contains(".p");
        let Some(url) = url.filter(|url| !is_preview && self.is_slack_url(url, "hooks")) else {
            return Err(cause.into());
        };
        let mut body = blocks::message(content);
        (body["response_type"], body["replace_original"]) = ("in_channel".into(), false.into());
        let response = self.client.call(Method::POST, &url, &[], &body, TIMEOUT).await?;
        match response.status {
            200 if response.json()["ok"] != false => Ok(SentId::default()),
            429 => {
                let retry_after = response.retry_after().unwrap_or_default();
                Err(SendError::RateLimited { retry_after: retry_after.max(Duration::from_secs(1)) })
            }
            // The URL accepts five messages within 30 minutes.
            200 | 400..500 => Err(cause.into()),
            _ => Err(response.unexpected().into()),
        }
    }

    pub(super) async fn edit_message(
        &self,
        id: &SentId,
        content: Option<&Content>,
    ) -> Result<Option<SentId>, SendError> {
        let sent = Sent::parse(id);
        let is_done = match content {
            _ if id.0.is_empty() => false,
            None => self.delete(sent).await.map(|()| true)?,
            Some(content) => {
                let is_upload = content.media.as_ref().is_some_and(|media| media.is_file());
                !is_upload && sent.file.is_empty() && self.update(sent, content).await?
            }
        };
        Ok(is_done.then(|| id.clone()))
    }

    /// Replaces a message's content. Returns `false` if the message is gone or cannot be edited.
    pub(super) async fn update(&self, sent: Sent<'_>, content: &Content) -> Result<bool, ApiError> {
        let address = |mut body: Value| {
            // Only a new message accepts these arguments.
            if let Some(fields) = body.as_object_mut() {
                fields.retain(|name, _| name != "mrkdwn" && !name.starts_with("unfurl_"));
            }
            sent.address(body)
        };
        match self.write("chat.update", content, address).await {
            Err(error) if error.is(NOT_EDITABLE) => Ok(false),
            updated => updated.map(|_| true),
        }
    }

    pub(super) async fn delete(&self, sent: Sent<'_>) -> Result<(), ApiError> {
        let ignore_gone = |deleted: Result<Value, ApiError>| match deleted {
            Err(error) if error.is(&["message_not_found", "file_not_found", "file_deleted"]) => {
                Ok(())
            }
            deleted => deleted.map(drop),
        };
        if !sent.ts.is_empty() {
            let form = [("channel", sent.channel), ("ts", sent.ts)];
            ignore_gone(self.call("chat.delete", Payload::UrlEncoded(&form)).await)?;
        }
        if !sent.file.is_empty() {
            let form = [("file", sent.file)];
            ignore_gone(self.call("files.delete", Payload::UrlEncoded(&form)).await)?;
        }
        Ok(())
    }

    pub(super) async fn react(&self, message: &Message, emoji: &str) -> Result<(), SendError> {
        // A slash command is not a message in the channel.
        let Some(ts) = message.extra["message_id"].as_str() else { return Ok(()) };
        let Some(name) = emoji::name(emoji) else {
            let why = format!("{emoji:?} has no known name in Slack; pass its name, as in :tada:");
            return Err(SendError::Refused { why });
        };
        let channel = Place::of(&message.chat).channel;
        let form = [("channel", channel), ("timestamp", ts), ("name", &name)];
        match self.call("reactions.add", Payload::UrlEncoded(&form)).await {
            Err(error) if !error.is(&["already_reacted"]) => Err(error.into()),
            _ => Ok(()),
        }
    }
}
