//! An OpenAI-compatible server whose responses the test writes, piece by piece.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

pub(crate) const PATIENCE: Duration = Duration::from_secs(90);

pub(crate) struct ModelServer {
    pub(crate) url: String,
    requests: mpsc::UnboundedReceiver<Request>,
    count: Arc<AtomicUsize>,
    accepting: JoinHandle<()>,
}

impl ModelServer {
    pub(crate) async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/v1", listener.local_addr().unwrap());
        let (sender, requests) = mpsc::unbounded_channel();
        let count = Arc::new(AtomicUsize::new(0));
        let counter = count.clone();
        let accepting = tokio::spawn(async move {
            loop {
                let socket = listener.accept().await.unwrap().0;
                socket.set_nodelay(true).unwrap();
                if let Some(request) = Request::read(socket).await {
                    counter.fetch_add(1, Ordering::SeqCst);
                    let _ = sender.send(request);
                }
            }
        });
        Self { url, requests, count, accepting }
    }

    /// Returns the number of requests so far.
    pub(crate) fn calls(&self) -> usize {
        self.count.load(Ordering::SeqCst)
    }

    /// Waits for the next request, and checks it as OpenAI does.
    pub(crate) async fn request(&mut self) -> Request {
        let request = tokio::time::timeout(PATIENCE, self.requests.recv()).await;
        let request = request.expect("the model is called").unwrap();
        assert_eq!(request.body["stream"], true);
        let messages = request.body["messages"].as_array().unwrap();
        for pair in messages.windows(2) {
            assert_eq!(pair[0]["tool_calls"][0]["id"], pair[1]["tool_call_id"], "{messages:#?}");
        }
        assert!(messages.last().unwrap()["tool_calls"].is_null(), "a tool call has no result");
        request
    }

    /// Waits for the next request, and starts its event stream as llama.cpp does.
    pub(crate) async fn stream(&mut self) -> Request {
        let mut request = self.request().await;
        let head = "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\nconnection: close\r\n\
                    transfer-encoding: chunked\r\n\r\n";
        request.write(head.as_bytes()).await;
        request.delta(json!({ "role": "assistant", "content": null })).await;
        request
    }

    /// Responds to the next request with this text, and returns the request's prompt.
    pub(crate) async fn answer(&mut self, text: &str) -> Vec<String> {
        let mut request = self.stream().await;
        let prompt = request.prompt();
        request.text(text).await;
        request.finish("stop").await;
        prompt
    }

    /// Responds to the next request with a call of the refund tool, and no text.
    pub(crate) async fn refund(&mut self, order: &str) {
        let mut request = self.stream().await;
        request.tool_call(0, "refund", &json!({ "order": order }).to_string()).await;
        request.finish("tool_calls").await;
    }
}

impl Drop for ModelServer {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

/// One request. Dropping it closes the connection, like a server that is killed.
pub(crate) struct Request {
    body: Value,
    /// The client's API key.
    pub(crate) key: String,
    socket: BufReader<TcpStream>,
}

impl Request {
    async fn read(socket: TcpStream) -> Option<Self> {
        let (mut socket, mut head) = (BufReader::new(socket), String::new());
        while !head.ends_with("\r\n\r\n") {
            socket.read_line(&mut head).await.ok().filter(|bytes| *bytes > 0)?;
        }
        assert!(head.starts_with("POST /v1/chat/completions "), "{head}");
        let header = |name| head.lines().find_map(|line| line.strip_prefix(name)).unwrap();
        let key = header("authorization: Bearer ").to_owned();
        let mut body = vec![0; header("content-length: ").parse().unwrap()];
        socket.read_exact(&mut body).await.ok()?;
        Some(Self { body: serde_json::from_slice(&body).unwrap(), key, socket })
    }

    /// Returns the messages after the system prompt, each as `role: content`.
    pub(crate) fn prompt(&self) -> Vec<String> {
        let line = |message: &Value| {
            let arguments = message["tool_calls"][0]["function"]["arguments"].as_str();
            let content = arguments.or(message["content"].as_str()).unwrap();
            format!("{}: {content}", message["role"].as_str().unwrap())
        };
        self.body["messages"].as_array().unwrap()[1..].iter().map(line).collect()
    }

    /// Returns `false` if the client has closed the connection.
    async fn write(&mut self, bytes: &[u8]) -> bool {
        self.socket.write_all(bytes).await.is_ok()
    }

    /// Responds with a JSON error. Each line of `headers` must end with CRLF.
    pub(crate) async fn reject(mut self, status: u16, headers: &str, message: &str) {
        let body = json!({ "error": { "code": status, "message": message } }).to_string();
        let head = format!("HTTP/1.1 {status} Error\r\nconnection: close\r\n{headers}");
        self.write(format!("{head}content-length: {}\r\n\r\n{body}", body.len()).as_bytes()).await;
    }

    /// Sends bytes as one HTTP chunk, which the client receives in a separate read.
    pub(crate) async fn raw(&mut self, bytes: &[u8]) -> bool {
        self.write(&[format!("{:x}\r\n", bytes.len()).as_bytes(), bytes, b"\r\n"].concat()).await
    }

    pub(crate) async fn event(&mut self, data: Value) -> bool {
        self.raw(format!("data: {data}\n\n").as_bytes()).await
    }

    pub(crate) async fn delta(&mut self, delta: Value) -> bool {
        let choice = json!({ "index": 0, "finish_reason": null, "delta": delta });
        self.event(json!({ "choices": [choice], "system_fingerprint": "b9222" })).await
    }

    pub(crate) async fn text(&mut self, text: &str) -> bool {
        self.delta(json!({ "content": text })).await
    }

    /// Sends a tool call with a new id. Its arguments arrive one character at a time.
    pub(crate) async fn tool_call(&mut self, index: u32, name: &str, arguments: &str) {
        let (id, function) = (uuid::Uuid::new_v4(), json!({ "name": name, "arguments": "" }));
        let first = json!({ "index": index, "id": id, "type": "function", "function": function });
        self.delta(json!({ "tool_calls": [first] })).await;
        for piece in arguments.chars() {
            let piece = json!({ "index": index, "function": { "arguments": piece } });
            self.delta(json!({ "tool_calls": [piece] })).await;
        }
    }

    /// Sends the finish reason in an empty delta, and then everything that [`done`](Self::done) sends.
    pub(crate) async fn finish(mut self, reason: &str) {
        let choice = json!({ "index": 0, "finish_reason": reason, "delta": {} });
        self.event(json!({ "choices": [choice] })).await;
        self.done().await;
    }

    /// Sends the usage, `[DONE]` and the end of the body.
    pub(crate) async fn done(mut self) {
        self.event(json!({ "choices": [], "usage": { "total_tokens": 9 } })).await;
        self.raw(b"data: [DONE]\n\n").await;
        self.end_body().await;
    }

    pub(crate) async fn end_body(mut self) {
        self.raw(b"").await;
    }

    /// Waits until the client closes the connection, which is how a server learns to stop generating.
    pub(crate) async fn closed(mut self) {
        let read = tokio::time::timeout(PATIENCE, self.socket.read_u8()).await;
        assert!(read.expect("the client closes the connection").is_err());
    }
}
