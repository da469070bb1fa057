//! Everything that is stored about a chat is moved, exported and deleted with it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use botmesh::bot::{Access, BotBuilder, BotHandle, Coordination, Flow, FlowId, Route};
use botmesh::content::{Bound, Button, Kind, Platform, Unit};
use botmesh::group::Limits;
use botmesh::provider::telegram::Telegram;
use botmesh::provider::{
    Batch, Capabilities, Closed, DeliverError, Delivery, Link, Provider, ProviderError, Receipt,
    ReceiptState, SendError, SendLease, SentId, StoredRows, Webhook, replies,
};
use botmesh::store::{Authority, Expect, Op, Outgoing, RowKey, Table, Taken};
use botmesh::testing::{CoordinatorOptions, MemoryHub, ScriptedProvider, ScriptedUser};
use botmesh::types::{ChatKey, Message};
use botmesh::{Bot, Content, Convo, Next, Result, steps};
use parking_lot::Mutex;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio::sync::Semaphore;

use super::support::{PATIENCE, until};
use super::{email, meta};
use support::bot_api::{BotApi, TOKEN, message};
use support::graph_api::GraphApi;
use support::smtp::{Smtp, mail};

const DAY: Duration = Duration::from_secs(86_400);

pub async fn plant_row(bot: &Bot, key: &str, value: &str) {
    let (row, value) = (RowKey::new(Table::Kv, key), value.as_bytes().to_vec());
    let put = Op::Put { row, value, expect: Expect::Any, ttl_ms: None };
    bot.store().commit(Authority::Nobody, vec![put]).await.unwrap();
}

/// Returns the keys that start with `prefix`, and their values.
pub async fn rows_below(bot: &Bot, table: Table, prefix: &str) -> Vec<(String, String)> {
    let rows = bot.store().scan(table, None, 100_000).await.unwrap().into_iter();
    let rows = rows.map(|(row, found)| (row.key, String::from_utf8_lossy(&found.value).into()));
    rows.filter(|(key, _)| key.starts_with(prefix)).collect()
}

async fn all_rows(bot: &Bot) -> Vec<(String, String)> {
    let mut rows = Vec::new();
    for table in [Table::Checkpoint, Table::User, Table::Chat, Table::Kv] {
        rows.extend(rows_below(bot, table, "").await);
    }
    // These expire with the message ids that they deduplicate.
    rows.retain(|(key, _)| !key.starts_with("botmesh.moved:"));
    rows
}

/// Waits until a chat's export meets a condition, and returns it.
pub async fn export_when(
    handle: &BotHandle,
    chat: &ChatKey,
    holds: impl Fn(&Value) -> bool,
) -> Value {
    let deadline = tokio::time::Instant::now() + PATIENCE;
    loop {
        let export = handle.export(chat).await.unwrap();
        if holds(&export) {
            return export;
        }
        assert!(tokio::time::Instant::now() < deadline, "the export stays {export:#}");
        tokio::task::yield_now().await;
    }
}

fn sections(export: &Value) -> BTreeSet<String> {
    export.as_object().unwrap().keys().filter(|name| *name != "key").cloned().collect()
}

async fn forget_and_wait(handle: &BotHandle, chat: &ChatKey) {
    handle.forget(chat).await.unwrap();
    export_when(handle, chat, |export| sections(export).is_empty()).await;
}

fn digest(text: &str) -> String {
    Sha256::digest(text).iter().take(16).map(|byte| format!("{byte:02x}")).collect()
}

/// A platform that lists replies, edits messages and stores a row for each private chat.
#[derive(Clone)]
struct Full {
    people: ScriptedProvider,
    edited: Arc<Mutex<Vec<ChatKey>>>,
}

#[async_trait]
impl Provider for Full {
    fn id(&self) -> &str {
        "x"
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities { exclusive_session: false, listed: 100, sends: true }
    }

    async fn run(&self, link: Link) -> Result<Closed, ProviderError> {
        self.people.run(link).await
    }

    async fn send(&self, delivery: &Delivery) -> Result<SentId, SendError> {
        self.people.send(delivery).await
    }

    fn platform(&self) -> Platform {
        let platform = Platform::text_only("x").buttons(3, Bound::new(20, Unit::Utf16)).edits();
        platform.native(&[Kind::Document]).files(&[Kind::Document], 1_024)
    }

