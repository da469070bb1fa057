//! Calls of the Bot API, and what their failures mean.

use std::time::Duration;

use hyper::Method;
use serde_json::Value;

use super::account::Telegram;
use crate::provider::SendError;
use crate::provider::api_client::{Payload, RequestError, UnexpectedResponse};

/// The longest a call may take that does not wait for updates. A message knows no id of its own: sent
/// again, it is there twice.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);
/// A wait that is asked for is kept to, up to this.
const RETRY_MAX: Duration = Duration::from_secs(3_600);

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BotApiError {
    /// No answer came.
    #[error(transparent)]
    ApiClient(#[from] RequestError),
    /// Telegram said no.
    #[error("{code}: {said}")]
    Said {
        code: u64,
        said: String,
        /// After how long to ask again.
        retry_after: Option<Duration>,
        /// The chat's new id.
        moved_to: Option<i64>,
    },
    /// What answered was not Telegram.
    #[error(transparent)]
    Unexpected(#[from] UnexpectedResponse),
}

impl Telegram {
    /// Makes a call; its `result`.
    pub(crate) async fn call(
        &self,
        method: &str,
        body: impl Into<Payload<'_>>,
        patience: Duration,
    ) -> Result<Value, BotApiError> {
        let url = format!("{}/bot{}/{method}", self.base_url, self.token);
        let mut answer = self.client.call(Method::POST, &url, &[], body, patience).await?;
        answer.redact(&self.token);
        let mut said = answer.json();
        match said.get("ok").and_then(Value::as_bool) {
            Some(true) => Ok(said.get_mut("result").map(Value::take).unwrap_or_default()),
            Some(false) => {
                let parameter = |name| said.pointer(&format!("/parameters/{name}"));
                let seconds = parameter("retry_after").and_then(Value::as_u64);
                let description = said.get("description").and_then(Value::as_str);
                Err(BotApiError::Said {
                    code: said.get("error_code").and_then(Value::as_u64).unwrap_or_default(),
                    said: description.unwrap_or("no description").to_owned(),
                    retry_after: seconds.map(|s| Duration::from_secs(s).min(RETRY_MAX)),
                    moved_to: parameter("migrate_to_chat_id").and_then(Value::as_i64),
                })
            }
            None => Err(answer.unexpected().into()),
        }
    }
}

pub(crate) fn send_error(fault: BotApiError) -> SendError {
    match fault {
        BotApiError::ApiClient(error) => error.into(),
        BotApiError::Unexpected(answer) => answer.into(),
        BotApiError::Said { retry_after: Some(retry_after), .. } => {
            SendError::RateLimited { retry_after }
        }
        BotApiError::Said { code: 429, .. } => {
            SendError::RateLimited { retry_after: Duration::from_secs(1) }
        }
        BotApiError::Said { code: 404, said, .. } if said.contains("method not found") => {
            let why = format!("{said}: native content must name an existing Bot API method");
            SendError::Refused { why }
        }
        // The reply keeps its place.
        BotApiError::Said { code: code @ (401 | 404), said, .. } => {
            let why = format!(
                "{code}: {said}; the bot token is invalid or was revoked, so set a new one"
            );
            SendError::Misconfigured { why }
        }
        // A server that restarts answers so to what it may have done already.
        BotApiError::Said { code: code @ 500.., said, .. } => {
            SendError::OutcomeUnknown { why: format!("{code}: {said}") }
        }
        BotApiError::Said { code, said, .. } => {
            SendError::Refused { why: format!("{code}: {said}") }
        }
    }
}
