//! The guide's table of platforms, checked against the providers and their fake servers.

use std::io::Write;
use std::process::Stdio;

use botmesh::provider::discord::Discord;
use botmesh::provider::email::Email;
use botmesh::provider::meta::Meta;
use botmesh::provider::telegram::Telegram;
use botmesh::provider::webhook::WebhookProvider;
use botmesh::provider::whatsapp_web::{Pairing, WhatsAppWeb};
use botmesh::provider::{Secret, replies};
use serde_json::{Value, json};
use support::bot_api::{self, BotApi};
use support::discord_api::{self, DiscordApi, channel};
use support::graph_api::GraphApi;
use support::smtp::{Smtp, mail};
use support::whatsapp_api::WhatsAppApi;

use super::*;

fn assert_documented(row: &str) {
    let guide = include_str!("../../../../docs/guide/streaming.md");
    assert!(guide.contains(row), "docs/guide/streaming.md lacks this row:\n{row}");
}

async fn start(provider: impl Provider) -> (Bot, Model) {
    let (store, model) = (MemoryHub::new().store(MemoryHub::default_prefix()), Model::default());
    let coordination = Coordination::new(store.coordinator(CoordinatorOptions::default()));
    let bot = answering(Bot::builder(), model.clone()).provider(provider).store(store);
    let bot = bot.coordination(coordination).build().await.unwrap();
    bot.start().await.unwrap();
    (bot, model)
}

/// Passes a message to the bot, and starts an answer with half-open Markdown.
async fn ask(bot: &Bot, model: &Model, chat: ChatKey) -> Response {
    bot.link().deliver(vec![Message::text("m1", chat, "hi")]).await.unwrap();
    let response = model.called().await;
    response.write("It is **rea");
    response
}

fn finish(response: Response) {
    response.write("dy**.");
}

fn telegram(api: &BotApi) -> Telegram {
    Telegram::new("tg", bot_api::TOKEN).base_url(&api.url).poll_seconds(20)
}

#[tokio::test]
async fn as5_telegram_edits_one_message_and_continues_in_another() {
    assert_documented("| Telegram | edits of the message | typing indicator | no |");
    let api = BotApi::start().await;
    let (_bot, model) = start(telegram(&api)).await;
    api.says(7, "hi");
    let response = model.called().await;
    until("the bot types", || api.calls().iter().any(|call| call.0 == "sendChatAction")).await;
    response.write("It is **rea");
    until("the preview is shown", || api.sent_to(7) == ["It is rea"]).await;
    assert_eq!(api.shown(7)[0]["entities"], json!([{ "type": "bold", "offset": 6, "length": 3 }]));
    let long = "word ".repeat(818).trim_end().to_owned();
    response.write("dy**.\n\n").write(&long);
    let texts = || api.sent_to(7).join(" ").split_whitespace().collect::<Vec<_>>().join(" ");
    until("the preview continues", || texts() == format!("It is ready. {long}")).await;
    response.write("!");
    drop(response);
    until("the answer is whole", || texts() == format!("It is ready. {long}!")).await;
    assert_eq!(api.sent_to(7).len(), 2);
}

#[tokio::test]
async fn as10_a_telegram_draft_has_a_stop_button() {
    assert_documented(
        "| Telegram with `.drafts()`, in private chats | a draft | \"Thinking…\" | yes |",
    );
    let api = BotApi::start().await;
    let provider = telegram(&api).drafts();
    assert_eq!(provider.preview_interval(&provider.chat(-7)), None);
    let (_bot, model) = start(provider).await;
    let drafts = || -> Vec<Value> {
        let calls = api.calls().into_iter();
        calls.filter(|call| call.0 == "sendMessageDraft").map(|call| call.1).collect()
    };
    api.says(7, "hi");
    let response = model.called().await;
    until("the bot thinks", || !drafts().is_empty()).await;
    response.write("It is **rea");
    until("the draft grows", || drafts().pop().unwrap()["text"] == "It is rea").await;
    let first = drafts().remove(0);
    assert_eq!((&first["text"], &first["can_stop"]), (&json!(""), &json!(true)));
    assert!(drafts().iter().all(|draft| draft["draft_id"] == first["draft_id"]));
    assert!(api.sent_to(7).is_empty());
    let chat = json!({ "id": 7, "type": "private" });
    api.update(
        "stopped_message_generation",
        json!({ "chat": chat, "draft_id": first["draft_id"] }),
    );
    until("the text so far is sent", || api.sent_to(7) == ["It is rea"]).await;
    assert!(response.0.is_closed());
}

