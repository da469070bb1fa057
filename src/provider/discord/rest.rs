//! Calls of the REST API, and what their failures mean.

use std::time::{Duration, Instant};

use hyper::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use sha2::{Digest, Sha256};

use super::account::Discord;
use super::send::{body, payload};
use crate::content::Content;
use crate::provider::api_client::{Payload, RequestError, UnexpectedResponse};
use crate::provider::{Delivery, Gesture, SendError, SentId};
use crate::types::Message;

/// The longest a call may take.
pub(crate) const PATIENCE: Duration = Duration::from_secs(20);
/// What Discord asks every client to call itself; without it, it may be shut out.
const USER_AGENT: &str =
    concat!("DiscordBot (https://crates.io/crates/botmesh, ", env!("CARGO_PKG_VERSION"), ")");
/// Codes of a shield, an overload and a switch at Discord: they pass, and are of no one message.
const PASSES: [u64; 3] = [40_333, 130_000, 40_006];
/// Hexadecimal digits of a nonce, which has 25 characters at most.
const NONCE_BYTES: usize = 12;

/// "Missing Access" and "Missing Permissions": of the channel, not of the message.
pub(crate) const NO_ACCESS: [u64; 2] = [50_001, 50_013];

/// The errors that a quote can cause: the bot may not read the channel's history, or the quoted
/// message is a system message, which Discord reports as an invalid form.
const QUOTE_REJECTED: [u64; 2] = [160_002, 50_035];

