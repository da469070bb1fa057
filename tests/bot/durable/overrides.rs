//! Settings that change while the bot runs.

use std::sync::Arc;
use std::time::Duration;

use botmesh::bot::{
    Bot, BotOverrides, Convo, Flow, FlowId, FlowOverrides, NoRetry, Route, RouteOverrides,
    ServiceDown,
};
use botmesh::clock::Clock;
use botmesh::testing::ScriptedProvider;
use parking_lot::Mutex;

use crate::durable::long_steps::Rig;

const SECOND: Duration = Duration::from_secs(1);
const FLOW: FlowId<String> = FlowId::new("flow");

#[tokio::test(start_paused = true)]
async fn ha4_messages_wait_for_the_settings_of_the_bot_and_follow_their_changes() {
    let rig = Rig::new(ScriptedProvider::new("x"));
    let settings = Arc::new(Mutex::new(None::<BotOverrides>));
    let current = settings.clone();
    let bot = Bot::builder()
        .overrides(move || {
            current.lock().clone().ok_or_else(|| ServiceDown::new("settings", "none"))
        })
        .failure_message("Fixed.")
        .conversation(FLOW, async |c| {
            let day = c.ask("When?").date().await?;
            Ok(c.say(day.to_string()).await?)
        })
        .on("date", async |ctx| Ok(ctx.enter(FLOW, String::new()).await?))
        .on("fail", async |_| Err(NoRetry::new("broken").into()))
        .on(Route::Any, async |ctx| Ok(ctx.reply(ctx.history().await?.len().to_string()).await?));
    let (bot, provider) = rig.start(bot).await;
    let (ann, bob) = (provider.user("ann"), provider.user("bob"));
    ann.says("hi").await;
    bot.handle().post(bob.chat(), "news").await.unwrap();
    rig.pass(60).await;
    assert_eq!((ann.heard().len(), bob.heard().len()), (0, 1));
    *settings.lock() = Some(BotOverrides::default());
    rig.pass(3).await;
    ann.hears("0").await.says("fail").await.hears("Fixed.").await;

    let mut changed = BotOverrides::default();
    changed.keep_history = Some(3);
    changed.failure_message = Some("Changed.".into());
    changed.time_zone = Some("America/Lima".to_owned());
    *settings.lock() = Some(changed);
    for length in ["0", "2", "3"] {
        ann.says("hi").await.hears(length).await;
    }
    ann.says("fail").await.hears("Changed.").await;
    // The clock starts at 2026-01-01 01:00:00 UTC.
    ann.says("date").await.hears("When?").await.says("today").await.hears("2025-12-31").await;
}

#[tokio::test(start_paused = true)]
async fn ha4_a_route_follows_its_settings() {
    let rig = Rig::new(ScriptedProvider::new("x"));
    let settings = Arc::new(Mutex::new(Some(RouteOverrides::default())));
    let (current, clock) = (settings.clone(), rig.clock.clone());
    let route = Route::Any.overrides(move || current.lock().clone().expect("a bug of the author"));
    let bot = Bot::builder().on(route, async move |ctx| {
        if ctx.attempt() == 1 {
            clock.sleep_until(clock.now() + SECOND * ctx.text().parse().unwrap_or(0)).await;
        }
        let stopped = ctx.is_stopped().await;
        Ok(ctx.reply(format!("{} {stopped} {}", ctx.messages().len(), ctx.attempt())).await?)
    });
    let (_bot, provider) = rig.start(bot).await;
    let ann = provider.user("ann");
    ann.says("a").await.says("stop").await.hears("1 false 1").await.hears("1 false 1").await;

    let mut changed = RouteOverrides::default();
    changed.gather = Some(SECOND);
    changed.stop_on = vec!["stop".to_owned()];
    changed.step_timeout = Some(5 * SECOND);
    *settings.lock() = Some(changed);
    for (texts, reply) in
        [(&["a", "b"][..], "2 false 1"), (&["3", "stop"], "1 true 1"), (&["7"], "1 false 2")]
    {
        for text in texts {
            ann.says(text).await;
        }
        rig.pass(8).await;
        ann.hears(reply).await;
    }

    *settings.lock() = None;
    ann.says("stop").await.hears("1 false 1").await;
}

#[tokio::test(start_paused = true)]
async fn ha4_the_settings_of_a_flow_depend_on_its_state_also_after_a_restart() {
    for restarts in [false, true] {
        let rig = Rig::new(ScriptedProvider::new("x"));
        let bot = || {
            let flow = Flow::from_fn(FLOW, async |c: &mut Convo<String>| {
                c.ask("Ready?").await?;
                Ok(c.sleep(600 * SECOND).await?)
            });
            let flow = flow.persistent().cancel_on("cancel", "Fixed.").overrides(|name| {
                let mut current = FlowOverrides::default();
                if name != "plain" {
                    current.cancel_on = vec![(format!("quit {name}"), format!("{name} canceled"))];
                    current.timeout = Some(20 * SECOND);
                    current.timeout_message = Some(format!("{name} timed out"));
                    current.busy_message = Some(format!("{name} is busy"));
                }
                current
            });
            Bot::builder().flow(flow).on(Route::Any, async |ctx| {
                let name = ctx.text().to_owned();
                Ok(ctx.enter(FLOW, name).await?)
            })
        };
        let (mut replica, provider) = rig.start(bot()).await;
        let names = ["tea", "cake", "soup", "plain"];
        for name in names {
            provider.user(name).says(name).await.hears("Ready?").await;
        }
        provider.user("soup").says("quit tea").await;
        rig.pass(1).await;
        let mut provider = provider;
        if restarts {
            replica.stop().await.unwrap();
            (replica, provider) = rig.start(bot()).await;
        }
        provider.user("tea").says("quit tea").await;
        provider.user("soup").says("hello").await.says("quit soup").await;
        rig.pass(30).await;
        provider.user("plain").says("cancel").await;
        rig.pass(1).await;
        assert_eq!(
            names.map(|name| provider.user(name).heard_texts()[1..].join(", ")),
            ["tea canceled", "cake timed out", "soup is busy, soup canceled", "Fixed."]
        );
        replica.stop().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn ag5_in_a_group_a_stop_word_can_follow_a_mention() {
    let rig = Rig::new(ScriptedProvider::new("x"));
    let clock = rig.clock.clone();
    let bot = Bot::builder().on(Route::Any.stop_on("stop"), async move |ctx| {
        clock.sleep_until(clock.now() + SECOND).await;
        let stopped = ctx.is_stopped().await;
        Ok(ctx.reply(stopped.to_string()).await?)
    });
    let (_bot, provider) = rig.start(bot).await;
    for (user, text, replies) in [
        (provider.participant("one", "ann"), "@bot stop", &["true"][..]),
        (provider.participant("two", "ann"), "@bot  Stop!", &["true"]),
        (provider.participant("three", "ann"), "@bot do not stop", &["false", "false"]),
        (provider.participant("four", "ann"), "@bob stop", &["false", "false"]),
        (provider.user("ann"), "@bob stop", &["false", "false"]),
    ] {
        user.says("hi").await;
        match text.strip_prefix("@bot ") {
            Some(text) => user.mentions(text).await,
            None => user.says(text).await,
        };
        rig.pass(3).await;
        assert_eq!(user.heard_texts(), replies, "{text}");
    }
}
