//! Shows streamed answers with Slack's native streaming (guarantee SL7).
//!
//! Problem: an append has no offset, so it cannot be repeated or undone. Slack also closes a stream after about five
//! minutes, and a new attempt starts its text again.
//! Idea: a replica appends only while it knows exactly what the message shows. After any doubt, it closes the stream
//! and edits the message instead. The message's timestamp is stored, so the final reply can replace it from any replica.

use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::json;

use super::account::{Place, Slack};
use super::answers::{Answer, State};
use super::api::{ApiError, required};
use super::blocks::platform;
use super::send::Sent;
use crate::content::{Content, fit};
use crate::provider::{Delivery, Preview, SendError, SentId};
use crate::types::ChatKey;

pub(super) const INTERVAL: Duration = Duration::from_secs(1);
/// The prefix of the rows that hold the timestamp of an answer's message.
pub(super) const ROWS: &str = "stream:";
const ROW_TTL: Duration = Duration::from_secs(24 * 3_600);
/// Slack accepts 12,000 characters of Markdown. The rest of an answer arrives with the final reply.
const STREAMED_BYTES_MAX: usize = 11_000;
/// An invisible character that separates the characters of a mention or a link.
const WORD_JOINER: char = '\u{2060}';
/// The errors that mean that a message is no longer a stream.
const NOT_STREAMING: &[&str] =
    &["message_not_in_streaming_state", "stopped_by_user", "message_not_found"];

fn row_name(chat: &ChatKey, answer: &str) -> String {
    format!("{ROWS}{}:{answer}", chat.chat)
}

impl Slack {
    pub(super) fn streams_in(&self, chat: &ChatKey) -> bool {
        self.agent && Place::of(chat).thread.is_some()
    }

    pub(super) async fn show_preview(&self, preview: &Preview<'_>) -> Result<(), SendError> {
        let (row, place) = (row_name(preview.chat, preview.id), Place::of(preview.chat));
        if preview.is_finished || preview.is_withdrawn {
            let ended = self.end_preview(preview, &row).await;
            self.set_status(place, "active").await;
            return ended;
        }
        let known = self.shared.streams.get(&row).filter(|known| known.fence == preview.fence);
        let mut answer = match known {
            Some(answer) => answer,
            None => {
                let ts = self.read_row(&row).await?;
                let state = if ts.is_some() { State::InDoubt } else { State::New };
                self.set_status(place, "processing").await;
                Answer { fence: preview.fence, is_stored: ts.is_some(), ts, state }
            }
        };
        let advanced = self.advance(preview, &row, &mut answer).await;
        self.shared.streams.set(&row, &answer);
        self.store_timestamp(&row, &mut answer).await?;
        self.shared.streams.set(&row, &answer);
        advanced
    }

    async fn end_preview(&self, preview: &Preview<'_>, row: &str) -> Result<(), SendError> {
        if preview.is_withdrawn {
            if let Some(ts) = self.timestamp(row).await? {
                let sent = Sent::message(Place::of(preview.chat).channel, &ts);
                self.stop_stream(sent, "active").await?;
                self.delete(sent).await?;
            }
        } else if let Some(mut answer) = self.shared.streams.get(row) {
            self.store_timestamp(row, &mut answer).await?;
        }
        self.shared.streams.0.lock().remove(row);
        Ok(())
    }

    /// Brings the message up to date. Before a call that cannot be repeated, the shared state is set to the one that
    /// holds if the call is canceled.
    async fn advance(
        &self,
        preview: &Preview<'_>,
        row: &str,
        answer: &mut Answer,
    ) -> Result<(), SendError> {
        let markdown = disarmed(preview.text, preview.is_markdown);
        if markdown.trim().is_empty() {
            return Ok(());
        }
        let Some(ts) = answer.ts.clone() else {
            return self.start(preview, row, answer, markdown).await;
        };
        let sent = Sent::message(Place::of(preview.chat).channel, &ts);
        if let State::Streaming(shown) = &answer.state {
            if let Some(rest) = markdown.strip_prefix(shown.as_str()) {
                if rest.trim().is_empty() {
                    return Ok(());
                }
                self.shared.streams.set(row, &Answer { state: State::InDoubt, ..answer.clone() });
                let body = sent.address(json!({ "markdown_text": rest }));
                match self.call("chat.appendStream", &body).await {
                    Ok(_) => {
                        answer.state = State::Streaming(markdown);
                        return Ok(());
                    }
                    Err(error @ ApiError::RateLimited(_)) => return Err(error.into()),
                    Err(error) => tracing::debug!(%error, "continuing a stream with edits"),
                }
            }
            answer.state = State::InDoubt;
        }
        if matches!(answer.state, State::InDoubt) {
            self.stop_stream(sent, "processing").await?;
            answer.state = State::Edited(None);
        }
        let Some(content) = first_part(preview) else { return Ok(()) };
        if matches!(&answer.state, State::Edited(Some(shown)) if **shown == content) {
            return Ok(());
        }
        if !self.update(sent, &content).await? {
            return Err(SendError::Refused { why: "the preview cannot be edited".to_owned() });
        }
        answer.state = State::Edited(Some(Box::new(content)));
        Ok(())
    }

