//! Unusual input and errors of each platform, as its documentation describes them.

use std::sync::Arc;

use botmesh::bot::{Bot, BotBuilder, Coordination, Event, Route};
use botmesh::clock::Clock;
use botmesh::content::{File, MediaKind, Received};
use botmesh::provider::email::Server;
use botmesh::provider::meta::Meta;
use botmesh::provider::telegram::Telegram;
use botmesh::provider::{Delivery, FileError, Gesture, Provider, Secret, SendError};
use botmesh::testing::{CoordinatorOptions, ManualClock, MemoryHub};
use botmesh::types::{ChatKey, Fence, Message};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::discord::{discord, listens};
use super::email::{email, hand_in};
use super::meta::{ACCOUNT, post, secret, whatsapp};
use super::support::{next_event, until};
use support::bot_api::{BotApi, TOKEN, message};
use support::discord_api::DiscordApi;
use support::graph_api::GraphApi;
use support::smtp::{Fault, Smtp, mail};

type Seen = Arc<Mutex<Vec<Message>>>;

/// Starts a bot that records each message and replies "ok".
async fn start(provider: impl Provider) -> (Bot, Seen) {
    let store = MemoryHub::new().store(MemoryHub::default_prefix());
    let coordination = Coordination::new(store.coordinator(CoordinatorOptions::default()));
    let seen = Seen::default();
    let record = seen.clone();
    let bot: BotBuilder = Bot::builder().on(Route::Any, async move |ctx| {
        record.lock().push(ctx.message().clone());
        Ok(ctx.reply("ok").await?)
    });
    let bot = bot.provider(provider).store(store).coordination(coordination).build().await.unwrap();
    bot.start().await.unwrap();
    (bot, seen)
}

async fn nth(seen: &Seen, n: usize) -> Message {
    until("the message is handled", || seen.lock().len() > n).await;
    seen.lock()[n].clone()
}

fn file(message: &Message) -> File {
    let Received::File(file) = message.received() else { panic!("no file in {message:?}") };
    file
}

fn telegram(api: &BotApi) -> Telegram {
    Telegram::new("tg", TOKEN).base_url(&api.url).poll_seconds(20)
}

/// Returns a Telegram message that has `field` instead of a text.
fn with(field: &str, value: Value) -> Value {
    let mut message = message(7, "");
    message.as_object_mut().unwrap().remove("text");
    message[field] = value;
    message
}

fn delivery(chat: ChatKey) -> Delivery {
    let (id, in_reply_to, text) = ("r".to_owned(), "m".to_owned(), "hi".to_owned());
    let deadline = ManualClock::new().now();
    Delivery { id, chat, in_reply_to, text, fence: Fence(1), turn_seq: 1, deadline }
}

#[tokio::test]
async fn p1_a_rich_message_keeps_all_its_words_and_service_messages_start_no_turn() {
    let api = BotApi::start().await;
    let (_bot, seen) = start(telegram(&api)).await;
    let service = "chat_owner_left chat_owner_changed checklist_tasks_done checklist_tasks_added \
                   poll_option_added poll_option_deleted paid_message_price_changed managed_bot_created";
    for field in service.split_whitespace() {
        api.update("message", with(field, json!({})));
    }
    let emoji = json!({ "type": "custom_emoji", "custom_emoji_id": "1", "alternative_text": "!" });
    let paragraph = json!({ "type": "paragraph", "text": ["do not ", { "type": "bold", "text": ["can", "cel"] }, " it", emoji] });
    let blocks = json!([
        { "type": "details", "summary": "Order", "blocks": [paragraph] },
        { "type": "table", "cells": [[{ "text": "tea" }, { "text": "2" }]] },
    ]);
    api.update("message", with("rich_message", json!({ "blocks": blocks })));
    let rich = nth(&seen, 0).await;
    assert_eq!(
        (rich.text.as_str(), rich.received()),
        ("Order\ndo not cancel it!\ntea\t2", Received::Text)
    );
    let photo = json!({ "type": "photo", "photo": [{ "file_id": "p" }], "caption": { "text": "Look", "credit": "Ann" } });
    api.update("message", with("rich_message", json!({ "blocks": [photo] })));
    let rich = nth(&seen, 1).await;
    assert_eq!((rich.text.as_str(), file(&rich).id.as_str()), ("Look\nAnn", "p"));
}

