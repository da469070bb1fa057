//! `GET replies?chat=C`: a chat's replies as one JSON array, which is streamed if it is long.

use std::time::Duration;

use super::post::{self, ErrorBody};
use super::{LISTED, form_pairs};
use crate::provider::WebhookResponse;
use crate::provider::reply_list::ReplyList;
use crate::store::{Store, StoreError};
use crate::types::ChatKey;

/// A list is streamed after this many bytes.
const FIRST_PART_BYTES: usize = 32 << 10;
/// The longest list for a caller that cannot stream it.
const BUFFERED_BYTES_MAX: usize = 32 << 20;

fn unavailable(error: &StoreError) -> WebhookResponse {
    post::unavailable(error.to_string(), Duration::from_secs(1))
}

/// Returns the response with the first part of its body, and stores the rest of a long list in `rest`.
pub(super) async fn begin(
    channel: &str,
    query: &str,
    store: &dyn Store,
    rest: &mut Option<ReplyList>,
) -> WebhookResponse {
    let (mut chat, mut participant) = (None, None);
    for (name, value) in form_pairs(query) {
        match name.as_str() {
            "chat" => chat = Some(value),
            "participant" => participant = Some(value),
            _ => {}
        }
    }
    let Some(chat) = chat else {
        return ErrorBody::new("chat_missing", "missing `chat` parameter; use replies?chat=C")
            .at(400);
    };
    if let Err(error) = ChatKey::new(channel, &chat).check() {
        return ErrorBody::new("bad_chat", error.to_string()).at(400);
    }
    let mut json = vec![b'['];
    let written = async {
        let list = ReplyList::open(store, channel, &chat, participant.as_deref(), LISTED as usize);
        list.await?.write_json(store, &mut json, FIRST_PART_BYTES).await
    };
    match written.await {
        Ok(more) => *rest = more,
        Err(error) => return unavailable(&error),
    }
    WebhookResponse { body: json.into_boxed_slice().into(), ..post::json(200, &()) }
}

/// Appends the rest of a list to its response.
pub(super) async fn buffer(
    first: WebhookResponse,
    rest: ReplyList,
    store: &dyn Store,
) -> WebhookResponse {
    let mut json = first.body.to_vec();
    match rest.write_json(store, &mut json, BUFFERED_BYTES_MAX).await {
        Ok(None) => WebhookResponse { body: json.into(), ..first },
        Ok(Some(_)) => {
            let why = format!(
                "the reply list exceeds {} MiB and this server does not stream it; serve the \
                 webhook with Bot::router or Webhook::handle_streaming",
                BUFFERED_BYTES_MAX >> 20
            );
            ErrorBody::new("list_too_large", why).at(500)
        }
        Err(error) => unavailable(&error),
    }
}
