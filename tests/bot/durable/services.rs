//! Handlers and steps whose service is down or crashes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use botmesh::bot::{
    Access, Bot, BotBuilder, Convo, Coordination, Flow, FlowId, Result, Route, ServiceCrashed,
    ServiceDown,
};
use botmesh::clock::{Clock, ManualClock};
use botmesh::testing::{ScriptedProvider, SimCluster};
use botmesh::types::Prefix;

use crate::durable::long_steps::Rig;

const SECOND: Duration = Duration::from_secs(1);
const FLOW: FlowId<()> = FlowId::new("flow");

/// One process that all replicas call.
#[derive(Default)]
struct Service {
    is_down: AtomicBool,
    calls: AtomicU32,
    crashes: AtomicU32,
}

impl Service {
    fn check(&self) -> Result {
        self.calls.fetch_add(1, SeqCst);
        match self.is_down.load(SeqCst) {
            true => Err(ServiceDown::new("shop", "connection refused").into()),
            false => Ok(()),
        }
    }

    /// The text `poison` crashes the service, which ends all calls in flight. `slow` takes eight seconds.
    async fn call(&self, clock: &ManualClock, text: &str) -> Result {
        self.check()?;
        let crashes = self.crashes.load(SeqCst);
        for _ in 0..if text == "slow" { 32 } else { 2 } {
            clock.sleep_until(clock.now() + SECOND / 4).await;
            if self.crashes.load(SeqCst) != crashes {
                return Err(ServiceCrashed::new("connection reset").into());
            }
        }
        if text == "poison" {
            self.crashes.fetch_add(1, SeqCst);
            return Err(ServiceCrashed::new("connection reset").into());
        }
        Ok(())
    }
}

fn shop(service: &Arc<Service>) -> BotBuilder {
    let (for_flow, service) = (service.clone(), service.clone());
    let flow = Flow::from_fn(FLOW, async move |c: &mut Convo<()>| {
        let item = c.ask("What?").await?;
        for_flow.check()?;
        let count: u32 = c.ask("How many?").number().attempts(1).await.unwrap_or(1);
        for_flow.check()?;
        Ok(c.say(format!("{count} {item} {}", c.attempt()?)).await?)
    });
    Bot::builder()
        .failure_message("Sorry.")
        .flow(flow.persistent())
        .on("order", async |ctx| Ok(ctx.enter(FLOW, ()).await?))
        .on(Route::Any, async move |ctx| {
            service.check()?;
            Ok(ctx.reply(format!("{} {}", ctx.text(), ctx.attempt())).await?)
        })
}

#[tokio::test(start_paused = true)]
async fn ha2_an_outage_uses_no_attempts_across_drains_and_restarts() {
    let (rig, service) = (Rig::new(ScriptedProvider::new("x")), Arc::<Service>::default());
    let access = || Access::everybody().rate_limit(3, 3_600 * SECOND);
    let bot = || shop(&service).access(access()).retry_if(|_, _| false);
    let (mut replica, provider) = rig.start(bot()).await;
    let (ann, bob) = (provider.user("ann"), provider.user("bob"));
    bob.says("order").await.hears("What?").await.says("tea").await.hears("How many?").await;
    service.is_down.store(true, SeqCst);
    ann.says("first").await.says("second").await;
    bob.says("no number").await;
    rig.pass(100).await;
    assert_eq!(rig.errors_with(&["\"shop\" is unavailable: connection refused"]), 2);
    for _ in 0..7 {
        replica.drain(Duration::ZERO);
        assert!(replica.draining().unwrap().is_done());
        replica.stop().await.unwrap();
        replica = rig.start(bot()).await.0;
        rig.pass(10).await;
    }
    service.is_down.store(false, SeqCst);
    rig.pass(3).await;
    assert_eq!(ann.heard_texts(), ["first 1", "second 1"]);
    assert_eq!(bob.heard_texts(), ["What?", "How many?", "1 tea 1"]);
}

#[tokio::test(start_paused = true)]
async fn ha2_waiting_messages_share_their_probes_and_continue_together() {
    let (rig, service) = (Rig::new(ScriptedProvider::new("x")), Arc::<Service>::default());
    service.is_down.store(true, SeqCst);
    let (_bot, provider) = rig.start(shop(&service)).await;
    let users: Vec<_> = (0..100).map(|n| provider.user(&n.to_string())).collect();
    for user in &users {
        user.says("hi").await;
    }
    rig.pass(20).await;
    let probes = service.calls.load(SeqCst) - 100;
    assert!((40..=81).contains(&probes), "{probes}");
    service.is_down.store(false, SeqCst);
    rig.pass(1).await;
    assert!(users.iter().all(|user| user.heard_texts() == ["hi 1"]));
}

#[tokio::test(start_paused = true)]
async fn ha2_a_reply_before_the_outage_is_sent_and_remembered_once() {
    let (rig, service) = (Rig::new(ScriptedProvider::new("x")), Arc::<Service>::default());
    service.is_down.store(true, SeqCst);
    let (clock, called) = (rig.clock.clone(), service.clone());
    let bot = Bot::builder().keep_history(9).on(Route::Any, async move |ctx| {
        ctx.reply(format!("after {} calls", called.calls.load(SeqCst))).await?;
        clock.sleep_until(clock.now() + SECOND).await;
        called.check()?;
        Ok(ctx.reply("done").await?)
    });
    let (bot, provider) = rig.start(bot).await;
    let ann = provider.user("ann");
    ann.says("hi").await;
    rig.pass(20).await;
    service.is_down.store(false, SeqCst);
    rig.pass(5).await;
    assert_eq!(ann.heard_texts(), ["after 0 calls", "done"]);
    let history = bot.handle().history(ann.chat()).await.unwrap();
    let texts: Vec<String> = history.into_iter().map(|past| past.text).collect();
    assert_eq!(texts, ["hi", "after 0 calls", "done"]);
}

