//! The request to a provider's webhook, and its response.

use super::signature::bearer;

/// An HTTP request to a provider's webhook. The body has been read in full, subject to a size
/// limit.
#[derive(Debug, Clone)]
pub struct WebhookRequest {
    /// The HTTP method, such as `GET` or `POST`.
    pub method: String,
    /// The path relative to `/webhooks/{id}`.
    pub path: String,
    /// The query string, without `?`.
    pub query: String,
    /// The request headers, with lowercase names.
    pub headers: Vec<(String, String)>,
    /// The raw body.
    pub body: bytes::Bytes,
}

impl WebhookRequest {
    /// Returns the value of the first header with this name, ignoring case.
    pub fn header(&self, name: &str) -> Option<&str> {
        let header = self.headers.iter().find(|header| header.0.eq_ignore_ascii_case(name));
        header.map(|(_, value)| value.as_str())
    }

    /// The token of the `Authorization: Bearer` header.
    pub(crate) fn bearer(&self) -> Option<&str> {
        self.header("authorization").and_then(bearer)
    }
}

/// The HTTP response to a [`WebhookRequest`].
#[derive(Debug, Clone)]
pub struct WebhookResponse {
    /// The HTTP status code.
    pub status: u16,
    /// Additional response headers.
    pub headers: Vec<(String, String)>,
    /// The response body.
    pub body: bytes::Bytes,
}

/// The part of a response body that follows [`WebhookResponse::body`]. After an error, close the
/// connection so that the client sees an incomplete response.
pub type BodyStream =
    futures_util::stream::BoxStream<'static, Result<bytes::Bytes, crate::store::StoreError>>;
