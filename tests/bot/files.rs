//! Pictures and documents from bytes and from files: to every platform that takes them, and from every
//! one that has some.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use axum::response::Redirect;
use botmesh::Content;
use botmesh::bot::{Bot, BotBuilder, PostError, Route};
use botmesh::content::{Kind, MediaKind};
use botmesh::provider::discord::Discord;
use botmesh::provider::meta::Meta;
use botmesh::provider::telegram::Telegram;
use botmesh::provider::webchat::Webchat;
use botmesh::provider::webhook::WebhookProvider;
use botmesh::provider::{FileError, Provider, WebhookRequest};
use botmesh::testing::MemoryHub;
use botmesh::types::ChatKey;
use serde_json::{Value, json};

use super::discord::{discord, listens};
use super::meta::{ACCOUNT, change, envelope, post, secret, start, whatsapp};
use super::support::{Bots, until};
use support::bot_api::{BotApi, TOKEN, message};
use support::discord_api::{DiscordApi, channel};
use support::forms::Posted;
use support::graph_api::GraphApi;
use support::smtp::Smtp;

const MENU: &[u8; 17_578] = include_bytes!("../../src/cli/menu.png");

fn nothing(bot: BotBuilder) -> BotBuilder {
    bot.on(Route::Any, async |_| Ok(()))
}

/// Says how many bytes a file has, or why it is not loaded.
fn weighs(bot: BotBuilder) -> BotBuilder {
    bot.on(Route::kind(Kind::Photo), async |ctx| {
        let said = match ctx.media(20_000).await {
            Ok(bytes) => format!("{} bytes", bytes.len()),
            Err(error) => error.to_string(),
        };
        Ok(ctx.reply(said).await?)
    })
    .on(Route::Any, async |ctx| {
        assert_eq!(ctx.media(1).await, Err(FileError::NoFile));
        Ok(ctx.reply("no file").await?)
    })
}

fn is_menu(file: &Posted, name: &str) {
    assert_eq!((&*file.name, &*file.mime), (name, "image/png"));
    assert_eq!(&file.bytes[..], MENU);
}

async fn telegram(api: &BotApi, make: impl FnOnce(BotBuilder) -> BotBuilder) -> Bot {
    let hub = MemoryHub::new();
    let telegram = Telegram::new("tg", TOKEN).base_url(&api.url).poll_seconds(20);
    let store = hub.store(MemoryHub::default_prefix());
    let coordination = botmesh::bot::Coordination::new(store.coordinator(Default::default()));
    let bot = make(Bot::builder()).provider(telegram).store(store).coordination(coordination);
    let bot = bot.build().await.unwrap();
    bot.start().await.unwrap();
    bot
}

#[tokio::test]
async fn o1_telegram_gets_and_gives_files() {
    let api = BotApi::start().await;
    let bot = telegram(&api, weighs).await;
    let chat = ChatKey::new("tg", "7");
    let menu = Content::photo(MENU).caption("*Menu*").buttons(["Order"]);
    bot.handle().post(&chat, menu).await.unwrap();
    until("it arrived", || api.files().len() == 1).await;
    is_menu(&api.files()[0], "photo.png");
    let (method, said) = api.calls()[0].clone();
    assert_eq!((method.as_str(), &said["caption"]), ("sendPhoto", &json!("*Menu*")));
    assert_eq!(said["reply_markup"]["inline_keyboard"][0][0]["text"], "Order");

    let from_a_file = Content::document(Path::new("src/cli/menu.png"));
    bot.handle().post(&chat, from_a_file).await.unwrap();
    until("the second, too", || api.files().len() == 2).await;
    is_menu(&api.files()[1], "menu.png");

    // A user's.
    api.keep("f1", &MENU[..]);
    api.keep("f2", vec![0; 20_001]);
    for (id, wanted) in [
        ("f1", "17578 bytes"),
        (
            "f2",
            "the file exceeds the limit of 20000 bytes; raise the limit or ask for a smaller file",
        ),
        ("f3", "the file is no longer available: 400: Bad Request: invalid file_id"),
    ] {
        let mut sent = message(7, "");
        sent.as_object_mut().unwrap().remove("text");
        sent["photo"] = json!([{ "file_id": "small" }, { "file_id": id }]);
        api.update("message", sent);
        until(id, || api.sent_to(7).last().is_some_and(|last| last == wanted)).await;
    }
    bot.stop().await.unwrap();
}

