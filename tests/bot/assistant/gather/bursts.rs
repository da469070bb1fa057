//! Several messages become one run of a handler.

use std::time::Duration;

use botmesh::Content;
use botmesh::bot::{Access, Bot, BotBuilder, Convo, Flow, Next, Pass, Result, Route};
use botmesh::content::{Choice, File, MediaKind, Received};
use botmesh::store::Taken;
use botmesh::testing::{Limits, MemoryHub, ScriptedProvider};

use super::{At, FLOW, Probe, SECOND, World, batch, hear_all, pass, say_all};

async fn ask_name(_: At, c: &mut Convo<()>) -> Result<Next<At>> {
    let name = c.ask("Name?").await?;
    let approved = c.wait_for::<bool>("approved").await?;
    c.say(format!("{name} {approved}")).await?;
    c.end()
}

fn assistant(bot: BotBuilder, probe: Probe) -> BotBuilder {
    bot.flow(Flow::new(FLOW, ask_name).persistent())
        .before_message(async |ctx| {
            if let Some(spoken) = ctx.text().strip_prefix("voice ").map(str::to_owned) {
                ctx.set_text(spoken);
            }
            Ok(if ctx.text() == "spam" { Pass::Stop } else { Pass::Continue })
        })
        .on("help", async |ctx| Ok(ctx.reply("Help.").await?))
        .on("start", async |ctx| Ok(ctx.enter(FLOW, ()).await?))
        .on(Route::Any.gather(SECOND), async move |ctx| {
            let batch = batch(ctx);
            probe.pass(&batch).await?;
            Ok(ctx.reply(batch).await?)
        })
}

#[tokio::test(start_paused = true)]
async fn ag1_a_burst_through_several_replicas_is_one_turn_and_so_is_what_arrives_during_it() {
    let world = World::new();
    let (a, b) = (world.start(assistant).await, world.start(assistant).await);
    world.probe.hold(true);
    for (user, text) in [(&a.ann, "1"), (&b.ann, "2"), (&a.ann, "3")] {
        user.says(text).await;
        pass(SECOND / 2).await;
    }
    world.probe.has_seen(1).await;
    b.ann.says("4").await;
    pass(5 * SECOND).await;
    a.ann.says("5").await;
    world.probe.hold(false);
    hear_all(&a.ann, &["1+2+3", "4+5"]).await;
    a.ann.says("6").await.hears("6").await;
    assert_eq!(world.probe.seen(), ["1+2+3", "4+5", "6"]);
}

