//! Timeouts, idle reminders and sleeps are replicated deadlines.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use botmesh::bot::{Bot, BotBuilder, Convo, Coordination, Event, Flow, Idle, Next, Result, Route};
use botmesh::store::StoreExt;
use botmesh::testing::{MemoryHub, SimCluster};
use botmesh::types::Prefix;

use super::{At, DAY, FLOW, Rig, SECOND, ann, bot_with};

const DEADLINE: &str = "botmesh.deadline/";

async fn timed_question(at: At, c: &mut Convo<()>) -> Result<Next<At>> {
    if at == At::Second {
        c.ask("Anything else?").await?;
        return c.end();
    }
    c.idle(30 * SECOND, Idle::say("Still there?"));
    let city = c.ask("City?").timeout(60 * SECOND).await?;
    c.say(format!("{city:?}")).await?;
    c.next()
}

fn timed() -> BotBuilder {
    bot_with(Flow::new(FLOW, timed_question).timeout(40 * SECOND).timeout_message("Bye."))
}

fn sleeper(time: Duration) -> Flow<()> {
    Flow::new(FLOW, async move |_: At, c: &mut Convo<()>| {
        c.say("Good night.").await?;
        c.sleep(time).await?;
        c.say("Good morning.").await?;
        c.end()
    })
}

#[tokio::test(start_paused = true)]
async fn dt1_timers_fire_once_and_on_time_in_memory_unloaded_and_after_crashes() {
    for (unloads, crashes) in [(false, false), (true, false), (false, true)] {
        let bot = || if unloads { timed().unload_after(SECOND) } else { timed() };
        let mut rig = Rig::start(bot()).await;
        rig.say("start", &["City?"]).await;
        for (seconds, replies) in
            [(30, &["Still there?"][..]), (30, &["None", "Anything else?"]), (40, &["Bye."])]
        {
            rig.pass(3).await;
            assert_eq!(
                rig.bot().chats_in_memory() == 0,
                unloads || (crashes && replies[0] == "None")
            );
            if crashes {
                rig.crash().await;
                rig.deploy(bot()).await;
            } else {
                rig.pass(17).await;
            }
            rig.after(seconds - 21, &[]).await;
            rig.after(1, replies).await;
        }
        rig.after(100, &[]).await;
        assert_eq!((rig.checkpoint().await, rig.has_row(DEADLINE).await), (None, false));
    }
}

#[tokio::test(start_paused = true)]
async fn dt1_a_repeated_question_does_not_extend_the_timeout_and_an_answer_clears_it() {
    let mut rig = Rig::start(timed()).await;
    rig.say("start", &["City?"]).await;
    rig.after(50, &["Still there?"]).await;
    rig.deploy(timed()).await;
    rig.say("/help", &["Help.", "City?"]).await;
    rig.after(10, &["None", "Anything else?"]).await;
    assert!(rig.has_row(DEADLINE).await);
    rig.say("no", &[]).await;
    assert!(!rig.has_row(DEADLINE).await);
}

#[tokio::test(start_paused = true)]
async fn dt1_a_sleep_lasts_for_days() {
    let bot = || bot_with(sleeper(3 * DAY));
    let mut rig = Rig::start(bot()).await;
    rig.say("start", &["Good night."]).await;
    rig.stop().await;
    rig.clock.advance(3 * DAY - 2 * SECOND);
    rig.deploy(bot()).await;
    rig.after(1, &[]).await;
    rig.after(1, &["Good morning."]).await;
}

#[tokio::test(start_paused = true)]
async fn dt1_a_loop_that_polls_between_sleeps_sends_its_result() {
    let is_shipped = Arc::new(AtomicBool::new(false));
    let flag = is_shipped.clone();
    let flow = Flow::new(FLOW, async move |_: At, c: &mut Convo<()>| {
        while !flag.load(SeqCst) {
            c.sleep(10 * SECOND).await?;
        }
        c.say("Shipped.").await?;
        c.end()
    });
    let mut rig = Rig::start(bot_with(flow).unload_after(SECOND)).await;
    rig.say("start", &[]).await;
    rig.after(35, &[]).await;
    is_shipped.store(true, SeqCst);
    rig.after(5, &["Shipped."]).await;
}

#[test]
fn dt1_timers_and_answers_survive_a_crash_of_all_raft_nodes() {
    async fn step(_: At, c: &mut Convo<()>) -> Result<Next<At>> {
        let (first, second) = (c.ask("First?").await?, c.ask("Second?").await?);
        let third = c.ask("Third?").timeout(8 * SECOND).await?;
        c.say(format!("{first} {second} {third:?}")).await?;
        c.end()
    }
    let cluster = SimCluster::new(3).seed(36).replicas(|replica| async move {
        let shop = Prefix::new("shop")?;
        let bot = bot_with(Flow::new(FLOW, step))
            .provider(replica.provider("x"))
            .store(replica.store(&shop))
            .coordination(Coordination::new(replica.coordinator(&shop, 2 * SECOND)));
        Ok(bot.build().await?.run_until(std::future::pending()).await?)
    });
    cluster.run(|sim| async move {
        let ann = sim.user("x", "ann");
        ann.says("start").await.hears("First?").await;
        sim.sleep(2 * SECOND).await;
        ann.says("a").await.hears("Second?").await.says("b").await;
        let asked_at = sim.now();
        ann.hears("Third?").await;
        sim.sleep(SECOND).await;
        for host in 0..3 {
            sim.crash(host).await;
        }
        for host in 0..3 {
            sim.restart(host).await;
        }
        ann.hears("a b None").await;
        let waited = sim.now() - asked_at;
        assert!(waited > 8 * SECOND - SECOND / 10 && waited < 9 * SECOND, "{waited:?}");
        sim.sleep(2 * SECOND).await;
        assert_eq!(ann.heard().len(), 4);
    });
}

