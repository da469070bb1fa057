//! Long and failing steps: time limits, retry delays, attempt numbers and the context of a step.

use std::sync::Arc;
use std::time::Duration;

use botmesh::bot::{
    Bot, BotBuilder, BoxError, Convo, Coordination, Ctx, Event, Flow, FlowId, Job, NoRetry,
    OnUnknown, Pass, Result, RetryAfter, Route,
};
use botmesh::clock::{Clock, ManualClock};
use botmesh::store::{Consistency, RowKey, Store, Table};
use botmesh::testing::{
    CoordinatorOptions, MemoryCoordinator, MemoryHub, ScriptedProvider, SimCluster,
};
use botmesh::types::Prefix;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

const SECOND: Duration = Duration::from_secs(1);
const FLOW: FlowId<()> = FlowId::new("report");

botmesh::steps! { enum At { Write } }

/// Replicas on one hub, with a bot clock that moves only in [`Rig::pass`].
pub(crate) struct Rig {
    pub(crate) clock: ManualClock,
    pub(crate) hub: MemoryHub,
    provider: ScriptedProvider,
    errors: Arc<Mutex<Vec<String>>>,
}

impl Rig {
    pub(crate) fn new(provider: ScriptedProvider) -> Self {
        let clock = ManualClock::new();
        Self { hub: MemoryHub::with_clock(clock.clone()), clock, provider, errors: Arc::default() }
    }

    /// Starts a replica whose step timeout is 10 s.
    pub(crate) async fn start(&self, bot: BotBuilder) -> (Bot, ScriptedProvider) {
        let (prefix, provider) = (MemoryHub::default_prefix(), self.provider.replica());
        let options = CoordinatorOptions::default();
        let coordinator = MemoryCoordinator::with(&self.hub, prefix.clone(), options);
        let coordination = Coordination::new(coordinator).step_timeout(10 * SECOND);
        let bot = bot.provider(provider.clone()).store(self.hub.store(prefix));
        let bot = bot.coordination(coordination).build().await.unwrap();
        let (mut events, errors) = (bot.events(), self.errors.clone());
        tokio::spawn(async move {
            while let Some(event) = events.next().await {
                if let Event::Error { error, .. } = event {
                    errors.lock().push(error.to_string());
                }
            }
        });
        bot.start().await.unwrap();
        idle().await;
        (bot, provider)
    }

    pub(crate) async fn pass(&self, seconds: u32) {
        idle().await;
        for _ in 0..seconds * 4 {
            self.clock.advance(SECOND / 4);
            idle().await;
        }
    }

    pub(crate) fn errors_with(&self, parts: &[&str]) -> usize {
        let errors = self.errors.lock();
        errors.iter().filter(|error| parts.iter().all(|part| error.contains(part))).count()
    }
}

/// Returns when no task can run, because tokio's clock is paused.
async fn idle() {
    tokio::time::sleep(Duration::from_millis(1)).await;
}

/// Works for `seconds` on the first attempt, and not at all on later ones.
async fn work(clock: &ManualClock, attempt: u32, seconds: u32) -> String {
    if attempt == 1 {
        clock.sleep_until(clock.now() + seconds * SECOND).await;
    }
    format!("attempt {attempt}")
}

#[tokio::test(start_paused = true)]
async fn dl1_a_route_overrides_the_step_timeout() {
    let rig = Rig::new(ScriptedProvider::new("x"));
    let mut bot = Bot::builder();
    for (route, seconds) in [
        (Route::command("long").step_timeout(30 * SECOND).anywhere(), 20),
        (Route::command("short").anywhere().step_timeout(5 * SECOND), 7),
        (Route::Any, 20),
    ] {
        let clock = rig.clock.clone();
        bot = bot.on(route, async move |ctx| {
            let text = work(&clock, ctx.attempt(), seconds).await;
            Ok(ctx.reply(text).await?)
        });
    }
    let (_bot, provider) = rig.start(bot).await;
    let users = ["/long", "/short", "other"].map(|text| (provider.user(&text[1..]), text));
    for (user, text) in &users {
        user.says(text).await;
    }
    rig.pass(21).await;
    let replies = users.map(|(user, _)| user.heard_texts());
    assert_eq!(replies, [["attempt 1"], ["attempt 2"], ["attempt 2"]]);
    assert_eq!(rig.errors_with(&["/short", "timeout of 5s", "Route::step_timeout"]), 1);
    assert_eq!(rig.errors_with(&["any message", "timeout of 10s", "--step-timeout"]), 1);
    assert_eq!(rig.errors_with(&[]), 2);
}