#[tokio::test]
async fn as5_discord_edits_a_message_or_the_response_to_a_command() {
    assert_documented("| Discord | edits of the message | typing indicator | no |");
    let api = DiscordApi::start().await;
    let provider = Discord::new("dc", discord_api::TOKEN).base_url(&api.url);
    let (_bot, model) = start(provider.identify_every(Duration::ZERO)).await;
    until("the bot listens", || api.connections().0 == 1).await;
    api.says(7, "hi");
    let response = model.called().await;
    until("the bot types", || api.gestures().contains(&"typing".to_owned())).await;
    response.write("It is **rea");
    until("the preview is shown", || api.sent_to(&channel(7)) == ["It is **rea**"]).await;
    finish(response);
    until("the answer is whole", || api.sent_to(&channel(7)) == [r"It is **ready**\."]).await;

    let id = api.asks(8, 2, &json!({ "id": "1", "name": "ask", "type": 1 }));
    until("the command is acknowledged", || api.interaction(&id).acknowledged.is_some()).await;
    let shown = || [api.interaction(&id).answers, api.sent_to(&channel(8))].concat();
    let response = model.called().await;
    response.write("It is **rea");
    until("the preview is the response", || api.interaction(&id).answers == ["It is **rea**"])
        .await;
    let messages = api.sent().len();
    finish(response);
    until("the answer is whole", || shown().contains(&r"It is **ready**\.".to_owned())).await;
    assert_eq!(api.sent().len(), messages);
}

