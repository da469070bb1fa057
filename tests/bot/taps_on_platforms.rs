//! Taps, typed choices, albums and split texts in the form that each platform delivers them.

use std::sync::Arc;

use botmesh::bot::{Bot, BotBuilder, Convo, Coordination, Flow, FlowId, Next, Result, Route};
use botmesh::content::{Button, Kind};
use botmesh::provider::meta::Meta;
use botmesh::provider::telegram::Telegram;
use botmesh::provider::webchat::Webchat;
use botmesh::provider::webhook::WebhookProvider;
use botmesh::provider::{Provider, WebhookRequest};
use botmesh::testing::MemoryHub;
use botmesh::types::ChatKey;
use botmesh::{Content, steps};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::discord::{discord, listens};
use super::meta::{self, ACCOUNT, change, envelope, post, secret, whatsapp};
use super::support::{PATIENCE, until};
use super::taps::{INACTIVE, wiping};
use support::bot_api::{BotApi, TOKEN, message};
use support::discord_api::DiscordApi;
use support::graph_api::GraphApi;

const INACTIVE_DE: &str = "Diese Schaltfläche ist nicht mehr aktiv.";

async fn start(hub: &MemoryHub, provider: impl Provider, bot: BotBuilder) -> Bot {
    let store = hub.store(MemoryHub::default_prefix());
    let coordination = Coordination::new(store.coordinator(Default::default()));
    let bot = bot.provider(provider).store(store).coordination(coordination).build().await.unwrap();
    bot.start().await.unwrap();
    bot
}

/// A Telegram user whose app is set to German.
struct TelegramUser {
    api: BotApi,
    heard: usize,
}

impl TelegramUser {
    async fn new() -> Self {
        Self { api: BotApi::start().await, heard: 0 }
    }

    fn provider(&self) -> Telegram {
        Telegram::new("tg", TOKEN).base_url(&self.api.url).poll_seconds(20)
    }

    async fn hears(&mut self, text: &str) -> Value {
        let sent = || self.api.calls().into_iter().filter(|call| call.0 == "sendMessage");
        until(text, || sent().count() > self.heard).await;
        let body = sent().nth(self.heard).unwrap().1;
        self.heard += 1;
        assert_eq!(body["text"], text);
        body
    }

    async fn asks(&mut self, text: &str, reply: &str) -> Value {
        self.api.says(7, text);
        self.hears(reply).await
    }

    /// Taps a button of a message that Telegram no longer includes in the update.
    fn taps(&self, sent: &Value, button: usize) {
        let rows = sent["reply_markup"]["inline_keyboard"].as_array().unwrap();
        let mut buttons = rows.iter().flat_map(|row| row.as_array().unwrap());
        let (data, from) = (&buttons.nth(button).unwrap()["callback_data"], message(7, ""));
        let inaccessible = json!({ "chat": from["chat"], "message_id": 2, "date": 0 });
        let tap = json!({ "id": "c", "from": from["from"], "data": data, "message": inaccessible });
        self.api.update("callback_query", tap);
    }

    fn sends_photo(&self, album: &str, file: &str) {
        let mut photo = message(7, "");
        photo.as_object_mut().unwrap().remove("text");
        (photo["photo"], photo["media_group_id"]) = (json!([{ "file_id": file }]), album.into());
        self.api.update("message", photo);
    }

    fn says_at(&self, second: u64, text: &str) {
        let mut said = message(7, text);
        said["date"] = (1_700_000_000 + second).into();
        self.api.update("message", said);
    }
}

#[tokio::test]
async fn v1_telegram_ties_a_tap_to_its_question() {
    let mut ann = TelegramUser::new().await;
    let _bot = start(&MemoryHub::new(), ann.provider(), wiping(Bot::builder())).await;
    let copy = ann.asks("wipe", "Copy?").await;
    ann.taps(&copy, 0);
    let delete = ann.hears("Delete?").await;
    ann.taps(&copy, 0);
    ann.hears(INACTIVE_DE).await;
    // The buttons show no positions.
    ann.asks("1", "Delete?").await;
    ann.taps(&delete, 1);
    ann.hears("Name?").await;
    ann.asks("Ann", "[true, false] Ann").await;
}

