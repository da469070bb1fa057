//! A WebSocket client that sends and receives JSON.

use std::io;
use std::time::Duration;

use futures_util::{SinkExt, StreamExt};
use hyper::Uri;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, WebSocketConfig};
use tokio_tungstenite::tungstenite::{self, Message};

use crate::provider::encrypted::{self, Io};
use crate::provider::json;

/// The longest that connecting may take, and that the other side may take to read what is sent.
const PATIENCE: Duration = Duration::from_secs(10);
/// The largest event read: a guild with all that it holds has megabytes.
const EVENT_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Why a connection failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SocketError {
    #[error("invalid WebSocket URL {0:?}")]
    Address(String),
    #[error("the WebSocket server is unreachable: {0}")]
    Io(#[from] io::Error),
    #[error("the connection to the WebSocket server failed: {0}")]
    Socket(#[from] Box<tungstenite::Error>),
    #[error("the WebSocket server did not respond within {PATIENCE:?}")]
    Silent,
}

/// What comes from the WebSocket server.
#[derive(Debug)]
pub(crate) enum Received {
    /// A payload.
    Payload(Value),
    /// A frame that is not JSON text.
    Invalid,
    /// It ends the connection, with this code.
    Closed(Option<u16>),
}

pub(crate) struct Socket {
    stream: WebSocketStream<Box<dyn Io>>,
    unanswered_pings: u32,
}

async fn in_time<T, E: Into<SocketError>>(
    doing: impl Future<Output = Result<T, E>>,
) -> Result<T, SocketError> {
    match tokio::time::timeout(PATIENCE, doing).await {
        Ok(done) => done.map_err(Into::into),
        Err(_elapsed) => Err(SocketError::Silent),
    }
}

impl Socket {
    /// Connects; in plain text only where that is allowed.
    pub(crate) async fn open(url: &str, plain: bool) -> Result<Self, SocketError> {
        let uri = url.parse::<Uri>().ok();
        let parts = uri.as_ref().and_then(|uri| {
            let encrypted = match uri.scheme_str()? {
                "wss" => true,
                "ws" if plain => false,
                _ => return None,
            };
            let host = uri.host()?.trim_start_matches('[').trim_end_matches(']');
            let port = uri.port_u16().unwrap_or(if encrypted { 443 } else { 80 });
            Some((encrypted, host, port))
        });
        let Some((encrypted, host, port)) = parts else {
            // The query can contain a ticket.
            return Err(SocketError::Address(url.split('?').next().unwrap_or_default().to_owned()));
        };
        let stream = in_time(async {
            let stream = TcpStream::connect((host, port)).await?;
            stream.set_nodelay(true)?;
            let stream: Box<dyn Io> = Box::new(stream);
            if encrypted { encrypted::over(stream, host, &[]).await } else { Ok(stream) }
        });
        let stream = stream.await?;
        let config = WebSocketConfig::default()
            .max_message_size(Some(EVENT_BYTES_MAX))
            .max_frame_size(Some(EVENT_BYTES_MAX));
        let upgraded = tokio_tungstenite::client_async_with_config(url, stream, Some(config));
        let (stream, _) = in_time(async { upgraded.await.map_err(Box::new) }).await?;
        Ok(Self { stream, unanswered_pings: 0 })
    }

    /// What comes next. Nothing is lost where the caller does not wait for it to the end.
    pub(crate) async fn next(&mut self) -> Result<Received, SocketError> {
        loop {
            let frame = self.stream.next().await;
            self.unanswered_pings = 0;
            return match frame {
                Some(Ok(Message::Text(text))) => Ok(match json::read(text.as_bytes()) {
                    Ok(payload) => Received::Payload(payload),
                    Err(_) => Received::Invalid,
                }),
                Some(Ok(Message::Close(frame))) => {
                    Ok(Received::Closed(frame.map(|frame| frame.code.into())))
                }
                None => Ok(Received::Closed(None)),
                Some(Ok(Message::Binary(_))) => Ok(Received::Invalid),
                // Answered by the library.
                Some(Ok(Message::Ping(_) | Message::Pong(_) | Message::Frame(_))) => continue,
                Some(Err(error)) => Err(Box::new(error).into()),
            };
        }
    }

    /// What comes first, which does not take long.
    pub(crate) async fn first(&mut self) -> Result<Received, SocketError> {
        in_time(self.next()).await
    }

    pub(crate) async fn send(&mut self, payload: &Value) -> Result<(), SocketError> {
        let message = Message::text(payload.to_string());
        in_time(async { self.stream.send(message).await.map_err(Box::new) }).await
    }

    pub(crate) async fn ping(&mut self) -> Result<(), SocketError> {
        self.unanswered_pings += 1;
        let ping = Message::Ping(bytes::Bytes::new());
        in_time(async { self.stream.send(ping).await.map_err(Box::new) }).await
    }

    /// Returns the number of pings that were sent since [`Socket::next`] last received a frame.
    pub(crate) fn unanswered_pings(&self) -> u32 {
        self.unanswered_pings
    }

    /// Closes the connection with a WebSocket close code.
    pub(crate) async fn close(mut self, code: u16) {
        let frame = CloseFrame { code: CloseCode::from(code), reason: "".into() };
        // It may be dead already, and is dropped whatever becomes of this.
        let _ = in_time(async { self.stream.close(Some(frame)).await.map_err(Box::new) }).await;
    }
}
