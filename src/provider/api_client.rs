//! An HTTP client for a platform's API (feature `tls`).
//!
//! The bot may retry a send that never left, but a send without a response may have arrived
//! (guarantee G3). This client keeps the two cases apart, and its errors convert to the matching
//! [`SendError`] with `?`. It never retries and follows no redirects. Its errors contain no URL,
//! because some platforms put the token there.
//!
//! ```
//! use std::time::Duration;
//!
//! use botmesh::provider::api_client::{ApiClient, Method};
//! use botmesh::provider::{SendError, SentId};
//!
//! async fn post(client: &ApiClient, text: &str) -> Result<SentId, SendError> {
//!     let (url, body) = ("https://acme.example/messages", serde_json::json!({ "text": text }));
//!     let response = client.call(Method::POST, url, &[], &body, Duration::from_secs(30)).await?;
//!     match response.json()["id"].as_str() {
//!         Some(id) => Ok(SentId(id.to_owned())),
//!         None => Err(response.unexpected().into()),
//!     }
//! }
//! ```

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderMap, USER_AGENT};
use hyper::http::request;
use hyper::{Request, Uri};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use rustls::{ClientConfig, RootCertStore};
use serde_json::Value;

use super::reach::Names;
use super::{FileError, SendError};

pub use hyper::Method;

pub use super::form::{Form, Payload};

/// The longest answer read.
const ANSWER_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The longest that loading a file may take.
const LOAD_MAX: Duration = Duration::from_secs(120);
/// The longest a connection may take.
const CONNECT_MAX: Duration = Duration::from_secs(5);
/// The longest wait that another side's `Retry-After` is believed.
const RETRY_MAX: Duration = Duration::from_secs(3_600);

/// An HTTP and HTTPS client. Clones share their connections.
#[derive(Clone, Debug)]
pub struct ApiClient {
    client: Client<HttpsConnector<HttpConnector<Names>>, Full<Bytes>>,
}

/// A complete response, with any status.
#[derive(Debug)]
#[non_exhaustive]
pub struct ApiResponse {
    /// The HTTP status code.
    pub status: u16,
    /// The response headers.
    pub headers: HeaderMap,
    /// The response body.
    pub body: Bytes,
}

/// The reason why a request got no response.
#[derive(Debug, Clone, thiserror::Error)]
pub enum RequestError {
    /// The request was not sent. Converts to [`SendError::Transport`].
    #[error("not sent: {0}")]
    NotSent(String),
    /// The request may have arrived. Converts to [`SendError::OutcomeUnknown`].
    #[error("no response: {0}")]
    NoResponse(String),
}

impl From<RequestError> for SendError {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::NotSent(why) => Self::Transport { why },
            RequestError::NoResponse(why) => Self::OutcomeUnknown { why },
        }
    }
}

/// A response that the API does not define, such as a proxy's error page. See
/// [`ApiResponse::unexpected`].
#[derive(Debug, Clone, thiserror::Error)]
#[error("{why}")]
pub struct UnexpectedResponse {
    why: String,
    sent: Sent,
}

/// Whether the request behind an [`UnexpectedResponse`] reached the API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sent {
    /// It was not passed on.
    No,
    /// Nor will the next one be, before a person changes something.
    Never,
    /// It may have been.
    Maybe,
}

impl UnexpectedResponse {
    /// Creates an error for a successful response that lacks a required field. It converts to
    /// [`SendError::OutcomeUnknown`].
    pub fn new(why: &str) -> Self {
        Self { why: why.to_owned(), sent: Sent::Maybe }
    }
}

impl From<UnexpectedResponse> for SendError {
    fn from(UnexpectedResponse { why, sent }: UnexpectedResponse) -> Self {
        match sent {
            Sent::No => Self::Transport { why },
            Sent::Never => Self::Misconfigured { why },
            Sent::Maybe => Self::OutcomeUnknown { why },
        }
    }
}

impl ApiResponse {
    /// Removes `token` from the body of an error response, so that the body can be logged.
    /// [`ApiClient::call`] already does this for the token in an `Authorization` header.
    pub fn redact(&mut self, token: &str) {
        // Anything shorter, or with a space, is more likely an ordinary phrase.
        if self.status >= 400 && token.len() >= 8 && !token.contains(' ') {
            self.body = String::from_utf8_lossy(&self.body).replace(token, "[redacted]").into();
        }
    }

    /// Returns the error for a response that is neither a success nor an error of the API.
    ///
    /// | response | converts to |
    /// |---|---|
    /// | a redirect, or 2xx with an HTML page | [`SendError::Misconfigured`] |
    /// | any other 2xx, or 5xx | [`SendError::OutcomeUnknown`] |
    /// | 4xx | [`SendError::Transport`] |
    pub fn unexpected(&self) -> UnexpectedResponse {
        let status = self.status;
        let way_out = "allow the bot to reach the API directly, or change base_url";
        let (sent, why) = match status {
            300..400 => (
                Sent::Never,
                format!("status {status} redirects to {}; {way_out}", self.points_to()),
            ),
            200..300 if self.is_page() => (
                Sent::Never,
                format!(
                    "status {status} with an HTML page, possibly a proxy's login page; {way_out}"
                ),
            ),
            // A proxy's or a load balancer's: what the API made of the call is not known.
            200..300 | 500.. => {
                (Sent::Maybe, format!("status {status} without a valid API response"))
            }
            _ => (Sent::No, format!("status {status} without a valid API response")),
        };
        UnexpectedResponse { why, sent }
    }