#[tokio::test]
async fn o1_whatsapp_and_messenger_are_given_a_file_before_it_is_said() {
    let graph = GraphApi::start().await;
    let bot = start(&MemoryHub::new(), whatsapp(&graph), weighs).await;
    let chat = ChatKey::new("wa", format!("{ACCOUNT}/491"));
    bot.handle().post(&chat, Content::photo(MENU).caption("Menu")).await.unwrap();
    until("it is said", || graph.calls().len() == 1).await;
    is_menu(&graph.files()[0].1, "photo.png");
    assert_eq!(graph.calls()[0].body["image"], json!({ "id": "media0", "caption": "Menu" }));

    graph.keep("f1", &MENU[..]);
    graph.keep("f2", vec![0; 20_001]);
    for (n, (id, wanted)) in [
        ("f1", "17578 bytes"),
        (
            "f2",
            "the file exceeds the limit of 20000 bytes; raise the limit or ask for a smaller file",
        ),
    ]
    .iter()
    .enumerate()
    {
        let image = json!({ "id": format!("m{n}"), "from": "491", "timestamp": "1767225600",
            "type": "image", "image": { "id": id, "mime_type": "image/png" } });
        let body = envelope(vec![change(vec![image], Vec::new())]);
        assert_eq!(post(&bot, "wa", &body).await, 200);
        until(id, || graph.calls().last().is_some_and(|c| c.body["text"]["body"] == *wanted)).await;
    }
    bot.stop().await.unwrap();

    let graph = GraphApi::start().await;
    let messenger = Meta::messenger("m", secret(), secret()).account(ACCOUNT, "token");
    let bot = start(&MemoryHub::new(), messenger.base_url(&graph.url), nothing).await;
    let chat = ChatKey::new("m", format!("{ACCOUNT}/u1"));
    bot.handle().post(&chat, Content::photo(MENU)).await.unwrap();
    until("it is said", || graph.calls().len() == 1).await;
    let attached = json!({ "type": "image", "payload": { "attachment_id": "media0" } });
    assert_eq!(graph.calls()[0].body["message"]["attachment"], attached);
    bot.stop().await.unwrap();
}

#[tokio::test]
async fn o1_discord_gets_a_file_with_its_message() {
    let (hub, api) = (MemoryHub::new(), DiscordApi::start().await);
    let a = super::discord::start(&hub, discord(&api), nothing).await;
    listens(&api).await;
    let chat = ChatKey::new("dc", channel(7));
    let report = Content::document(b"a;b\n1;2\n").file_name("report.csv").caption("Today");
    a.bot.handle().post(&chat, report).await.unwrap();
    until("it arrived", || api.sent().len() == 1).await;
    let [file] = &api.files()[..] else { panic!("one file") };
    assert_eq!((&*file.name, &file.bytes[..]), ("report.csv", &b"a;b\n1;2\n"[..]));
    assert_eq!(api.sent()[0].text, "Today");
    a.bot.stop().await.unwrap();

    // Files of users are loaded from Discord, and from nowhere else.
    let file = |url: &str| botmesh::content::File::new(MediaKind::Photo, url);
    for url in
        ["http://127.0.0.1:1/x", "https://evil.example/x", "http://cdn.discordapp.com/x", "x"]
    {
        let loaded = Discord::new("dc", "t").load_file(&chat, &file(url), 9).await;
        assert!(matches!(loaded, Err(FileError::Gone { .. })), "{url}: {loaded:?}");
    }
}

#[tokio::test]
async fn o1_a_mail_takes_files_along_and_brings_some() {
    let (hub, smtp) = (MemoryHub::new(), Smtp::start().await);
    let email = super::email::email().smtp(smtp.server());
    let a = super::email::start(&hub, email.clone(), weighs).await;
    let mail = "From: ann@a.example\r\nMessage-ID: <m1@a.example>\r\nSubject: my dog\r\n\
                MIME-Version: 1.0\r\nContent-Type: multipart/mixed; boundary=x\r\n\r\n\
                --x\r\nContent-Type: text/plain\r\n\r\nlook\r\n\
                --x\r\nContent-Type: image/png; name=dog.png\r\n\
                Content-Disposition: attachment; filename=dog.png\r\n\
                Content-Transfer-Encoding: base64\r\n\r\niVBORw==\r\n--x--\r\n";
    super::email::hand_in(&email, mail.as_bytes()).await.unwrap();
    until("it is answered", || smtp.taken().len() == 1).await;
    assert!(smtp.taken()[0].raw.contains("4 bytes"), "{}", smtp.taken()[0].raw);

    let menu = Content::document(MENU).file_name("menu.png").caption("Here you are.");
    a.bot.handle().post(&ChatKey::new("mail", "ann@a.example"), menu).await.unwrap();
    until("it is sent", || smtp.taken().len() == 2).await;
    let raw = &smtp.taken()[1].raw;
    assert!(raw.contains("Here you are.") && raw.contains("filename=\"menu.png\""), "{raw}");
    assert!(raw.contains("Content-Type: image/png") && raw.contains("iVBORw0KGgo"), "{raw}");
    a.bot.stop().await.unwrap();
}