    async fn send_content(
        &self,
        delivery: &Delivery,
        content: &Content,
        lease: &SendLease,
    ) -> Result<SentId, SendError> {
        if content.text == "refused" {
            return Err(SendError::Refused { why: "the user is away".to_owned() });
        }
        self.people.send_content(delivery, content, lease).await
    }

    async fn edit(
        &self,
        delivery: &Delivery,
        sent: &SentId,
        _content: Option<&Content>,
    ) -> Result<Option<SentId>, SendError> {
        self.edited.lock().push(delivery.chat.clone());
        Ok(Some(sent.clone()))
    }

    fn stored_rows(&self) -> &'static [StoredRows] {
        fn name(chat: &ChatKey) -> Option<String> {
            chat.participant.is_none().then(|| chat.chat.clone())
        }
        const { &[StoredRows::account("login"), StoredRows::per_chat("thread:", name)] }
    }

    fn webhook(&self) -> Option<Arc<dyn Webhook>> {
        None
    }
}

steps! { enum At { Size } }
const ORDER: FlowId<()> = FlowId::new("order");

async fn order(_: At, c: &mut Convo<()>) -> Result<Next<At>> {
    c.ask("Which size?").choice([("Small", 1), ("Large", 2)]).await?;
    c.end()
}

fn everything(bot: BotBuilder) -> BotBuilder {
    bot.keep_history(10)
        .access(Access::everybody())
        .retry_if(|_, _| false)
        .flow(Flow::new(ORDER, order).persistent())
        .on(Route::FirstContact, async |ctx| {
            ctx.user::<String>().update(|name| "Ann".clone_into(name)).await?;
            let file = Content::document(b"%PDF-1.4 ticket".to_vec());
            ctx.remind("ticket", SystemTime::now() + DAY, file).await?;
            ctx.reply("refused").await?;
            // Enough replies for some to be archived.
            for n in 0..20 {
                ctx.reply(format!("line {n}")).await?;
            }
            ctx.reply(Content::text("Working.").tagged("status")).await?;
            ctx.reply(Content::text("Menu").buttons([Button::new("m1", "Drinks")])).await?;
            Ok(ctx.reply("Welcome.").await?)
        })
        .on("album", async |_| Ok(()))
        .on("fail", async |ctx| {
            ctx.user::<String>().update(|name| name.push('!')).await?;
            Err("the database is down".into())
        })
        .on("order", async |ctx| Ok(ctx.enter(ORDER, ()).await?))
        .on(Route::WithPerson, async |_| Ok(()))
}

async fn start(
    hub: &MemoryHub,
    provider: impl Provider,
    make: impl FnOnce(BotBuilder) -> BotBuilder,
) -> Bot {
    let store = hub.store(MemoryHub::default_prefix());
    let coordination = Coordination::new(store.coordinator(CoordinatorOptions::default()));
    let bot = make(Bot::builder()).provider(provider).store(store).coordination(coordination);
    let bot = bot.build().await.unwrap();
    bot.start().await.unwrap();
    bot
}

