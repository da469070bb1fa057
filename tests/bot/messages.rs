//! What a bot says besides text, as each platform gets it, and what users send.

use botmesh::bot::{BotBuilder, PostError, Route};
use botmesh::content::{Kind, Platform, Section, Support};
use botmesh::provider::discord::Discord;
use botmesh::provider::email::Email;
use botmesh::provider::matrix::Matrix;
use botmesh::provider::meta::Meta;
use botmesh::provider::slack::Slack;
use botmesh::provider::telegram::Telegram;
use botmesh::provider::webhook::WebhookProvider;
use botmesh::provider::whatsapp_web::WhatsAppWeb;
use botmesh::provider::{Provider, Secret, WebhookRequest};
use botmesh::testing::MemoryHub;
use botmesh::types::ChatKey;
use botmesh::{Content, markup};
use serde_json::{Value, json};

use super::discord::{discord, listens};
use super::meta::{ACCOUNT, change, envelope, message, post, secret, start, whatsapp};
use super::support::{Bots, until};
use support::bot_api::{BotApi, TOKEN};
use support::discord_api::{DiscordApi, channel};
use support::graph_api::GraphApi;

fn nothing(bot: BotBuilder) -> BotBuilder {
    bot.on(Route::Any, async |_| Ok(()))
}

/// Compares the guide's tables of supported content and upload limits with what the providers declare.
#[test]
fn o2_the_manual_says_what_each_platform_does_with_each_kind() {
    let meta = |make: fn(String, Secret, Secret) -> Meta| make("m".into(), secret(), secret());
    let platforms: [Platform; 10] = [
        Telegram::new("t", TOKEN).platform(),
        Discord::new("d", "t").platform(),
        Slack::socket_mode("s", "t", "a").platform(),
        Matrix::new("x", "https://example.org", "t").platform(),
        meta(Meta::whatsapp).platform(),
        meta(Meta::messenger).platform(),
        meta(Meta::instagram).platform(),
        WhatsAppWeb::new("w").platform(),
        Email::new("e", "bot@example.org").unwrap().platform(),
        WebhookProvider::new("h").platform(),
    ];
    let page = include_str!("../../docs/guide/messages.md");
    for kind in Kind::ALL {
        let way = |platform: &Platform| match platform.support(kind) {
            Some(Support::Native) => "yes",
            Some(Support::AsButtons) => "as buttons",
            Some(Support::LeftOut) => "omitted",
            None => "caption",
            _ => "as text",
        };
        let cells: Vec<&str> = platforms.iter().map(way).collect();
        let row = format!("| {kind} | {} |", cells.join(" | "));
        assert!(page.contains(&row), "docs/guide/messages.md lacks this row:\n{row}");
    }
    let page = include_str!("../../docs/guide/attachments.md");
    for kind in &Kind::ALL[2..8] {
        let most = |platform: &Platform| match platform.file_max(*kind) {
            Some(bytes) if bytes < 1 << 20 => "0.5".to_owned(),
            Some(bytes) => (bytes.min(botmesh::store::BLOB_BYTES_MAX as u64) >> 20).to_string(),
            None => "–".to_owned(),
        };
        let cells: Vec<String> = platforms.iter().map(most).collect();
        let row = format!("| {kind} | {} |", cells.join(" | "));
        assert!(page.contains(&row), "docs/guide/attachments.md lacks this row:\n{row}");
    }
}

/// One of each kind, in the order of [`Kind::ALL`].
pub fn everything() -> Vec<Content> {
    let url = |name: &str| format!("https://shop.example/{name}");
    let drinks = Section::new("Drinks", ["Tea", "Coffee"]);
    vec![
        Content::text("text <b>"),
        markup!("**bold** {}", "*user*"),
        Content::photo(url("p.png")).caption("photo"),
        Content::video(url("v.mp4")),
        Content::audio(url("a.mp3")),
        Content::voice(url("v.ogg")),
        Content::document(url("d.pdf")).file_name("menu.pdf"),
        Content::sticker(url("s.webp")),
        Content::location(47.5, 15.25).place("Shop", "Ring 1"),
        Content::contact("Ann", "+43 1"),
        Content::text("buttons").buttons(["Yes", "No"]),
        Content::text("links").link("Shop", url("")),
        Content::text("list").list("Menu", [drinks]),
        Content::template("hi", "en").parameters(["Ann"]).caption("template"),
        Content::text("quote").quoting("17"),
        Content::native("Telegram", json!({ "method": "sendDice" })).caption("native"),
    ]
}

