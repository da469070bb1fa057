//! Webhook bodies as other programs write them: numbers in place of strings, and `null` for missing values.

use std::sync::Arc;

use botmesh::bot::{Bot, Route};
use botmesh::content::{Choice, Contact, Location, Received};
use botmesh::provider::WebhookRequest;
use botmesh::provider::webhook::{Mapping, WebhookProvider};
use botmesh::types::Message;
use parking_lot::Mutex;

use super::support::{Bots, until};

type Taken = Arc<Mutex<Vec<Message>>>;

async fn start(provider: WebhookProvider) -> (Bot, Taken) {
    let taken = Taken::default();
    let noted = taken.clone();
    let mut bots = Bots::new();
    let replica = bots.start(|bot| {
        bot.provider(provider).on(Route::Any, async move |ctx| {
            noted.lock().push(ctx.message().clone());
            Ok(())
        })
    });
    (replica.await.bot, taken)
}

/// Returns the status and the body of the response.
async fn post(bot: &Bot, body: &str) -> (u16, String) {
    let request = WebhookRequest {
        method: "POST".into(),
        path: String::new(),
        query: String::new(),
        headers: Vec::new(),
        body: body.to_owned().into(),
    };
    let response = bot.webhooks()[0].1.handle(request, &bot.link(), &*bot.store()).await;
    (response.status, String::from_utf8(response.body.to_vec()).unwrap())
}

/// Posts a new message, and returns it as the handler received it.
async fn handled(bot: &Bot, taken: &Taken, body: &str) -> Message {
    let (status, response) = post(bot, body).await;
    assert_eq!(status, 200, "{body}: {response}");
    until(body, || !taken.lock().is_empty()).await;
    taken.lock().remove(0)
}

#[tokio::test]
async fn v15_numbers_and_nulls_are_accepted() {
    let (bot, taken) = start(WebhookProvider::new("hook")).await;
    let nulls = r#""participant":null,"lang":null,"choice":null,"media":null,"location":null"#;
    for (body, expected) in [
        (r#"{"id":1,"chat":42,"text":"hi"}"#, ["1", "hook:42", "hi"]),
        (r#"{"id":"1","chat":"ann","text":null}"#, ["1", "hook:ann", ""]),
        ("\u{feff}{\"id\":2.0,\"chat\":-100,\"text\":4.5}", ["2", "hook:-100", "4.5"]),
        (&format!(r#"{{"id":3,"chat":42,"text":7,{nulls}}}"#), ["3", "hook:42", "7"]),
    ] {
        let message = handled(&bot, &taken, body).await;
        assert_eq!([message.id, message.chat.to_string(), message.text], expected);
    }
    let (_, again) = post(&bot, r#"{"id":"1","chat":"42","text":"hi"}"#).await;
    assert!(again.contains(r#""duplicate":true"#), "{again}");
    let message = handled(&bot, &taken, r#"{"id":1,"chat":1,"participant":9,"text":""}"#).await;
    assert_eq!(message.chat.participant.as_deref(), Some("9"));
}

#[tokio::test]
async fn v15_other_content_needs_no_text() {
    let (bot, taken) = start(WebhookProvider::new("hook")).await;
    for (id, content, text, expected) in [
        (1, r#""choice":{"id":5,"title":null}"#, "5", Received::Choice(Choice::new("5", "5"))),
        (
            2,
            r#""contact":{"name":null,"phone":431}"#,
            "",
            Received::Contact(Contact::new("", "431")),
        ),
        (
            3,
            r#""location":{"latitude":"47.5","longitude":15,"name":null}"#,
            "",
            Received::Location(Location::at(47.5, 15.0)),
        ),
    ] {
        let message = handled(&bot, &taken, &format!(r#"{{"id":{id},"chat":1,{content}}}"#)).await;
        assert_eq!((message.text.as_str(), message.received()), (text, expected));
    }
}

#[tokio::test]
async fn v15_large_integer_ids_stay_distinct() {
    let mapping = Mapping::new("id", "chat", "text").unwrap();
    for provider in [WebhookProvider::new("hook"), WebhookProvider::new("hook").mapping(mapping)] {
        let (bot, taken) = start(provider).await;
        for id in ["18446744073709551615", "123456789012345678901234", "123456789012345678901235"] {
            let body = format!(r#"{{"text":"\"{id}\\","id":{id},"chat":-{id}}}"#);
            let message = handled(&bot, &taken, &body).await;
            let expected = [id.to_owned(), format!("-{id}"), format!("\"{id}\\")];
            assert_eq!([message.id, message.chat.chat, message.text], expected);
        }
    }
}

#[tokio::test]
async fn v15_a_body_without_an_id_a_chat_or_any_content_is_rejected() {
    let (bot, _) = start(WebhookProvider::new("hook")).await;
    for (body, expected) in [
        (r#"{"id":null,"chat":1,"text":"hi"}"#, "expected a string or a number"),
        (r#"{"id":1,"chat":true,"text":"hi"}"#, "expected a string or a number"),
        (r#"{"id":1,"chat":1,"txet":"hi"}"#, "missing field `text`"),
        (r#"{"id":1,"chat":1,"location":{"latitude":"NaN","longitude":1}}"#, "expected a number"),
    ] {
        let (status, response) = post(&bot, body).await;
        assert!(status == 400 && response.contains(expected), "{body}: {status} {response}");
    }
}
