//! A small client for the streaming chat completions API of OpenAI and of compatible servers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use botmesh::bot::{NoRetry, Result, RetryAfter};
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use reqwest::Response;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

const LINE_BYTES_MAX: usize = 1 << 20;
const CUT_OFF: &str = "\n\n*(This answer was cut off.)*";

/// Sends a request to the server. A test can replace the server with a function.
type Post = dyn Fn(Value) -> BoxFuture<'static, reqwest::Result<Response>> + Send + Sync;

/// A model on a server.
#[derive(Clone)]
pub(crate) struct Model(pub(crate) Arc<Post>);

/// Receives the tool call of a stream.
#[derive(Default)]
pub(crate) struct ToolSlot(Mutex<Option<ToolCall>>);

impl ToolSlot {
    pub(crate) fn take(&self) -> Option<ToolCall> {
        self.0.lock().ok()?.take()
    }
}

/// The model's request to call a tool.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct ToolCall {
    /// The id differs on every run of the model, so it is not an idempotency key.
    pub(crate) id: String,
    pub(crate) name: String,
    /// The arguments, as JSON.
    pub(crate) arguments: String,
}

impl ToolCall {
    /// Returns the two messages that describe this call and its result to the model.
    pub(crate) fn with_result(&self, result: &str) -> [Value; 2] {
        let function = json!({ "name": self.name, "arguments": self.arguments });
        let call = json!({ "id": self.id, "type": "function", "function": function });
        [
            json!({ "role": "assistant", "content": "", "tool_calls": [call] }),
            json!({ "role": "tool", "tool_call_id": self.id, "content": result }),
        ]
    }
}

impl Model {
    /// Creates a client for a base URL such as `http://127.0.0.1:8080/v1`.
    pub(crate) fn new(url: &str, name: String, key: String) -> Self {
        let url = format!("{}/chat/completions", url.trim_end_matches('/'));
        let http = reqwest::Client::new();
        Self(Arc::new(move |mut request| {
            (request["model"], request["stream"]) = (name.as_str().into(), true.into());
            Box::pin(http.post(&url).bearer_auth(&key).json(&request).send())
        }))
    }

    /// Reads `MODEL_URL`, `MODEL_NAME` and `MODEL_KEY`. The defaults suit a local llama.cpp server.
    pub(crate) fn from_env() -> Self {
        let var = |name, default: &str| std::env::var(name).unwrap_or_else(|_| default.to_owned());
        let url = var("MODEL_URL", "http://127.0.0.1:8080/v1");
        Self::new(&url, var("MODEL_NAME", "default"), var("MODEL_KEY", "none"))
    }

    /// Streams the text of a completion. If the stream ends without an error, `tool` receives its first tool call.
    pub(crate) async fn chat<'a>(
        &self,
        request: Value,
        tool: &'a ToolSlot,
    ) -> Result<BoxStream<'a, Result<String>>> {
        let response = self.0(request).await?;
        let status = response.status();
        if !status.is_success() {
            let delay = response.headers().get("retry-after").map(RetryAfter::from_header);
            let why = format!("the model responded with {status}: {:.300}", response.text().await?);
            return Err(match (status.as_u16(), delay) {
                (408 | 429 | 500.., Some(delay)) => delay.because(why).into(),
                (408 | 429 | 500.., None) => why.into(),
                _ => NoRetry::new(why).into(),
            });
        }
        let reader =
            Reader { response, buffer: Vec::new(), calls: BTreeMap::new(), has_text: false };
        Ok(Box::pin(stream::try_unfold(Some(reader), move |reader| async move {
            let Some(mut reader) = reader else { return Ok(None) };
            let (text, is_last) = reader.next().await?;
            reader.has_text |= !text.trim().is_empty();
            if is_last {
                *tool.0.lock().expect("no thread panics with the lock") = reader.finish()?;
            }
            Ok(Some((text, (!is_last).then_some(reader))))
        })))
    }
}

struct Reader {
    response: Response,
    has_text: bool,
    buffer: Vec<u8>,
    /// Tool calls arrive in pieces. Their indexes do not always start at 0.
    calls: BTreeMap<u64, ToolCall>,
}

impl Reader {
    /// Returns the next piece of text, and whether it is the last one. Reasoning and tool calls yield an empty
    /// piece, which counts as progress.
    async fn next(&mut self) -> Result<(String, bool)> {
        let chunk: Value = match self.data().await?.as_deref() {
            // Some servers send no finish reason after a tool call.
            Some("[DONE]") if !self.calls.is_empty() => return Ok((String::new(), true)),
            Some("[DONE]") | None => return Err("the model's answer ended unfinished".into()),
            Some(data) => serde_json::from_str(data)?,
        };
        if !chunk["error"].is_null() {
            return Err(format!("the model failed: {}", chunk["error"]).into());
        }
        let choice = &chunk["choices"][0];
        for piece in choice["delta"]["tool_calls"].as_array().into_iter().flatten() {
            let call = self.calls.entry(piece["index"].as_u64().unwrap_or(0)).or_default();
            // Some servers repeat the id and the name in every piece, and some send no id.
            if call.name.is_empty() {
                call.id = piece["id"].as_str().filter(|id| !id.is_empty()).unwrap_or("call").into();
                call.name = text(&piece["function"]["name"]).into();
            }
            call.arguments += text(&piece["function"]["arguments"]);
        }
        let content = text(&choice["delta"]["content"]).to_owned();
        Ok(match text(&choice["finish_reason"]) {
            "" => (content, false),
            // A retry would probably end in the same way, so mark the answer instead.
            "length" | "content_filter" => {
                self.calls.clear();
                (content + CUT_OFF, true)
            }
            "stop" | "eos" | "tool_calls" => (content, true),
            reason => return Err(format!("the model's answer ended with {reason:?}").into()),
        })
    }

    /// Returns the next `data` line of the event stream. A read can end anywhere, even inside a character.
    async fn data(&mut self) -> Result<Option<String>> {
        loop {
            while let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                let line = String::from_utf8(self.buffer.drain(..=end).collect())?;
                if let Some(data) = line.strip_prefix("data:") {
                    return Ok(Some(data.trim().to_owned()));
                }
            }
            if self.buffer.len() > LINE_BYTES_MAX {
                return Err("the model sent a line of more than 1 MiB".into());
            }
            let Some(bytes) = self.response.chunk().await? else { return Ok(None) };
            self.buffer.extend_from_slice(&bytes);
        }
    }

    /// Returns the first tool call. Some servers report a truncated call as complete, so its arguments must parse.
    fn finish(&mut self) -> Result<Option<ToolCall>> {
        let Some((_, call)) = self.calls.pop_first() else {
            return if self.has_text {
                Ok(None)
            } else {
                Err("the model's answer is empty".into())
            };
        };
        match serde_json::from_str::<Value>(&call.arguments) {
            Ok(_) => Ok(Some(call)),
            Err(error) => Err(format!("the model's tool call is incomplete: {error}").into()),
        }
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
