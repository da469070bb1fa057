//! Shared parts of the built-in providers' [`Provider::probe`](super::Provider::probe).

use std::time::Duration;

use reqwest::Url;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::SendError;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);
/// A TCP proxy without a backend accepts a connection, and closes it within this time.
const CLOSE_WAIT: Duration = Duration::from_millis(100);

/// Converts the result of a harmless request. A rate limit, or a rejection of only this request, shows that the
/// platform is reachable.
pub(crate) fn outcome<T>(result: Result<T, SendError>) -> Result<(), SendError> {
    match result {
        Ok(_) | Err(SendError::RateLimited { .. } | SendError::Refused { .. }) => Ok(()),
        Err(SendError::OutcomeUnknown { why }) => Err(SendError::Transport { why }),
        Err(error) => Err(error),
    }
}

/// Connects to a reply URL. Sends nothing, because a receiver may treat any request as a reply.
pub(crate) async fn connect(url: &Url) -> Result<(), SendError> {
    let (host, port) = (url.host_str().unwrap_or_default(), url.port_or_known_default());
    let address = format!("{host}:{}", port.unwrap_or_default());
    let why = match timeout(TIMEOUT, TcpStream::connect(&address)).await {
        Ok(Ok(stream)) => match timeout(CLOSE_WAIT, stream.peek(&mut [0])).await {
            Ok(Ok(0) | Err(_)) => "the connection was closed immediately".to_owned(),
            Ok(Ok(_)) | Err(_) => return Ok(()),
        },
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("timed out after {TIMEOUT:?}"),
    };
    Err(SendError::Transport { why: format!("cannot connect to {address}: {why}") })
}