/// Why a part was not sent.
enum Part {
    RestError(RestError),
    Other(SendError),
}

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RestError {
    /// No answer came.
    #[error(transparent)]
    ApiClient(#[from] RequestError),
    /// It is to be made again, and later.
    #[error("rate limited; retry in {0:?}")]
    Wait(Duration),
    /// Discord said no.
    #[error("{status}, code {code}: {said}")]
    Said { status: u16, code: u64, said: String },
    /// What answered was not Discord.
    #[error(transparent)]
    Unexpected(#[from] UnexpectedResponse),
}

/// What a call counts towards.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Route<'a> {
    /// What its own limit is by: a channel, an interaction's token.
    pub(crate) by: &'a str,
    /// Whether it counts towards the limit of the whole bot, too.
    pub(crate) shared: bool,
}

impl Discord {
    /// Makes a call; what was answered.
    pub(crate) async fn call(
        &self,
        method: Method,
        path: &str,
        route: Route<'_>,
        body: impl Into<Payload<'_>>,
        patience: Duration,
    ) -> Result<Value, RestError> {
        if let Some(wait) = self.limits.wait(route.by, route.shared, Instant::now()) {
            return Err(RestError::Wait(wait));
        }
        let url = format!("{}{path}", self.base_url);
        let authorization = format!("Bot {}", self.token);
        let headers = [("authorization", authorization.as_str()), ("user-agent", USER_AGENT)];
        let answer = self.client.call(method, &url, &headers, body, patience).await?;
        let said = answer.json();
        if let Some(wait) = self.limits.learn(route.by, &answer, &said, Instant::now()) {
            return Err(RestError::Wait(wait));
        }
        if (200..300).contains(&answer.status) {
            // Some calls are answered with nothing.
            return match said.is_null() && !answer.body.is_empty() {
                true => Err(answer.unexpected().into()),
                false => Ok(said),
            };
        }
        let text = said.get("message").and_then(Value::as_str);
        let code = said.get("code").and_then(Value::as_u64);
        if text.is_none() && code.is_none() {
            // A proxy's page, or what shuts out whole addresses: no word of what was asked.
            return Err(answer.unexpected().into());
        }
        Err(RestError::Said {
            status: answer.status,
            code: code.unwrap_or_default(),
            said: text.unwrap_or("no message").to_owned(),
        })
    }

    /// Where the gateway is, and how many identifies are left.
    pub(crate) async fn gateway_bot(&self) -> Result<Value, RestError> {
        let route = Route { by: "gateway", shared: true };
        self.call(Method::GET, "/gateway/bot", route, None, PATIENCE).await
    }

    /// Shows that the bot writes, or puts an emoji to a message. Discord's bots do not say what they read.
    pub(crate) async fn make_gesture(
        &self,
        message: &Message,
        gesture: &Gesture,
    ) -> Result<(), SendError> {
        let channel = message.chat.chat.as_str();
        let (method, path) = match gesture {
            Gesture::Typing => (Method::POST, format!("/channels/{channel}/typing")),
            Gesture::React(emoji) => {
                let emoji = utf8_percent_encode(emoji, NON_ALPHANUMERIC);
                let id = reaction_target(message)?;
                (Method::PUT, format!("/channels/{channel}/messages/{id}/reactions/{emoji}/@me"))
            }
            Gesture::Read => return Ok(()),
        };
        if !is_id(channel) {
            return Ok(());
        }
        // Discord limits these routes separately, so they must not delay the channel's messages.
        let by = format!("{method} gesture {channel}");
        let route = Route { by: &by, shared: true };
        let made = self.call(method, &path, route, None, PATIENCE).await;
        made.map(drop).map_err(send_error)
    }

    /// Sends one part, as a message of its own. Where the bot may not write in the channel, but was asked there by
    /// a command or a button, it follows up on that.
    pub(crate) async fn send_or_follow_up(
        &self,
        delivery: &Delivery,
        content: &Content,
    ) -> Result<SentId, SendError> {
        let sent = match self.send_part(delivery, content).await {
            Err(Part::RestError(RestError::Said { code, .. }))
                if content.quote.is_some() && QUOTE_REJECTED.contains(&code) =>
            {
                self.send_part(delivery, &Content { quote: None, ..content.clone() }).await
            }
            sent => sent,
        };
        match sent {
            Err(Part::RestError(RestError::Said { status: 403, code, said }))
                if NO_ACCESS.contains(&code) =>
            {
                let refused = RestError::Said { status: 403, code, said };
                let followed = self.follow_up(delivery, content).await?;
                followed.ok_or_else(|| send_error(refused))
            }
            Err(Part::RestError(fault)) => Err(send_error(fault)),
            Err(Part::Other(error)) => Err(error),
            Ok(sent) => Ok(sent),
        }
    }

    async fn send_part(&self, delivery: &Delivery, content: &Content) -> Result<SentId, Part> {
        let channel = delivery.chat.chat.as_str();
        if !is_id(channel) {
            let why = format!("{} is not a valid Discord channel", delivery.chat);
            return Err(Part::Other(SendError::Refused { why }));
        }
        let mut body = body(content);
        body["nonce"] = nonce(&delivery.id).into();
        body["enforce_nonce"] = true.into();
        let path = format!("/channels/{channel}/messages");
        let route = Route { by: channel, shared: true };
        let sent = self.call(Method::POST, &path, route, payload(&body, content), PATIENCE).await;
        sent_id(&sent.map_err(Part::RestError)?).map_err(Part::Other)
    }
}

/// Returns the id of the message to react to. For a button press, that is the button's message.
fn reaction_target(message: &Message) -> Result<&str, SendError> {
    if !matches!(message.kind.as_str(), "command" | "callback" | "form") {
        return Ok(&message.id);
    }
    let id = message.extra.get("message_id").and_then(Value::as_str).filter(|id| is_id(id));
    let why =
        "a Discord command or form is not a message and cannot have a reaction; reply instead";
    id.ok_or_else(|| SendError::Refused { why: why.to_owned() })
}

/// What Discord calls a message that was made. Where it does not say, something else may have answered.
pub(crate) fn sent_id(message: &Value) -> Result<SentId, SendError> {
    let id = message.get("id").and_then(Value::as_str).map(|id| SentId(id.to_owned()));
    let why = || "the response contains no message id".to_owned();
    id.ok_or_else(|| SendError::OutcomeUnknown { why: why() })
}

/// What a reply is called when it is sent, so that it is made once.
fn nonce(id: &str) -> String {
    Sha256::digest(id).iter().take(NONCE_BYTES).map(|byte| format!("{byte:02x}")).collect()
}

/// Whether a text is an id of Discord's.
pub(crate) fn is_id(text: &str) -> bool {
    (1..=20).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_digit())
}

