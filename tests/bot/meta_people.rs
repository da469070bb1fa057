//! WhatsApp's people, who are known by number, by an id, or by both.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use botmesh::bot::Route;
use botmesh::provider::{DeliverError, Delivered, Inbox, Link, Notice, Provider, WebhookRequest};
use botmesh::store::{CommitError, RekeyError, Taken as Present};
use botmesh::testing::MemoryHub;
use botmesh::types::{ChatKey, Message};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::meta::{
    ACCOUNT, Taken, change, envelope, message, noting, post, secret, start, whatsapp,
};
use super::support::until;
use support::graph_api::GraphApi;

#[tokio::test]
async fn d4_a_user_without_a_number_is_answered_by_id() {
    let (hub, graph) = (MemoryHub::new(), GraphApi::start().await);
    let bot = start(&hub, whatsapp(&graph), |bot| {
        bot.on(Route::Any, async |ctx| Ok(ctx.reply("hello").await?))
    });
    let bot = bot.await;
    let hidden = json!({
        "id": "h", "from_user_id": "DE.77", "timestamp": "1", "type": "text",
        "text": { "body": "hi" },
    });
    let number = message("n", "491", "hi");
    assert_eq!(post(&bot, "wa", &envelope(vec![change(vec![hidden, number], vec![])])).await, 200);
    until("both are answered", || graph.calls().len() == 2).await;
    let mut calls = graph.calls();
    calls.sort_by_key(|call| call.body.get("to").is_some());
    assert_eq!(calls[0].body["recipient"], "DE.77");
    assert_eq!(calls[1].body["to"], "491");
    assert_eq!((&*calls[0].account, &*calls[0].token), (ACCOUNT, "token"));
}

#[tokio::test]
async fn p3_me3_me4_who_takes_a_username_or_another_id_stays_in_one_chat() {
    let (hub, graph) = (MemoryHub::new(), GraphApi::start().await);
    let taken: Taken = Arc::default();
    let bot = start(&hub, whatsapp(&graph), noting(&taken)).await;
    let by_id = |id: &str, user: &str| json!({ "id": id, "from_user_id": user, "timestamp": "1", "type": "text", "text": { "body": id } });
    let both = |id: &str, number: &str, user: &str| {
        let mut message = message(id, number, id);
        message["from_user_id"] = user.into();
        message
    };
    let system = |id: &str, system: Value| json!({ "id": id, "timestamp": "1", "type": "system", "system": system });
    let another =
        json!({ "type": "user_changed_user_id", "previous_user_id": "DE.77", "user_id": "DE.88" });
    let requests = [
        vec![both("a", "492", "DE.77")],
        // The number is hidden from here on.
        vec![by_id("b", "DE.77")],
        vec![system("s", another), by_id("c", "DE.88")],
        // One who was known by an id alone shows a number.
        vec![by_id("d", "DE.99")],
        vec![both("e", "493", "DE.99")],
        vec![by_id("f", "DE.99")],
    ];
    for (n, messages) in requests.into_iter().enumerate() {
        // Whichever replica it comes to.
        let bot = match n % 2 {
            0 => bot.clone(),
            _ => start(&hub, whatsapp(&graph), noting(&taken)).await,
        };
        assert_eq!(post(&bot, "wa", &envelope(vec![change(messages, vec![])])).await, 200);
        if n != 0 {
            until("it is taken", || taken.lock().len() > n).await;
        }
    }
    until("all are taken", || taken.lock().len() == 6).await;
    let chats =
        taken.lock().iter().map(|(chat, text)| format!("{text} {chat}")).collect::<Vec<_>>();
    let wanted =
        ["a 1055/492", "b 1055/492", "c 1055/492", "d 1055/DE.99", "e 1055/493", "f 1055/493"];
    assert_eq!(chats, wanted);
}

/// The rows of a group that has no leader when the first chat is to move.
#[derive(Default)]
struct Leaderless {
    rows: Mutex<HashMap<String, Vec<u8>>>,
    asked: Mutex<Vec<String>>,
    /// Chats it was told of as moved.
    told: Mutex<Vec<String>>,
}

#[async_trait]
impl Inbox for Leaderless {
    async fn deliver(&self, messages: Vec<Message>) -> Result<Vec<Delivered>, DeliverError> {
        Ok(messages.iter().map(|_| Delivered { duplicate: false }).collect())
    }

    async fn deliver_past(
        &self,
        _provider: &str,
        messages: Vec<Message>,
        _cursor: Vec<u8>,
    ) -> Result<Vec<Delivered>, DeliverError> {
        self.deliver(messages).await
    }

    async fn cursor(&self, _provider: &str) -> Result<Option<Vec<u8>>, DeliverError> {
        Ok(None)
    }

    async fn keep(
        &self,
        _provider: &str,
        rows: Vec<(String, Vec<u8>)>,
        _remembered: Duration,
    ) -> Result<(), DeliverError> {
        self.rows.lock().extend(rows);
        Ok(())
    }

    async fn kept(&self, _provider: &str, name: &str) -> Result<Option<Vec<u8>>, DeliverError> {
        Ok(self.rows.lock().get(name).cloned())
    }

    async fn rekey(&self, from: &ChatKey, to: &ChatKey, _taken: Present) -> Result<(), RekeyError> {
        let mut asked = self.asked.lock();
        asked.push(format!("{from} > {to}"));
        match asked.len() {
            1 => Err(CommitError::Unavailable { why: "no leader".into() }.into()),
            _ => Ok(()),
        }
    }

    fn notice(&self, _provider: &str, notice: Notice) {
        if let Notice::Moved { from, to } = notice {
            self.told.lock().push(format!("{from} > {to}"));
        }
    }

    fn connected(&self, _provider: &str, _connected: bool) {}
}

/// Its new name is known only once the chat has it: the request that comes again moves the chat.
#[tokio::test]
async fn p3_a_chat_that_could_not_be_moved_is_moved_when_the_request_comes_again() {
    let (graph, inbox) = (GraphApi::start().await, Arc::new(Leaderless::default()));
    let (_open, closing) = tokio::sync::watch::channel(false);
    let link = Link::new(inbox.clone(), closing);
    let store = MemoryHub::new().store(MemoryHub::default_prefix());
    let ask = async |messages: Vec<Value>| {
        let body = envelope(vec![change(messages, vec![])]).to_string().into_bytes();
        let signature = format!("sha256={}", secret().sign(&body));
        let request = WebhookRequest {
            method: "POST".into(),
            path: String::new(),
            query: String::new(),
            headers: vec![("x-hub-signature-256".into(), signature)],
            body: body.into(),
        };
        // Each time another replica.
        let hook = whatsapp(&graph).webhook().unwrap();
        hook.handle(request, &link, &store).await.status
    };
    let text = json!({ "body": "hi" });
    let hidden = json!({ "id": "a", "from_user_id": "DE.7", "timestamp": "1", "type": "text", "text": text });
    assert_eq!(ask(vec![hidden]).await, 200);
    let mut shown = message("b", "493", "hi");
    shown["from_user_id"] = "DE.7".into();
    assert_eq!(ask(vec![shown.clone()]).await, 503);
    assert_eq!(ask(vec![shown.clone()]).await, 200);
    assert_eq!(ask(vec![shown]).await, 200, "it is where it belongs");
    let moved = "wa:1055/DE.7 > wa:1055/493".to_owned();
    assert_eq!(*inbox.asked.lock(), [moved.clone(), moved.clone()]);
    assert_eq!(*inbox.told.lock(), [moved], "once, when it was done");
}
