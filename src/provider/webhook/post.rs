//! A message as it comes over the wire, and the answer to it.

use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::lenient;
use crate::content::{Choice, Contact, File, Location, MediaKind, Received};
use crate::provider::json::{expected, mended};
use crate::provider::link::Link;
use crate::provider::{DeliverError, WebhookRequest, WebhookResponse};
use crate::types::{ChatKey, Message};

/// The JSON body of a message posted to a webhook. Each field may be a string or a number.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Posted {
    /// The message id chosen by the sender. Messages are deduplicated by id.
    #[serde(deserialize_with = "lenient::text")]
    pub id: String,
    /// The chat id.
    #[serde(deserialize_with = "lenient::text")]
    pub chat: String,
    /// In a group chat, the participant who sent the message.
    #[serde(default, deserialize_with = "lenient::optional")]
    pub participant: Option<String>,
    /// The message text. It is empty if the JSON value is `null`.
    #[serde(deserialize_with = "lenient::or_empty")]
    pub text: String,
}

/// A [`Posted`] with what it may hold besides text, in the form in which replies have it.
#[derive(Deserialize)]
struct FullPost {
    #[serde(deserialize_with = "lenient::text")]
    id: String,
    #[serde(deserialize_with = "lenient::text")]
    chat: String,
    #[serde(default, deserialize_with = "lenient::optional")]
    participant: Option<String>,
    /// `None` if the field is missing.
    #[serde(default, deserialize_with = "lenient::or_empty")]
    text: Option<String>,
    #[serde(default)]
    lang: Option<String>,
    #[serde(default)]
    mentions_bot: Option<bool>,
    /// The bot's name as a mention in the text would spell it.
    #[serde(default, deserialize_with = "lenient::optional")]
    bot_name: Option<String>,
    #[serde(default)]
    choice: Option<PostedChoice>,
    #[serde(default)]
    media: Option<PostedMedia>,
    #[serde(default)]
    location: Option<PostedLocation>,
    #[serde(default)]
    contact: Option<PostedContact>,
}

/// A tapped button, with its question's token if the client returns it.
#[derive(Deserialize)]
struct PostedChoice {
    #[serde(deserialize_with = "lenient::text")]
    id: String,
    #[serde(default, deserialize_with = "lenient::or_empty")]
    title: String,
    #[serde(default, deserialize_with = "lenient::optional")]
    question: Option<String>,
}

#[derive(Deserialize)]
struct PostedMedia {
    kind: MediaKind,
    url: Option<String>,
    #[serde(default, deserialize_with = "lenient::optional")]
    id: Option<String>,
    #[serde(default, deserialize_with = "lenient::optional")]
    name: Option<String>,
}

#[derive(Deserialize)]
struct PostedLocation {
    #[serde(deserialize_with = "lenient::degrees")]
    latitude: f64,
    #[serde(deserialize_with = "lenient::degrees")]
    longitude: f64,
    name: Option<String>,
    address: Option<String>,
}

#[derive(Deserialize)]
struct PostedContact {
    #[serde(deserialize_with = "lenient::or_empty")]
    name: String,
    #[serde(default, deserialize_with = "lenient::or_empty")]
    phone: String,
}

impl FullPost {
    fn received(&mut self) -> Received {
        let choice = self.choice.take().map(|one| Received::Choice(Choice::new(one.id, one.title)));
        let file = self.media.take().and_then(|media| {
            let mut file = File::new(media.kind, media.url.or(media.id)?);
            file.name = media.name;
            Some(Received::File(file))
        });
        let location = self.location.take().map(|posted| {
            let PostedLocation { latitude, longitude, name, address } = posted;
            Received::Location(Location { latitude, longitude, name, address })
        });
        let contact =
            self.contact.take().map(|one| Received::Contact(Contact::new(one.name, one.phone)));
        choice.or(file).or(location).or(contact).unwrap_or(Received::Text)
    }

