//! Every provider that exists, against the tests that any provider has to pass.

use botmesh::provider::discord::Discord;
use botmesh::provider::email::Email;
use botmesh::provider::matrix::Matrix;
use botmesh::provider::meta::Meta;
use botmesh::provider::slack::Slack;
use botmesh::provider::telegram::Telegram;
use botmesh::provider::webchat::Webchat;
use botmesh::provider::webhook::{Mapping, WebhookProvider};
use botmesh::provider::{Secret, WebhookRequest, conformance};
use botmesh::testing::ScriptedProvider;
use botmesh::types::ChatKey;
use serde_json::{Value, json};

use support::bot_api::{BotApi, TOKEN, message};
use support::discord_api::{self, DiscordApi};
use support::forms::Posted;
use support::graph_api::GraphApi;
use support::mail::Dovecot;
use support::matrix_api::{self, MatrixApi};
use support::programs::have;
use support::slack_api::{self, SlackApi};
use support::smtp::Smtp;

fn request(header: Option<(&str, &str)>, body: &Value) -> WebhookRequest {
    WebhookRequest {
        method: "POST".into(),
        path: String::new(),
        query: String::new(),
        headers: header.map(|(name, value)| (name.into(), value.into())).into_iter().collect(),
        body: body.to_string().into(),
    }
}

fn signed(secret: &Secret, header: &str, body: &Value) -> WebhookRequest {
    let signature = secret.sign(body.to_string().as_bytes());
    request(Some((header, &signature)), body)
}

#[tokio::test]
async fn d4_every_provider_conforms() {
    let posted = json!({ "id": "m1", "chat": "c", "participant": "p", "text": "hi" });
    let plain = [(request(None, &posted), &["m1"][..])];
    conformance::provider(&WebhookProvider::new("hook"), &plain).await;
    conformance::provider(&Webchat, &plain).await;
    let secret = Secret::new("s");
    let provider = WebhookProvider::new("hook").signed(secret.clone(), "x-signature");
    let sample = signed(&secret, "x-signature", &posted);
    conformance::provider(&provider, &[(sample, &["m1"])]).await;
    let mapping = Mapping::new("id", "chat", "text").unwrap().each("all").unwrap();
    let provider = WebhookProvider::new("hook").mapping(mapping);
    let many = json!({ "all": [posted, { "id": 2, "chat": "c", "text": "ho" }] });
    conformance::provider(&provider, &[(request(None, &many), &["m1", "2"])]).await;
    conformance::provider(&ScriptedProvider::new("x"), &[]).await;
    conformance::provider(&ScriptedProvider::exclusive("x"), &[]).await;

    let api = BotApi::start().await;
    conformance::provider(&Telegram::new("tg", TOKEN).base_url(&api.url), &[]).await;
    let telegram =
        Telegram::new("tg", TOKEN).base_url(&api.url).webhook("https://b", Secret::new("t"));
    let header = Some(("x-telegram-bot-api-secret-token", "t"));
    let said = request(header, &json!({ "update_id": 7, "message": message(1, "hi") }));
    let edited = request(header, &json!({ "update_id": 8, "edited_message": message(1, "hi") }));
    conformance::provider(&telegram, &[(said, &["7"]), (edited, &[])]).await;

    let api = DiscordApi::start().await;
    conformance::provider(&Discord::new("dc", discord_api::TOKEN).base_url(&api.url), &[]).await;

    let api = MatrixApi::start().await;
    conformance::provider(&Matrix::new("mx", &api.url, matrix_api::TOKEN), &[]).await;

    let email = Email::new("mail", "bot@shop.example").unwrap();
    conformance::provider(&email, &[]).await;
    if have(&["dovecot"]) {
        let dovecot = Dovecot::start(false).await;
        conformance::provider(&email.imap(dovecot.server(), "INBOX"), &[]).await;
    }

    let whatsapp = Meta::whatsapp("wa", secret.clone(), Secret::new("v")).account("1", "t");
    let text =
        |id: &str| json!({ "id": id, "from": "49", "type": "text", "text": { "body": "hi" } });
    let value =
        json!({ "metadata": { "phone_number_id": "1" }, "messages": [text("a"), text("b")] });
    let change = json!({ "field": "messages", "value": value });
    let body = json!({
        "object": "whatsapp_business_account", "entry": [{ "id": "w", "changes": [change] }],
    });
    let sample = signed(&secret, "x-hub-signature-256", &body);
    conformance::provider(&whatsapp, &[(sample, &["a", "b"])]).await;
    let page = Meta::messenger("fb", secret.clone(), Secret::new("v")).account("p", "t");
    let event = json!({ "sender": { "id": "u" }, "message": { "mid": "m", "text": "hi" } });
    let body = json!({ "object": "page", "entry": [{ "id": "p", "messaging": [event] }] });
    let sample = signed(&secret, "x-hub-signature-256", &body);
    conformance::provider(&page, &[(sample, &["m"])]).await;
}