#[tokio::test]
async fn o1_telegram_gets_each_kind_as_it_has_it() {
    let (hub, api) = (MemoryHub::new(), BotApi::start().await);
    let telegram = Telegram::new("tg", TOKEN).base_url(&api.url).poll_seconds(20);
    let store = hub.store(MemoryHub::default_prefix());
    let coordination = botmesh::bot::Coordination::new(store.coordinator(Default::default()));
    let bot = nothing(botmesh::bot::Bot::builder()).provider(telegram).store(store);
    let bot = bot.coordination(coordination).build().await.unwrap();
    bot.start().await.unwrap();
    let chat = ChatKey::new("tg", "7");
    for content in everything() {
        bot.handle().post(&chat, content).await.unwrap();
    }
    until("all arrived", || api.calls().len() == 16).await;
    let methods: Vec<String> = api.calls().into_iter().map(|call| call.0).collect();
    let wanted = [
        "Message", "Message", "Photo", "Video", "Audio", "Voice", "Document", "Sticker", "Venue",
        "Contact", "Message", "Message", "Message", "Message", "Message", "Dice",
    ];
    assert_eq!(methods, wanted.map(|method| format!("send{method}")));
    let bodies: Vec<Value> = api.calls().into_iter().map(|call| call.1).collect();
    assert_eq!(bodies[1]["entities"], json!([{ "type": "bold", "offset": 0, "length": 4 }]));
    assert_eq!(bodies[2]["caption"], "photo");
    let yes = json!({ "text": "Yes", "callback_data": "Yes" });
    assert_eq!(bodies[10]["reply_markup"]["inline_keyboard"][0][0], yes);
    assert_eq!(bodies[12]["reply_markup"]["inline_keyboard"][0][1]["text"], "Coffee");
    assert_eq!(bodies[14]["reply_parameters"]["message_id"], 17);
    bot.stop().await.unwrap();
}

#[tokio::test]
async fn o1_whatsapp_gets_each_kind_as_it_has_it() {
    let (hub, graph) = (MemoryHub::new(), GraphApi::start().await);
    let bot = start(&hub, whatsapp(&graph), nothing).await;
    let chat = ChatKey::new("wa", format!("{ACCOUNT}/491"));
    for content in everything() {
        bot.handle().post(&chat, content).await.unwrap();
    }
    until("all arrived", || graph.calls().len() == 16).await;
    let bodies: Vec<Value> = graph.calls().into_iter().map(|call| call.body).collect();
    let kinds: Vec<&str> = bodies.iter().map(|body| body["type"].as_str().unwrap()).collect();
    let wanted = [
        "text",
        "text",
        "image",
        "video",
        "audio",
        "audio",
        "document",
        "sticker",
        "location",
        "contacts",
        "interactive",
        "interactive",
        "interactive",
        "template",
        "text",
        "text",
    ];
    assert_eq!(kinds, wanted);
    assert_eq!(bodies[1]["text"]["body"], "*bold* ∗user∗");
    assert_eq!(
        bodies[2]["image"],
        json!({ "link": "https://shop.example/p.png", "caption": "photo" })
    );
    assert_eq!(
        (&bodies[4]["audio"]["voice"], &bodies[5]["audio"]["voice"]),
        (&Value::Null, &json!(true))
    );
    assert_eq!(bodies[6]["document"]["filename"], "menu.pdf");
    assert_eq!(bodies[9]["contacts"][0]["phones"][0]["phone"], "+43 1");
    let reply = json!({ "type": "reply", "reply": { "id": "No", "title": "No" } });
    assert_eq!(bodies[10]["interactive"]["action"]["buttons"][1], reply);
    assert_eq!(bodies[11]["interactive"]["type"], "cta_url");
    assert_eq!(bodies[12]["interactive"]["action"]["sections"][0]["rows"][0]["id"], "Tea");
    let template = json!({ "name": "hi", "language": { "code": "en" }, "components": [
        { "type": "body", "parameters": [{ "type": "text", "text": "Ann" }] } ] });
    assert_eq!(bodies[13]["template"], template);
    assert_eq!(bodies[14]["context"]["message_id"], "17");

    // What it could not show is refused at the call, and nothing of it arrives.
    let many = Content::text("x").buttons((0..11).map(|n| n.to_string()));
    let refused = bot.handle().post(&chat, many).await.unwrap_err();
    assert!(matches!(refused, PostError::Content(_)), "{refused}");
    assert_eq!(
        refused.to_string().split(';').next(),
        Some("too many choices in buttons: 11, but WhatsApp allows 10")
    );
    let four = Content::text("x".repeat(1_500)).buttons(["1", "2", "3", "4"]);
    bot.handle().post(&chat, four).await.unwrap();
    until("it is two messages", || graph.calls().len() == 18).await;
    assert_eq!(graph.calls()[17].body["interactive"]["type"], "list");
    bot.stop().await.unwrap();
}

