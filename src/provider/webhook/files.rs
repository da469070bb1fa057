//! Files that the bot said, for programs and the chat page: `GET files/ID`, below the webhook's address.

use super::post::{ErrorBody, unavailable};
use crate::content::mime_of;
use crate::provider::WebhookResponse;
use crate::store::Store;

/// Answers with a file.
pub(crate) async fn file(name: &str, store: &dyn Store) -> WebhookResponse {
    let gone = || ErrorBody::new("no_file", "the file does not exist or has been deleted").at(404);
    let Ok(id) = name.parse() else { return gone() };
    let body = match store.file(id).await {
        Ok(Some(body)) => body,
        Ok(None) => return gone(),
        Err(error) => return unavailable(error.to_string(), std::time::Duration::from_secs(1)),
    };
    let mime = mime_of(&body);
    // What a browser would run is saved, and not shown in the name of the bot's address.
    let shown = ["image/", "video/", "audio/"].iter().any(|kind| mime.starts_with(kind));
    let headers = [
        ("content-type", mime.as_str()),
        ("content-disposition", if shown { "inline" } else { "attachment" }),
        ("content-security-policy", "default-src 'none'; sandbox"),
        ("x-content-type-options", "nosniff"),
        // Its name is made of its bytes.
        ("cache-control", "private, max-age=31536000, immutable"),
    ];
    let headers = headers.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    WebhookResponse { status: 200, headers, body }
}