/// Stores every kind of data about a chat, and returns the export. A chat has either a conversation or a waiting flow.
async fn use_every_feature(bot: &Bot, user: &ScriptedUser) -> Value {
    let (handle, chat) = (bot.handle(), user.chat());
    handle.allow(chat).await.unwrap();
    user.says("hello").await;
    let mut album = Message::text("a1", chat.clone(), "album");
    album.extra = json!({ "album": "1" });
    bot.link().deliver(vec![album]).await.unwrap();
    user.says("fail").await;
    until("it is welcomed", || user.heard_texts().contains(&"Welcome.".to_owned())).await;
    export_when(&handle, chat, |export| export.get("dead_letters").is_some()).await;
    let sent = user.heard()[0].id.clone();
    let state = ReceiptState::Read;
    let receipt =
        Receipt { chat: chat.clone(), sent, state, at_ms: 1, why: None, watermark: false };
    let receipts = vec![Receipt { watermark: true, ..receipt.clone() }, receipt];
    let batch = Batch { receipts, ..Batch::default() };
    batch.take("x", &bot.link(), &*bot.store()).await.unwrap();
    // Only a full queue and a rolling upgrade write these two.
    let deferred = json!({ "id": "late", "chat": chat, "text": "hi" }).to_string();
    plant_row(bot, &format!("botmesh.later:x:{:020}", chat.to_string().len()), &deferred).await;
    plant_row(bot, &format!("botmesh.looked/{}", digest(&chat.to_string())), "{}").await;
    // This row exists only while a long handler runs.
    let participant = chat.participant.iter().map(|name| format!("/{}", digest(name)));
    let name = digest(&format!("x:{}", chat.chat)) + &participant.collect::<String>();
    plant_row(bot, &format!("botmesh.sent/{name}"), "{}").await;
    // Only long or held conversations and single-use buttons have these.
    for (kind, item) in [("pages", ":1"), ("leftover", ":1"), ("held", ""), ("single-use", ":1")] {
        plant_row(bot, &format!("botmesh.{kind}/{name}{item}"), "{}").await;
    }
    let last = if chat.participant.is_none() {
        let rows = vec![(format!("thread:{}", chat.chat), b"7".to_vec())];
        bot.link().keep("x", rows, DAY).await.unwrap();
        let (row, value) = (RowKey::new(Table::Chat, chat.to_string()), b"1".to_vec());
        let put = Op::Put { row, value, expect: Expect::Any, ttl_ms: None };
        bot.store().commit(Authority::Nobody, vec![put]).await.unwrap();
        // Only the chat page writes this list.
        let (id, in_reply_to, body) = ("m".to_owned(), String::new(), b"{}".to_vec());
        let send = Outgoing { id, in_reply_to, body, turn_seq: 0, deliver: false, keep: 10 };
        let list = Op::Send { chat: format!("botmesh.page:{}", digest(&chat.to_string())), send };
        bot.store().commit(Authority::Nobody, vec![list]).await.unwrap();
        user.says("order").await;
        until("it is asked", || user.heard_texts().contains(&"Which size?".to_owned())).await;
        handle.signal(chat, "paid", true).key("payment-1").await.unwrap();
        handle.hand_to_person(chat).await.unwrap();
        "conversation"
    } else {
        handle.hand_to_person(chat).await.unwrap();
        handle.enter(chat, ORDER, ()).await.unwrap();
        "waiting_flow"
    };
    // The chat's position comes up after the test has ended.
    let others = (0..100).map(|n| ChatKey::new("elsewhere", n.to_string()));
    let news = handle.broadcast(
        &digest(&digest(&chat.to_string())),
        others.chain([chat.clone()]),
        "News.",
    );
    news.per_second(1).await.unwrap();
    export_when(&handle, chat, |export| export.get(last).is_some()).await;
    let deadline = Op::set_deadline(chat, bot.store().now_ms() + DAY.as_millis() as u64);
    bot.store().commit(Authority::Nobody, vec![deadline]).await.unwrap();
    handle.export(chat).await.unwrap()
}

/// Returns the names of the kinds that the source declares as belonging to a chat or a user.
fn declared_kinds() -> BTreeSet<String> {
    let lines = include_str!("../../src/store/row_kinds.rs").lines();
    let owned = lines.filter(|line| line.contains(" = (\"") && !line.contains("Owner::Bot"));
    owned.map(|line| line.split('"').nth(1).unwrap().to_owned()).collect()
}

