//! A program as it was written against the release, with each public path that a bot's author meets: it
//! compiles, and runs. What is taken away or gets another signature breaks the build here.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use botmesh::bot::{
    Bot, BotBuilder, BotError, BotHandle, BoxError, BuildError, Convo, ConvoError, Coordination,
    Ctx, Durability, EnterError, Events, Fallback, Fault, Figure, Flow, FlowId, Flows, Handler,
    Handover, HandoverOutcome, Hook, Idle, Interrupted, Interruption, Job, JobHandler, Missed,
    Next, OnUnknown, Pass, PostError, ProviderSession, ReplyError, Result, Route, RuntimeError,
    SharedError, State, Steps, Tick, UserError,
};
use botmesh::cli;
use botmesh::clock::{BootInstant, Clock, SystemClock};
use botmesh::coordinator::{CoordinatorOptions, RaftCoordinator, Sticky};
use botmesh::group::Group;
use botmesh::provider::discord::{Discord, intents};
use botmesh::provider::email::{AddressError, Email, Ingested, Server};
use botmesh::provider::meta::Meta;
use botmesh::provider::telegram::Telegram;
use botmesh::provider::webchat::{self, Webchat};
use botmesh::provider::webhook::{Mapping, PathError, ReplyUrlError, WebhookProvider};
use botmesh::provider::whatsapp_web::{self, AfterUnlinked, Pairing, WhatsAppWeb};
use botmesh::provider::{self, Provider};
use botmesh::raft::{
    Node, NodeError, NodeLimits, NodeOptions, Readiness, Role, Secret, SecretError, Start, Status,
    Timing,
};
use botmesh::steps;
use botmesh::store::{GroupStore, RaftStore, Store};
use botmesh::testing::{
    Heard, ManualClock, MemoryCoordinator, MemoryHub, MemoryStore, ScriptedProvider, ScriptedUser,
};
use botmesh::types::{ChatKey, Fence, Message, Prefix, ReplicaId};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::own::{Mailbox, OwnCoordinator, OwnStore};

#[derive(Debug, Default, Serialize, Deserialize)]
struct Trip {
    city: String,
    guests: u32,
    late: bool,
}

steps! {
    /// Its steps.
    enum At { City = "city", Guests, Sure }
}

const TRIP: FlowId<Trip> = FlowId::new("trip");
const THANKS: FlowId<()> = FlowId::new("thanks");

async fn is_a_city(city: &String) -> std::result::Result<(), String> {
    if city == "Atlantis" { Err("Another one?".to_owned()) } else { Ok(()) }
}

async fn trip(at: At, c: &mut Convo<Trip>) -> Result<Next<At>> {
    match at {
        At::City => {
            c.idle(Duration::from_secs(600), Idle::end("Bye."));
            c.state.city = c.ask("Where to?").verify(is_a_city).attempts(3).await?;
            c.next()
        }
        At::Guests => {
            let not_nobody = |guests: &u32| if *guests > 0 { Ok(()) } else { Err("Nobody?") };
            c.state.guests = c.ask("How many?").parse("A number.").check(not_nobody).await?;
            c.goto(At::Sure)
        }
        At::Sure => {
            let sure = c.ask("Sure?").choice([("yes", true), ("no", false)]);
            let Some(sure) = sure.within(Duration::from_secs(60)).await? else { return c.end() };
            let (chat, lang): (ChatKey, Option<String>) = (c.chat()?, c.lang());
            c.check()?;
            c.sleep(Duration::ZERO).await?;
            let Trip { city, guests, .. } = &c.state;
            let text = format!("{sure}: {city} for {guests}, {} {lang:?}", chat.chat);
            c.say(text).await?;
            c.switch(THANKS, ())
        }
    }
}

async fn thanks(c: &mut Convo<()>) -> Result {
    Ok(c.say("Thanks!").await?)
}