    /// Returns the message's text. A body with neither a text nor other content probably has a misspelled field.
    fn text(&mut self, received: &Received) -> Result<String, WebhookResponse> {
        match (self.text.take(), received) {
            (Some(text), _) if !text.is_empty() => Ok(text),
            (_, Received::Choice(Choice { id, title })) => {
                Ok(if title.is_empty() { id } else { title }.clone())
            }
            (None, Received::Text) => {
                let why =
                    "invalid body at . (root): missing field `text`; use null if there is no text";
                Err(ErrorBody::new("undecodable", why).at(400))
            }
            _ => Ok(String::new()),
        }
    }
}

/// The answer to a message that was taken.
#[derive(Serialize)]
struct Accepted {
    accepted: bool,
    duplicate: bool,
}

/// The answer to a request of another shape.
#[derive(Serialize)]
pub(crate) struct Taken {
    pub(crate) accepted: bool,
    pub(crate) taken: usize,
    pub(crate) duplicates: usize,
}

/// The JSON body of a webhook's error response, in the same format as the coordination API's
/// errors.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ErrorBody {
    /// A stable, machine-readable error code.
    pub error: String,
    /// A human-readable description.
    pub message: String,
    /// How long to wait before retrying, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry_after_ms: Option<u64>,
}

impl ErrorBody {
    /// Creates an error body from a code and a message.
    pub fn new(error: impl Into<String>, message: impl Into<String>) -> Self {
        Self { error: error.into(), message: message.into(), retry_after_ms: None }
    }

    /// Returns a response with this body and the given status code.
    pub fn at(&self, status: u16) -> WebhookResponse {
        json(status, self)
    }
}

pub(crate) fn json(status: u16, body: &impl Serialize) -> WebhookResponse {
    // The bodies here are strings, numbers and flags: they always serialise.
    let body = serde_json::to_vec(body).unwrap_or_default();
    let headers = vec![("content-type".to_owned(), "application/json".to_owned())];
    WebhookResponse { status, headers, body: body.into() }
}

/// 503 with `Retry-After`: nothing was taken, or whether it was is unknown; the same id may be
/// posted again either way.
pub(crate) fn unavailable(why: String, wait: Duration) -> WebhookResponse {
    retry_after(503, ErrorBody::new("unavailable", why), wait)
}

/// Returns an error response that specifies when to retry.
pub(crate) fn retry_after(status: u16, mut body: ErrorBody, wait: Duration) -> WebhookResponse {
    body.retry_after_ms = Some(wait.as_millis() as u64);
    let mut response = body.at(status);
    let seconds = wait.as_secs_f64().ceil().max(1.0) as u64;
    response.headers.push(("retry-after".to_owned(), seconds.to_string()));
    response
}

/// Parses a posted message and delivers it to the bot.
///
/// Responds with 200 after the commit, 400 with the JSON path if the body is invalid, 413 if it is
/// too large, 429 if the chat is over its rate limit, or 503 if the cluster cannot commit.
pub async fn take_post(channel: &str, body: &[u8], link: &Link) -> WebhookResponse {
    match parse_post(channel, body) {
        Ok(message) => deliver_post(message, link).await,
        Err(response) => response,
    }
}

/// Parses a posted message. The error is the response.
pub(crate) fn parse_post(channel: &str, body: &[u8]) -> Result<Message, WebhookResponse> {
    let mut posted: FullPost = decode(body)?;
    let question = posted.choice.as_mut().and_then(|choice| choice.question.take());
    let received = posted.received();
    let text = posted.text(&received)?;
    let mut chat = ChatKey::new(channel, posted.chat);
    chat.participant = posted.participant;
    let mut message = Message::text(posted.id, chat, text);
    message.lang = posted.lang;
    let is_in_group = message.chat.participant.is_some();
    let mut message = message
        .with_received(&received)
        .in_group(is_in_group)
        .with_mention(posted.mentions_bot == Some(true))
        .with_bot_name(posted.bot_name.as_deref().unwrap_or_default());
    if let Some(token) = question.filter(|token| !token.is_empty()) {
        message = message.with_question(&token);
    }
    Ok(message)
}

/// Counts a message whose sender can retry it. The error is the response.
pub(crate) fn check_rate(link: &Link, message: &Message) -> Result<(), WebhookResponse> {
    link.limits().map_or(Ok(()), |limits| limits.count(message)).map_err(|wait| {
        let why = "you are sending messages too quickly";
        retry_after(429, ErrorBody::new("too_many_messages", why), wait)
    })
}

