//! The connection to WhatsApp: a WebSocket of bytes. What is in it is encrypted once more, by the
//! client's own handshake.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt, StreamExt};
use hyper::header::{HeaderValue, ORIGIN};
use hyper::{Method, Uri};
use tokio::net::TcpStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use whatsapp_rust::http::{HttpClient, HttpRequest, HttpResponse};
use whatsapp_rust::transport::{DisconnectReason, Transport, TransportEvent, TransportFactory};
use whatsapp_rust::wacore::net::WHATSAPP_WEB_ORIGIN;
use whatsapp_rust::{anyhow, async_channel, async_trait};

use crate::provider::api_client::{ApiClient, ApiResponse, Payload};
use crate::provider::encrypted;
use crate::provider::encrypted::Io;

/// The longest that connecting may take, and that the other side may take to read what is sent.
const PATIENCE: Duration = Duration::from_secs(10);
/// The largest frame: what the protocol's three bytes of length can say.
const FRAME_BYTES_MAX: usize = 1 << 24;
/// An upload has this much time, plus the time that its file takes at the slowest supported speed.
const UPLOAD_BASE: Duration = Duration::from_secs(30);
const UPLOAD_BYTES_PER_SECOND: u64 = 128 << 10;
/// Events that may wait for the client to read them.
const EVENTS_MAX: usize = 1024;

type Stream = WebSocketStream<Box<dyn Io>>;

/// Makes connections to one address.
pub(crate) struct Sockets {
    pub(crate) url: String,
}

struct Socket {
    sink: tokio::sync::Mutex<SplitSink<Stream, Message>>,
    reading: tokio::task::AbortHandle,
}

async fn in_time<T>(doing: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    match tokio::time::timeout(PATIENCE, doing).await {
        Ok(done) => done,
        Err(_elapsed) => Err(anyhow::anyhow!("WhatsApp did not respond within {PATIENCE:?}")),
    }
}

async fn open(url: &str) -> anyhow::Result<Stream> {
    let uri: Uri = url.parse()?;
    let encrypted = match uri.scheme_str() {
        Some("wss") => true,
        Some("ws") => false,
        _ => anyhow::bail!("invalid WebSocket URL {url:?}: use wss:// or ws://"),
    };
    let host = uri.host().unwrap_or_default().trim_start_matches('[').trim_end_matches(']');
    let port = uri.port_u16().unwrap_or(if encrypted { 443 } else { 80 });
    let stream = TcpStream::connect((host, port)).await?;
    stream.set_nodelay(true)?;
    let stream: Box<dyn Io> = Box::new(stream);
    let stream = if encrypted { encrypted::over(stream, host, &[]).await? } else { stream };
    let mut request = url.into_client_request()?;
    request.headers_mut().insert(ORIGIN, HeaderValue::from_static(WHATSAPP_WEB_ORIGIN));
    let config = WebSocketConfig::default()
        .max_message_size(Some(FRAME_BYTES_MAX))
        .max_frame_size(Some(FRAME_BYTES_MAX));
    let upgraded = tokio_tungstenite::client_async_with_config(request, stream, Some(config));
    Ok(upgraded.await?.0)
}

#[async_trait]
impl TransportFactory for Sockets {
    async fn create_transport(
        &self,
    ) -> anyhow::Result<(Arc<dyn Transport>, async_channel::Receiver<TransportEvent>)> {
        let (sink, stream) = in_time(open(&self.url)).await?.split();
        let (events, heard) = async_channel::bounded(EVENTS_MAX);
        let reading = tokio::spawn(reading(stream, events)).abort_handle();
        Ok((Arc::new(Socket { sink: sink.into(), reading }), heard))
    }
}

/// Passes on what comes, until it ends or nobody listens.
async fn reading(mut stream: SplitStream<Stream>, events: async_channel::Sender<TransportEvent>) {
    if events.send(TransportEvent::Connected).await.is_err() {
        return;
    }
    let reason = loop {
        match stream.next().await {
            Some(Ok(Message::Binary(bytes))) => {
                if events.send(TransportEvent::DataReceived(bytes)).await.is_err() {
                    return;
                }
            }
            Some(Ok(Message::Close(frame))) => {
                let code = frame.as_ref().map(|frame| frame.code.into());
                let reason = frame.map(|frame| frame.reason.to_string()).unwrap_or_default();
                break DisconnectReason::ServerClose { code, reason };
            }
            // Pings are answered by the library; WhatsApp sends no text.
            Some(Ok(_)) => {}
            Some(Err(error)) => break DisconnectReason::ReadError(error.to_string()),
            None => break DisconnectReason::StreamEnded,
        }
    };
    // Nobody may listen any more.
    let _ = events.send(TransportEvent::Disconnected(reason)).await;
}

#[async_trait]
impl Transport for Socket {
    async fn send(&self, data: Bytes) -> anyhow::Result<()> {
        in_time(async { Ok(self.sink.lock().await.send(Message::Binary(data)).await?) }).await
    }

    async fn disconnect(&self) {
        // It may be dead already, and is dropped whatever becomes of this.
        let _ = in_time(async { Ok(self.sink.lock().await.close().await?) }).await;
        self.reading.abort();
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.reading.abort();
    }
}

/// The client's HTTP requests: the check for its current version, and uploads.
pub(crate) struct Http {
    pub(crate) client: ApiClient,
    /// Replaces the media hosts that WhatsApp names.
    pub(crate) media_url: Option<String>,
}

#[async_trait]
impl HttpClient for Http {
    async fn execute(&self, request: HttpRequest) -> anyhow::Result<HttpResponse> {
        let headers = request.headers.iter().map(|(name, value)| (&**name, &**value));
        // The payload sets the content type.
        let headers: Vec<(&str, &str)> =
            headers.filter(|(name, _)| !name.eq_ignore_ascii_case("content-type")).collect();
        let response = if request.method == Method::GET.as_str() {
            self.client.call(Method::GET, &request.url, &headers, None, PATIENCE).await?
        } else {
            self.upload(&request.url, &headers, request.body.unwrap_or_default()).await?
        };
        Ok(HttpResponse { status_code: response.status, body: response.body.to_vec() })
    }
}

impl Http {
    /// Posts to one media host. After an error, the client tries the next host.
    async fn upload(
        &self,
        url: &str,
        headers: &[(&str, &str)],
        bytes: Bytes,
    ) -> anyhow::Result<ApiResponse> {
        let url = match (&self.media_url, url.parse::<Uri>()?.path_and_query()) {
            (Some(base), Some(path)) => format!("{base}{path}"),
            _ => url.to_owned(),
        };
        let timeout =
            UPLOAD_BASE + Duration::from_secs(bytes.len() as u64 / UPLOAD_BYTES_PER_SECOND);
        let body = Payload::Raw { content_type: "application/octet-stream", bytes };
        let response = self.client.call(Method::POST, &url, headers, body, timeout).await?;
        let status = response.status;
        // The client would treat a redirect or a proxy's login page as a success.
        let is_valid = status >= 400 || (status < 300 && response.json().is_object());
        anyhow::ensure!(is_valid, "status {status} without a valid response from the media host");
        Ok(response)
    }
}