#[tokio::test]
async fn o1_messenger_and_instagram_get_each_kind_as_they_have_it() {
    let makes: [fn(Secret, Secret) -> Meta; 2] = [
        |app, verify| Meta::messenger("m", app, verify),
        |app, verify| Meta::instagram("m", app, verify),
    ];
    for make in makes {
        let (hub, graph) = (MemoryHub::new(), GraphApi::start().await);
        let meta = make(secret(), secret()).account(ACCOUNT, "token").base_url(&graph.url);
        let bot = start(&hub, meta, nothing).await;
        let chat = ChatKey::new("m", format!("{ACCOUNT}/u1"));
        for content in everything() {
            bot.handle().post(&chat, content).await.unwrap();
        }
        bot.handle().post(&chat, "the end").await.unwrap();
        let last = || graph.calls().last().map(|call| call.body["message"]["text"].clone());
        until("all arrived", || last() == Some("the end".into())).await;
        let said: Vec<Value> =
            graph.calls().into_iter().map(|call| call.body["message"].clone()).collect();
        let image = json!({ "type": "image", "payload": { "url": "https://shop.example/p.png" } });
        assert_eq!((&said[2]["attachment"], &said[3]["text"]), (&image, &json!("photo")));
        let buttons = said.iter().find(|one| one["text"] == "buttons").unwrap();
        assert_eq!(buttons["quick_replies"][0]["payload"], "Yes");
        assert!(said.iter().any(|one| one["text"] == "links\nShop: https://shop.example/"));
        bot.stop().await.unwrap();
    }
}

#[tokio::test]
async fn o1_discord_gets_each_kind_as_it_has_it() {
    let (hub, api) = (MemoryHub::new(), DiscordApi::start().await);
    let a = super::discord::start(&hub, discord(&api), nothing).await;
    listens(&api).await;
    let chat = ChatKey::new("dc", channel(7));
    for content in everything() {
        a.bot.handle().post(&chat, content).await.unwrap();
    }
    until("all arrived", || api.sent().len() == 16).await;
    let bodies: Vec<Value> = api.sent().into_iter().map(|sent| sent.body).collect();
    // By hand as before; what was put into markup is no mark.
    assert_eq!(bodies[0]["content"], "text <b>");
    assert_eq!(bodies[1]["content"], r"**bold** \*user\*");
    assert_eq!(bodies[2]["embeds"][0]["image"]["url"], "https://shop.example/p.png");
    assert_eq!(bodies[3]["content"], "https://shop.example/v.mp4");
    assert_eq!(bodies[10]["components"][0]["components"][0]["custom_id"], "Yes");
    assert_eq!(bodies[11]["components"][0]["components"][0]["style"], 5);
    assert_eq!(bodies[14]["message_reference"]["message_id"], "17");
    assert!(bodies.iter().all(|body| body["allowed_mentions"] == json!({ "parse": [] })));
    a.bot.stop().await.unwrap();
}