#[tokio::test(start_paused = true)]
async fn ha2_a_changed_cause_and_a_new_outage_are_reported_with_a_rate_limit() {
    let rig = Rig::new(ScriptedProvider::new("x"));
    let status = Arc::new(AtomicU32::new(503));
    let current = status.clone();
    let bot = Bot::builder().on(Route::Any, async move |_| match current.load(SeqCst) {
        200 => Ok(()),
        status => Err(ServiceDown::new("shop", format!("status {status}")).into()),
    });
    let (_bot, provider) = rig.start(bot).await;
    for (next, reports) in [(503, 1), (401, 2), (200, 2), (401, 3)] {
        status.store(next, SeqCst);
        provider.user("ann").says("hi").await;
        provider.user("bob").says("hi").await;
        rig.pass(10).await;
        assert_eq!(rig.errors_with(&[]), reports, "{next}");
    }
    assert_eq!(rig.errors_with(&["status 401"]), 2);
    for next in 500..520 {
        status.store(next, SeqCst);
        rig.pass(1).await;
    }
    assert!((6..=8).contains(&rig.errors_with(&[])));
}

#[test]
fn ha2_nodes_that_crash_during_an_outage_make_no_dead_letter() {
    let service = Arc::new(Service { is_down: true.into(), ..Service::default() });
    let called = service.clone();
    let cluster = SimCluster::new(3).seed(39).replicas(move |replica| {
        let bot = shop(&called);
        async move {
            let prefix = Prefix::new("shop")?;
            let bot = bot
                .provider(replica.provider("x"))
                .store(replica.store(&prefix))
                .coordination(Coordination::new(replica.coordinator(&prefix, 2 * SECOND)));
            Ok(bot.build().await?.run_until(std::future::pending()).await?)
        }
    });
    cluster.run(|sim| async move {
        let ann = sim.user("x", "ann");
        ann.says("hi").await;
        // The message moves to a host that has just restarted, so each host crashes twice in a row.
        for host in [0, 0, 1, 1, 2, 2].into_iter().cycle().take(15) {
            sim.sleep(SECOND).await;
            sim.crash(host).await;
            sim.sleep(SECOND / 2).await;
            sim.restart(host).await;
        }
        service.is_down.store(false, SeqCst);
        // The first interruption of a message always counts (Q1), and so does one during a retry.
        let heard = ann.hears_any().await.text;
        assert!(["hi 2", "hi 3"].contains(&heard.as_str()), "{heard}");
    });
}

#[tokio::test(start_paused = true)]
async fn ha3_only_the_message_that_crashes_a_shared_service_becomes_a_dead_letter() {
    let (rig, service) = (Rig::new(ScriptedProvider::new("x")), Arc::<Service>::default());
    let mut replicas = Vec::new();
    for _ in 0..3 {
        let (service, clock) = (service.clone(), rig.clock.clone());
        let bot = Bot::builder().on(Route::Any, async move |ctx| {
            service.call(&clock, ctx.text()).await?;
            Ok(ctx.reply(format!("attempt {}", ctx.attempt())).await?)
        });
        replicas.push(rig.start(bot).await);
    }
    let others: Vec<_> = (0..6).map(|n| replicas[n % 3].1.user(&n.to_string())).collect();
    for user in &others {
        user.says("slow").await;
    }
    let eve = replicas[0].1.user("eve");
    eve.says_as("poison", "poison").await;
    eve.says("next").await;
    rig.pass(90).await;
    assert_eq!(eve.heard_texts(), ["attempt 1"]);
    for user in &others {
        assert_eq!(user.heard_texts(), ["attempt 4"]);
    }
    assert_eq!(service.crashes.load(SeqCst), 5);
    let dead = replicas[1].0.store().dead_letters().await.unwrap();
    assert_eq!(dead.iter().map(|one| &one.record.id).collect::<Vec<_>>(), ["poison"]);
}

#[tokio::test(start_paused = true)]
async fn ha3_restarts_do_not_reset_the_count_of_crashes() {
    let (rig, crashes) = (Rig::new(ScriptedProvider::new("x")), Arc::<AtomicU32>::default());
    let bot = || {
        let crashes = crashes.clone();
        Bot::builder().failure_message("Sorry.").on(Route::Any, async move |_| {
            crashes.fetch_add(1, SeqCst);
            Err(ServiceCrashed::new("connection reset").into())
        })
    };
    let (replica, provider) = rig.start(bot()).await;
    let eve = provider.user("eve");
    eve.says("poison").await;
    rig.pass(3).await;
    assert_eq!(crashes.load(SeqCst), 3);
    replica.stop().await.unwrap();
    let _replica = rig.start(bot()).await;
    rig.pass(11).await;
    assert_eq!((crashes.load(SeqCst), eve.heard_texts()), (5, vec!["Sorry.".to_owned()]));
}