#[tokio::test]
async fn y3_y4_every_kind_of_data_is_moved_exported_and_deleted_with_its_chat() {
    let people = ScriptedProvider::new("x");
    let provider = Full { people: people.clone(), edited: Arc::default() };
    let bot = start(&MemoryHub::new(), provider.clone(), everything).await;
    let handle = bot.handle();
    let moves = [
        (people.user("oldchat"), people.user("newchat")),
        (people.participant("oldroom", "eve"), people.participant("newroom", "eve")),
    ];
    let mut covered = BTreeSet::new();
    for (old, new) in &moves {
        let before = use_every_feature(&bot, old).await;
        let room = |user: &ScriptedUser| ChatKey::new("x", &user.chat().chat);
        handle.rekey(&room(old), &room(new), Taken::Refuse).await.unwrap();

        let after = handle.export(new.chat()).await.unwrap();
        assert_eq!(sections(&after), sections(&before));
        let texts = |export: &Value| {
            let replies = export["replies"].as_array().unwrap().iter();
            replies.map(|reply| reply["text"].clone()).collect::<Vec<_>>()
        };
        assert!(texts(&before).len() > 20);
        assert_eq!(texts(&after), texts(&before), "archived replies keep their order");
        for list in ["reminders", "undelivered", "deferred"] {
            assert_eq!(after[list][0]["chat"], new.chat().to_string(), "{list}");
        }
        // A participant is the same user in both groups.
        let mut left = sections(&handle.export(old.chat()).await.unwrap());
        left.retain(|name| old.chat().participant.is_none() || name != "user" && name != "access");
        assert_eq!(left, BTreeSet::new());
        handle.post(new.chat(), Content::text("Done.").replacing("status")).await.unwrap();
        until("the message is edited", || provider.edited.lock().contains(new.chat())).await;

        // The participants of a group share its reply list.
        if new.chat().participant.is_some() {
            forget_and_wait(&handle, &room(new)).await;
        }
        forget_and_wait(&handle, new.chat()).await;
        for user in [old, new] {
            assert_eq!(
                replies(&*bot.store(), "x", &user.chat().chat, None, 100).await.unwrap(),
                []
            );
        }
        covered.extend(sections(&before));
    }
    assert_eq!(covered, declared_kinds(), "make `use_every_feature` store each kind");
    assert!(bot.store().dead_letters().await.unwrap().is_empty());
    for (key, value) in all_rows(&bot).await {
        // No row refers to the file any more, so it expires.
        let is_shared = key.starts_with("botmesh.broadcast") || key.starts_with("botmesh.file/");
        assert!(is_shared && !value.contains("x:"), "{key} is left: {value}");
    }
}

#[tokio::test]
async fn y3_the_new_keys_rows_win_and_none_is_left_under_the_old_key() {
    let people = ScriptedProvider::new("x");
    let hub = MemoryHub::new();
    let bot = start(&hub, people.clone(), |bot| {
        bot.keep_history(5).on(Route::Any, async |ctx| {
            ctx.remind("tea", SystemTime::now() + DAY, ctx.text().to_owned()).await?;
            Ok(ctx.reply("Noted.").await?)
        })
    });
    let (bot, old, new) = (bot.await, people.user("old"), people.user("new"));
    old.says("green").await.hears("Noted.").await;
    new.says("black").await.hears("Noted.").await;
    let handle = bot.handle();
    for n in 0..200 {
        handle.remind(&n.to_string(), old.chat(), SystemTime::now() + DAY * 2, "x").await.unwrap();
    }
    handle.rekey(old.chat(), new.chat(), Taken::KeepNew).await.unwrap();
    assert_eq!(handle.export(old.chat()).await.unwrap(), json!({ "key": "x:old" }));
    let kept = handle.export(new.chat()).await.unwrap();
    assert_eq!(kept["history"][0]["text"], "black");
    assert_eq!(kept["reminders"][0]["content"]["text"], "black");
    assert_eq!(kept["reminders"].as_array().unwrap().len(), 201);
    assert!(handle.cancel_reminder_in("7", new.chat()).await.unwrap());
    forget_and_wait(&handle, new.chat()).await;
    assert_eq!(all_rows(&bot).await, []);
}

#[tokio::test]
async fn y4_a_provider_cannot_write_a_row_that_it_has_not_declared() {
    let provider = Full { people: ScriptedProvider::new("x"), edited: Arc::default() };
    let bot = start(&MemoryHub::new(), provider, everything).await;
    bot.link().keep("x", vec![("login".to_owned(), Vec::new())], DAY).await.unwrap();
    let rejected = bot.link().change("x", vec![("draft:ann".to_owned(), None)]).await;
    let Err(DeliverError::Invalid { why, .. }) = rejected else { panic!("{rejected:?}") };
    assert!(why.contains("Provider::stored_rows"), "{why}");
}

#[tokio::test]
async fn y3_an_email_thread_is_moved_exported_and_deleted() {
    let smtp = Smtp::start().await;
    let provider = email::email().smtp(smtp.server());
    let quiet = |bot: BotBuilder| bot.on(Route::Any, async |_| Ok(()));
    let bot = start(&MemoryHub::new(), provider.clone(), quiet).await;
    let received = mail("ann@a.example", "1@a.example", "My diagnosis", "hello");
    provider.ingest(received.as_bytes()).await.unwrap();
    let [old, new] = ["ann@a.example", "ann@b.example"].map(|to| ChatKey::new("mail", to));
    bot.handle().rekey(&old, &new, Taken::Refuse).await.unwrap();
    let kept = bot.handle().export(&new).await.unwrap();
    assert_eq!(kept["provider"][0]["value"]["mails"][0]["subject"], "My diagnosis");
    forget_and_wait(&bot.handle(), &new).await;
    assert_eq!(all_rows(&bot).await, []);
}