/// Delivers a posted message, and returns the response.
pub(crate) async fn deliver_post(message: Message, link: &Link) -> WebhookResponse {
    if let Err(response) = check_rate(link, &message) {
        return response;
    }
    match link.deliver(vec![message]).await {
        Ok(delivered) => {
            let duplicate = delivered.first().is_some_and(|delivered| delivered.duplicate);
            json(200, &Accepted { accepted: true, duplicate })
        }
        Err(DeliverError::Invalid { why, .. }) => ErrorBody::new("bad_message", why).at(400),
        Err(DeliverError::Unavailable { why, retry_after }) => unavailable(why, retry_after),
        Err(error) => unavailable(error.to_string(), Duration::from_secs(1)),
    }
}

/// The answer to what is no JSON by its sender's own word.
pub(crate) fn other_kind(request: &WebhookRequest) -> Option<WebhookResponse> {
    let header = |wanted: &str| {
        let found = request.headers.iter().find(|(name, _)| name == wanted);
        found.map(|(_, value)| value.to_ascii_lowercase())
    };
    let packed = header("content-encoding").filter(|encoding| encoding != "identity");
    let first = request.body.iter().find(|byte| !byte.is_ascii_whitespace());
    // What curl calls a form is JSON as often as not.
    let form = header("content-type")
        .filter(|kind| kind.contains("form") && !matches!(first, Some(b'{' | b'[')));
    let why = match (packed, form) {
        (Some(encoding), _) => {
            format!("unsupported content encoding {encoding}; send the body uncompressed")
        }
        (None, Some(kind)) => format!("unsupported content type {kind}; send JSON"),
        (None, None) => return None,
    };
    Some(ErrorBody::new("unsupported_media_type", why).at(415))
}

/// Decodes a body; where it is not what it should be, the answer 400 that says where.
pub(crate) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, WebhookResponse> {
    decode_exactly(body).or_else(|refused| match mended(body) {
        Some(mended) => decode_exactly(&mended),
        None => Err(refused),
    })
}

fn decode_exactly<T: DeserializeOwned>(body: &[u8]) -> Result<T, WebhookResponse> {
    let body = lenient::with_exact_integers(body);
    let mut json_body = serde_json::Deserializer::from_slice(&body);
    let decoded = serde_path_to_error::deserialize(&mut json_body)
        .map_err(|error| undecodable(&error.path().to_string(), error.inner()))?;
    json_body.end().map_err(|error| undecodable(".", &error))?;
    Ok(decoded)
}

/// Says where the fault is and of what kind, and nothing of the content (guarantee M1).
fn undecodable(path: &str, error: &serde_json::Error) -> WebhookResponse {
    let problem = match error.classify() {
        serde_json::error::Category::Data => expected(&error.to_string()),
        serde_json::error::Category::Eof => "unexpected end of JSON".to_owned(),
        _ => "not JSON".to_owned(),
    };
    let place = format!("line {}, column {}", error.line(), error.column());
    ErrorBody::new("undecodable", format!("invalid body at {path} ({place}): {problem}")).at(400)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_p7_what_is_no_json_by_its_senders_word_is_told_so() {
        let answer = |headers: &[(&str, &str)], body: &'static str| {
            let headers = headers.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned())).collect();
            let (method, path, query) = ("POST".to_owned(), String::new(), String::new());
            let body = body.as_bytes().into();
            other_kind(&WebhookRequest { method, path, query, headers, body })
        };
        let form = ("content-type", "application/x-www-form-urlencoded");
        for (headers, body, wanted) in [
            (&[("content-encoding", "gzip")][..], "..", "gzip"),
            (&[form], "id=1&chat=a", "send JSON"),
        ] {
            let answer = answer(headers, body).unwrap();
            let said = String::from_utf8(answer.body.to_vec()).unwrap();
            assert!(answer.status == 415 && said.contains(wanted), "{said}");
        }
        // As curl calls JSON.
        assert!(answer(&[form], " {\"id\":1}").is_none() && answer(&[], "x").is_none());
    }
}
