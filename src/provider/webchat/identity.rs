//! The identities that a signed chat page issues to its visitors.
//!
//! A token is `NONCE.SIGNATURE`, and its chat is named after a hash of the nonce. The chat id appears in the console
//! and in dead letters, but the token cannot be derived from it, not even with the signing key.
//!
//! The key is a row in the bot's store, created on first use. It is therefore the same on every node, and is
//! independent of restarts and of the cluster secret. Nothing is stored per visitor.
//!
//! Invariant: a visitor's chat requires its token in every mode, so a node that is set to `open` does not expose it.

use std::time::Duration;

use serde::Serialize;
use sha2::{Digest, Sha256};

use crate::provider::webhook::post::{ErrorBody, unavailable};
use crate::provider::{Secret, WebhookResponse};
use crate::store::{Authority, CommitError, Consistency, Expect, Op, RowKey, Store, StoreError};
use crate::types::ChatAccess;

/// Stored in chat keys, so it can never change. No existing application is likely to have chosen it.
const CHAT_PREFIX: &str = "botmesh.visitor.";
/// Hexadecimal digits of a nonce.
const NONCE_DIGITS: usize = 64;
/// Hexadecimal digits after the prefix: 128 bits.
const CHAT_DIGITS: usize = 32;

/// The response to `POST identity`.
#[derive(Serialize)]
pub(super) struct Identity {
    chat: String,
    token: String,
}

/// The chats that a request may use.
pub(crate) enum Grant {
    /// Any chat that is not a visitor's.
    Anonymous,
    /// This chat only.
    Visitor(String),
}

impl Grant {
    /// Checks the token of a request. The error is the response to send.
    pub(crate) async fn of(
        token: Option<&str>,
        access: ChatAccess,
        store: &dyn Store,
    ) -> Result<Self, WebhookResponse> {
        // An application's own bearer token is not worth a read from the store.
        let parts = token.and_then(|token| token.split_once('.'));
        if let Some((nonce, signature)) = parts.filter(|(nonce, _)| is_hex(nonce, NONCE_DIGITS)) {
            let key = read_key(store).await.map_err(retry_later)?;
            if key.is_some_and(|key| key.signed(nonce.as_bytes(), signature)) {
                return Ok(Self::Visitor(chat_of(nonce)));
            }
        }
        if access == ChatAccess::Open {
            return Ok(Self::Anonymous);
        }
        let message = "missing or invalid visitor token: request one with POST /webhooks/webchat/identity \
                       and send it as `Authorization: Bearer TOKEN`";
        let mut response = ErrorBody::new("bad_identity", message).at(401);
        response.headers.push(("www-authenticate".to_owned(), "Bearer".to_owned()));
        Err(response)
    }

    /// Checks that the request may act as `participant` in `chat`.
    pub(crate) fn check(
        &self,
        chat: &str,
        participant: Option<&str>,
    ) -> Result<(), WebhookResponse> {
        // User state and access lists go by the participant, so naming one is posing as that user.
        let is_allowed = match self {
            Self::Anonymous => !is_visitor(chat) && !participant.is_some_and(is_visitor),
            Self::Visitor(own) => own == chat && participant.is_none(),
        };
        if is_allowed {
            return Ok(());
        }
        let message = "access to this chat or participant is denied: send a visitor token with the `chat` \
             that was issued with it, and omit `participant`";
        Err(ErrorBody::new("not_your_chat", message).at(403))
    }
}

/// Issues a new identity. The error is the response to send.
pub(super) async fn issue(store: &dyn Store) -> Result<Identity, WebhookResponse> {
    let key = match read_key(store).await.map_err(retry_later)? {
        Some(key) => key,
        None => create_key(store).await?,
    };
    let nonce = random();
    Ok(Identity { chat: chat_of(&nonce), token: format!("{nonce}.{}", key.sign(nonce.as_bytes())) })
}

fn key_row() -> RowKey {
    crate::store::row_kinds::WEBCHAT.row("key")
}

/// The key never changes, so a local copy is current. Only its absence has to be confirmed.
async fn read_key(store: &dyn Store) -> Result<Option<Secret>, StoreError> {
    let row = match store.read(&key_row(), Consistency::Local).await? {
        Some(row) => Some(row),
        None => store.read(&key_row(), Consistency::Linearizable).await?,
    };
    Ok(row.map(|row| Secret::new(row.value)))
}

/// Creates the key, unless another replica is first. Returns the stored one.
async fn create_key(store: &dyn Store) -> Result<Secret, WebhookResponse> {
    let value = random().into_bytes();
    let put = Op::Put { row: key_row(), value, expect: Expect::Absent, ttl_ms: None };
    match store.commit(Authority::Nobody, vec![put]).await {
        Ok(_) | Err(CommitError::Superseded { .. }) => {}
        Err(error) => return Err(retry_later(error)),
    }
    let key = read_key(store).await.map_err(retry_later)?;
    key.ok_or_else(|| retry_later("the key that signs visitor tokens is not available yet"))
}

/// 244 random bits.
fn random() -> String {
    format!("{}{}", crate::env::uuid().simple(), crate::env::uuid().simple())
}

fn chat_of(nonce: &str) -> String {
    let digits = format!("{:x}", Sha256::digest(nonce));
    format!("{CHAT_PREFIX}{}", &digits[..CHAT_DIGITS])
}

fn is_visitor(chat: &str) -> bool {
    chat.strip_prefix(CHAT_PREFIX).is_some_and(|digits| is_hex(digits, CHAT_DIGITS))
}

fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|digit| digit.is_ascii_hexdigit())
}

fn retry_later(error: impl ToString) -> WebhookResponse {
    unavailable(error.to_string(), Duration::from_secs(1))
}