/// A route's handler, with all that it is lent.
async fn hello(ctx: &mut Ctx) -> Result {
    let (chat, message): (&ChatKey, &Message) = (ctx.chat(), ctx.message());
    let text = format!("{} {} {}", chat.chat, message.kind, ctx.args());
    let fence: Fence = ctx.fence();
    assert!(fence > Fence(0) && ctx.lang().is_none());
    ctx.check()?;
    let seen = ctx.user::<u32>();
    seen.update(|seen| *seen += 1).await?;
    let seen = seen.get().await?;
    Ok(ctx.reply(format!("{text} {seen}")).await?)
}

async fn every_hour(tick: &mut Tick) -> Result {
    let _: (Option<&str>, u32, Option<Fence>) = (tick.id(), tick.attempt(), tick.fence());
    tick.check().map_err(|reason| format!("{reason:?}"))?;
    Ok(tick.post(&ChatKey::new("x", "ann"), format!("It is {}.", tick.due_ms())).await?)
}

async fn interrupted(lost: Interrupted, ctx: &mut Ctx) -> Result<bool> {
    let Interrupted { name, reason, step, state, initial, .. } = lost;
    let _: (Interruption, Option<String>, Option<Value>, Option<Value>) =
        (reason, step, state, initial);
    ctx.reply(format!("Where were we with {name}?")).await?;
    Ok(true)
}

/// The whole builder.
fn flows(bot: BotBuilder) -> BotBuilder {
    let migrate = |old: Value| Some(Trip { city: old["town"].as_str()?.into(), ..Trip::default() });
    let trip = Flow::new(TRIP, trip)
        .persistent()
        .cancel_on("cancel", "Cancelled.")
        .timeout(Duration::from_secs(86_400))
        .say_on_timeout("Later, then.")
        .version(2)
        .migrate(migrate);
    bot.flow(trip)
        .flow(Flow::of_one_piece(THANKS, thanks))
        .conversation(FlowId::<()>::new("talk"), thanks)
        .conversation_timeout(Duration::from_secs(3_600))
        .before_message(async |ctx| {
            if ctx.text() == "/mute" {
                return Ok(Pass::Stop);
            }
            let text = ctx.text().trim().to_owned();
            ctx.set_text(text);
            Ok(Pass::On)
        })
        .on("trip", async |ctx| Ok(ctx.enter(TRIP, Trip::default()).await?))
        .on(Route::command("start"), hello)
        .command("hello", hello)
        .on(Route::Any, async |ctx| Ok(ctx.reply(format!("echo: {}", ctx.text())).await?))
        .every("1h", async |_| Ok(()))
        .schedule("0 9 * * *", async |_| Ok(()))
        .job(job("report"), every_hour)
        .on_unknown(OnUnknown::Resend)
}

fn job(id: &str) -> Job {
    let job = Job::cron("0 9 * * MON-FRI").id(id).zone("Europe/Berlin");
    job.missed(Missed::All(3)).attempts(2).within(Duration::from_secs(60))
}

fn coordination(coordinator: MemoryCoordinator) -> Coordination {
    let handover = Handover {
        flows: Flows::Forward,
        fallback: Fallback::function(interrupted),
        ttl: Some(Duration::from_secs(600)),
        notify_message: Some("Again, please.".to_owned()),
        max_answer_bytes: 1_024,
    };
    Coordination::new(OwnCoordinator(coordinator))
        .sticky(Sticky { idle: Duration::from_secs(60), chats_max: 100 })
        .handover(handover)
        .turn_wait(Duration::from_secs(30))
        .settle(Duration::from_secs(20))
        .provider_session(ProviderSession::Auto)
        .provider_down(Duration::from_secs(60))
        .durability(Durability::On)
}