#[tokio::test]
async fn y3_the_ids_of_a_whatsapp_user_are_deleted_unless_the_user_is_blocked() {
    let graph = GraphApi::start().await;
    let make = |bot: BotBuilder| bot.access(Access::everybody()).on(Route::Any, async |_| Ok(()));
    let bot = start(&MemoryHub::new(), meta::whatsapp(&graph), make).await;
    let handle = bot.handle();
    for (number, id) in [("491", "DE.1"), ("492", "DE.2")] {
        let mut message = meta::message(id, number, "hi");
        message["from_user_id"] = id.into();
        let request = meta::envelope(vec![meta::change(vec![message], vec![])]);
        assert_eq!(meta::post(&bot, "wa", &request).await, 200);
    }
    let chat = |number| ChatKey::new("wa", format!("{}/{number}", meta::ACCOUNT));
    handle.block(&chat("492")).await.unwrap();
    handle.remind("visit", &chat("492"), SystemTime::now() + DAY, "x").await.unwrap();
    let (row, value) = (RowKey::new(Table::User, chat("492").to_string()), b"1".to_vec());
    let put = Op::Put { row, value, expect: Expect::Any, ttl_ms: None };
    bot.store().commit(Authority::Nobody, vec![put]).await.unwrap();
    handle.forget(&chat("492")).await.unwrap();
    let kept = export_when(&handle, &chat("492"), |export| sections(export).len() == 2).await;
    assert_eq!((&kept["access"], &kept["provider"][0]["value"]), (&json!("blocked"), &json!(492)));

    handle.rekey(&chat("491"), &chat("493"), Taken::Refuse).await.unwrap();
    let kept = handle.export(&chat("493")).await.unwrap();
    assert_eq!(kept["provider"][0]["name"], format!("user:{}/DE.1", meta::ACCOUNT));
    forget_and_wait(&handle, &chat("493")).await;
    assert_eq!(rows_below(&bot, Table::Kv, "botmesh.kept:").await.len(), 1);
}

fn in_group(group: i64, mut message: Value) -> Value {
    message["chat"] = json!({ "id": group, "type": "group" });
    message
}

#[tokio::test]
async fn y3_a_supergroup_gets_the_groups_deferred_messages_but_not_its_message_ids() {
    let limits = Limits { tickets_per_queue_max: 4, ..Limits::default() };
    let (hub, api) = (MemoryHub::with_limits(limits), BotApi::start().await);
    let (handled, gate) = (Arc::new(Mutex::new(Vec::new())), Arc::new(Semaphore::new(0)));
    let make = |bot: BotBuilder| {
        let (handled, gate) = (handled.clone(), gate.clone());
        bot.on(Route::Any, async move |ctx| {
            if ctx.chat().chat == "-5" {
                gate.acquire().await?.forget();
            }
            handled.lock().push(format!("{} {}", ctx.chat().chat, ctx.text()));
            Ok(())
        })
    };
    let bot = start(&hub, Telegram::new("tg", TOKEN).base_url(&api.url), make).await;
    let (handle, [old, new]) = (bot.handle(), ["-5", "-1005"].map(|id| ChatKey::new("tg", id)));
    handle.post(&old, Content::text("Working.").tagged("status")).await.unwrap();
    export_when(&handle, &old, |export| export.get("tags").is_some()).await;
    for n in 0..6 {
        api.update("message", in_group(-5, message(8, &n.to_string())));
    }
    let mut moved = in_group(-5, message(8, ""));
    moved.as_object_mut().unwrap().remove("text");
    moved["migrate_to_chat_id"] = (-1_005).into();
    let member = old.clone().participant("8");
    export_when(&handle, &member, |export| export["deferred"].get(1).is_some()).await;
    api.update("message", moved);
    api.update("message", in_group(-1_005, message(8, "6")));
    until("all are handled", || handled.lock().len() == 7).await;
    assert_eq!(*handled.lock(), (0..7).map(|n| format!("-1005 {n}")).collect::<Vec<_>>());
    for chat in [old, new] {
        assert_eq!(handle.export(&chat).await.unwrap().get("tags"), None);
    }
}