#[tokio::test]
async fn o3_a_long_text_arrives_in_parts_and_none_twice() {
    let (hub, graph) = (MemoryHub::new(), GraphApi::start().await);
    let text: String = (0..2_000).map(|n| format!("{n} ")).collect();
    let said = text.clone();
    let make = move |bot: BotBuilder| {
        bot.on(Route::Any, async move |ctx| Ok(ctx.reply(said.clone()).await?))
    };
    let bot = start(&hub, whatsapp(&graph), make).await;
    let body = envelope(vec![change(vec![message("m1", "491", "hi")], Vec::new())]);
    assert_eq!(post(&bot, "wa", &body).await, 200);
    until("all parts arrived", || graph.calls().len() == 3).await;
    let texts = graph.texts();
    assert!(texts.iter().all(|part| part.chars().count() <= 4_096));
    let words = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
    assert_eq!(words(&texts.join(" ")), words(&text));
    bot.stop().await.unwrap();
}

#[tokio::test]
async fn o5_a_webhook_takes_and_returns_what_is_more_than_text() {
    let mut bots = Bots::new();
    let make = |bot: BotBuilder| {
        bot.provider(WebhookProvider::new("web"))
            .on(Route::kind(Kind::Photo), async |ctx| {
                let file = ctx.message().received();
                Ok(ctx.reply(format!("{} {file:?}", ctx.text())).await?)
            })
            .on(Route::choice("t"), async |ctx| {
                Ok(ctx.reply(format!("chosen: {}", ctx.text())).await?)
            })
            .on(Route::Any, async |ctx| {
                let drinks = [botmesh::content::Button::new("t", "Tea")];
                Ok(ctx.reply(Content::text("What?").buttons(drinks)).await?)
            })
    };
    let a = bots.start(make).await;
    let (hooks, link, store) = (a.bot.webhooks(), a.bot.link(), a.bot.store());
    let (_, hook) = hooks.iter().find(|(id, _)| id == "web").unwrap();
    let request = |method: &str, path: &str, query: &str, body: Value| WebhookRequest {
        method: method.into(),
        path: path.into(),
        query: query.into(),
        headers: Vec::new(),
        body: body.to_string().into(),
    };
    for (id, text, more) in [
        ("1", "hi", json!({})),
        ("2", "Tea", json!({ "choice": { "id": "t", "title": "Tea" } })),
        ("3", "my dog", json!({ "media": { "kind": "photo", "url": "https://a.example/d.png" } })),
    ] {
        let mut body = json!({ "id": id, "chat": "c", "text": text });
        body.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        let answer = hook.handle(request("POST", "", "", body), &link, &*store).await;
        assert_eq!(answer.status, 200);
    }
    let replies = async || -> Vec<Value> {
        let asked = request("GET", "replies", "chat=c", Value::Null);
        serde_json::from_slice(&hook.handle(asked, &link, &*store).await.body).unwrap()
    };
    while replies().await.len() < 3 {
        tokio::task::yield_now().await;
    }
    let replies = replies().await;
    assert_eq!(replies[0]["text"], "What?");
    assert_eq!(replies[0]["buttons"], json!([{ "id": "t", "title": "Tea" }]));
    assert_eq!(replies[1]["text"], "chosen: Tea");
    let file = replies[2]["text"].as_str().unwrap();
    assert!(
        file.starts_with("my dog File(File { kind: Photo, id: \"https://a.example/d.png\""),
        "{file}"
    );
}

