//! A client of the chat page's event stream, for `bench stream`.

use std::time::Duration;

use serde::Deserialize;
use serde_json::json;

use super::bot::Origin;
use crate::cli::bench::embedded::Fault;
use crate::config::HostPort;
use crate::types::ProcessToken;

const PATIENCE: Duration = Duration::from_secs(60);

/// Posts a message to one of a node's public routes.
pub(super) async fn post(
    http: &reqwest::Client,
    (node, path): (&HostPort, &str),
    chat: &str,
    text: &str,
) -> Result<(), Fault> {
    let body = json!({ "id": ProcessToken::random().to_string(), "chat": chat, "text": text });
    let request = http.post(format!("http://{node}{path}")).json(&body).timeout(PATIENCE);
    request.send().await?.error_for_status()?;
    Ok(())
}

#[derive(Deserialize)]
struct Data {
    #[serde(default)]
    text: String,
    #[serde(default)]
    append: bool,
}

/// An open chat page.
pub(super) struct Page {
    pub(super) chat: String,
    /// The text of the latest preview or reply.
    pub(super) text: String,
    events: reqwest::Response,
    buffer: Vec<u8>,
}

impl Page {
    /// Opens the page, and waits until it can receive previews.
    pub(super) async fn open(
        http: &reqwest::Client,
        node: &HostPort,
        chat: String,
    ) -> Result<Self, Fault> {
        let request = http.get(format!("http://{node}/webchat/events?chat={chat}&live=1")).send();
        let events = tokio::time::timeout(PATIENCE, request).await??.error_for_status()?;
        let mut page = Self { chat, text: String::new(), events, buffer: Vec::new() };
        while page.event().await?.0 != "ready" {}
        Ok(page)
    }

    /// Returns the name and the data of the next event.
    async fn event(&mut self) -> Result<(String, String), Fault> {
        let mut searched = 0;
        loop {
            if let Some(end) = self.buffer[searched..].windows(2).position(|two| two == b"\n\n") {
                let event = String::from_utf8(self.buffer.drain(..searched + end + 2).collect())?;
                let field = |name| {
                    let value = event.lines().find_map(|line| line.strip_prefix(name));
                    value.unwrap_or_default().trim().to_owned()
                };
                return Ok((field("event:"), field("data:")));
            }
            searched = self.buffer.len().saturating_sub(1);
            let bytes = self.events.chunk().await?.ok_or("a node closed a chat page")?;
            self.buffer.extend_from_slice(&bytes);
        }
    }

    /// Waits for the next preview or reply, and returns `true` if it is a reply.
    pub(super) async fn update(&mut self) -> Result<bool, Fault> {
        let chat = self.chat.clone();
        let next = async {
            loop {
                let (name, data) = self.event().await?;
                if name == "preview" || name == "reply" {
                    let Data { text, append } = serde_json::from_str(&data)?;
                    if !append {
                        self.text.clear();
                    }
                    self.text += &text;
                    return Ok(name == "reply");
                }
            }
        };
        let updated = tokio::time::timeout(PATIENCE, next).await;
        updated.map_err(|_| format!("the answer in chat {chat} did not move for {PATIENCE:?}"))?
    }

    /// Waits for a preview from any process but `except`.
    pub(super) async fn preview(&mut self, except: Option<u32>) -> Result<Origin, Fault> {
        loop {
            if self.update().await? {
                return Err(format!("the answer in chat {} had no preview", self.chat).into());
            }
            if let Some(origin) = Origin::of(&self.text).filter(|it| Some(it.pid) != except) {
                return Ok(origin);
            }
        }
    }

    /// Waits for the final reply.
    pub(super) async fn reply(&mut self) -> Result<(), Fault> {
        while !self.update().await? {}
        Ok(())
    }
}
