//! Requests to the homeserver, and the meaning of their errors.

use std::borrow::Cow;
use std::time::Duration;

use serde_json::Value;

use super::account::Matrix;
use crate::provider::api_client::{Method, Payload, RequestError, UnexpectedResponse, encode};
use crate::provider::{SendError, json};

pub(super) const CLIENT: &str = "/_matrix/client/v3";
/// The longest id of a room or an event.
pub(super) const ID_BYTES_MAX: usize = 255;
/// The timeout of a request that neither waits for events nor transfers a file.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_AFTER_MIN: Duration = Duration::from_millis(100);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3_600);
/// The deepest nesting that is read from a response.
const DEPTH_MAX: usize = 32;

#[derive(Debug, thiserror::Error)]
pub(super) enum ApiError {
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error("rate limited for {0:?}")]
    RateLimited(Duration),
    /// The homeserver returned one of its standard errors.
    #[error("{status} {code}: {message}")]
    Rejected { status: u16, code: String, message: String },
    /// The response did not come from a homeserver, or lacks a required field.
    #[error("{source}")]
    Unexpected { status: u16, source: UnexpectedResponse },
}

impl ApiError {
    pub(super) fn missing(field: &str) -> Self {
        let source = UnexpectedResponse::new(format!("the response has no `{field}`").as_str());
        Self::Unexpected { status: 200, source }
    }

    /// Returns the problem and its fix if the error affects the whole account.
    pub(super) fn account_problem(&self) -> Option<&'static str> {
        let Self::Rejected { status, code, .. } = self else { return None };
        Some(match (status, code.as_str()) {
            (_, "M_USER_LOCKED" | "M_USER_SUSPENDED" | "M_USER_DEACTIVATED") => {
                "the bot's Matrix account is locked, suspended or deactivated; ask the \
                 homeserver's administrator to restore it"
            }
            (_, "M_CONSENT_NOT_GIVEN") => {
                "the bot's Matrix account has not accepted the homeserver's terms; log in as the \
                 bot and accept them"
            }
            (_, "M_RESOURCE_LIMIT_EXCEEDED") => {
                "the homeserver has reached a resource limit; contact its administrator"
            }
            (401, _) => {
                "the Matrix access token is invalid, has expired or was revoked; log in as the bot \
                 again, and set the new token on every replica"
            }
            _ => return None,
        })
    }

    /// Returns `true` if the homeserver would reject the same request again.
    pub(super) fn is_permanent(&self) -> bool {
        matches!(self, Self::Rejected { status: 400..500, .. }) && self.account_problem().is_none()
    }
}

impl From<ApiError> for SendError {
    fn from(error: ApiError) -> Self {
        if let Some(problem) = error.account_problem() {
            return Self::Misconfigured { why: format!("{problem} ({error})") };
        }
        let why = error.to_string();
        match error {
            ApiError::Request(error) => error.into(),
            ApiError::RateLimited(retry_after) => Self::RateLimited { retry_after },
            ApiError::Unexpected { status: 413, .. } => Self::Refused {
                why: "a proxy in front of the homeserver rejected the request as too large (413); \
                      raise its limit, or send a smaller file"
                    .to_owned(),
            },
            ApiError::Unexpected { source, .. } => source.into(),
            ApiError::Rejected { status: 500.., .. } => Self::OutcomeUnknown { why },
            ApiError::Rejected { status: 403, .. } => Self::Refused {
                why: format!("{why}; check that the bot is in the room and has the permission"),
            },
            ApiError::Rejected { .. } => Self::Refused { why },
        }
    }
}

/// Returns the path of a room's endpoint, such as `/rooms/{room}/send/{type}/{txn}`.
pub(super) fn room_path(room: &str, segments: &[&str]) -> String {
    let segments: Vec<String> = segments.iter().map(|segment| encode(segment)).collect();
    format!("{CLIENT}/rooms/{}/{}", encode(room), segments.join("/"))
}

/// Returns a string field that a response must have.
pub(super) fn required(response: &Value, field: &str) -> Result<String, ApiError> {
    let value = response[field].as_str().filter(|value| !value.is_empty());
    value.map(str::to_owned).ok_or_else(|| ApiError::missing(field))
}

impl Matrix {
    pub(super) async fn call(
        &self,
        method: Method,
        path: &str,
        body: impl Into<Payload<'_>>,
        timeout: Duration,
    ) -> Result<Value, ApiError> {
        let (url, headers) = (self.homeserver.clone() + path, [("authorization", &*self.bearer)]);
        let response = self.client.call(method, &url, &headers, body, timeout).await?;
        let body: Value = json::read(&without_deep_values(&response.body)).unwrap_or_default();
        let status = response.status;
        match (status, body["errcode"].as_str()) {
            (200, None) if body.is_object() => Ok(body),
            (429, _) => {
                // The header is newer, but is rounded to whole seconds.
                let wait = body["retry_after_ms"].as_u64().map(Duration::from_millis);
                let wait = wait.or(response.retry_after()).unwrap_or(Duration::from_secs(2));
                Err(ApiError::RateLimited(wait.clamp(RETRY_AFTER_MIN, RETRY_AFTER_MAX)))
            }
            (400.., Some(code)) => {
                let message = body["error"].as_str().unwrap_or_default().chars().take(300);
                Err(ApiError::Rejected { status, code: code.into(), message: message.collect() })
            }
            _ => Err(ApiError::Unexpected { status, source: response.unexpected() }),
        }
    }

    pub(super) async fn get(&self, path: &str) -> Result<Value, ApiError> {
        self.call(Method::GET, path, Payload::Nothing, TIMEOUT).await
    }

    /// Returns an event, or `None` if it does not exist or the bot cannot see it.
    pub(super) async fn event(&self, room: &str, id: &str) -> Result<Option<Value>, ApiError> {
        match self.get(&room_path(room, &["event", id])).await {
            Err(error) if error.is_permanent() => Ok(None),
            event => event.map(Some),
        }
    }

    /// Requests the bot's user id, which also verifies the token.
    pub(super) async fn whoami(&self) -> Result<&str, ApiError> {
        let user = required(&self.get(&format!("{CLIENT}/account/whoami")).await?, "user_id")?;
        Ok(self.shared.user.get_or_init(|| user))
    }
}

/// Replaces the arrays and objects below [`DEPTH_MAX`] with `null`.
///
/// Any user can send an event that is nested too deeply for the JSON parser. Every `/sync` response
/// from the same position would contain that event, so the bot would never receive anything again.
fn without_deep_values(json: &[u8]) -> Cow<'_, [u8]> {
    let (mut shallow, mut copied) = (Vec::new(), 0);
    let (mut depth, mut in_string, mut is_escaped) = (0_usize, false, false);
    for (at, byte) in json.iter().enumerate() {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = in_string,
            b'"' => in_string = !in_string,
            b'[' | b'{' if !in_string => {
                if depth == DEPTH_MAX {
                    shallow.extend_from_slice(&json[copied..at]);
                    shallow.extend_from_slice(b"null");
                    copied = json.len();
                }
                depth += 1;
            }
            b']' | b'}' if !in_string => {
                if depth == DEPTH_MAX + 1 {
                    copied = at + 1;
                }
                depth = depth.saturating_sub(1);
            }
            _ => {}
        }
    }
    if shallow.is_empty() {
        return json.into();
    }
    shallow.extend_from_slice(&json[copied..]);
    shallow.into()
}
