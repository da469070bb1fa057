//! Calls Slack's Web API, and classifies its errors.

use std::time::Duration;

use serde_json::Value;
use tokio::time::Instant;

use super::account::{Identity, Slack};
use crate::provider::SendError;
use crate::provider::api_client::{Method, Payload, RequestError, UnexpectedResponse};

pub(super) const TIMEOUT: Duration = Duration::from_secs(60);
/// The wait after a rate limit error that specifies none, or zero.
const RETRY_MIN: Duration = Duration::from_secs(1);
pub(super) const POST_MESSAGE: &str = "chat.postMessage";
pub(super) const OPEN_CONNECTION: &str = "apps.connections.open";

/// The reason why a call failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum ApiError {
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error(transparent)]
    Unexpected(#[from] UnexpectedResponse),
    #[error("Slack's rate limit was reached; retry in {0:?}")]
    RateLimited(Duration),
    /// Slack responded with `"ok": false`.
    #[error("{method} failed with {code}{detail}")]
    Rejected { method: &'static str, code: String, detail: String, needs_operator: bool },
}

impl ApiError {
    /// Returns `true` if Slack responded with one of these error codes.
    pub(super) fn is(&self, codes: &[&str]) -> bool {
        matches!(self, Self::Rejected { code, .. } if codes.contains(&code.as_str()))
    }

    /// Returns `true` if every call fails until an operator changes the app or its tokens.
    pub(super) fn needs_operator(&self) -> bool {
        matches!(self, Self::Rejected { needs_operator: true, .. })
    }

    fn rejected(method: &'static str, code: &str, response: &Value) -> Self {
        let is_app_token = method == OPEN_CONNECTION;
        let needed = response["needed"].as_str().unwrap_or("that this method needs");
        let (fix, needs_operator) = match code {
            "invalid_auth"
            | "not_authed"
            | "not_allowed_token_type"
            | "token_revoked"
            | "token_expired"
            | "account_inactive"
            | "missing_scope"
                if is_app_token =>
            {
                let fix = "create an app-level token with the scope connections:write on the \
                           app's Basic Information page, and set it as `app_token`";
                (fix.to_owned(), true)
            }
            "invalid_auth" | "not_authed" | "not_allowed_token_type" => {
                let fix = "set `token` to the Bot User OAuth Token from the app's OAuth & \
                           Permissions page";
                (fix.to_owned(), true)
            }
            "token_revoked" | "account_inactive" => {
                let fix = "the app was uninstalled or its token was revoked, so reinstall the app \
                           and set `token` to the new bot token";
                (fix.to_owned(), true)
            }
            "token_expired" => {
                let fix = "token rotation is not supported, so use an app without it";
                (fix.to_owned(), true)
            }
            // The lack of a scope for files or reactions must not hold up other replies.
            "missing_scope" => (
                format!(
                    "add the scope {needed} on the app's OAuth & Permissions page, and reinstall \
                     the app"
                ),
                method.starts_with("chat."),
            ),
            "not_in_channel" | "channel_not_found" => {
                ("check the channel id, and add the app to the channel".to_owned(), false)
            }
            "messages_tab_disabled" => {
                ("enable the messages tab on the app's App Home page".to_owned(), false)
            }
            _ => {
                let messages = response["response_metadata"]["messages"].as_array();
                let messages = messages.into_iter().flatten().filter_map(Value::as_str);
                (messages.take(3).collect::<Vec<_>>().join("; "), false)
            }
        };
        let detail = if fix.is_empty() { fix } else { format!("; {fix}") };
        Self::Rejected { method, code: code.to_owned(), detail, needs_operator }
    }
}

impl From<ApiError> for SendError {
    fn from(error: ApiError) -> Self {
        const NOT_DONE: &[&str] = &[
            "service_unavailable",
            "request_timeout",
            "team_added_to_org",
            "org_login_required",
            "external_channel_migrating",
            "edit_conflict",
        ];
        let why = error.to_string();
        match error {
            ApiError::Request(error) => error.into(),
            ApiError::Unexpected(error) => error.into(),
            ApiError::RateLimited(retry_after) => Self::RateLimited { retry_after },
            error if error.needs_operator() => Self::Misconfigured { why },
            error if error.is(NOT_DONE) => Self::Transport { why },
            // Slack documents that a part of the operation may have succeeded.
            error if error.is(&["internal_error", "fatal_error"]) => Self::OutcomeUnknown { why },
            ApiError::Rejected { .. } => Self::Refused { why },
        }
    }
}

impl Slack {
    /// Calls a method with the bot token.
    pub(super) async fn call(
        &self,
        method: &'static str,
        body: impl Into<Payload<'_>>,
    ) -> Result<Value, ApiError> {
        self.call_with(&self.token, method, body.into()).await
    }

    pub(super) async fn call_with(
        &self,
        token: &str,
        method: &'static str,
        body: Payload<'_>,
    ) -> Result<Value, ApiError> {
        let limited = self.shared.limited.lock().get(method).copied();
        if let Some(wait) = limited.and_then(|until| until.checked_duration_since(Instant::now())) {
            return Err(ApiError::RateLimited(wait));
        }
        let body = match body {
            // Slack assumes Latin-1 without the charset.
            Payload::Json(json) => Payload::Raw {
                content_type: "application/json; charset=utf-8",
                bytes: json.to_string().into(),
            },
            other => other,
        };
        let (url, bearer) = (format!("{}/{method}", self.base_url), format!("Bearer {token}"));
        let headers = [("authorization", bearer.as_str())];
        let response = self.client.call(Method::POST, &url, &headers, body, TIMEOUT).await?;
        let json = response.json();
        let code = json["error"].as_str();
        if response.status == 429 || matches!(code, Some("ratelimited" | "rate_limited")) {
            let wait = response.retry_after().unwrap_or_default().max(RETRY_MIN);
            // Only the limit on new messages is per channel, and the bot tracks that one.
            if method != POST_MESSAGE {
                self.shared.limited.lock().insert(method, Instant::now() + wait);
            }
            return Err(ApiError::RateLimited(wait));
        }
        match (json["ok"].as_bool(), code) {
            (Some(true), _) => Ok(json),
            (Some(false), Some(code)) => Err(ApiError::rejected(method, code, &json)),
            _ => Err(response.unexpected().into()),
        }
    }

    /// Checks the bot token, and returns the bot's ids.
    pub(super) async fn authenticate(&self) -> Result<&Identity, ApiError> {
        let response = self.call("auth.test", Payload::UrlEncoded(&[])).await?;
        let (user, team) = (required(&response, "user_id")?, required(&response, "team_id")?);
        Ok(self.shared.identity.get_or_init(|| Identity { user, team }))
    }

    /// Returns the bot's ids, and requests them if they are not known yet.
    pub(super) async fn identity(&self) -> Result<&Identity, ApiError> {
        match self.shared.identity.get() {
            Some(identity) => Ok(identity),
            None => self.authenticate().await,
        }
    }
}

/// Returns a text field that a successful response must have.
pub(super) fn required(response: &Value, field: &str) -> Result<String, ApiError> {
    let missing = || UnexpectedResponse::new(&format!("Slack's response has no `{field}`"));
    Ok(response[field].as_str().ok_or_else(missing)?.to_owned())
}
