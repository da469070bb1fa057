//! The HTTP client for the handler: signs requests and keeps connections alive.
//!
//! It uses no proxy and follows no redirect, because a request contains a user's message and a turn token.

use std::error::Error;
use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{ACCEPT_ENCODING, CONTENT_TYPE, USER_AGENT};
use hyper::{Method, Request, Uri};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::{Client, ResponseFuture};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use parking_lot::RwLock;
use reqwest::Url;

use super::error::HandlerSetupError;
use crate::provider::Secret;
use crate::provider::webhook::signing;
use crate::redact::redact;

const KEY_BYTES_MIN: usize = 16;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Shorter than the keep-alive timeout of common servers. If a server closes an idle connection just as a request
/// leaves, the client cannot distinguish that from a crash.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

#[cfg(feature = "tls")]
type Connector = hyper_rustls::HttpsConnector<HttpConnector>;
#[cfg(not(feature = "tls"))]
type Connector = HttpConnector;

pub(super) struct Endpoint {
    uri: Uri,
    /// The URL without its query, for errors.
    pub(super) shown: String,
    /// Each request is signed with all of these.
    keys: RwLock<Vec<Secret>>,
    client: Client<Connector, Full<Bytes>>,
}

impl Endpoint {
    pub(super) fn new(url: &str, secret: Option<&str>) -> Result<Self, HandlerSetupError> {
        let shown = redact(url);
        let invalid = |why: String| HandlerSetupError::Url { url: shown.clone(), why };
        let url = parse_url(url).map_err(invalid)?;
        if url.scheme() == "https" && !cfg!(feature = "tls") {
            return Err(invalid("https requires the `tls` feature; enable it, or use http".into()));
        }
        let uri = url.as_str().parse::<Uri>().map_err(|error| invalid(error.to_string()))?;
        // Earlier releases accept any number of lines as one secret.
        let read = |text| keys(text).or_else(|error| key(text).map(|key| vec![key]).or(Err(error)));
        let keys = RwLock::new(secret.map(read).transpose()?.unwrap_or_default());
        if secret.is_none() && !is_loopback(&url) {
            return Err(HandlerSetupError::SecretRequired { url: shown });
        }
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .build(connector());
        Ok(Self { uri, shown, keys, client })
    }

    pub(super) fn set_secret(&self, secret: &str) -> Result<(), HandlerSetupError> {
        *self.keys.write() = keys(secret)?;
        Ok(())
    }

    /// Sends a request. Dropping the future or the response's body closes the connection.
    pub(super) fn send(&self, method: Method, body: Vec<u8>) -> ResponseFuture {
        let mut request = Request::builder()
            .uri(self.uri.clone())
            .header(USER_AGENT, concat!("botmesh/", env!("CARGO_PKG_VERSION")))
            .header(ACCEPT_ENCODING, "identity");
        if method == Method::POST {
            request = request.header(CONTENT_TYPE, "application/json");
        }
        if let Some(context) = crate::trace::current() {
            request = request.header("traceparent", context.to_string());
        }
        if let Some((first, others)) = self.keys.read().split_first() {
            let id = format!("msg_{}", crate::env::uuid().simple());
            let now = SystemTime::now();
            let mut headers = signing::headers(first, &id, &body, now);
            let [.., (_, signatures)] = &mut headers;
            for key in others {
                let [.., (_, signature)] = signing::headers(key, &id, &body, now);
                signatures.extend([" ", &signature]);
            }
            for (name, value) in headers {
                request = request.header(name, value);
            }
        }
        let request = request.method(method).body(Full::new(body.into()));
        self.client.request(request.expect("the URI was parsed, and all headers are ASCII"))
    }

    /// Describes a failed connection attempt.
    pub(super) fn unreachable(&self, error: &dyn Error) -> String {
        format!(
            "cannot connect to {}: {}; start the handler, or correct its URL",
            self.shown,
            root_cause(error)
        )
    }
}

/// Parses an HTTP URL without credentials.
pub(super) fn parse_url(text: &str) -> Result<Url, String> {
    let example = "use a URL such as http://127.0.0.1:3000/";
    let url = Url::parse(text).map_err(|error| format!("{error}; {example}"))?;
    if !matches!(url.scheme(), "http" | "https") {
        return Err(format!("it does not start with http:// or https://; {example}"));
    }
    if !url.username().is_empty() || url.password().is_some() {
        return Err("a user name or password is not supported; remove it".to_owned());
    }
    Ok(url)
}

/// Returns the innermost cause, because the outer errors only report that there is one.
pub(super) fn root_cause(mut error: &dyn Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.to_canonical().is_loopback())
}

/// Returns the keys of one secret, or of two on separate lines.
fn keys(text: &str) -> Result<Vec<Secret>, HandlerSetupError> {
    match text.lines().map(str::trim).filter(|line| !line.is_empty()).collect::<Vec<_>>()[..] {
        [] | [_] => Ok(vec![key(text)?]),
        // An older SDK reads both lines as one secret.
        [one, other] => Ok([key(one)?, key(other)?].into_iter().chain(key(text).ok()).collect()),
        _ => Err(HandlerSetupError::Secret {
            why: "it has more than two lines; remove the oldest secret",
        }),
    }
}

fn key(secret: &str) -> Result<Secret, HandlerSetupError> {
    let invalid = |why| HandlerSetupError::Secret { why };
    let key = match secret.strip_prefix("whsec_") {
        Some(encoded) => BASE64.decode(encoded).map_err(|_| {
            invalid("the text after `whsec_` is not base64; use standard base64 with padding")
        })?,
        None => secret.as_bytes().to_vec(),
    };
    if key.is_empty() || secret.trim().is_empty() {
        return Err(invalid("it is empty; check the variable or file that it comes from"));
    }
    if key.len() < KEY_BYTES_MIN {
        return Err(invalid(
            "it is shorter than 16 bytes; use `openssl rand -hex 32` to create one",
        ));
    }
    Ok(Secret::new(key))
}

fn plain_connector() -> HttpConnector {
    let mut connector = HttpConnector::new();
    connector.set_connect_timeout(Some(CONNECT_TIMEOUT));
    connector.set_nodelay(true);
    connector.enforce_http(false);
    connector
}

#[cfg(not(feature = "tls"))]
fn connector() -> Connector {
    plain_connector()
}

#[cfg(feature = "tls")]
fn connector() -> Connector {
    let roots = rustls::RootCertStore { roots: webpki_roots::TLS_SERVER_ROOTS.to_vec() };
    let ring = std::sync::Arc::new(rustls::crypto::ring::default_provider());
    let tls = rustls::ClientConfig::builder_with_provider(ring)
        .with_safe_default_protocol_versions()
        .expect("ring has the cipher suites of TLS 1.2 and 1.3")
        .with_root_certificates(roots)
        .with_no_client_auth();
    hyper_rustls::HttpsConnectorBuilder::new()
        .with_tls_config(tls)
        .https_or_http()
        .enable_http1()
        .wrap_connector(plain_connector())
}