#[tokio::test(start_paused = true)]
async fn dt2_a_step_that_a_timer_resumed_is_retried_failed_over_and_dead_lettered() {
    let is_down = Arc::new(AtomicBool::new(true));
    let bot = || {
        let is_down = is_down.clone();
        let flow = Flow::new(FLOW, async move |at: At, c: &mut Convo<()>| {
            if at == At::First {
                c.ask("Stop?").timeout(10 * SECOND).await?;
                return c.next();
            }
            c.say("Working.").await?;
            c.sleep(SECOND).await?;
            if is_down.load(SeqCst) {
                return Err("the model is down".into());
            }
            c.say("Done.").await?;
            c.end()
        });
        bot_with(flow).failure_message("Sorry.")
    };
    let mut rig = Rig::start(bot()).await;
    rig.say("start", &["Stop?"]).await;
    rig.after(12, &["Working."]).await;
    rig.crash().await;
    rig.deploy(bot()).await;
    rig.after(60, &["Sorry."]).await;
    assert!(rig.errors().len() >= 3, "{:?}", rig.errors());
    is_down.store(false, SeqCst);
    let letters = rig.bot().store().dead_letters().await.unwrap();
    assert!(rig.bot().store().retry_dead_letter(letters[0].ticket).await.unwrap());
    rig.after(2, &["Done."]).await;
}

#[tokio::test(start_paused = true)]
async fn dt3_a_timeout_adds_no_log_entry() {
    let mut entries = Vec::new();
    for has_timeout in [false, true] {
        let flow = Flow::new(FLOW, async |at: At, c: &mut Convo<()>| {
            c.ask("And?").await?;
            c.goto(at)
        });
        let mut rig =
            Rig::start(bot_with(if has_timeout { flow.timeout(DAY) } else { flow })).await;
        rig.say("start", &["And?"]).await;
        let before = rig.hub.applied();
        for _ in 0..10 {
            rig.say("more", &["And?"]).await;
        }
        entries.push(rig.hub.applied() - before);
        assert_eq!(rig.has_row(DEADLINE).await, has_timeout);
    }
    assert_eq!(entries[0], entries[1]);
}

#[tokio::test(start_paused = true)]
async fn dt4_messages_during_a_sleep_are_routed_and_can_cancel_it() {
    for restarts in [false, true] {
        let bot = || bot_with(sleeper(60 * SECOND));
        let mut rig = Rig::start(bot()).await;
        rig.say("start", &["Good night."]).await;
        rig.pass(30).await;
        if restarts {
            rig.deploy(bot()).await;
        }
        rig.say("hello", &["Routed."]).await;
        rig.say("/help", &["Help."]).await;
        rig.say("start", &["Your previous request is still open."]).await;
        assert_eq!(rig.count(|event| matches!(event, Event::NotEntered { .. })), 1);
        rig.after(30, &["Good morning."]).await;
        rig.say("start", &["Good night."]).await;
        if restarts {
            rig.deploy(bot()).await;
        }
        rig.say("cancel", &["Canceled."]).await;
        assert!(!rig.has_row(DEADLINE).await);
    }
}

#[tokio::test(start_paused = true)]
async fn dt4_a_message_without_a_route_gets_the_busy_message_or_raises_an_event() {
    let mut rig = Rig::start(bot_with(sleeper(DAY).busy_message("Asleep."))).await;
    rig.say("start", &["Good night."]).await;
    rig.say("hello", &["Asleep."]).await;
    rig.say("start", &["Asleep."]).await;
    rig.deploy(Bot::builder().flow(sleeper(DAY).persistent())).await;
    rig.say("hello", &[]).await;
    assert_eq!(rig.count(|event| matches!(event, Event::MessageUnhandled { .. })), 1);
}

#[tokio::test(start_paused = true)]
async fn dt5_a_handoff_pauses_a_timeout_and_holds_back_the_end_of_a_sleep() {
    let with_staff = |bot: BotBuilder| bot.on(Route::WithPerson, async |_| Ok(()));
    let bots: [fn() -> BotBuilder; 2] = [timed, || bot_with(sleeper(60 * SECOND))];
    let replies = [["City?", "City?"], ["Good night.", "Good morning."]];
    for (bot, [first, resumed]) in bots.into_iter().zip(replies) {
        let mut rig = Rig::start(with_staff(bot())).await;
        rig.say("start", &[first]).await;
        rig.deploy(with_staff(bot())).await;
        rig.bot().handle().hand_to_person(&ann()).await.unwrap();
        rig.after(100, &[]).await;
        rig.bot().handle().hand_back(&ann()).await.unwrap();
        rig.after(1, &[resumed]).await;
        rig.after(28, &[]).await;
        let reminder: &[&str] = if first == "City?" { &["Still there?"] } else { &[] };
        rig.after(1, reminder).await;
        assert!(!rig.has_row("botmesh.paused/").await);
    }
}

#[tokio::test(start_paused = true)]
async fn dt6_timers_stay_in_memory_until_the_upgrade_and_fire_once_across_it() {
    let mut rig = Rig::start_on(MemoryHub::before_upgrade, timed()).await;
    rig.say("start", &["City?"]).await;
    assert_eq!(rig.checkpoint().await.unwrap().get("log"), None);
    rig.after(30, &["Still there?"]).await;
    assert!(!rig.has_row(DEADLINE).await);
    rig.hub.upgrade();
    rig.after(30, &["None", "Anything else?"]).await;
    rig.deploy(timed()).await;
    rig.after(40, &["Bye."]).await;
}