    /// Creates the answer's message.
    async fn start(
        &self,
        preview: &Preview<'_>,
        row: &str,
        answer: &mut Answer,
        markdown: String,
    ) -> Result<(), SendError> {
        if matches!(answer.state, State::Lost) {
            let why = "the first preview may have arrived, so it is not sent again".to_owned();
            return Err(SendError::Refused { why });
        }
        let Some(content) = first_part(preview) else { return Ok(()) };
        let place = Place::of(preview.chat);
        let mut body = place.address(json!({ "markdown_text": markdown }));
        if let Some(user) = &preview.chat.participant {
            body["recipient_user_id"] = json!(user);
            body["recipient_team_id"] = json!(self.identity().await?.team);
        }
        self.shared.streams.set(row, &Answer { state: State::Lost, ..answer.clone() });
        let started = self.call("chat.startStream", &body).await;
        let started = match started.and_then(|json| required(&json, "ts")).map_err(Into::into) {
            Ok(ts) => Ok((ts, State::Streaming(markdown))),
            // Slack does not stream in every channel, or to users of other workspaces.
            Err(SendError::Refused { why }) => {
                tracing::debug!(%why, "showing a streamed answer with edits");
                let posted = self.post(place, &content).await.map_err(SendError::from);
                posted.map(|(_, ts)| (ts, State::Edited(Some(Box::new(content)))))
            }
            Err(error) => Err(error),
        };
        if matches!(started, Err(SendError::OutcomeUnknown { .. })) {
            answer.state = State::Lost;
        }
        let (ts, state) = started?;
        (answer.ts, answer.state) = (Some(ts), state);
        Ok(())
    }

    async fn store_timestamp(&self, row: &str, answer: &mut Answer) -> Result<(), SendError> {
        if let Some(ts) = answer.ts.clone().filter(|_| !answer.is_stored) {
            let stored = self.link()?.keep(&self.id, vec![(row.into(), ts.into())], ROW_TTL).await;
            stored.map_err(|error| SendError::Transport { why: error.to_string() })?;
            answer.is_stored = true;
        }
        Ok(())
    }

    async fn timestamp(&self, row: &str) -> Result<Option<String>, SendError> {
        match self.shared.streams.get(row).and_then(|answer| answer.ts) {
            Some(ts) => Ok(Some(ts)),
            None => self.read_row(row).await,
        }
    }

    /// Replaces the preview with the final reply. Returns `None` if the delivery has no preview to replace.
    pub(super) async fn finish_stream(
        &self,
        delivery: &Delivery,
        content: &Content,
    ) -> Result<Option<SentId>, SendError> {
        if !self.streams_in(&delivery.chat) {
            return Ok(None);
        }
        let Some(ts) = self.timestamp(&row_name(&delivery.chat, &delivery.id)).await? else {
            return Ok(None);
        };
        let sent = Sent::message(Place::of(&delivery.chat).channel, &ts);
        let replaced = async {
            self.stop_stream(sent, "active").await?;
            self.update(sent, content).await
        };
        match replaced.await.map_err(SendError::from) {
            Ok(is_replaced) => Ok(is_replaced.then(|| sent.id())),
            // Both calls are idempotent.
            Err(SendError::OutcomeUnknown { why }) => Err(SendError::Transport { why }),
            Err(SendError::Refused { why }) => {
                tracing::warn!(provider = %self.id, %why, "failed to replace a preview; it stays in the chat");
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Closes a stream, because Slack rejects edits to an open one.
    async fn stop_stream(&self, sent: Sent<'_>, status: &str) -> Result<(), ApiError> {
        let body = sent.address(json!({ "session_status": status }));
        match self.call("chat.stopStream", &body).await {
            Err(error) if !error.is(NOT_STREAMING) => Err(error),
            _ => Ok(()),
        }
    }

    /// Shows or hides the thread's loading indicator and stop button. The answer does not depend on them.
    async fn set_status(&self, place: Place<'_>, status: &str) {
        let body =
            json!({ "channel_id": place.channel, "thread_ts": place.thread, "status": status });
        let Err(error) = self.call("agents.sessions.setStatus", &body).await else { return };
        if matches!(error, ApiError::Rejected { .. })
            && !self.shared.has_reported_status.swap(true, Ordering::Relaxed)
        {
            tracing::warn!(provider = %self.id, %error, "failed to show the stop button; declare the app as an agent in its settings");
        } else {
            tracing::debug!(provider = %self.id, %error, "failed to set a thread's status");
        }
    }
}

/// Returns the first message of the text so far, or `None` if nothing is visible.
fn first_part(preview: &Preview<'_>) -> Option<Content> {
    fit(&preview.content(), &platform()).ok()?.into_iter().next()
}

/// Returns Markdown in which Slack finds no mention, link or image. If `text` grows, the result only grows.
fn disarmed(text: &str, is_markdown: bool) -> String {
    let mut safe = String::new();
    for character in text.chars() {
        if safe.len() >= STREAMED_BYTES_MAX {
            break;
        }
        if !is_markdown && character.is_ascii_punctuation() {
            safe.push('\\');
        }
        safe.push(character);
        // A dot is enough for Slack to detect a link, but one after a digit can start a list item.
        let is_in_name = character == '.' && safe[..safe.len() - 1].ends_with(char::is_alphabetic);
        if is_in_name || "<@&]".contains(character) || safe.ends_with(":/") {
            safe.push(WORD_JOINER);
        }
    }
    safe
}