#[tokio::test(start_paused = true)]
async fn ag1_the_context_has_the_joined_text_the_newest_message_and_every_attachment() {
    let world = World::new();
    let bot = |bot: BotBuilder, _| {
        bot.on(Route::Any.gather(SECOND), async |ctx| {
            let files = ctx.messages().iter().filter(|one| one.received() != Received::Text);
            let text = format!("{:?} {} {}", ctx.text(), ctx.message().text, files.count());
            Ok(ctx.reply(text).await?)
        })
    };
    let a = world.start(bot).await;
    let photo = Received::File(File::new(MediaKind::Photo, "f"));
    a.ann.says("look").await.sends(photo, "").await.says("nice?").await;
    a.ann.hears(r#""look\nnice?" nice? 1"#).await;
}

#[tokio::test(start_paused = true)]
async fn ag2_a_crash_while_gathering_loses_nothing() {
    let world = World::new();
    let (a, b) = (world.start(assistant).await, world.start(assistant).await);
    say_all(&a.ann, &["1", "2"]).await;
    pass(SECOND / 2).await;
    a.coordinator.crash();
    b.ann.says("3").await.hears("1+2+3").await;
}

#[tokio::test(start_paused = true)]
async fn ag2_a_batch_is_unchanged_after_a_crash_a_shutdown_and_a_new_key() {
    for event in ["crash", "shutdown", "rekey"] {
        let world = World::new();
        let (a, b) = (world.start(assistant).await, world.start(assistant).await);
        world.probe.hold(true);
        say_all(&a.ann, &["1", "voice 2"]).await;
        world.probe.has_seen(1).await;
        say_all(&b.ann, &["3", "4"]).await;
        let user = b.provider.user(if event == "rekey" { "moved" } else { "ann" });
        match event {
            "crash" => a.coordinator.crash(),
            "shutdown" => drop(a.bot.stop().await),
            _ => b.bot.handle().rekey(a.ann.chat(), user.chat(), Taken::Refuse).await.unwrap(),
        }
        world.probe.has_seen(2).await;
        world.probe.hold(false);
        hear_all(&user, &["1+2", "3+4"]).await;
        assert_eq!(world.probe.seen(), ["1+2", "1+2", "3+4"], "{event}");
    }
}

#[tokio::test(start_paused = true)]
async fn ag2_a_dead_letter_holds_its_whole_batch_and_is_retried_alone() {
    let world = World::new();
    let a = world.start(assistant).await;
    world.probe.set_broken(true);
    say_all(&a.ann, &["first", "second"]).await;
    world.has_dead_letter().await;
    let export = a.bot.handle().export(a.ann.chat()).await.unwrap()["dead_letters"].to_string();
    assert!(export.contains(r#""text":"first""#) && export.contains("second"), "{export}");
    world.probe.set_broken(false);
    a.ann.says("before").await;
    world.retry_dead_letter().await;
    a.ann.says("after").await;
    hear_all(&a.ann, &["before", "first+second", "after"]).await;
}

#[tokio::test(start_paused = true)]
async fn ag2_a_batch_is_not_answered_again_if_its_flow_is_resumed_after_a_crash() {
    let world = World::new();
    let bot = |bot: BotBuilder, probe: Probe| {
        let step = async move |_: At, c: &mut Convo<()>| {
            c.say("Working.").await?;
            probe.pass("step").await?;
            c.say("Done.").await?;
            c.end()
        };
        bot.flow(Flow::new(FLOW, step).persistent()).on(Route::Any.gather(SECOND), async |ctx| {
            ctx.reply(batch(ctx)).await?;
            Ok(ctx.enter(FLOW, ()).await?)
        })
    };
    let (a, b) = (world.start(bot).await, world.start(bot).await);
    world.probe.hold(true);
    say_all(&a.ann, &["1", "2"]).await;
    hear_all(&a.ann, &["1+2", "Working."]).await;
    a.coordinator.crash();
    world.probe.has_seen(2).await;
    world.probe.hold(false);
    b.ann.hears("Done.").await;
    pass(5 * SECOND).await;
    assert_eq!(b.ann.heard_texts(), ["1+2", "Working.", "Done."]);
}

#[tokio::test(start_paused = true)]
async fn ag3_routes_commands_taps_posts_questions_and_other_participants_are_not_gathered() {
    let world = World::new();
    let a = world.start(assistant).await;
    say_all(&a.ann, &["1", "2", "help", "3", "/unknown", "4"]).await;
    a.ann.sends(Received::Choice(Choice::new("tea", "Tea")), "Tea").await.says("5").await;
    a.bot.handle().post(a.ann.chat(), Content::text("News.")).await.unwrap();
    say_all(&a.ann, &["6", "start", "Ann", "7", "8"]).await;
    let replies = ["1+2", "Help.", "3", "/unknown", "4", "Tea", "5", "News.", "6", "Name?", "7+8"];
    hear_all(&a.ann, &replies).await;
    a.ann.says("9").await;
    a.bot.handle().signal(a.ann.chat(), "approved", true).await.unwrap();
    hear_all(&a.ann, &["9", "Ann true"]).await;

    let [bob, eve] = ["bob", "eve"].map(|name| a.provider.participant("group", name));
    for (user, text) in [(&bob, "b1"), (&eve, "e1"), (&bob, "b2"), (&eve, "e2")] {
        user.says(text).await;
    }
    bob.hears("b1+b2").await;
    eve.hears("e1+e2").await;
}

#[tokio::test(start_paused = true)]
async fn ag3_hooks_see_every_message_and_a_diverted_one_loses_none_of_the_others() {
    let world = World::new();
    let a = world.start(assistant).await;
    say_all(&a.ann, &["voice 1", "2", "spam", "3"]).await;
    a.ann.hears("1+2+3").await;
    say_all(&a.ann, &["4", "5", "voice help"]).await;
    hear_all(&a.ann, &["Help.", "4+5"]).await;
    // The earlier message must not answer the question.
    say_all(&a.ann, &["6", "voice start"]).await;
    hear_all(&a.ann, &["Name?", "6", "Name?"]).await;
}

#[tokio::test(start_paused = true)]
async fn ag3_the_rate_limit_counts_each_message_once() {
    let world = World::new();
    let access = Access::everybody().rate_limit(3, 600 * SECOND).rate_limit_message("Slower.");
    let a = world.start(|bot, probe| assistant(bot.access(access), probe)).await;
    say_all(&a.ann, &["1", "2", "3", "4", "5"]).await;
    hear_all(&a.ann, &["Slower.", "1+2+3"]).await;
}

#[tokio::test(start_paused = true)]
async fn ag3_a_handoff_receives_the_messages_that_were_waiting() {
    let world = World::new();
    let bot = |bot: BotBuilder, probe| {
        let staff = Route::WithPerson.gather(SECOND);
        assistant(bot, probe)
            .on("human", async |ctx| Ok(ctx.hand_to_person().await?))
            .on(staff, async |ctx| Ok(ctx.reply(format!("staff: {}", batch(ctx))).await?))
    };
    let a = world.start(bot).await;
    say_all(&a.ann, &["1", "2", "human", "3", "help"]).await;
    hear_all(&a.ann, &["1+2", "staff: 3+help"]).await;
}

#[tokio::test(start_paused = true)]
async fn ag3_a_full_queue_loses_no_gathered_message() {
    let limits = Limits { tickets_per_queue_max: 2, ..Limits::default() };
    let world = World::on(|clock| MemoryHub::with(limits, std::sync::Arc::new(clock)));
    let probe = world.probe.clone();
    let slow = async move |ctx: &mut botmesh::Ctx| -> Result<Pass> {
        if ctx.text() == "spam" {
            probe.pass("hook").await?;
        }
        Ok(Pass::Continue)
    };
    let a = world.start(|bot, probe| assistant(bot.before_message(slow), probe)).await;
    world.probe.hold(true);
    say_all(&a.ann, &["1", "spam"]).await;
    world.probe.has_seen(1).await;
    a.ann.says("2").await;
    assert!(!a.ann.offers("full", "3").await);
    world.probe.hold(false);
    a.ann.hears("1+2").await;
}

#[tokio::test(start_paused = true)]
async fn ag4_a_user_who_never_pauses_is_answered_within_the_limits() {
    let world = World::new();
    let bot = |bot: BotBuilder, _| {
        bot.on(Route::Any.gather(SECOND), async |ctx| {
            Ok(ctx.reply(ctx.messages().len().to_string()).await?)
        })
    };
    let a = world.start(bot).await;
    for _ in 0..24 {
        a.ann.says("more").await;
        pass(SECOND / 2).await;
    }
    let first: usize = a.ann.heard_texts()[0].parse().unwrap();
    assert!(first > 5, "{first}");
    hear_all(&a.ann, &[&first.to_string(), &(24 - first).to_string()]).await;

    say_all(&a.ann, &["many"; 120]).await;
    hear_all(&a.ann, &["50", "50", "20"]).await;
    let (large, largest) = ("x".repeat(100_000), "x".repeat(1_040_000));
    say_all(&a.ann, &[&large, &large, &large, &largest, "small"]).await;
    hear_all(&a.ann, &["2", "1", "1", "1"]).await;
}

#[tokio::test(start_paused = true)]
async fn ag9_before_the_upgrade_messages_are_handled_separately_and_buttons_are_ignored() {
    let world = World::on(MemoryHub::before_upgrade);
    let a = world.start(assistant).await;
    a.ann.presses_stop().await.says("1").await.says("2").await;
    hear_all(&a.ann, &["1", "2"]).await;
    world.hub.upgrade();
    say_all(&a.ann, &["3", "4"]).await;
    a.ann.hears("3+4").await;
}

#[tokio::test]
async fn an_invalid_quiet_period_or_stop_word_is_a_build_error() {
    for (route, cause) in [
        (Route::Any.gather(Duration::MAX), "use at most 60s"),
        (Route::Any.stop_on(" ").anywhere(), "a stop word is empty"),
    ] {
        let bot = Bot::builder().provider(ScriptedProvider::new("x")).on(route, async |_| Ok(()));
        let error = bot.build().await.unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}