#[tokio::test]
async fn p3_direct_messages_to_a_channel_are_answered_in_their_topic() {
    let api = BotApi::start().await;
    let (_bot, seen) = start(telegram(&api)).await;
    let mut direct = message(7, "hi");
    direct["chat"] = json!({ "id": -5, "type": "supergroup", "is_direct_messages": true });
    direct["direct_messages_topic"] = json!({ "topic_id": 7, "user": direct["from"] });
    let mut by_staff = direct.clone();
    (by_staff["sender_chat"], by_staff["text"]) = (json!({ "id": -6 }), "staff".into());
    api.update("message", by_staff);
    api.update("message", direct);
    let received = nth(&seen, 0).await;
    assert_eq!((received.text.as_str(), received.chat), ("hi", ChatKey::new("tg", "-5/dm7")));
    until("the reply is sent", || !api.calls().is_empty()).await;
    assert_eq!(
        api.calls()[0].1,
        json!({ "chat_id": -5, "direct_messages_topic_id": 7, "text": "ok" })
    );
}

#[tokio::test]
async fn p1_a_command_for_another_bot_is_ignored_before_the_username_is_known() {
    let api = BotApi::start().await;
    api.fail_get_me(1);
    api.says(7, "/order@other_bot");
    api.update("message", with("caption", "/order@other_bot".into()));
    api.says(7, "/order@Test_Bot");
    let (_bot, seen) = start(telegram(&api)).await;
    assert_eq!(nth(&seen, 0).await.text, "/order@Test_Bot");
}

#[tokio::test]
async fn p1_a_webhook_error_from_before_the_start_is_not_reported() {
    let api = BotApi::start().await;
    api.webhook_failed(1_700_000_000, "last week");
    let url = "https://bot.example/webhooks/tg";
    let (bot, _) = start(telegram(&api).poll_seconds(0).webhook(url, Secret::new("s"))).await;
    let mut events = bot.events();
    until("the webhook is set", || api.webhook().is_some()).await;
    // The second registration shows that a check has seen the old error.
    api.drop_webhook();
    until("the webhook is set again", || api.webhooks_set() == 2).await;
    api.webhook_failed(1_700_000_001, "today");
    let error = next_event(&mut events, |event| match event {
        Event::Error { error, .. } => {
            Some(error.to_string()).filter(|error| error.contains("cannot deliver"))
        }
        _ => None,
    });
    assert!(error.await.contains("today"));
}

#[tokio::test]
async fn o5_files_of_a_local_bot_api_server_are_read_from_the_bots_directory_only() {
    let (api, root) = (BotApi::start().await, tempfile::tempdir().unwrap());
    let dir = root.path().join(TOKEN);
    std::fs::create_dir(&dir).unwrap();
    std::fs::write(dir.join("a"), "ours").unwrap();
    std::fs::write(root.path().join("b"), "other").unwrap();
    api.store_files_in(dir.to_str().unwrap());
    let provider = telegram(&api);
    let load = async |id: &str, max| {
        provider.load_file(&provider.chat(7), &File::new(MediaKind::Document, id), max).await
    };
    assert_eq!(load("a", 4).await.unwrap(), "ours");
    assert_eq!(load("a", 3).await, Err(FileError::TooLarge { max: 3 }));
    for id in ["missing", "../b"] {
        let error = load(id, 9).await.unwrap_err().to_string();
        assert!(error.contains("--local") && !error.contains(TOKEN), "{error}");
    }
}

