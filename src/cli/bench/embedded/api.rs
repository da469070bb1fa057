//! A caller of the coordination API, on one kept connection.
//!
//! It shares the cores with the nodes, and a general HTTP client takes more of them than the node that answers it.

use std::io::Write as _;
use std::time::Duration;

use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::Fault;

/// How long an answer may take.
const PATIENCE: Duration = Duration::from_secs(20);

pub(crate) struct Api {
    stream: TcpStream,
    /// What every request has.
    headers: String,
    buffer: Vec<u8>,
}

impl Api {
    pub(crate) async fn connect(address: &str, bearer: &str) -> Result<Self, Fault> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let headers =
            format!("host: {address}\r\nauthorization: {bearer}\r\ncontent-type: application/json");
        Ok(Self { stream, headers, buffer: Vec::with_capacity(1 << 10) })
    }

    /// The answer's JSON, or null if it has none.
    pub(crate) async fn call(
        &mut self,
        method: &str,
        path: &str,
        body: &str,
    ) -> Result<Value, Fault> {
        self.buffer.clear();
        let (headers, len) = (&self.headers, body.len());
        write!(self.buffer, "{method} /v1/bench/{path} HTTP/1.1\r\n{headers}\r\n")?;
        write!(self.buffer, "content-length: {len}\r\n\r\n{body}")?;
        self.stream.write_all(&self.buffer).await?;
        self.buffer.clear();
        while tokio::time::timeout(PATIENCE, self.stream.read_buf(&mut self.buffer)).await?? > 0 {
            match answer(&self.buffer)? {
                None => {}
                Some((200..300, [])) => return Ok(Value::Null),
                Some((200..300, body)) => return Ok(serde_json::from_slice(body)?),
                Some((status, body)) => {
                    return Err(format!(
                        "{method} {path}: {status} {}",
                        String::from_utf8_lossy(body)
                    )
                    .into());
                }
            }
        }
        Err(format!("{method} {path}: the node has closed the connection").into())
    }
}

/// Status and body, once all of it is there.
fn answer(received: &[u8]) -> Result<Option<(u16, &[u8])>, Fault> {
    let mut headers = [httparse::EMPTY_HEADER; 16];
    let mut head = httparse::Response::new(&mut headers);
    let httparse::Status::Complete(body) = head.parse(received)? else { return Ok(None) };
    let len = head.headers.iter().find(|header| header.name.eq_ignore_ascii_case("content-length"));
    let len: usize = len.map_or(Ok(0), |len| String::from_utf8_lossy(len.value).parse())?;
    Ok(head.code.zip(received[body..].get(..len)))
}
