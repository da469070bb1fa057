//! Rejects the requests of visitors who are blocked or over a limit.

use std::net::IpAddr;
use std::time::Duration;

use crate::provider::limits::BLOCKED;
use crate::provider::webhook::post::{ErrorBody, check_rate, retry_after, unavailable};
use crate::provider::{Link, WebhookRequest, WebhookResponse};
use crate::store::row_kinds::ACCESS;
use crate::store::{Consistency, Store};
use crate::types::{ChatKey, Message};

/// Rejects a chat page message if its chat is blocked or over its limit, so that it is not stored.
pub(crate) async fn check_visitor(
    link: &Link,
    store: &dyn Store,
    message: &Message,
) -> Result<(), WebhookResponse> {
    if link.limits().is_some_and(|limits| !limits.answers_blocked) {
        check_block(store, &message.chat).await?;
    }
    check_rate(link, message)
}

/// Rejects a blocked chat. The error is the response.
pub(crate) async fn check_block(store: &dyn Store, chat: &ChatKey) -> Result<(), WebhookResponse> {
    match store.read(&ACCESS.of(chat), Consistency::Local).await {
        Ok(Some(row)) if row.value == BLOCKED => {
            Err(ErrorBody::new("blocked", "this chat is blocked").at(403))
        }
        Ok(_) => Ok(()),
        Err(error) => Err(unavailable(error.to_string(), Duration::from_secs(1))),
    }
}

/// Counts a request for a new identity. The error is the response.
pub(crate) fn check_identity(
    link: &Link,
    peer: IpAddr,
    request: &WebhookRequest,
) -> Result<(), WebhookResponse> {
    link.limits().map_or(Ok(()), |limits| limits.count_identity(peer, request)).map_err(|wait| {
        let why = "too many chats were started from your network";
        retry_after(429, ErrorBody::new("too_many_identities", why), wait)
    })
}