#[tokio::test]
async fn o1_reactions_use_the_form_and_target_that_the_platform_accepts() {
    let react = |emoji: &str| Gesture::React(emoji.to_owned());
    let api = BotApi::start().await;
    for emoji in ["✅", "❤\u{fe0f}", "👍🏽"] {
        let message = Message::text("1", ChatKey::new("tg", "7"), "");
        telegram(&api).gesture(&message, &react(emoji)).await.unwrap();
    }
    let sent: Vec<Value> =
        api.calls().iter().map(|call| call.1["reaction"][0]["emoji"].clone()).collect();
    assert_eq!(sent, ["👍", "❤", "👍"]);

    let graph = GraphApi::start().await;
    for user in ["group:5", "DE.1"] {
        let message = Message::text("1", whatsapp(&graph).chat(ACCOUNT, user), "");
        whatsapp(&graph).gesture(&message, &react("👍")).await.unwrap();
    }
    let calls = graph.calls();
    assert_eq!(
        (&calls[0].body["to"], &calls[0].body["recipient_type"]),
        (&json!("5"), &json!("group"))
    );
    assert_eq!((&calls[1].body["to"], &calls[1].body["recipient"]), (&Value::Null, &json!("DE.1")));

    let api = DiscordApi::start().await;
    let mut pressed = Message::text("1", ChatKey::new("dc", "20"), "");
    pressed.kind = "command".to_owned();
    assert!(discord(&api).gesture(&pressed, &react("x")).await.is_err());
    (pressed.kind, pressed.extra) = ("callback".to_owned(), json!({ "message_id": "9" }));
    discord(&api).gesture(&pressed, &react("x")).await.unwrap();
    assert_eq!(api.gestures(), ["messages/9/reactions/x/@me"]);
}

#[tokio::test]
async fn o5_a_forwarded_discord_message_has_its_file_and_text() {
    let api = DiscordApi::start().await;
    let (_bot, seen) = start(discord(&api)).await;
    listens(&api).await;
    let attachment = json!({ "url": "https://cdn.discordapp.com/a.pdf", "filename": "a.pdf" });
    for snapshot in
        [json!({ "content": "", "attachments": [attachment] }), json!({ "content": "look" })]
    {
        let mut forward = api.in_guild("20", 7, "");
        forward["message_snapshots"] = json!([{ "message": snapshot }]);
        api.dispatch("MESSAGE_CREATE", &forward);
    }
    assert_eq!(file(&nth(&seen, 0).await).name.unwrap(), "a.pdf");
    assert_eq!(nth(&seen, 1).await.received(), Received::Text);
}

#[tokio::test]
async fn p2_a_story_mention_starts_no_turn_and_a_sticker_is_a_sticker() {
    let graph = GraphApi::start().await;
    let meta = Meta::instagram("ig", secret(), Secret::new("v")).account("p", "token");
    let (bot, seen) = start(meta.base_url(&graph.url)).await;
    let event = |kind: &str, payload: Value| json!({ "sender": { "id": "u" }, "message": { "mid": kind, "attachments": [{ "type": kind, "payload": payload }] } });
    let url = "https://cdn.example/a";
    let events = [
        event("story_mention", json!({ "url": url })),
        event("sticker", json!({ "url": url })),
        event("image", json!({ "url": url, "sticker_id": 1 })),
    ];
    let body = json!({ "object": "instagram", "entry": [{ "id": "p", "messaging": events }] });
    assert_eq!(post(&bot, "ig", &body).await, 200);
    for n in 0..2 {
        assert_eq!(file(&nth(&seen, n).await).kind, MediaKind::Sticker);
    }
}

