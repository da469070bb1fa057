//! The Graph API: one call sends, and its errors say what is to be done.

use std::time::Duration;

use hyper::Method;
use serde_json::Value;

use super::Meta;
use crate::content::Content;
use crate::provider::api_client::ApiResponse;
use crate::provider::{Delivery, Gesture, SendError, SentId};
use crate::types::Message;

/// The longest a call may take. A message knows no id of its own: sent again, it is there twice.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// A user who has not written for 24 hours (7 days with a tag) is not written to.
pub(super) const WINDOW_CLOSED: [(u64, u64); 5] =
    [(131_047, 0), (10, 2_018_065), (10, 2_018_278), (10, 2_534_022), (470, 0)];

/// This person is not to be written to: they have blocked the page, or another app has the conversation.
const UNREACHABLE: [(u64, u64); 3] = [(10, 2_018_108), (10, 2_018_300), (200, 1_545_041)];

/// Codes that ask to wait, and how long where nothing is said.
const TOO_FAST: [(u64, u64); 11] = [
    (1_200, 60),
    (80_002, 60),
    (4, 60),
    (17, 60),
    (32, 60),
    (613, 60),
    (80_006, 60),
    (80_007, 60),
    (130_429, 5),
    (131_048, 60),
    (131_056, 6),
];

/// Codes that pass: the service's own trouble.
const PASSES: [u64; 6] = [1, 2, 131_000, 131_016, 131_057, 133_004];

/// Codes of a token that has to be renewed, and of a permission that is missing: a person has to see to it.
fn is_access(code: u64) -> bool {
    matches!(code, 0 | 3 | 10 | 190 | 200..=299)
}

/// An error that comes though the message was sent.
const SENT: (u64, u64) = (1, 1_357_046);

impl Meta {
    /// Sends one part.
    pub(crate) async fn send_part(
        &self,
        delivery: &Delivery,
        content: &Content,
    ) -> Result<SentId, SendError> {
        let Some((account, user)) = delivery.chat.chat.split_once('/') else {
            let why = format!("invalid chat {}: expected account/user", delivery.chat);
            return Err(SendError::Refused { why });
        };
        let Some(token) = self.accounts.get(account) else {
            let why =
                format!("no token is configured for account {account}; add one with .account(..)");
            return Err(SendError::Refused { why });
        };
        let uploaded = self.upload((account, token), content).await?;
        let content = uploaded.as_ref().unwrap_or(content);
        let body = self.surface.body(delivery, content, user);
        let url = format!("{}/{account}/messages", self.base_url);
        let bearer = token.bearer();
        let headers = [("authorization", bearer.as_str())];
        let call = self.client.call(Method::POST, &url, &headers, Some(&body), PATIENCE);
        let answer = call.await?;
        let said = answer.json();
        self.note_limits(account, &answer, &said);
        if (200..300).contains(&answer.status) {
            self.unexplained.succeeded(account, user);
            let id = said.pointer("/messages/0/id").or_else(|| said.get("message_id"));
            let id = id.and_then(Value::as_str).filter(|id| !id.is_empty());
            // A native payload, such as a sender action, may create no message.
            let is_confirmed = said["success"] == true || said.get("recipient_id").is_some();
            return match id {
                Some(id) => Ok(SentId(id.to_owned())),
                None if is_confirmed && content.native.is_some() => Ok(SentId::default()),
                None => Err(answer.unexpected().into()),
            };
        }
        let code = |at: &str| said.pointer(at).and_then(Value::as_u64).unwrap_or_default();
        if (code("/error/code"), code("/error/error_subcode")) == SENT {
            return Ok(SentId::default());
        }
        Err(self.unexplained.limit(account, user, &said, fault(&answer, &said)))
    }
}

impl Meta {
    /// Shows that the bot writes or has read, or puts an emoji to a message.
    pub(crate) async fn make_gesture(
        &self,
        message: &Message,
        gesture: &Gesture,
    ) -> Result<(), SendError> {
        let Some((account, user)) = message.chat.chat.split_once('/') else { return Ok(()) };
        let Some(token) = self.accounts.get(account) else { return Ok(()) };
        let Some(body) = self.surface.gesture(message, gesture, user) else { return Ok(()) };
        let url = format!("{}/{account}/messages", self.base_url);
        let bearer = token.bearer();
        let headers = [("authorization", bearer.as_str())];
        let answer = self.client.call(Method::POST, &url, &headers, &body, PATIENCE).await?;
        match answer.status {
            200..300 => Ok(()),
            _ => Err(fault(&answer, &answer.json())),
        }
    }
}

