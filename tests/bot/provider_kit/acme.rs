//! A provider for Acme, a fictional chat platform with an HTTP API.

use std::time::Duration;

use botmesh::content::{Bound, Choice, Content, Kind, Platform, Received, Unit};
use botmesh::provider::api_client::{ApiClient, Method, Payload, encode};
use botmesh::provider::{
    BadItem, Batch, Capabilities, Closed, Delivery, Link, Provider, ProviderError, SendError,
    SendLease, SentId, format,
};
use botmesh::types::{ChatKey, Message};
use serde_json::{Value, json};

/// The provider. It does not derive `Debug`, because it holds a token.
pub(crate) struct Acme {
    client: ApiClient,
    base_url: String,
    authorization: String,
}

impl Acme {
    pub(crate) fn new(base_url: &str, token: &str) -> Self {
        let authorization = format!("Bearer {token}");
        Self { client: ApiClient::new(), base_url: base_url.to_owned(), authorization }
    }

    /// Calls the API once. Returns `None` if the chat or message does not exist.
    async fn call(
        &self,
        method: Method,
        path: &str,
        body: impl Into<Payload<'_>>,
    ) -> Result<Option<Value>, SendError> {
        let url = format!("{}{path}", self.base_url);
        let headers = [("authorization", self.authorization.as_str())];
        let timeout = Duration::from_secs(60);
        let response = self.client.call(method, &url, &headers, body, timeout).await?;
        let json = response.json();
        match (response.status, json["error"].as_str()) {
            (200, None) if json.is_object() => Ok(Some(json)),
            (404, Some(_)) => Ok(None),
            (400, Some(why)) => Err(SendError::Refused { why: why.to_owned() }),
            (401, Some(_)) => Err(SendError::Misconfigured {
                why: "Acme rejected the token; create a new one".to_owned(),
            }),
            (429, _) => Err(SendError::RateLimited {
                retry_after: response.retry_after().unwrap_or(Duration::from_secs(1)),
            }),
            _ => Err(response.unexpected().into()),
        }
    }

    /// Converts content to an Acme message, and uploads its file.
    async fn message(&self, content: &Content) -> Result<Value, SendError> {
        let mut message = json!({
            "text": content.text,
            "html": format::for_html(content),
            "buttons": content.choices(),
        });
        if let Some(media) = &content.media
            && let Some(bytes) = media.bytes()
        {
            let file = Payload::Raw { content_type: media.mime(), bytes: bytes.clone() };
            let uploaded = self.call(Method::POST, "/files", file).await.and_then(id_of);
            // An upload shows nothing in the chat, so a retry is always safe.
            let uploaded = uploaded.map_err(|error| match error {
                SendError::OutcomeUnknown { why } => SendError::Transport { why },
                error => error,
            })?;
            message["file"] = json!({ "id": uploaded.0, "name": media.file_name() });
        }
        Ok(message)
    }

    async fn post(&self, delivery: &Delivery, content: &Content) -> Result<SentId, SendError> {
        // Acme deduplicates messages by the last segment of the path.
        let path = format!("/chats/{}/{}", encode(&delivery.chat.chat), encode(&delivery.id));
        id_of(self.call(Method::PUT, &path, &self.message(content).await?).await?)
    }

    /// Waits for the updates after `cursor`, and returns them with the next cursor.
    async fn poll(&self, cursor: &str) -> Result<(Batch, String), SendError> {
        let path = format!("/updates?after={}", encode(cursor));
        let page = self.call(Method::GET, &path, Payload::Nothing).await?.unwrap_or_default();
        let (Some(updates), Some(next)) = (page["updates"].as_array(), page["next"].as_str())
        else {
            return Err(SendError::Transport { why: "Acme returned no updates".to_owned() });
        };
        let mut batch = Batch::default();
        for (index, update) in updates.iter().enumerate() {
            match parse(update) {
                Some(message) => batch.messages.push(message),
                None => batch.bad.push(BadItem {
                    at: format!("updates[{index}]"),
                    why: "the id, chat or text is missing".to_owned(),
                }),
            }
        }
        Ok((batch, next.to_owned()))
    }
}

fn parse(update: &Value) -> Option<Message> {
    let (chat, text) = (ChatKey::new("acme", update["chat"].as_str()?), update["text"].as_str()?);
    let message = Message::text(update["id"].as_str()?, chat, text);
    Some(match update["button"].as_str() {
        Some(id) => message.with_received(&Received::Choice(Choice::new(id, text))),
        None => message,
    })
}

fn id_of(response: Option<Value>) -> Result<SentId, SendError> {
    let response = response.ok_or(SendError::Refused { why: "unknown chat".to_owned() })?;
    let id = response["id"].as_str().map(|id| SentId(id.to_owned()));
    id.ok_or(SendError::OutcomeUnknown { why: "Acme returned no id".to_owned() })
}

fn failed(cause: impl ToString) -> ProviderError {
    ProviderError { provider: "acme".to_owned(), why: cause.to_string() }
}

#[async_trait::async_trait]
impl Provider for Acme {
    fn id(&self) -> &str {
        "acme"
    }

    fn capabilities(&self) -> Capabilities {
        // Only one replica may poll.
        Capabilities { exclusive_session: true, sends: true, listed: 0 }
    }

    fn platform(&self) -> Platform {
        Platform::text_only("Acme")
            .text_max(1_000, Unit::Characters)
            .caption_max(1_000, Unit::Characters)
            .native(&[Kind::Markup])
            .files(&Kind::MEDIA, 1 << 20)
            .buttons(5, Bound::new(30, Unit::Characters))
            .echoes_button_ids()
            .edits()
    }

    async fn run(&self, link: Link) -> Result<Closed, ProviderError> {
        let stored = link.cursor(self.id()).await.map_err(failed)?;
        let mut cursor = String::from_utf8(stored.unwrap_or_default()).map_err(failed)?;
        loop {
            let polled = tokio::select! {
                () = link.closing() => return Ok(Closed::Asked),
                polled = self.poll(&cursor) => polled,
            };
            link.connected(self.id(), polled.is_ok());
            let (batch, next) = match polled {
                Err(SendError::Misconfigured { .. }) => {
                    return Ok(Closed::Refused("Acme rejected the token; create a new one"));
                }
                polled => polled.map_err(failed)?,
            };
            // The next poll acknowledges these updates, so they are committed first.
            batch.take_past(self.id(), &link, next.as_bytes()).await.map_err(failed)?;
            cursor = next;
        }
    }

    async fn send(&self, delivery: &Delivery) -> Result<SentId, SendError> {
        self.post(delivery, &Content::text(&delivery.text)).await
    }

    async fn send_content(
        &self,
        delivery: &Delivery,
        content: &Content,
        _lease: &SendLease,
    ) -> Result<SentId, SendError> {
        self.post(delivery, content).await
    }

    async fn edit(
        &self,
        _delivery: &Delivery,
        sent: &SentId,
        content: Option<&Content>,
    ) -> Result<Option<SentId>, SendError> {
        let path = format!("/messages/{}", encode(&sent.0));
        let found = match content {
            Some(content) => self.call(Method::PUT, &path, &self.message(content).await?).await?,
            None => self.call(Method::DELETE, &path, Payload::Nothing).await?,
        };
        Ok(found.map(|_| sent.clone()))
    }
}