    /// The host that a redirect names, and no more of it: there may be a secret in the rest.
    pub(crate) fn points_to(&self) -> String {
        let location = self.header("location");
        let host = location.and_then(|to| to.parse::<Uri>().ok()?.host().map(str::to_owned));
        host.unwrap_or_else(|| "another path".to_owned())
    }

    fn is_page(&self) -> bool {
        let kind = self.header("content-type");
        let first = self.body.iter().find(|byte| !byte.is_ascii_whitespace());
        kind.is_some_and(|kind| kind.starts_with("text/html")) || first == Some(&b'<')
    }

    /// Returns a header's value, or `None` if it is missing or is not ASCII text.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Parses the body as JSON. Returns `Value::Null` if it is not JSON.
    pub fn json(&self) -> Value {
        super::json::read(&self.body).unwrap_or(Value::Null)
    }

    /// Returns the delay in a `Retry-After` header that counts seconds, limited to one hour.
    pub fn retry_after(&self) -> Option<Duration> {
        let seconds = self.header("retry-after")?.trim().parse().ok()?;
        Some(Duration::from_secs(seconds).min(RETRY_MAX))
    }
}

impl Default for ApiClient {
    fn default() -> Self {
        Self::new()
    }
}

impl ApiClient {
    /// Creates a client that trusts the public certificate authorities.
    pub fn new() -> Self {
        Self::trusting(&[])
    }

    /// Creates a client that also trusts the CA certificates in `roots`, which are DER-encoded.
    /// Invalid certificates are ignored.
    pub fn trusting(roots: &[Vec<u8>]) -> Self {
        Self::with(roots, Names { public: false })
    }

    /// One that finds no names but those of public machines. An address in numbers is for the caller to judge.
    pub(crate) fn to_public() -> Self {
        Self::with(&[], Names { public: true })
    }

    fn with(roots: &[Vec<u8>], names: Names) -> Self {
        let mut believed = RootCertStore::empty();
        believed.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
        // What is no certificate speaks for nobody.
        believed.add_parsable_certificates(roots.iter().map(|root| root.as_slice().into()));
        let ring = Arc::new(rustls::crypto::ring::default_provider());
        let tls = ClientConfig::builder_with_provider(ring)
            .with_safe_default_protocol_versions()
            .expect("ring has the suites of TLS 1.2 and 1.3")
            .with_root_certificates(believed)
            .with_no_client_auth();
        let mut http = HttpConnector::new_with_resolver(names);
        http.enforce_http(false);
        http.set_connect_timeout(Some(CONNECT_MAX));
        http.set_nodelay(true);
        let https = HttpsConnectorBuilder::new()
            .with_tls_config(tls)
            .https_or_http()
            .enable_http1()
            .wrap_connector(http);
        let client = Client::builder(TokioExecutor::new())
            .pool_idle_timeout(Duration::from_secs(20))
            .build(https);
        Self { client }
    }

    /// Sends one request and reads its response, which can have up to 16 MiB.
    ///
    /// `body` is a `&serde_json::Value`, a [`Form`] or another [`Payload`], and determines the
    /// `Content-Type` header.
    ///
    /// # Errors
    ///
    /// Fails if no complete response arrives within `timeout`. An error status is not a failure.
    pub async fn call(
        &self,
        method: Method,
        url: &str,
        headers: &[(&str, &str)],
        body: impl Into<Payload<'_>>,
        timeout: Duration,
    ) -> Result<ApiResponse, RequestError> {
        let mut request = with_headers(Request::builder().method(method).uri(url), headers);
        let (content_type, bytes) = body.into().encode();
        if let Some(content_type) = content_type {
            request = request.header(CONTENT_TYPE, content_type);
        }
        let request = request
            .body(Full::new(bytes))
            .map_err(|_| RequestError::NotSent("the address or token is malformed".to_owned()))?;
        match tokio::time::timeout(timeout, self.exchange(request)).await {
            Ok(answer) => answer.map(|mut answer| {
                let credentials =
                    headers.iter().filter(|(name, _)| name.eq_ignore_ascii_case("authorization"));
                credentials
                    .filter_map(|(_, value)| value.split_once(' '))
                    .for_each(|(_, token)| answer.redact(token));
                answer
            }),
            Err(_elapsed) => Err(RequestError::NoResponse(format!("timed out after {timeout:?}"))),
        }
    }