#[tokio::test]
async fn o1_a_program_finds_files_below_the_webhook() {
    let mut bots = Bots::new();
    let make = |bot: BotBuilder| {
        bot.provider(Webchat).on(Route::Any, async |ctx| {
            ctx.reply(Content::photo(MENU)).await?;
            Ok(ctx.reply(Content::document(b"<html><script>1</script>")).await?)
        })
    };
    let (a, b) = (bots.start(make).await, bots.start(make).await);
    let hook = |bot: &Bot| bot.webhooks().into_iter().find(|hook| hook.0 == "webchat").unwrap().1;
    let ask = async |bot: &Bot, method: &str, path: &str, body: Value| {
        let (method, path, query) = (method.to_owned(), path.to_owned(), String::new());
        let request = WebhookRequest {
            method,
            path,
            query,
            headers: Vec::new(),
            body: body.to_string().into(),
        };
        hook(bot).handle(request, &bot.link(), &*bot.store()).await
    };
    let said = json!({ "id": "1", "chat": "c", "text": "menu" });
    assert_eq!(ask(&a.bot, "POST", "", said).await.status, 200);
    let room = botmesh::provider::webchat::room("c");
    a.bot.store().outbox_beyond(&room, 1).await.unwrap();
    let entries = b.bot.store().outbox(&room, 0, 9).await.unwrap();
    for (entry, mime, shown) in
        [(&entries[0], "image/png", "inline"), (&entries[1], "text/html", "attachment")]
    {
        assert!(entry.body.len() < 500, "its name, and not its bytes");
        let body: Value = serde_json::from_slice(&entry.body).unwrap();
        let id = body["content"]["media"]["file"]["sha256"].as_str().unwrap();
        let answer = ask(&b.bot, "GET", &format!("files/{id}"), Value::Null).await;
        let header =
            |name: &str| answer.headers.iter().find(|one| one.0 == name).unwrap().1.clone();
        assert_eq!((answer.status, header("content-type")), (200, mime.to_owned()));
        assert_eq!(header("content-disposition"), shown);
        assert!(header("content-security-policy").contains("sandbox"));
    }
    for none in ["files/", "files/../x", &format!("files/{}", "0".repeat(64))] {
        assert_eq!(ask(&a.bot, "GET", none, Value::Null).await.status, 404, "{none}");
    }
}

#[tokio::test]
async fn o2_a_file_that_cannot_be_said_is_refused_at_the_call() {
    let graph = GraphApi::start().await;
    let bot = start(&MemoryHub::new(), whatsapp(&graph), nothing).await;
    let chat = ChatKey::new("wa", format!("{ACCOUNT}/491"));
    let dir = tempfile::tempdir().unwrap();
    let large = dir.path().join("large.bin");
    std::fs::File::create(&large).unwrap().set_len(1 << 40).unwrap();
    for (content, wanted) in [
        (Content::photo(Path::new("no/such.png")), "failed to read the file no/such.png"),
        (Content::photo(Vec::new()), "the photo is empty (0 bytes), so WhatsApp"),
        (Content::photo(vec![1; (5 << 20) + 1]), "is 5242881 bytes, but WhatsApp allows 5242880"),
        (Content::document(large), "is 1099511627776 bytes, but the cluster allows 52428800"),
        (Content::photo(dir.path()), "failed to read"),
    ] {
        let refused = bot.handle().post(&chat, content).await.unwrap_err();
        assert!(matches!(refused, PostError::Content(_)), "{refused}");
        assert!(refused.to_string().contains(wanted), "{wanted:?}: {refused}");
    }
    bot.stop().await.unwrap();
}

/// A conversation may ask for a file and look into it.
#[tokio::test]
async fn o5_a_conversation_loads_what_it_asked_for() {
    const DOG: botmesh::FlowId<()> = botmesh::FlowId::new("dog");
    let api = BotApi::start().await;
    api.keep("f1", &MENU[..]);
    let make = |bot: BotBuilder| {
        bot.conversation(DOG, async |c| {
            let file = c.ask_media("A picture?").await?;
            let bytes = c.media(&file, 1 << 20).await?;
            Ok(c.say(format!("{} bytes", bytes.len())).await?)
        })
        .on(Route::Any, async |ctx| Ok(ctx.enter(DOG, ()).await?))
    };
    let bot = telegram(&api, make).await;
    api.says(7, "hi");
    until("it asks", || api.sent_to(7) == ["A picture?"]).await;
    let mut sent = message(7, "");
    sent.as_object_mut().unwrap().remove("text");
    sent["document"] = json!({ "file_id": "f1" });
    api.update("message", sent);
    until("it has seen it", || api.sent_to(7).last().unwrap() == "17578 bytes").await;
    bot.stop().await.unwrap();
}