#[tokio::test]
async fn v1_discord_ties_a_tap_to_its_question() {
    let api = DiscordApi::start().await;
    let _bot = start(&MemoryHub::new(), discord(&api), wiping(Bot::builder())).await;
    listens(&api).await;
    api.says(7, "wipe");
    for (sent, (question, button)) in [(0, 0), (0, 0), (1, 1)].into_iter().enumerate() {
        until("the reply arrives", || api.sent().len() > sent).await;
        let id =
            &api.sent()[question].body["components"][0]["components"][button]["custom_id"].clone();
        api.asks(7, 3, &json!({ "custom_id": id, "component_type": 2 }));
    }
    until("it asks for the name", || api.sent().len() == 4).await;
    api.says(7, "Ann");
    until("it ends", || api.sent().len() == 5).await;
    let texts: Vec<String> = api.sent().into_iter().map(|sent| sent.text).collect();
    assert_eq!(texts, ["Copy?", "Delete?", INACTIVE_DE, "Name?", "[true, false] Ann"]);
}

async fn to_whatsapp(bot: &Bot, graph: &GraphApi, message: Value) -> Value {
    let before = graph.calls().len();
    assert_eq!(post(bot, "wa", &envelope(vec![change(vec![message], Vec::new())])).await, 200);
    until("the reply arrives", || graph.calls().len() > before).await;
    graph.calls().remove(before).body
}

#[tokio::test]
async fn v1_whatsapp_ties_a_tap_to_its_question() {
    let graph = GraphApi::start().await;
    let bot = start(&MemoryHub::new(), whatsapp(&graph), wiping(Bot::builder())).await;
    let tap = |id: &str, sent: &Value, button: usize| {
        let reply = &sent["interactive"]["action"]["buttons"][button]["reply"];
        json!({ "id": id, "from": "491", "timestamp": "1700000000", "type": "interactive",
            "interactive": { "type": "button_reply", "button_reply": reply } })
    };
    let copy = to_whatsapp(&bot, &graph, meta::message("1", "491", "wipe")).await;
    let delete = to_whatsapp(&bot, &graph, tap("2", &copy, 0)).await;
    assert_eq!(to_whatsapp(&bot, &graph, tap("3", &copy, 0)).await["text"]["body"], INACTIVE);
    to_whatsapp(&bot, &graph, tap("4", &delete, 1)).await;
    let last = to_whatsapp(&bot, &graph, meta::message("5", "491", "Ann")).await;
    assert_eq!(last["text"]["body"], "[true, false] Ann");
}

#[tokio::test]
async fn v1_messenger_and_instagram_tie_a_tap_to_its_question_and_hide_the_token() {
    let both = [
        ("page", Meta::messenger("m", secret(), secret())),
        ("instagram", Meta::instagram("m", secret(), secret())),
    ];
    for (object, meta) in both {
        let (graph, seen) = (GraphApi::start().await, Arc::new(Mutex::new(Vec::new())));
        let noted = seen.clone();
        let bot = wiping(Bot::builder()).before_message(async move |ctx| {
            noted.lock().push(ctx.message().extra["payload"].clone());
            Ok(botmesh::bot::Pass::On)
        });
        let meta = meta.account(ACCOUNT, "token").base_url(&graph.url);
        let bot = start(&MemoryHub::new(), meta, bot).await;
        let mut message = json!({ "text": "wipe" });
        for n in 0..3 {
            message["mid"] = format!("m{n}").into();
            let event = json!({ "sender": { "id": "u1" }, "recipient": { "id": ACCOUNT },
                "timestamp": 1_700_000_000_000_u64, "message": message });
            let entry = json!({ "id": ACCOUNT, "messaging": [event] });
            assert_eq!(post(&bot, "m", &json!({ "object": object, "entry": [entry] })).await, 200);
            until("the reply arrives", || graph.calls().len() > n).await;
            let payload = graph.calls()[0].body["message"]["quick_replies"][0]["payload"].clone();
            message = json!({ "text": "Yes", "quick_reply": { "payload": payload } });
        }
        assert_eq!(graph.calls()[2].body["message"]["text"], INACTIVE);
        assert_eq!(seen.lock()[1..], ["Yes", "Yes"]);
    }
}