    /// Downloads a file of at most `bytes_max` bytes, for
    /// [`Provider::load_file`](super::Provider::load_file).
    ///
    /// # Errors
    ///
    /// Returns [`FileError::TooLarge`] for a larger file, and [`FileError::Gone`] for status 404 or
    /// 410 or an invalid URL. Returns [`FileError::Unavailable`] for any other status except 200,
    /// a network error, or a download that takes more than 2 minutes.
    pub async fn load(
        &self,
        url: &str,
        headers: &[(&str, &str)],
        bytes_max: u64,
    ) -> Result<Bytes, FileError> {
        let request = with_headers(Request::builder().uri(url), headers);
        let malformed = |_| FileError::Gone { why: "the file URL is malformed".to_owned() };
        let request = request.body(Full::new(Bytes::new())).map_err(malformed)?;
        let unavailable = |why: String| FileError::Unavailable { why };
        let loading = async {
            let response = self.client.request(request).await;
            let (head, body) = response.map_err(|error| unavailable(reason(&error)))?.into_parts();
            match head.status.as_u16() {
                200 => {}
                status @ (404 | 410) => {
                    return Err(FileError::Gone { why: format!("status {status}") });
                }
                status => return Err(unavailable(format!("status {status}"))),
            }
            let said = head.headers.get(CONTENT_LENGTH).and_then(|value| value.to_str().ok());
            let said = said.and_then(|bytes| bytes.parse::<u64>().ok());
            let large = || FileError::TooLarge { max: bytes_max };
            if said.is_some_and(|bytes| bytes > bytes_max) {
                return Err(large());
            }
            // Whatever it said of its length.
            let most = usize::try_from(bytes_max).unwrap_or(usize::MAX);
            match Limited::new(body, most).collect().await {
                Ok(body) => Ok(body.to_bytes()),
                Err(error) if error.is::<LengthLimitError>() => Err(large()),
                Err(error) => Err(unavailable(error.to_string())),
            }
        };
        match tokio::time::timeout(LOAD_MAX, loading).await {
            Ok(loaded) => loaded,
            Err(_elapsed) => Err(unavailable(format!("the download timed out after {LOAD_MAX:?}"))),
        }
    }

    async fn exchange(&self, request: Request<Full<Bytes>>) -> Result<ApiResponse, RequestError> {
        let response = self.client.request(request).await.map_err(|error| {
            let why = reason(&error);
            match error.is_connect() {
                true => RequestError::NotSent(why),
                false => RequestError::NoResponse(why),
            }
        })?;
        let (head, body) = response.into_parts();
        let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await;
        let body = body.map_err(|error| RequestError::NoResponse(error.to_string()))?.to_bytes();
        Ok(ApiResponse { status: head.status.as_u16(), headers: head.headers, body })
    }
}

/// Percent-encodes `text` for use as one segment of a URL's path or one value of its query.
pub fn encode(text: &str) -> String {
    const RESERVED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, RESERVED).to_string()
}

/// With these headers, and with the program's name: some servers answer nobody who has none.
fn with_headers(mut request: request::Builder, headers: &[(&str, &str)]) -> request::Builder {
    if !headers.iter().any(|(name, _)| name.eq_ignore_ascii_case(USER_AGENT.as_str())) {
        request = request.header(USER_AGENT, concat!("botmesh/", env!("CARGO_PKG_VERSION")));
    }
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    request
}

/// The innermost cause: the outer ones say no more than that there is one.
fn reason(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(deeper) = cause.source() {
        cause = deeper;
    }
    cause.to_string()
}

#[cfg(test)]
mod tests {
    use hyper::header::HeaderValue;

    use super::*;

    fn sent(
        status: u16,
        headers: &[(&'static str, &'static str)],
        body: &'static str,
    ) -> SendError {
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            map.insert(*name, HeaderValue::from_static(value));
        }
        ApiResponse { status, headers: map, body: Bytes::from_static(body.as_bytes()) }
            .unexpected()
            .into()
    }

    #[test]
    fn report_p3_what_answers_in_the_place_of_an_api_is_no_success() {
        let redirected = sent(302, &[("location", "https://login.example/?token=s3cret")], "");
        let said = redirected.to_string();
        assert!(matches!(redirected, SendError::Misconfigured { .. }), "{said}");
        assert!(said.contains("login.example") && !said.contains("s3cret"), "{said}");
        for (headers, body) in [
            (&[("content-type", "text/html; charset=utf-8")][..], "log in"),
            (&[], "\n<!doctype html>"),
        ] {
            let page = sent(200, headers, body);
            assert!(matches!(page, SendError::Misconfigured { .. }), "{page}");
        }
        for (status, body) in [(200, ""), (204, ""), (200, r#"{"ok":1}"#), (502, "<html>")] {
            let lost = sent(status, &[], body);
            assert!(matches!(lost, SendError::OutcomeUnknown { .. }), "{status} {body}: {lost}");
        }
        for status in [400, 403, 407] {
            assert!(matches!(sent(status, &[], "no"), SendError::Transport { .. }), "{status}");
        }
    }
}