/// As programs of the release ask: with more answers than there is room for, and one of them twice.
#[tokio::test]
async fn o6_a_question_is_asked_however_many_answers_it_has() {
    const WHICH: botmesh::FlowId<()> = botmesh::FlowId::new("which");
    let (hub, graph) = (MemoryHub::new(), GraphApi::start().await);
    let make = |bot: BotBuilder| {
        bot.conversation(WHICH, async |c| {
            let days = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "a"];
            let day = c.ask("Which?").choice(days.map(|day| (day, day))).await?;
            Ok(c.say(day).await?)
        })
        .on(Route::Any, async |ctx| Ok(ctx.enter(WHICH, ()).await?))
    };
    let bot = start(&hub, whatsapp(&graph), make).await;
    for (id, text) in [("m1", "hi"), ("m2", "11")] {
        let body = envelope(vec![change(vec![message(id, "491", text)], Vec::new())]);
        assert_eq!(post(&bot, "wa", &body).await, 200);
    }
    until("it is answered", || graph.calls().len() == 2).await;
    assert!(graph.texts()[0].starts_with("Which?\n1. a\n2. b"));
    assert_eq!(graph.texts()[1], "k");
    bot.stop().await.unwrap();
}

#[tokio::test]
async fn o8_what_is_posted_under_a_key_is_said_once() {
    let mut bots = Bots::new();
    let a = bots.start(nothing).await;
    let b = bots.start(nothing).await;
    let ann = a.provider.user("ann");
    for bot in [&a.bot, &b.bot, &a.bot] {
        bot.handle().post_once("order-7", ann.chat(), "It is on its way.").await.unwrap();
    }
    a.bot.handle().post_once("order-8", ann.chat(), "This one, too.").await.unwrap();
    ann.hears("It is on its way.").await.hears("This one, too.").await;
    assert_eq!(ann.heard().len(), 2);
}

/// What has to be left of [`everything`] where a platform shows nothing but text.
pub fn assert_all_as_text(texts: &[String]) {
    let kept = "text <b>|bold|/p.png|/v.mp4|/a.mp3|/v.ogg|/d.pdf|/s.webp|Ring 1|+43 1|2. No|\
                https://shop.example/|2. Coffee|template|quote|native";
    assert_eq!(texts.len(), everything().len(), "{texts:?}");
    for (text, kept) in texts.iter().zip(kept.split('|')) {
        assert!(text.contains(kept), "{kept:?} is not in {text:?}");
    }
}

#[tokio::test]
async fn o2_a_mail_shows_each_kind_as_text() {
    let (hub, smtp) = (MemoryHub::new(), support::smtp::Smtp::start().await);
    let a = super::email::start(&hub, super::email::email().smtp(smtp.server()), nothing).await;
    for (n, content) in everything().into_iter().enumerate() {
        a.bot.handle().post(&ChatKey::new("mail", "ann@a.example"), content).await.unwrap();
        until("it is sent", || smtp.taken().len() > n).await;
    }
    let parser = mail_parser::MessageParser::default();
    let text = |raw: &str| parser.parse(raw).unwrap().body_text(0).unwrap().into_owned();
    assert_all_as_text(&smtp.taken().iter().map(|mail| text(&mail.raw)).collect::<Vec<_>>());
    a.bot.stop().await.unwrap();
}

#[tokio::test]
async fn q3_an_unknown_template_and_a_file_that_the_platform_cannot_load_are_kept() {
    let (hub, graph) = (MemoryHub::new(), GraphApi::start().await);
    let bot = start(&hub, whatsapp(&graph), nothing).await;
    let (handle, chat) = (bot.handle(), ChatKey::new("wa", format!("{ACCOUNT}/491")));
    let mut events = bot.events();
    for (content, status, code, said) in [
        (Content::template("none", "en"), 404, 132_001, "Template name does not exist"),
        (Content::photo("https://shop.example/none.png"), 400, 131_053, "Media upload error"),
    ] {
        graph.fail_next(status, json!({ "code": code, "message": said }), None);
        handle.post(&chat, content).await.unwrap();
        let told = super::support::next_event(&mut events, |event| match event {
            botmesh::bot::Event::Undelivered { why, .. } => Some(why.clone()),
            _ => None,
        });
        assert!(told.await.contains(said));
    }
    handle.post(&chat, "next").await.unwrap();
    until("the chat goes on", || graph.calls().len() == 1).await;
    assert_eq!(handle.undelivered().await.unwrap().len(), 2);
    bot.stop().await.unwrap();
}