/// Returns a message's fields, followed by the contents of its file.
fn with_file(fields: &Value, file: Option<&Posted>) -> String {
    format!("{fields} {}", String::from_utf8_lossy(file.map_or(&[], |file| &file.bytes)))
}

#[tokio::test]
async fn pk2_telegram_sends_and_edits_what_it_declares() {
    let api = BotApi::start().await;
    let shown = async || {
        let mut files = api.files().into_iter();
        let show = |fields: &Value| {
            let file = fields.to_string().contains("attach://").then(|| files.next().unwrap());
            with_file(fields, file.as_ref())
        };
        api.shown(7).iter().map(show).collect()
    };
    let telegram = Telegram::new("tg", TOKEN).base_url(&api.url);
    conformance::content(&telegram, &ChatKey::new("tg", "7"), shown).await;
}

#[tokio::test]
async fn pk2_discord_sends_and_edits_what_it_declares() {
    let api = DiscordApi::start().await;
    let shown = async || {
        let mut files = api.files().into_iter();
        let show = |sent: discord_api::Sent| {
            let file = sent.body["files"].is_u64().then(|| files.next().unwrap());
            // The fake stores only the text of an edit.
            let is_edited = sent.body["content"] != sent.text;
            if is_edited { sent.text } else { with_file(&sent.body, file.as_ref()) }
        };
        api.sent().into_iter().map(show).collect()
    };
    let discord = Discord::new("dc", discord_api::TOKEN).base_url(&api.url);
    conformance::content(&discord, &ChatKey::new("dc", discord_api::channel(7)), shown).await;
}

#[tokio::test]
async fn pk2_slack_sends_and_edits_what_it_declares() {
    let api = SlackApi::start().await;
    let show = |posted: slack_api::Posted| {
        let file = posted.file.map(|id| api.workspace().files[&id].clone()).unwrap_or_default();
        format!("{} {} {}", posted.body, file.name, String::from_utf8_lossy(&file.bytes))
    };
    let shown = async || api.messages("D1").into_iter().map(show).collect();
    let slack = Slack::socket_mode("slack", slack_api::TOKEN, slack_api::APP_TOKEN);
    conformance::content(&slack.base_url(&api.url), &ChatKey::new("slack", "D1"), shown).await;
}

#[tokio::test]
async fn pk2_matrix_sends_and_edits_what_it_declares() {
    let api = MatrixApi::start().await;
    let room = api.room("a");
    let show = |content: Value| {
        let file = content["url"].as_str().and_then(|url| api.file(url)).unwrap_or_default();
        format!("{content} {}", String::from_utf8_lossy(&file))
    };
    let shown = async || api.contents(&room).into_iter().map(show).collect();
    let matrix = Matrix::new("mx", &api.url, matrix_api::TOKEN);
    conformance::content(&matrix, &matrix.chat(&room), shown).await;
}

#[tokio::test]
async fn pk2_meta_sends_what_it_declares() {
    for make in [Meta::whatsapp, Meta::messenger, Meta::instagram] {
        let api = GraphApi::start().await;
        let shown = async || {
            let files = api.files();
            let show = |body: Value| {
                let is_named = |id: &str| body.to_string().contains(&format!("{id:?}"));
                with_file(&body, files.iter().find(|file| is_named(&file.0)).map(|file| &file.1))
            };
            api.calls().into_iter().map(|call| show(call.body)).collect()
        };
        let meta = make("m", Secret::new("s"), Secret::new("v")).account("1", "t");
        conformance::content(&meta.base_url(&api.url), &ChatKey::new("m", "1/49"), shown).await;
    }
}

#[tokio::test]
async fn pk2_email_sends_what_it_declares() {
    let smtp = Smtp::start().await;
    let decoded = |raw: &str| {
        let mail = mail_parser::MessageParser::new().parse(raw).unwrap();
        mail.parts.iter().map(|part| String::from_utf8_lossy(part.contents())).collect()
    };
    let shown = async || smtp.taken().iter().map(|mail| decoded(&mail.raw)).collect();
    let email = Email::new("mail", "bot@shop.example").unwrap().smtp(smtp.server());
    conformance::content(&email, &ChatKey::new("mail", "ann@home.example"), shown).await;
}

#[tokio::test]
async fn pk2_the_webhook_posts_all_content() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (sender, posted) = tokio::sync::watch::channel(Vec::<String>::new());
    let receive = move |body: String| {
        sender.send_modify(|posted| posted.push(body));
        std::future::ready(())
    };
    let app = axum::Router::new().fallback(receive);
    let server = tokio::spawn(async move { axum::serve(listener, app).await });
    let hook = WebhookProvider::new("hook").reply_url(&url).unwrap();
    conformance::content(&hook, &ChatKey::new("hook", "c"), async || posted.borrow().clone()).await;
    server.abort();
}