pub(crate) fn send_error(fault: RestError) -> SendError {
    let why = fault.to_string();
    match fault {
        RestError::ApiClient(error) => error.into(),
        RestError::Wait(retry_after) => SendError::RateLimited { retry_after },
        // A token that somebody has to renew: the reply keeps its place.
        RestError::Said { status: 401, .. } => SendError::Misconfigured { why },
        // Nothing that Discord says of this message: whatever stands before it is in trouble.
        RestError::Said { code, .. } if PASSES.contains(&code) => SendError::Transport { why },
        // The message may have been made. Where it is sent again soon, it is under the same nonce.
        RestError::Said { status: 500.., .. } => SendError::OutcomeUnknown { why },
        RestError::Unexpected(answer) => answer.into(),
        RestError::Said { .. } => SendError::Refused { why },
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn p1_td7_a_shield_before_discord_drops_no_reply() {
        for code in [40_333, 130_000, 40_006] {
            let said = "internal network error".to_owned();
            let error = send_error(RestError::Said { status: 403, code, said });
            assert!(matches!(error, SendError::Transport { .. }), "{code}: {error}");
        }
    }

    #[test]
    fn p1_td12_the_client_calls_itself_as_discord_asks() {
        let inner = USER_AGENT.strip_prefix("DiscordBot (").and_then(|rest| rest.strip_suffix(')'));
        let (url, version) = inner.unwrap().split_once(", ").unwrap();
        assert!(url.starts_with("https://") && version.starts_with(|c: char| c.is_ascii_digit()));
    }

    #[test]
    fn p1_td20_what_users_wrote_calls_nobody_and_is_no_mark() {
        let users = "<@1> **hi** [x](https://a.example)";
        let said = body(&crate::markup!("**Said:** {}", users));
        assert_eq!(said["allowed_mentions"], json!({ "parse": [] }));
        let text = said["content"].as_str().unwrap();
        assert!(!text.contains("**hi**") && !text.contains("[x](https"), "{text}");
    }

    #[test]
    fn g3_a_reply_keeps_its_nonce_and_it_fits() {
        let one = nonce("discord:1/0/4/1");
        assert_eq!(one, nonce("discord:1/0/4/1"));
        assert_ne!(one, nonce("discord:1/0/4/2"));
        assert!(one.len() <= 25, "{one}");
    }

    #[test]
    fn g3_what_a_refusal_of_discords_means() {
        let error = |status| send_error(RestError::Said { status, code: 0, said: "no".to_owned() });
        for status in [400, 403, 404] {
            assert!(matches!(error(status), SendError::Refused { .. }), "{status}");
        }
        for status in [500, 502, 503, 504] {
            assert!(matches!(error(status), SendError::OutcomeUnknown { .. }), "{status}");
        }
        assert!(matches!(error(401), SendError::Misconfigured { .. }));
        let shield = RestError::Said { status: 403, code: 40_333, said: "internal".to_owned() };
        assert!(matches!(send_error(shield), SendError::Transport { .. }));
        assert_eq!(sent_id(&json!({ "id": "7" })).unwrap(), SentId("7".to_owned()));
        for odd in [json!(null), json!({}), json!({ "id": 7 })] {
            assert!(matches!(sent_id(&odd), Err(SendError::OutcomeUnknown { .. })), "{odd}");
        }
        let wait = Duration::from_millis(250);
        let limited = send_error(RestError::Wait(wait));
        assert!(matches!(limited, SendError::RateLimited { retry_after } if retry_after == wait));
    }
}