/// What an answer that is no success means.
pub(crate) fn fault(answer: &ApiResponse, said: &Value) -> SendError {
    let error = said.get("error").unwrap_or(&Value::Null);
    let number = |field| error.get(field).and_then(Value::as_u64).unwrap_or_default();
    let (code, subcode) = (number("code"), number("error_subcode"));
    let message = error.get("message").and_then(Value::as_str).unwrap_or("no message");
    let why = format!("status {}, code {code}.{subcode}: {message}", answer.status);
    if WINDOW_CLOSED.contains(&(code, subcode)) || code == 131_047 {
        return SendError::WindowClosed { why };
    }
    let too_fast = TOO_FAST.iter().find(|known| known.0 == code).map(|known| known.1);
    if answer.status == 429 || too_fast.is_some() {
        let usual = Duration::from_secs(too_fast.unwrap_or(5));
        let asked = answer.retry_after().max(super::limits::blocked_for(answer));
        return SendError::RateLimited { retry_after: asked.unwrap_or(usual) };
    }
    let transient = error.get("is_transient").and_then(Value::as_bool) == Some(true);
    match answer.status {
        _ if PASSES.contains(&code) || transient => SendError::Transport { why },
        _ if error.is_null() => answer.unexpected().into(),
        _ if UNREACHABLE.contains(&(code, subcode)) => SendError::Refused { why },
        _ if is_access(code) => {
            let why =
                format!("{why}; renew the account's access token, or grant the missing permission");
            SendError::Misconfigured { why }
        }
        500.. => SendError::Transport { why },
        _ => SendError::Refused { why },
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use hyper::header::HeaderMap;

    use super::*;

    fn fault_of(status: u16, body: &'static str) -> SendError {
        let body = Bytes::from_static(body.as_bytes());
        let answer = ApiResponse { status, headers: HeaderMap::new(), body };
        fault(&answer, &answer.json())
    }

    #[test]
    fn p1_me10_what_passes_is_not_taken_for_final() {
        for (code, subcode, wanted) in [
            (1_200, 0, "wait"),
            (80_002, 0, "wait"),
            (131_048, 0, "wait"),
            (0, 0, "renew"),
            (3, 0, "renew"),
            (10, 0, "renew"),
            (200, 0, "renew"),
            (190, 0, "renew"),
            (10, 2_018_065, "closed"),
            (10, 2_018_278, "closed"),
            (100, 0, "final"),
            (10, 2_018_108, "final"),
            (200, 1_545_041, "final"),
        ] {
            let said = format!(r#"{{"error":{{"code":{code},"error_subcode":{subcode}}}}}"#);
            let found = match fault_of(400, said.leak()) {
                SendError::RateLimited { .. } => "wait",
                SendError::Misconfigured { .. } => "renew",
                SendError::WindowClosed { .. } => "closed",
                SendError::Refused { .. } => "final",
                _ => "other",
            };
            assert_eq!(found, wanted, "{code}.{subcode}");
        }
    }

    /// A proxy may answer after Meta has taken the message.
    #[test]
    fn g3_what_a_proxy_answers_leaves_the_outcome_open_and_what_meta_answers_does_not() {
        for status in [500, 502, 503, 504] {
            let found = fault_of(status, "<html>upstream</html>");
            assert!(matches!(found, SendError::OutcomeUnknown { .. }), "{status}: {found}");
            let found = fault_of(status, r#"{"error":{"code":2,"message":"busy"}}"#);
            assert!(matches!(found, SendError::Transport { .. }), "{status}: {found}");
        }
        // A reply is not given up for what Meta never saw.
        let found = fault_of(403, "<html>blocked</html>");
        assert!(matches!(found, SendError::Transport { .. }), "{found}");
        for code in [190, 10, 200] {
            let said = format!(r#"{{"error":{{"code":{code},"message":"no access"}}}}"#);
            let found = fault_of(401, said.leak());
            assert!(matches!(found, SendError::Misconfigured { .. }), "{found}");
        }
        let found = fault_of(302, "");
        assert!(matches!(found, SendError::Misconfigured { .. }), "{found}");
    }
}