#[tokio::test]
async fn m5_a_bot_of_the_release_compiles_and_runs() {
    let clock: ManualClock = ManualClock::new();
    let hub = MemoryHub::with_clock(clock.clone());
    let provider = ScriptedProvider::new("x");
    let store: MemoryStore = hub.store(MemoryHub::default_prefix());
    let mailbox = Mailbox::default();
    let bot: Bot = flows(Bot::builder())
        .provider(provider.clone())
        .provider(mailbox.clone())
        .store(OwnStore(store))
        .coordination(coordination(MemoryCoordinator::new(&hub, "a")))
        .build()
        .await
        .unwrap();
    let _events: Events = bot.events();
    bot.start().await.unwrap();
    bot.ready().await;

    let ann: ScriptedUser = provider.user("ann");
    for (said, heard) in [
        ("/start now", "ann text now 1"),
        ("trip", "Where to?"),
        ("Atlantis", "Another one?"),
        ("Rome", "How many?"),
        ("two", "A number."),
        ("0", "Nobody?"),
        ("2", "Sure?"),
        ("yes", "true: Rome for 2, ann None"),
    ] {
        ann.says(said).await.hears(heard).await;
    }
    let last: Heard = ann.hears_any().await;
    assert_eq!(last.text, "Thanks!");

    // A provider of one's own gets the message in and the reply out.
    let chat = ChatKey::new("mailbox", "bob");
    let delivered =
        bot.link().deliver(vec![Message::text("m1", chat.clone(), "hi")]).await.unwrap();
    assert!(!delivered[0].duplicate);
    assert_eq!(mailbox.next().await, "echo: hi");
    let handle: BotHandle = bot.handle();
    handle.post(&chat, "by the way").await.unwrap();
    assert_eq!(mailbox.next().await, "by the way");

    let figures: Vec<Figure> = bot.figures();
    assert!(figures.iter().any(|figure| figure.name == "errors" && figure.value == 0));
    let shared: Arc<dyn Store> = bot.store();
    assert_eq!(shared.prefix(), &MemoryHub::default_prefix());
    assert!(bot.has_provider("x") && bot.chats_in_memory() < 10 && bot.webhooks().is_empty());
    let _routes: axum::Router = bot.router();
    bot.stop().await.unwrap();
}

/// The providers of the release, as the README names them. Nothing is connected.
#[test]
fn m5_the_providers_of_the_release_are_made_as_before() {
    let secret = || provider::Secret::new("a secret");
    let mapping = || -> std::result::Result<Mapping, PathError> {
        Mapping::new("id", "from", "text")?.participant("who")?.each("entry")?.only("type", "text")
    };
    let webhook = || -> std::result::Result<WebhookProvider, ReplyUrlError> {
        let webhook = WebhookProvider::new("web").signed(secret(), "x-signature").token(secret());
        webhook.mapping(mapping().unwrap()).reply_url("http://127.0.0.1:1/")
    };
    let email = || -> std::result::Result<Email, AddressError> {
        let server = Server::tls("mail.example", 993).login("user", "password");
        let email = Email::new("mail", "bot@example.org")?.imap(server, "INBOX");
        Ok(email.smtp(Server::starttls("mail.example", 587)).name("Bot").subject("Hello"))
    };
    let telegram = Telegram::new("telegram", "token").poll_seconds(20).base_url("http://h");
    let discord = Discord::new("discord", "token").intents(intents::GUILDS).base_url("http://h");
    let whatsapp_web = WhatsAppWeb::new("phone")
        .link_number("4915112345678")
        .on_pairing(|pairing| {
            if let Pairing::Qr { code, .. } = pairing {
                let _: Option<String> = whatsapp_web::qr(code);
            }
        })
        .after_unlinked(AfterUnlinked::StayDown);
    let all: Vec<Box<dyn Provider>> = vec![
        Box::new(webhook().unwrap()),
        Box::new(Webchat),
        Box::new(telegram.clone()),
        Box::new(telegram.webhook("https://bot.example", secret())),
        Box::new(discord),
        Box::new(email().unwrap()),
        Box::new(Meta::whatsapp("whatsapp", secret(), secret()).account("1", "token")),
        Box::new(Meta::messenger("messenger", secret(), secret())),
        Box::new(Meta::instagram("instagram", secret(), secret()).base_url("http://h")),
        Box::new(whatsapp_web),
    ];
    let ids: Vec<&str> = all.iter().map(|provider| provider.id()).collect();
    let rest = ["telegram", "telegram", "discord", "mail", "whatsapp", "messenger", "instagram"];
    assert_eq!(ids, [&["web", webchat::CHANNEL][..], &rest, &["phone"]].concat());
    let exclusive = all.iter().filter(|provider| provider.capabilities().exclusive_session);
    assert_eq!(exclusive.count(), 4, "polling, a gateway, IMAP, a device");
}

