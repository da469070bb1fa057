//! The HTTP client with which the exporter's thread reaches the collector (feature `otlp`).

use std::time::Duration;

use async_trait::async_trait;
use opentelemetry_http::{Bytes, HttpClient, HttpError, Request, Response};
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tokio::runtime::Runtime;

use super::exporter_variable;
use crate::provider::api_client::{ApiClient, Method, Payload};

/// The default of `OTEL_EXPORTER_OTLP_TIMEOUT`.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Client {
    http: ApiClient,
    /// The node's runtime stops before the last export. This one is never dropped, which would wait for a DNS lookup.
    runtime: &'static Runtime,
    timeout: Duration,
    /// Why the last request failed. The exporter omits this from its errors.
    error: Mutex<Option<String>>,
}

impl Client {
    pub(super) fn new() -> Result<Self, String> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime =
            runtime.map_err(|error| format!("cannot start the async runtime: {error}"))?;
        let millis = exporter_variable("TIMEOUT").and_then(|(_, text)| text.parse::<u32>().ok());
        let millis = millis.filter(|millis| *millis > 0);
        Ok(Self {
            http: ApiClient::trusting(&certificates()?),
            runtime: Box::leak(Box::new(runtime)),
            timeout: millis.map_or(TIMEOUT_DEFAULT, |millis| Duration::from_millis(millis.into())),
            error: Mutex::default(),
        })
    }

    pub(super) fn take_error(&self) -> Option<String> {
        self.error.lock().take()
    }
}

fn certificates() -> Result<Vec<Vec<u8>>, String> {
    let Some((name, path)) = exporter_variable("CERTIFICATE") else { return Ok(Vec::new()) };
    let invalid =
        |why: String| format!("{name} is {path:?}: {why}; use a PEM file of CA certificates");
    let found =
        CertificateDer::pem_file_iter(&path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let found = found.map_err(|error| invalid(error.to_string()))?;
    if found.is_empty() {
        return Err(invalid("the file contains no certificate".to_owned()));
    }
    Ok(found.iter().map(|certificate| certificate.to_vec()).collect())
}

#[async_trait]
impl HttpClient for Client {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let (head, bytes) = request.into_parts();
        let headers = head.headers.iter().filter(|(name, _)| *name != "content-type");
        let mut headers: Vec<(&str, &str)> = headers
            .filter_map(|(name, value)| Some((name.as_str(), value.to_str().ok()?)))
            .collect();
        // The runtime runs only during a request, so it would not notice that an idle connection was closed.
        headers.push(("connection", "close"));
        let body = Payload::Raw { content_type: "application/x-protobuf", bytes };
        let url = head.uri.to_string();
        let call = self.http.call(Method::POST, &url, &headers, body, self.timeout);
        let result = self.runtime.block_on(call);
        *self.error.lock() = Some(match &result {
            Ok(answer) => format!("the collector responded with status {}", answer.status),
            Err(error) => format!("the request to the collector failed: {error}"),
        });
        let answer = result?;
        let mut response = Response::builder().status(answer.status).body(answer.body)?;
        *response.headers_mut() = answer.headers;
        Ok(response)
    }
}
