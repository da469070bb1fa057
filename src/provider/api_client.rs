//! HTTP to the other side of a provider, told apart by what is known afterwards.
//!
//! A send that did not leave can be made again; of one that left and was not answered nobody knows
//! whether it arrived (guarantee G3). A client that answers both with "error" makes one of them twice or
//! the other never. Errors hold no address: some providers put the token there. Redirects are not
//! followed: a success counts only where the API itself gave it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, HeaderMap, LOCATION, USER_AGENT};
use hyper::http::request;
use hyper::{Method, Request, Uri};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use rustls::{ClientConfig, RootCertStore};
use serde_json::Value;

use super::form::Payload;
use super::reach::Names;
use super::{FileError, SendError};

/// The longest answer read.
const ANSWER_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The longest that loading a file may take.
const LOAD_MAX: Duration = Duration::from_secs(120);
/// The longest a connection may take.
const CONNECT_MAX: Duration = Duration::from_secs(5);
/// The longest wait that another side's `Retry-After` is believed.
const RETRY_MAX: Duration = Duration::from_secs(3_600);

/// A client. Cheap to clone; clones share their connections.
#[derive(Clone, Debug)]
pub(crate) struct ApiClient {
    client: Client<HttpsConnector<HttpConnector<Names>>, Full<Bytes>>,
}

/// What came back.
#[derive(Debug)]
pub(crate) struct ApiResponse {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

/// Why nothing did.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum OutwardError {
    /// It did not leave.
    #[error("not sent: {0}")]
    NotSent(String),
    /// It may have arrived.
    #[error("no response: {0}")]
    NoAnswer(String),
}

impl From<OutwardError> for SendError {
    fn from(error: OutwardError) -> Self {
        match error {
            OutwardError::NotSent(why) => Self::Transport { why },
            OutwardError::NoAnswer(why) => Self::OutcomeUnknown { why },
        }
    }
}

/// An answer that is not the API's own: whatever stands between gave it, or the address is another's.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{why}")]
pub(crate) struct Foreign {
    why: String,
    sent: Sent,
}

/// What a [`Foreign`] answer says of the call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sent {
    /// It was not passed on.
    No,
    /// Nor will the next one be, before a person changes something.
    Never,
    /// It may have been.
    Maybe,
}

impl Foreign {
    /// The API's own status, and not what belongs to it.
    pub(crate) fn odd(why: &str) -> Self {
        Self { why: why.to_owned(), sent: Sent::Maybe }
    }
}

impl From<Foreign> for SendError {
    fn from(Foreign { why, sent }: Foreign) -> Self {
        match sent {
            Sent::No => Self::Transport { why },
            Sent::Never => Self::Misconfigured { why },
            Sent::Maybe => Self::OutcomeUnknown { why },
        }
    }
}

impl ApiResponse {
    /// Removes a token from an error response, which ends up in the log. Meta quotes a malformed token.
    pub(crate) fn redact(&mut self, token: &str) {
        // Anything shorter, or with a space, is more likely an ordinary phrase.
        if self.status >= 400 && token.len() >= 8 && !token.contains(' ') {
            self.body = String::from_utf8_lossy(&self.body).replace(token, "[redacted]").into();
        }
    }

    /// What this is, where it is not what the API answers. A success that does not name what was done
    /// is none.
    pub(crate) fn foreign(&self) -> Foreign {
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
        Foreign { why, sent }
    }

    /// The host that a redirect names, and no more of it: there may be a secret in the rest.
    pub(crate) fn points_to(&self) -> String {
        let location = self.headers.get(LOCATION).and_then(|value| value.to_str().ok());
        let host = location.and_then(|to| to.parse::<Uri>().ok()?.host().map(str::to_owned));
        host.unwrap_or_else(|| "another path".to_owned())
    }

    fn is_page(&self) -> bool {
        let kind = self.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let first = self.body.iter().find(|byte| !byte.is_ascii_whitespace());
        kind.is_some_and(|kind| kind.starts_with("text/html")) || first == Some(&b'<')
    }

    /// The body, where it is JSON.
    pub(crate) fn json(&self) -> Value {
        super::json::read(&self.body).unwrap_or(Value::Null)
    }

    /// What `Retry-After` says in seconds.
    pub(crate) fn retry_after(&self) -> Option<Duration> {
        let seconds = self.headers.get("retry-after")?.to_str().ok()?.trim().parse().ok()?;
        Some(Duration::from_secs(seconds).min(RETRY_MAX))
    }
}

impl ApiClient {
    pub(crate) fn new() -> Self {
        Self::trusting(&[])
    }

    /// One that believes certificates of these authorities (DER), too.
    pub(crate) fn trusting(roots: &[Vec<u8>]) -> Self {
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

    /// Makes one call, and waits no longer than `patience` for the whole of its answer.
    pub(crate) async fn call(
        &self,
        method: Method,
        url: &str,
        headers: &[(&str, &str)],
        body: impl Into<Payload<'_>>,
        patience: Duration,
    ) -> Result<ApiResponse, OutwardError> {
        let mut request = with_headers(Request::builder().method(method).uri(url), headers);
        let bytes = match body.into() {
            Payload::Json(value) => {
                request = request.header(CONTENT_TYPE, "application/json");
                Bytes::from(value.to_string())
            }
            Payload::Form(form) => {
                let (kind, bytes) = form.finish();
                request = request.header(CONTENT_TYPE, kind);
                bytes
            }
            Payload::Made(bytes) => {
                request = request.header(CONTENT_TYPE, "application/json");
                Bytes::from(bytes)
            }
            Payload::Nothing => Bytes::new(),
        };
        let request = request
            .body(Full::new(bytes))
            .map_err(|_| OutwardError::NotSent("the address or token is malformed".to_owned()))?;
        match tokio::time::timeout(patience, self.exchange(request)).await {
            Ok(answer) => answer.map(|mut answer| {
                let credentials =
                    headers.iter().filter(|(name, _)| name.eq_ignore_ascii_case("authorization"));
                credentials
                    .filter_map(|(_, value)| value.split_once(' '))
                    .for_each(|(_, token)| answer.redact(token));
                answer
            }),
            Err(_elapsed) => Err(OutwardError::NoAnswer(format!("timed out after {patience:?}"))),
        }
    }

    /// Loads a file that has at most so many bytes.
    pub(crate) async fn load(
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

    async fn exchange(&self, request: Request<Full<Bytes>>) -> Result<ApiResponse, OutwardError> {
        let response = self.client.request(request).await.map_err(|error| {
            let why = reason(&error);
            match error.is_connect() {
                true => OutwardError::NotSent(why),
                false => OutwardError::NoAnswer(why),
            }
        })?;
        let (head, body) = response.into_parts();
        let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await;
        let body = body.map_err(|error| OutwardError::NoAnswer(error.to_string()))?.to_bytes();
        Ok(ApiResponse { status: head.status.as_u16(), headers: head.headers, body })
    }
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
            .foreign()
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