#[tokio::test(start_paused = true)]
async fn dl1_a_timeout_names_the_recorded_call_of_its_own_chat() {
    let rig = Rig::new(ScriptedProvider::new("x"));
    let hang = std::future::pending::<Result>;
    let flow = Flow::new(FLOW, async move |_: At, c: &mut Convo<()>| {
        c.once("reserve", async |_| hang().await).await?;
        c.end()
    });
    let bot = Bot::builder()
        .flow(flow.persistent())
        .command("book", async |ctx| Ok(ctx.enter(FLOW, ()).await?))
        .command("pay", async move |ctx| ctx.once("charge", async |_| hang().await).await)
        .command("wait", async move |_| hang().await);
    let (_bot, provider) = rig.start(bot).await;
    for name in ["book", "pay", "wait"] {
        provider.user(name).says(&format!("/{name}")).await;
    }
    rig.pass(11).await;
    assert_eq!(rig.errors_with(&["x:book", "10s during the recorded call \"reserve\";"]), 1);
    assert_eq!(rig.errors_with(&["x:pay", "10s during the recorded call \"charge\";"]), 1);
    assert_eq!(rig.errors_with(&["x:wait", "timeout of 10s;"]), 1);
}

#[tokio::test(start_paused = true)]
async fn cn4_the_cause_of_a_dead_letter_is_deleted_only_after_the_dead_letter() {
    let rig = Rig::new(ScriptedProvider::new("x"));
    let bot = Bot::builder().on(Route::Any, async |_| Err(NoRetry::new("broken").into()));
    let (_bot, provider) = rig.start(bot).await;
    for name in ["ann", "bob"] {
        provider.user(name).says("hello").await;
    }
    rig.pass(1).await;
    let store = rig.hub.store(MemoryHub::default_prefix());
    let letters = store.dead_letters().await.unwrap();
    let has_cause = async |letter: usize| {
        let row = RowKey::new(Table::Kv, format!("botmesh.dead-cause/{}", letters[letter].ticket));
        store.read(&row, Consistency::Linearizable).await.unwrap().is_some()
    };
    assert!(has_cause(0).await && has_cause(1).await);
    assert!(store.settle_dead_letter(letters[0].ticket, false).await.unwrap());
    rig.pass(125).await;
    assert!(!has_cause(0).await && has_cause(1).await);
}

#[tokio::test(start_paused = true)]
async fn dl1_a_flow_overrides_the_step_timeout_and_does_not_inherit_that_of_its_route() {
    let rig = Rig::new(ScriptedProvider::new("x"));
    let clock = rig.clock.clone();
    let flow = Flow::new(FLOW, async move |_: At, c: &mut Convo<()>| {
        let seconds: u32 = c.ask("How long?").await?.parse()?;
        let text = work(&clock, c.attempt()?, seconds).await;
        c.say(text).await?;
        c.end()
    });
    let bot = Bot::builder()
        .flow(flow.persistent().step_timeout(30 * SECOND))
        .on(Route::Any.step_timeout(SECOND), async |ctx| Ok(ctx.enter(FLOW, ()).await?));
    let (_bot, provider) = rig.start(bot).await;
    let (ann, bob) = (provider.user("ann"), provider.user("bob"));
    ann.says("go").await.hears("How long?").await.says("20").await;
    bob.says("go").await.hears("How long?").await.says("40").await;
    rig.pass(31).await;
    ann.hears("attempt 1").await;
    bob.hears("attempt 2").await;
    assert_eq!(rig.errors_with(&["of flow report", "timeout of 30s", "Flow::step_timeout"]), 1);
}

#[tokio::test]
async fn dl1_a_zero_timeout_and_a_duplicate_route_are_rejected() {
    let flow = Flow::from_fn(FLOW, async |_: &mut Convo<()>| Ok(()));
    let bot = Bot::builder()
        .provider(ScriptedProvider::new("x"))
        .flow(flow.step_timeout(Duration::ZERO))
        .on(Route::Any.step_timeout(Duration::ZERO), async |_| Ok(()))
        .on(Route::Any.step_timeout(Duration::MAX), async |_| Ok(()));
    let error = bot.build().await.unwrap_err().to_string();
    assert_eq!(error.matches("step_timeout is zero").count(), 2, "{error}");
    assert!(error.contains("two handlers are registered for any message"), "{error}");
}