#[tokio::test]
async fn as5_meta_shows_typing_and_then_the_whole_answer() {
    assert_documented("| WhatsApp, Messenger, Instagram | none | typing indicator | no |");
    type Create = fn(&'static str, Secret, Secret) -> Meta;
    let platforms: [(Create, &str); 3] = [
        (Meta::whatsapp, "It is *ready*."),
        (Meta::messenger, "It is ready."),
        (Meta::instagram, "It is ready."),
    ];
    for (create, answer) in platforms {
        let graph = GraphApi::start().await;
        let provider = create("meta", Secret::new("a"), Secret::new("b"));
        let provider = provider.account("1055", "token").base_url(&graph.url);
        let chat = provider.chat("1055", "491");
        let (bot, model) = start(provider).await;
        let response = ask(&bot, &model, chat).await;
        let bodies = || graph.calls().into_iter().map(|call| call.body.to_string());
        until("the bot types", || bodies().any(|body| body.contains("typing"))).await;
        finish(response);
        until("the answer arrives", || bodies().any(|body| body.contains(answer))).await;
        assert_eq!(bodies().filter(|body| !body.contains("typing")).count(), 1);
    }
}

#[tokio::test]
async fn as5_whatsapp_web_shows_typing_and_then_the_whole_answer() {
    assert_documented("| WhatsApp Web | none | typing indicator | no |");
    let api = Arc::new(WhatsAppApi::start().await);
    let phone = Arc::downgrade(&api);
    let provider = WhatsAppWeb::new("wa").base_url(&api.url).version((2, 3000, 1));
    let provider = provider.one_time_keys(16).on_pairing(move |step| {
        if let (Pairing::Qr { code, .. }, Some(phone)) = (step, phone.upgrade()) {
            phone.scans(code);
        }
    });
    let chat = provider.chat("15550001");
    let (bot, model) = start(provider).await;
    until("the device is linked", || api.connected() == 1 && api.has_keys()).await;
    api.person("15550001");
    let response = ask(&bot, &model, chat).await;
    until("the bot types", || api.typing() > 0).await;
    finish(response);
    until("the answer arrives", || !api.sent().is_empty()).await;
    let heard = api.heard("15550001").await;
    assert_eq!(heard.iter().map(|heard| &heard.1).collect::<Vec<_>>(), ["It is *ready*."]);
}

#[tokio::test]
async fn as5_email_and_webhooks_receive_only_the_whole_answer() {
    assert_documented("| Email, webhook | none | nothing | no |");
    let smtp = Smtp::start().await;
    let email = Email::new("mail", "bot@shop.example").unwrap().smtp(smtp.server());
    let (_bot, model) = start(email.clone()).await;
    email.ingest(mail("ann@a.example", "1@a.example", "Hi", "Hi").as_bytes()).await.unwrap();
    let by_email = model.called().await;
    by_email.write("It is **rea");
    let (bot, model) = start(WebhookProvider::new("hook")).await;
    finish(ask(&bot, &model, ChatKey::new("hook", "c")).await);
    finish(by_email);
    until("the email arrives", || !smtp.taken().is_empty()).await;
    let raw = smtp.taken().remove(0).raw;
    let sent = mail_parser::MessageParser::default().parse(&raw).unwrap();
    assert_eq!(sent.body_text(0).unwrap().trim(), "It is ready.");
    bot.stop().await.unwrap();
    let listed = replies(&*bot.store(), "hook", "c", None, 10).await.unwrap();
    assert_eq!(listed.iter().map(|reply| &reply.text).collect::<Vec<_>>(), ["It is ready."]);
}

#[test]
fn as5_the_terminal_prints_an_answer_once_and_waits_for_its_end() {
    assert_documented("| Terminal (`chat`) | the text is printed as it grows | nothing | no |");
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_botmesh"));
    command.arg("chat").current_dir(dir.path()).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut chat = command.spawn().unwrap();
    let mut input = chat.stdin.take().unwrap();
    writeln!(input, "/stream").unwrap();
    // The input ends after the first output, which comes long before the end of the answer.
    let (mut output, mut printed) = (chat.stdout.take().unwrap(), vec![0]);
    std::io::Read::read_exact(&mut output, &mut printed).unwrap();
    drop(input);
    std::io::Read::read_to_end(&mut output, &mut printed).unwrap();
    assert!(chat.wait().unwrap().success());
    let printed = String::from_utf8(printed).unwrap();
    assert_eq!(printed.matches("Process ").count(), 1, "{printed}");
    assert!(!printed.contains("**") && printed.ends_with(".\n"), "{printed}");
}

#[tokio::test]
async fn as5_slack_edits_one_message() {
    use support::slack_api::{APP_TOKEN, SlackApi, TOKEN};
    assert_documented("| Slack | edits of the message | nothing | no |");
    let api = SlackApi::start().await;
    let slack = botmesh::provider::slack::Slack::socket_mode("slack", TOKEN, APP_TOKEN);
    let (_bot, model) = start(slack.base_url(&api.url)).await;
    api.says("D1", "U1", "hi");
    let response = model.called().await;
    response.write("It is **rea");
    until("the preview is shown", || api.sent_to("D1") == ["It is rea"]).await;
    finish(response);
    until("the answer is whole", || api.sent_to("D1") == ["It is ready."]).await;
}

#[tokio::test]
async fn as5_matrix_edits_one_message() {
    use support::matrix_api::{MatrixApi, TOKEN};
    assert_documented("| Matrix | edits of the message | typing indicator | no |");
    let api = MatrixApi::start().await;
    let room = api.room("a");
    let (bot, model) = start(botmesh::provider::matrix::Matrix::new("mx", &api.url, TOKEN)).await;
    bot.ready().await;
    api.says(&room, "hi");
    let response = model.called().await;
    until("the bot types", || !api.requests("/typing/").is_empty()).await;
    response.write("It is **rea");
    until("the preview is shown", || api.shown(&room) == ["It is rea"]).await;
    finish(response);
    until("the answer is whole", || api.shown(&room) == ["It is ready."]).await;
}