/// Whoever posts a message chooses the address of its file, so the author says where files may be.
#[tokio::test]
async fn o5_files_by_webhook_are_loaded_from_where_the_author_allows_it() {
    let asked: Arc<AtomicU32> = Arc::default();
    let (counted, menu) = (asked.clone(), async || &MENU[..]);
    let router = axum::Router::new()
        .route("/menus/menu.png", axum::routing::get(menu))
        .route("/menus/large.png", axum::routing::get(async || vec![0_u8; 20_001]))
        .route("/menus/elsewhere.png", axum::routing::get(async || Redirect::to("/menus/menu.png")))
        .route("/secret.png", axum::routing::get(menu))
        .layer(axum::middleware::map_request(move |request: axum::extract::Request| {
            counted.fetch_add(1, Ordering::SeqCst);
            async { request }
        }));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move { axum::serve(listener, router).await });

    let below = format!("{at}/menus");
    let new = || WebhookProvider::new("hook");
    let nowhere = "is not allowed: allow it with .files_from(..) on provider hook";
    for (provider, file, wanted) in [
        (new(), "menus/menu.png", nowhere),
        (
            new().files_from(&below).unwrap(),
            "menus/menu.png",
            "allow it with .files_from_private(..)",
        ),
        (new().files_from_private(&below).unwrap(), "menus/menu.png", "17578 bytes"),
        (
            new().files_from_private(&below).unwrap(),
            "menus/large.png",
            "exceeds the limit of 20000 bytes",
        ),
        (new().files_from_private(&below).unwrap(), "menus/elsewhere.png", "status 303"),
        (new().files_from_private(&below).unwrap(), "menus/../secret.png", nowhere),
        (new().files_from_private(&below).unwrap(), "menus/none.png", "status 404"),
    ] {
        let before = asked.load(Ordering::SeqCst);
        let bot = weighs(Bot::builder()).provider(provider).build().await.unwrap();
        bot.start().await.unwrap();
        let media = json!({ "kind": "photo", "url": format!("{at}/{file}") });
        let message = json!({ "id": "1", "chat": "ann", "text": "", "media": media });
        let hook = bot.webhooks().remove(0).1;
        let request = |method: &str, path: &str, query: &str, body: Value| WebhookRequest {
            method: method.into(),
            path: path.into(),
            query: query.into(),
            headers: Vec::new(),
            body: body.to_string().into(),
        };
        let posted =
            hook.handle(request("POST", "", "", message), &bot.link(), &*bot.store()).await;
        assert_eq!(posted.status, 200);
        let said = loop {
            let list = request("GET", "replies", "chat=ann", Value::Null);
            let list = hook.handle(list, &bot.link(), &*bot.store()).await;
            let list: Value = serde_json::from_slice(&list.body).unwrap();
            if let Some(said) = list[0]["text"].as_str() {
                break said.to_owned();
            }
            tokio::task::yield_now().await;
        };
        assert!(said.contains(wanted), "{file}: {said}");
        let barred = wanted.contains("allow it");
        assert_eq!(asked.load(Ordering::SeqCst) - before, u32::from(!barred), "{file}: {said}");
    }
}

#[tokio::test]
async fn o5_files_of_discord_messenger_and_instagram_are_loaded_within_a_bound() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let base = format!("http://{}", listener.local_addr().unwrap());
    let host = axum::Router::new().route("/menu.png", axum::routing::get(&MENU[..]));
    tokio::spawn(async move { axum::serve(listener, host).await });
    let providers: [&dyn Provider; 3] = [
        &Discord::new("x", "t").base_url(&base),
        &Meta::messenger("x", secret(), secret()),
        &Meta::instagram("x", secret(), secret()),
    ];
    let file = botmesh::content::File::new(MediaKind::Photo, format!("{base}/menu.png"));
    let chat = ChatKey::new("x", "ann");
    for provider in providers {
        assert_eq!(&provider.load_file(&chat, &file, 20_000).await.unwrap()[..], MENU);
        assert_eq!(provider.load_file(&chat, &file, 9).await, Err(FileError::TooLarge { max: 9 }));
    }
}