/// A node within a program of one's own, with every option.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn m5_a_node_of_the_release_is_opened_as_before() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let secret: std::result::Result<Secret, SecretError> =
        Secret::new("0123456789abcdef0123456789");
    let options = NodeOptions {
        start: Start::Bootstrap,
        timing: Timing::of(Duration::from_millis(50)),
        limits: NodeLimits { disk_low_water: 0, ..NodeLimits::default() },
        machine: botmesh::group::Limits::default(),
        clock: SystemClock::shared(),
        hosts: Vec::new(),
        ..NodeOptions::new("n1", dir.path(), "127.0.0.1:9", secret.unwrap())
    };
    let opened: std::result::Result<Node, NodeError> = Node::open(options).await;
    let node = opened.unwrap();
    node.joined(Duration::from_secs(30)).await.unwrap();
    let group: Arc<dyn Group> = node.as_group();
    let store: GroupStore = GroupStore::new(group, Prefix::new("shop").unwrap());
    let replica_id = Some(ReplicaId("a".to_owned()));
    let options = CoordinatorOptions { lease: Duration::from_secs(15), replica_id };
    let coordinator: RaftCoordinator = store.coordinator(options);
    let provider = ScriptedProvider::new("x");
    let bot = cli::demo::flows(Bot::builder())
        .provider(provider.clone())
        .store(store)
        .coordination(Coordination::new(coordinator));
    let bot = bot.build().await.unwrap();
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let running = bot.clone();
    let running =
        tokio::spawn(async move { running.run_until(async { drop(stopped.await) }).await });
    provider.user("ann").says("order").await.hears("What would you like?").await;
    // Background tasks make the node ready, and a reply can precede them.
    let ready = async {
        while !node.readiness().ready() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), ready).await.expect("the node becomes ready");
    let status: Status = node.status();
    let readiness: Readiness = node.readiness();
    assert!(status.role == Role::Leader && readiness.ready());
    let _routes: axum::Router = node.router();
    stop.send(()).unwrap();
    running.await.unwrap().unwrap();
    node.shutdown().await;
}

/// A `main` of one's own.
#[expect(dead_code, reason = "it would take this test's arguments")]
fn main_of_ones_own() -> ExitCode {
    let _: cli::Flows = flows;
    let _: fn() -> ExitCode = cli::main;
    cli::main_with(flows)
}

/// Names that a user meets in signatures and bounds.
#[test]
fn m5_names_in_signatures_are_those_of_the_release() {
    fn is_error<E: std::error::Error + Send + Sync + 'static>() -> &'static str {
        std::any::type_name::<E>()
    }
    fn takes_state<S: State, K: Steps + Debug>() {}
    fn takes_code<F>(_: F)
    where
        F: for<'a> Handler<'a>,
    {
    }
    fn takes_hook(_: impl for<'a> Hook<'a>) {}
    fn takes_job(_: impl for<'a> JobHandler<'a>) {}
    async fn hook(_: &mut Ctx) -> Result<Pass> {
        Ok(Pass::On)
    }
    takes_state::<Trip, At>();
    takes_code(hello);
    takes_hook(hook);
    takes_job(every_hour);
    let errors = [
        is_error::<BotError>(),
        is_error::<BuildError>(),
        is_error::<ConvoError>(),
        is_error::<EnterError>(),
        is_error::<Fault>(),
        is_error::<PostError>(),
        is_error::<ReplyError>(),
        is_error::<RuntimeError>(),
        is_error::<UserError>(),
    ];
    assert_eq!(errors.len(), errors.iter().collect::<std::collections::BTreeSet<_>>().len());
    let _: fn(BoxError) -> SharedError = Arc::from;
    let _: fn(&Email) -> Option<Ingested> = |_| None;
    let _: fn(GroupStore) -> RaftStore = |store| store;
    let _: HandoverOutcome = HandoverOutcome::Notified(Interruption::Changed);
    let _: BootInstant = SystemClock.now();
}