/// Posts a message to the bot's only webhook, and returns the reply to it.
async fn to_webhook(bot: &Bot, id: usize, text: &str, choice: &Value) -> Value {
    let (channel, hook) = bot.webhooks().into_iter().next().unwrap();
    let body = json!({ "id": id.to_string(), "chat": "c", "text": text, "choice": choice });
    let request = WebhookRequest {
        method: "POST".into(),
        path: String::new(),
        query: String::new(),
        headers: Vec::new(),
        body: body.to_string().into(),
    };
    assert_eq!(hook.handle(request, &bot.link(), &*bot.store()).await.status, 200);
    let chat = ChatKey::new(channel, "c");
    let listed = async {
        loop {
            if let Some(reply) = bot.handle().export(&chat).await.unwrap()["replies"].get(id) {
                return reply.clone();
            }
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(PATIENCE, listed).await.unwrap()
}

#[tokio::test]
async fn v1_a_webhook_client_returns_the_whole_button_or_a_bare_id() {
    let bot = start(&MemoryHub::new(), WebhookProvider::new("web"), wiping(Bot::builder())).await;
    let yes = to_webhook(&bot, 0, "wipe", &Value::Null).await["buttons"][0].clone();
    assert_eq!(yes["id"], "Yes");
    assert_eq!(to_webhook(&bot, 1, "Yes", &yes).await["text"], "Delete?");
    assert_eq!(to_webhook(&bot, 2, "Yes", &yes).await["text"], INACTIVE);
    let bare = json!({ "id": "No", "title": "No" });
    assert_eq!(to_webhook(&bot, 3, "No", &bare).await["text"], "Name?");
    assert_eq!(to_webhook(&bot, 4, "No", &bare).await["text"], "Name?");
    assert_eq!(to_webhook(&bot, 5, "Ann", &Value::Null).await["text"], "[true, false] Ann");
}

#[tokio::test]
async fn v1_the_chat_page_ties_a_tap_to_its_question() {
    let bot = start(&MemoryHub::new(), Webchat, wiping(Bot::builder())).await;
    let copy = to_webhook(&bot, 0, "wipe", &Value::Null).await;
    let yes = json!({ "id": copy["buttons"][0]["id"], "title": "Yes" });
    assert_eq!(to_webhook(&bot, 1, "Yes", &yes).await["text"], "Delete?");
    assert_eq!(to_webhook(&bot, 2, "Yes", &yes).await["text"], INACTIVE);
}

const PICK: FlowId<Vec<(String, String)>> = FlowId::new("pick");

/// Offers the choices in a message such as `id=title,id=title`, and replies with the selected title.
fn picking(bot: BotBuilder) -> BotBuilder {
    bot.conversation(PICK, async |c| {
        let choices = c.state.clone().into_iter();
        let choices: Vec<_> = choices.map(|(id, title)| (Button::new(id, &title), title)).collect();
        let title = c.ask("Which?").one_of(choices).await?;
        Ok(c.say(title).await?)
    })
    .on(Route::regex("="), async |ctx| {
        let pairs = ctx.text().split(',').filter_map(|pair| pair.split_once('='));
        let pairs: Vec<_> = pairs.map(|(id, title)| (id.to_owned(), title.to_owned())).collect();
        Ok(ctx.enter(PICK, pairs).await?)
    })
}

#[tokio::test]
async fn v4_staff_and_history_get_the_title_although_the_id_is_long_and_no_title_is_reported() {
    let mut ann = TelegramUser::new().await;
    let seen = Arc::new(Mutex::new(Vec::new()));
    let noted = seen.clone();
    let bot = picking(Bot::builder()).remember(10).on(Route::WithPerson, async move |ctx| {
        noted.lock().push(ctx.message().choice().unwrap().id);
        Ok(ctx.reply(format!("staff: {}", ctx.text())).await?)
    });
    let bot = start(&MemoryHub::new(), ann.provider(), bot).await;
    let (long, chat) = ("x".repeat(64), ChatKey::new("tg", "7"));
    let question = ann.asks(&format!("{long}=Tuesday,day:6=Wednesday"), "Which?").await;
    ann.taps(&question, 0);
    ann.hears("Tuesday").await;
    bot.handle().hand_to_person(&chat).await.unwrap();
    for (button, title) in ["Tuesday", "Wednesday"].into_iter().enumerate() {
        ann.taps(&question, button);
        ann.hears(&format!("staff: {title}")).await;
    }
    assert_eq!(*seen.lock(), [long.as_str(), "day:6"]);
    let exported = bot.handle().export(&chat).await.unwrap();
    let history = exported["history"].to_string();
    assert!(history.contains(r#""text":"Wednesday""#) && !history.contains("q~"), "{history}");
}

#[tokio::test]
async fn v4_a_route_gets_the_title_unless_it_matches_only_the_id() {
    let mut ann = TelegramUser::new().await;
    let long = "Заказать столик на сегодняшний вечер";
    let bot = Bot::builder()
        .on(Route::regex("^order:"), async |ctx| {
            Ok(ctx.reply(format!("id {}", ctx.text())).await?)
        })
        .on(Route::Any, async |ctx| Ok(ctx.reply(format!("any {}", ctx.text())).await?));
    let bot = start(&MemoryHub::new(), ann.provider(), bot).await;
    let menu = Content::text("Menu").buttons([Button::new("order:5", "Tea"), Button::from(long)]);
    bot.handle().post(&ChatKey::new("tg", "7"), menu).await.unwrap();
    let menu = ann.hears("Menu").await;
    ann.taps(&menu, 0);
    ann.hears("id order:5").await;
    ann.taps(&menu, 1);
    ann.hears(&format!("any {long}")).await;
}

#[tokio::test]
async fn v5_under_buttons_a_number_is_never_a_position_or_a_hidden_id() {
    let mut ann = TelegramUser::new().await;
    let _bot = start(&MemoryHub::new(), ann.provider(), picking(Bot::builder())).await;
    for (choices, rejected, typed, title) in [
        ("a=Grade 5,b=Grade 6,c=Grade 7,d=Grade 8,e=Grade 9", "2", "5", "Grade 5"),
        ("2=Soup,1=🍕 Pizza", "1", "pizza", "🍕 Pizza"),
        ("a=2 adults,b=2 children,c=4 adults", "2", "٤", "4 adults"),
        ("a=🔴 Team,b=🔵 Team", "team", "🔵 team", "🔵 Team"),
        ("tea=Coffee,x=Tea", "milk", "tea", "Tea"),
    ] {
        ann.asks(choices, "Which?").await;
        ann.asks(rejected, "Which?").await;
        ann.asks(typed, title).await;
    }
}

#[tokio::test]
async fn v5_in_a_text_list_a_number_means_what_the_list_shows() {
    let graph = GraphApi::start().await;
    let bot = start(&MemoryHub::new(), whatsapp(&graph), picking(Bot::builder())).await;
    let titled = |numbers: std::ops::Range<u32>, unit: &str| {
        numbers.map(|n| format!("i{n}={n}{unit}")).collect::<Vec<_>>().join(",")
    };
    let dishes = "3=Asparagus with new potatoes,1=Beef,2=Cheese".to_owned();
    let cases = [
        (dishes.clone(), "1. Asparagus", "1", "Asparagus with new potatoes"),
        (dishes, "1. Asparagus", "2. beef", "Beef"),
        (titled(36..48, ""), "1. 36", "3", "38"),
        (titled(36..48, ""), "1. 36", "40", "40"),
        (titled(0..11, ""), "• 0", "3", "3"),
        (titled(2..14, " people"), "• 2 people", "4", "4 people"),
    ];
    for (n, (choices, first, typed, title)) in cases.into_iter().enumerate() {
        let list =
            to_whatsapp(&bot, &graph, meta::message(&format!("a{n}"), "491", &choices)).await;
        let list = list["text"]["body"].as_str().unwrap();
        assert!(list.starts_with(&format!("Which?\n{first}")), "{list}");
        let reply = to_whatsapp(&bot, &graph, meta::message(&format!("b{n}"), "491", typed)).await;
        assert_eq!(reply["text"]["body"], title);
    }
}

#[tokio::test]
async fn v6_buttons_have_bare_ids_while_an_older_replica_may_receive_the_tap() {
    let mut ann = TelegramUser::new().await;
    let store = MemoryHub::new().store(MemoryHub::default_prefix());
    let bot = wiping(Bot::builder())
        .provider(ann.provider())
        .coordination(Coordination::new(store.coordinator(Default::default())))
        .store(super::local_fence::without_features(store));
    let bot = bot.build().await.unwrap();
    bot.start().await.unwrap();
    let copy = ann.asks("wipe", "Copy?").await;
    assert_eq!(copy["reply_markup"]["inline_keyboard"][0][0]["callback_data"], "Ja");
    ann.taps(&copy, 0);
    ann.hears("Delete?").await;
}

#[tokio::test]
async fn v7_a_command_with_the_bots_name_cancels_goes_back_and_is_routed() {
    let mut bots = super::support::Bots::new();
    let a = bots.start(wiping).await;
    let ann = a.provider.participant("group", "ann");
    ann.says("wipe").await.hears("Copy?").await.says("yes").await.hears("Delete?").await;
    ann.says("/Help@this_bot").await.hears("Help.").await.hears("Delete?").await;
    ann.says("/back@this_bot").await.hears("Copy?").await;
    ann.says("/cancel@this_bot").await.hears("Bye.").await;
}

steps! { enum Report { What, Photo } }
const REPORT: FlowId<()> = FlowId::new("report");

async fn report(at: Report, c: &mut Convo<()>) -> Result<Next<Report>> {
    match at {
        Report::What => drop(c.ask("What?").attempts(2).await?),
        Report::Photo => {
            let photo = c.ask_media("Photo?").await?;
            c.say(format!("Thanks for {}.", photo.id)).await?;
        }
    }
    c.next()
}

const COLLECT: FlowId<()> = FlowId::new("collect");

fn reporting() -> BotBuilder {
    Bot::builder()
        .flow(Flow::new(REPORT, report).persistent())
        .conversation(COLLECT, async |c| {
            let (first, second) = (c.ask_media("Next?").await?, c.ask_media("Next?").await?);
            Ok(c.say(format!("{} {}", first.id, second.id)).await?)
        })
        .on("report", async |ctx| Ok(ctx.enter(REPORT, ()).await?))
        .on("collect", async |ctx| Ok(ctx.enter(COLLECT, ()).await?))
        .on(Route::kind(Kind::Photo), async |ctx| Ok(ctx.reply("A photo.").await?))
        .on(Route::Any, async |ctx| Ok(ctx.reply(ctx.text().len().to_string()).await?))
}

#[tokio::test]
async fn v8_an_album_counts_once_also_after_a_change_of_replica() {
    let (hub, mut ann) = (MemoryHub::new(), TelegramUser::new().await);
    let a = start(&hub, ann.provider(), reporting()).await;
    ann.asks("report", "What?").await;
    ["1", "2", "3"].into_iter().for_each(|file| ann.sends_photo("wrong", file));
    ann.hears("What?").await;
    ann.asks("A leak", "Photo?").await;
    ann.sends_photo("last", "4");
    ann.hears("Thanks for 4.").await;
    a.stop().await.unwrap();
    let _b = start(&hub, ann.provider(), reporting()).await;
    ann.sends_photo("last", "5");
    ["6", "7"].into_iter().for_each(|file| ann.sends_photo("routed", file));
    ann.hears("A photo.").await;
    ann.asks("end", "3").await;
}

#[tokio::test]
async fn v8_a_bot_can_collect_every_item_of_an_album() {
    let mut ann = TelegramUser::new().await;
    let _bot = start(&MemoryHub::new(), ann.provider(), reporting().route_album_items()).await;
    ann.asks("collect", "Next?").await;
    ["1", "2", "3"].into_iter().for_each(|file| ann.sends_photo("asked", file));
    ["4", "5"].into_iter().for_each(|file| ann.sends_photo("routed", file));
    for reply in ["Next?", "1 2", "A photo.", "A photo."] {
        ann.hears(reply).await;
    }
    ann.asks("end", "3").await;
}

#[tokio::test]
async fn v9_the_rest_of_a_split_answer_answers_nothing_and_typing_ahead_does() {
    let mut ann = TelegramUser::new().await;
    let _bot = start(&MemoryHub::new(), ann.provider(), wiping(two_questions())).await;
    let long = "x".repeat(4_095);
    for (second, text) in [(0, "two"), (9, &long), (10, &long), (11, "rest"), (15, "a@b.example")] {
        ann.says_at(second, text);
    }
    for (second, text) in [(20, "two"), (20, "short"), (20, "ahead"), (30, &long), (30, "rest")] {
        ann.says_at(second, text);
    }
    for reply in ["Log?", "Address?", "a@b.example", "Log?", "Address?", "ahead"] {
        ann.hears(reply).await;
    }
    // A handler receives every part.
    until("the rest is echoed", || ann.api.sent_to(7).last().unwrap() == "echo: rest").await;
}

fn two_questions() -> BotBuilder {
    const TWO: FlowId<()> = FlowId::new("two");
    Bot::builder()
        .conversation(TWO, async |c| {
            c.ask("Log?").await?;
            let address = c.ask("Address?").await?;
            Ok(c.say(address).await?)
        })
        .on("two", async |ctx| Ok(ctx.enter(TWO, ()).await?))
}