#[tokio::test]
async fn w12_meta_errors_without_a_cause_are_reported_and_then_rejected() {
    let graph = GraphApi::start().await;
    let meta = whatsapp(&graph);
    let fails = async |user: &str, code: u64| {
        graph.fail_next(400, json!({ "code": code, "message": "unknown" }), None);
        meta.send(&delivery(meta.chat(ACCOUNT, user))).await.unwrap_err()
    };
    assert!(matches!(fails("1", 131_057).await, SendError::Transport { .. }));
    for _ in 0..6 {
        assert!(matches!(fails("1", 1).await, SendError::Transport { .. }));
    }
    assert!(matches!(fails("1", 2).await, SendError::Misconfigured { .. }));
    meta.send(&delivery(meta.chat(ACCOUNT, "2"))).await.unwrap();
    assert!(matches!(fails("1", 1).await, SendError::Refused { .. }), "other chats work");
    meta.send(&delivery(meta.chat(ACCOUNT, "1"))).await.unwrap();
    assert!(
        matches!(fails("1", 1).await, SendError::Transport { .. }),
        "a success resets the count"
    );
}

#[tokio::test]
async fn w12_smtp_errors_about_the_account_do_not_discard_the_email() {
    let smtp = Smtp::start().await;
    let send = async |server: Server| {
        let provider = email().smtp(server);
        let _bot = start(provider.clone()).await;
        // This returns once the provider is running, and starts no turn.
        hand_in(&provider, b"From: noreply@a.example\r\n\r\nhi").await.unwrap();
        match provider.send(&delivery(provider.chat("ann@a.example"))).await.unwrap_err() {
            SendError::Misconfigured { .. } => "report",
            SendError::RateLimited { .. } => "wait",
            SendError::Refused { .. } => "reject",
            error => panic!("{error}"),
        }
    };
    for (fault, wanted) in [
        (Fault::Auth("550 5.7.30 Basic authentication is not supported"), "report"),
        (
            Fault::Text("554 5.2.0 STOREDRV.Submission.Exception:SubmissionQuotaExceededException"),
            "wait",
        ),
        (
            Fault::Text("554 5.2.0 STOREDRV.Submission.Exception:InvalidRecipientsException"),
            "reject",
        ),
        (Fault::Text("554 5.2.2 mailbox full"), "report"),
        (
            Fault::Text("550 5.7.60 Client does not have permissions to send as this sender"),
            "report",
        ),
        (Fault::Rcpt("552 5.2.2 mailbox full"), "reject"),
    ] {
        smtp.fail_next(fault.clone());
        assert_eq!(send(smtp.server()).await, wanted, "{fault:?}");
    }
    let server = Server::plain("127.0.0.1", smtp.address.port());
    assert_eq!(
        send(server.login_with("shop", || async { Ok("expired".to_owned()) })).await,
        "report"
    );
}

#[tokio::test]
async fn o5_a_signatures_logo_is_not_the_attached_file() {
    let provider = email();
    let (_bot, seen) = start(provider.clone()).await;
    let compose = |id: &str, text: &str, rest: &str| {
        let body = format!(
            "--m\r\nContent-Type: multipart/related; boundary=r\r\n\r\n\
             --r\r\nContent-Type: text/html\r\n\r\n<p>{text}</p><img src=\"cid:i\">\r\n\
             --r\r\nContent-Type: image/png; name=image.png\r\nContent-ID: <i>\r\n\r\npng\r\n--r--\r\n{rest}--m--"
        );
        format!(
            "Content-Type: multipart/mixed; boundary=m\r\n{}",
            mail("ann@a.example", id, "s", &body)
        )
    };
    let invoice = "--m\r\nContent-Type: application/pdf; name=invoice.pdf\r\n\r\npdf\r\n";
    for raw in [compose("1@a", "Hi", invoice), compose("2@a", "Hi", ""), compose("3@a", "", "")] {
        hand_in(&provider, raw.as_bytes()).await.unwrap();
    }
    assert_eq!(file(&nth(&seen, 0).await).name.unwrap(), "invoice.pdf");
    assert_eq!(nth(&seen, 1).await.received(), Received::Text);
    assert_eq!(
        file(&nth(&seen, 2).await).name.unwrap(),
        "image.png",
        "a pasted image without a text"
    );
}