/// Messages, chats and replies have the JSON that is stored, posted and listed.
#[test]
fn m5_json_of_messages_and_replies_is_that_of_the_release() {
    let stored = json!({
        "id": "m1", "chat": "x:room%3A1:ann", "text": "hi", "type": "voice", "lang": "de",
        "extra": { "a": 1 },
    });
    let message: Message = serde_json::from_value(stored.clone()).unwrap();
    assert_eq!(message.chat, ChatKey::new("x", "room:1").participant("ann"));
    assert_eq!(serde_json::to_value(&message).unwrap(), stored);
    let stored = json!({ "id": "m1", "chat": "x:ann", "text": "hi", "type": "text" });
    let plain = Message::text("m1", ChatKey::new("x", "ann"), "hi");
    assert_eq!(serde_json::to_value(&plain).unwrap(), stored);
    let body = provider::Body { text: "hi".to_owned(), participant: Some("ann".to_owned()) };
    assert_eq!(body.encode(), br#"{"text":"hi","participant":"ann"}"#);
    let listed = json!({
        "id": "r1", "chat": "room", "participant": "ann", "in_reply_to": "m1", "text": "hi",
        "fence": 7, "turn_seq": 1,
    });
    let reply: provider::Reply = serde_json::from_value(listed.clone()).unwrap();
    assert_eq!(serde_json::to_value(reply).unwrap(), listed);
}

/// Rows, cursors and names of leads and jobs under which the release finds what it stored, and by which
/// old and new replicas agree on who does what.
#[tokio::test]
async fn m5_what_a_bot_keeps_has_the_names_of_the_release() {
    use botmesh::store::{Consistency, RowKey, Table};
    // Old and new replicas run together only before durable steps become available.
    let hub = MemoryHub::before_upgrade(ManualClock::new());
    let provider = ScriptedProvider::exclusive("x");
    let coordinator = MemoryCoordinator::new(&hub, "a");
    let bot = flows(Bot::builder())
        .provider(provider.clone())
        .store(hub.store(MemoryHub::default_prefix()))
        .coordination(Coordination::new(coordinator.clone()))
        .build()
        .await
        .unwrap();
    bot.start().await.unwrap();
    bot.ready().await;
    provider.user("ann").says("/start").await.hears("ann text  1").await;
    provider.user("ann").says("trip").await.hears("Where to?").await;
    let link = bot.link();
    link.deliver_past("x", Vec::new(), b"7".to_vec()).await.unwrap();
    link.keep("x", vec![("row".into(), b"8".to_vec())], Duration::from_secs(9)).await.unwrap();

    let store = bot.store();
    let mut rows = BTreeMap::new();
    for table in [Table::Checkpoint, Table::User, Table::Kv] {
        for (key, row) in store.scan(table, None, 100).await.unwrap() {
            rows.insert(format!("{table:?} {}", key.key), String::from_utf8(row.value).unwrap());
        }
    }
    let checkpoint = rows.remove("Checkpoint x:ann").unwrap();
    let checkpoint: Value = serde_json::from_str(&checkpoint).unwrap();
    assert_eq!(checkpoint["flow"], "trip");
    assert_eq!(checkpoint["step"], "city");
    let expected =
        [("Kv botmesh.cursor:x", "7"), ("Kv botmesh.kept:x:row", "8"), ("User x:ann", "1")];
    assert_eq!(rows, expected.map(|(key, value)| (key.to_owned(), value.to_owned())).into());
    let home = RowKey::new(Table::Checkpoint, "x:ann");
    assert!(store.read(&home, Consistency::Local).await.unwrap().is_some());
    assert!(store.task("report").await.unwrap().is_some(), "a job's task has the job's id");
    use botmesh::coordinator::Coordinator;
    assert_eq!(coordinator.leader("provider:x"), Some(ReplicaId("a".to_owned())));
    bot.stop().await.unwrap();
}