#[derive(Debug, thiserror::Error)]
#[error("the model failed: {0}")]
struct ModelError(#[source] RetryAfter);

/// Fails the first attempt with the message's text as a `Retry-After` header.
async fn rate_limited(ctx: &mut Ctx) -> Result {
    match ctx.attempt() {
        1 => Err(ModelError(RetryAfter::from_header(ctx.text()).because("HTTP 429")).into()),
        attempt => Ok(ctx.reply(format!("attempt {attempt}")).await?),
    }
}

#[tokio::test(start_paused = true)]
async fn dl2_a_retry_waits_for_the_header_up_to_the_limit() {
    let rig = Rig::new(ScriptedProvider::new("x"));
    let (_bot, provider) = rig.start(Bot::builder().on(Route::Any, rate_limited)).await;
    // The clock starts at 2026-01-01 01:00:00 UTC. The numbers are the seconds that pass in full.
    let cases = [
        ("0", 0),
        ("-5", 0),
        ("NaN", 0),
        ("soon", 0),
        ("Wed, 21 Oct 2015 07:28:00 GMT", 0),
        ("2.5", 2),
        (" 20 ", 20),
        ("Thu, 01 Jan 2026 01:00:30 GMT", 30),
        ("Thursday, 01-Jan-26 01:00:40 GMT", 40),
        ("Thu Jan  1 01:00:50 2026", 50),
        ("2026-01-01T01:01:00Z", 60),
        ("1767229200", 3_600),
        ("999999999999999999999999999999", 3_600),
        ("Fri, 31 Dec 2100 23:59:59 GMT", 3_600),
    ];
    let users: Vec<_> = (0..cases.len()).map(|n| provider.user(&format!("user{n}"))).collect();
    for (user, (header, _)) in users.iter().zip(cases) {
        user.says(header).await;
    }
    for elapsed in 0..=3_600 {
        rig.pass(1).await;
        for (user, (header, seconds)) in users.iter().zip(cases) {
            let expected = usize::from(elapsed >= seconds);
            assert_eq!(user.heard().len(), expected, "{header:?} after {elapsed} s");
        }
    }
    assert_eq!(rig.errors_with(&["HTTP 429; retry after 20s"]), 1);
    assert_eq!(rig.errors_with(&["invalid Retry-After value \"soon\""]), 1);
    assert_eq!(rig.errors_with(&["retry after 3600s, which is the limit"]), 2);
}

#[tokio::test(start_paused = true)]
async fn dl2_dl3_restarts_neither_shorten_the_delay_of_a_step_nor_count_as_attempts() {
    let rig = Rig::new(ScriptedProvider::new("x"));
    let bot = || {
        let flow = Flow::new(FLOW, async |_: At, c: &mut Convo<()>| {
            c.ask("Ready?").await?;
            match c.attempt()? {
                1 => return Err(RetryAfter::new(30 * SECOND).into()),
                attempt => c.say(format!("attempt {attempt}")).await?,
            }
            c.end()
        });
        Bot::builder().flow(flow.persistent()).on("go", async |ctx| Ok(ctx.enter(FLOW, ()).await?))
    };
    let (mut replica, provider) = rig.start(bot()).await;
    let ann = provider.user("ann");
    ann.says("go").await.hears("Ready?").await.says("yes").await;
    for _ in 0..7 {
        rig.pass(4).await;
        replica.stop().await.unwrap();
        replica = rig.start(bot()).await.0;
    }
    rig.pass(1).await;
    assert_eq!(ann.heard_texts(), ["Ready?"]);
    rig.pass(2).await;
    assert_eq!(ann.heard_texts(), ["Ready?", "attempt 2"]);
}

#[test]
fn dl2_dl3_the_delay_and_the_attempt_survive_the_crash_of_a_node() {
    let cluster = SimCluster::new(3).seed(36).replicas(|replica| async move {
        let prefix = Prefix::new("shop")?;
        let bot = Bot::builder()
            .on(Route::Any, rate_limited)
            .provider(replica.provider("x"))
            .store(replica.store(&prefix))
            .coordination(Coordination::new(replica.coordinator(&prefix, 2 * SECOND)));
        Ok(bot.build().await?.run_until(std::future::pending()).await?)
    });
    cluster.run(|sim| async move {
        let ann = sim.user("x", "ann");
        while !ann.offers(0, "m", "12").await {
            sim.sleep(SECOND / 10).await;
        }
        let sent = sim.now();
        sim.sleep(SECOND).await;
        sim.crash(0).await;
        // The crash counts as the second attempt.
        ann.hears("attempt 3").await;
        let waited = sim.now() - sent;
        assert!((SECOND * 119 / 10..13 * SECOND).contains(&waited), "{waited:?}");
    });
}

#[tokio::test(start_paused = true)]
async fn dl2_a_job_delays_its_next_run_on_every_replica() {
    for (job, replicas) in [(Job::every("5s").id("sync"), 2), (Job::every("5s"), 1)] {
        let rig = Rig::new(ScriptedProvider::new("x"));
        let runs: Arc<Mutex<Vec<u64>>> = Arc::default();
        let mut bots = Vec::new();
        for _ in 0..replicas {
            let (runs, clock) = (runs.clone(), rig.clock.clone());
            let bot = Bot::builder().job(job.clone(), async move |_| {
                runs.lock().push(clock.wall_ms());
                Err(BoxError::from(RetryAfter::new(22 * SECOND)))
            });
            bots.push(rig.start(bot).await);
        }
        rig.pass(35).await;
        let runs = runs.lock();
        assert_eq!(runs.len(), 2, "{job}: {runs:?}");
        assert!((22_000..=25_000).contains(&(runs[1] - runs[0])), "{job}: {runs:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn dl4_a_step_has_the_message_the_history_and_a_handle() {
    let rig = Rig::new(ScriptedProvider::new("x"));
    let flow = Flow::new(FLOW, async |_: At, c: &mut Convo<()>| {
        let first = c.message().map(|message| message.text.clone());
        c.ask(format!("started by {first:?}")).await?;
        let history: Vec<String> = c.history().await?.into_iter().map(|past| past.text).collect();
        let text = format!("{} after {}", c.message().unwrap().text, history.join(", "));
        let (handle, chat) = (c.handle()?, c.chat()?);
        handle.post(&chat, text).await?;
        c.end()
    });
    let bot = Bot::builder()
        .keep_history(10)
        .before_message(async |ctx| {
            let text = ctx.text().to_uppercase();
            ctx.set_text(text);
            Ok(Pass::Continue)
        })
        .flow(flow.persistent())
        .on("go", async |ctx| Ok(ctx.enter(FLOW, ()).await?));
    let (bot, provider) = rig.start(bot).await;
    let (ann, bob) = (provider.user("ann"), provider.user("bob"));
    ann.says("go").await.hears("started by Some(\"GO\")").await;
    ann.says("tea").await.hears("TEA after GO, started by Some(\"GO\")").await;
    bot.handle().enter(bob.chat(), FLOW, ()).await.unwrap();
    bob.hears("started by None").await;
}

/// A bot whose `slow` handler waits for a permit. Its replies name the replica.
fn with_slow_handler(name: &'static str, permits: &Arc<Semaphore>) -> BotBuilder {
    let permits = permits.clone();
    Bot::builder().on(Route::Any, async move |ctx| {
        if ctx.text() == "slow" {
            permits.acquire().await?.forget();
        }
        let text = format!("{} on {name}, attempt {}", ctx.text(), ctx.attempt());
        Ok(ctx.reply(text).await?)
    })
}

#[tokio::test(start_paused = true)]
async fn dl5_a_stopping_replica_forwards_the_messages_that_it_will_not_start() {
    let rig = Rig::new(ScriptedProvider::new("x"));
    let (short, long) = (Arc::new(Semaphore::new(0)), Arc::new(Semaphore::new(0)));
    let permits = long.clone();
    let first = with_slow_handler("a", &short).on("long", async move |ctx| {
        permits.acquire().await?.forget();
        Ok(ctx.reply("done").await?)
    });
    let (a, provider) = rig.start(first).await;
    let (b, _) = rig.start(with_slow_handler("b", &short)).await;
    let (ann, bob) = (provider.user("ann"), provider.user("bob"));
    ann.says("long").await;
    bob.says("slow").await.says("next").await;
    idle().await;
    let stopping = tokio::spawn(async move { a.stop().await });
    idle().await;
    short.add_permits(1);
    bob.hears("slow on a, attempt 1").await.hears("next on b, attempt 1").await;
    // The cluster assigns some of these posts to the stopping replica.
    for user in (0..16).map(|n| provider.user(&format!("user{n}"))) {
        b.handle().post(user.chat(), "news").await.unwrap();
        user.hears("news").await;
    }
    assert!(!stopping.is_finished());
    long.add_permits(1);
    ann.hears("done").await;
    stopping.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn dl5_a_connection_moves_only_if_no_reply_can_be_duplicated_or_dropped() {
    for (on_unknown, moves) in [(OnUnknown::Resend, true), (OnUnknown::Drop, false)] {
        let rig = Rig::new(ScriptedProvider::exclusive("x"));
        let permits = Arc::new(Semaphore::new(0));
        let bot = |name| with_slow_handler(name, &permits).on_unknown_delivery(on_unknown);
        let (a, first) = rig.start(bot("a")).await;
        let (_b, second) = rig.start(bot("b")).await;
        let (ann, bob) = (first.user("ann"), first.user("bob"));
        first.set_stalled(true);
        ann.says("slow").await;
        bob.says("hi").await;
        idle().await;
        let stopping = tokio::spawn(async move { a.stop().await });
        tokio::time::sleep(SECOND).await;
        assert!(!second.is_connected(), "a send is in flight");
        first.set_stalled(false);
        bob.hears("hi on a, attempt 1").await;
        tokio::time::sleep(SECOND).await;
        assert_eq!(second.is_connected(), moves);
        permits.add_permits(1);
        ann.hears("slow on a, attempt 1").await;
        stopping.await.unwrap().unwrap();
        assert_eq!(first.resent(), 0);
    }
}
