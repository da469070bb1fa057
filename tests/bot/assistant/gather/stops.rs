//! Stop words and stop buttons.

use botmesh::bot::{Bot, BotBuilder, Convo, Coordination, Flow, Result, Route};
use botmesh::coordinator::CoordinatorOptions;
use botmesh::raft::Secret;
use botmesh::remote::RemoteGroup;
use botmesh::store::GroupStore;
use botmesh::testing::ScriptedProvider;
use botmesh::types::Prefix;
use futures_util::{Stream, StreamExt, stream};
use support::cluster::{Cluster, Options};

use super::{At, FLOW, Probe, SECOND, World, batch, hear_all, pass, say_all};

/// Answers `long` with one chunk and then stalls. Any other prompt is repeated.
async fn model(probe: Probe, prompt: String) -> Result<impl Stream<Item = Result<String>>> {
    probe.seen.lock().push(prompt.clone());
    let rest = stream::pending().take(usize::from(prompt == "long"));
    Ok(stream::iter([Ok(format!("about {prompt}"))]).chain(rest))
}

fn assistant(bot: BotBuilder, probe: Probe) -> BotBuilder {
    let in_flow = probe.clone();
    let step = async move |_: At, c: &mut Convo<()>| {
        c.stream("answer", async |_| model(in_flow.clone(), "long".to_owned()).await).await?;
        let is_stopped = c.is_stopped().await?;
        let answer = c.ask(if is_stopped { "Stopped. Why?" } else { "Why?" }).id("why").await?;
        c.say(format!("Because {answer}.")).await?;
        c.end()
    };
    let route = Route::Any.gather(SECOND / 5).stop_on("stop").stop_on("/halt");
    bot.keep_history(20)
        .flow(Flow::new(FLOW, step).persistent())
        .on("start", async |ctx| Ok(ctx.enter(FLOW, ()).await?))
        .on(route, async move |ctx| {
            let prompt = batch(ctx);
            if prompt == "tool" {
                ctx.once("tool", async |_| probe.pass("called").await).await?;
                ctx.reply("Refunded.").await?;
            }
            ctx.stream("answer", async |_| model(probe.clone(), prompt).await).await?;
            if ctx.is_stopped().await {
                ctx.reply("Stopped.").await?;
            }
            Ok(())
        })
}

#[tokio::test(start_paused = true)]
async fn ag5_a_word_or_button_on_another_replica_ends_the_stream_and_its_text_is_kept() {
    for word in [Some(" STOP! "), Some("/halt@shop_bot"), None] {
        let world = World::new();
        let (a, b) = (world.start(assistant).await, world.start(assistant).await);
        a.ann.says("long").await;
        world.probe.has_seen(1).await;
        match word {
            Some(word) => b.ann.says(word).await,
            None => b.ann.presses_stop().await,
        };
        hear_all(&a.ann, &["about long", "Stopped."]).await;
        a.ann.says("next").await.hears("about next").await;
        assert_eq!(world.probe.seen(), ["long", "next"]);
        let history = a.bot.handle().history(a.ann.chat()).await.unwrap();
        let history: Vec<_> = history.iter().map(|one| (&*one.text, one.is_stopped)).collect();
        assert_eq!(history[..3], [("long", false), ("about long", true), ("Stopped.", false)]);
        assert_eq!(history[3], ("next", false));
    }
}

#[tokio::test(start_paused = true)]
async fn ag5_a_stream_in_a_flow_is_stopped_and_the_word_does_not_answer_its_question() {
    let world = World::new();
    let (a, b) = (world.start(assistant).await, world.start(assistant).await);
    a.ann.says("start").await;
    world.probe.has_seen(1).await;
    b.ann.says("stop").await;
    hear_all(&a.ann, &["about long", "Stopped. Why?"]).await;
    a.ann.presses_stop().await;
    b.ann.says("it was wrong").await.hears("Because it was wrong.").await;
    assert_eq!(world.probe.seen(), ["long"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ag5_a_remote_bot_gathers_and_is_stopped_through_another_node() {
    let cluster = Cluster::start(Options::nodes(3)).await;
    let (people, probe) = (ScriptedProvider::new("x"), Probe::default());
    let mut replicas = Vec::new();
    for node in &cluster.nodes[..2] {
        let secret = Secret::new(&cluster.secret).unwrap();
        let group = RemoteGroup::connect([node.cluster.to_string()], secret).await.unwrap();
        let store = GroupStore::new(group.as_group(), Prefix::new("shop").unwrap());
        let provider = people.replica();
        let bot = assistant(Bot::builder(), probe.clone())
            .provider(provider.clone())
            .coordination(Coordination::new(store.coordinator(CoordinatorOptions::default())))
            .store(store);
        let bot = bot.build().await.unwrap();
        bot.start().await.unwrap();
        replicas.push((bot, provider.user("ann")));
    }
    let (a, b) = (&replicas[0].1, &replicas[1].1);
    a.says("long").await;
    probe.has_seen(1).await;
    b.says("1").await;
    a.says("2").await;
    b.says("stop").await;
    hear_all(a, &["about long", "Stopped.", "Stopped."]).await;
    assert_eq!(probe.seen(), ["long"]);
}

#[tokio::test(start_paused = true)]
async fn ag6_a_stop_applies_to_the_waiting_messages_before_it_but_not_to_later_ones() {
    let world = World::new();
    let a = world.start(assistant).await;
    world.probe.hold(true);
    a.ann.says("tool").await;
    world.probe.has_seen(1).await;
    say_all(&a.ann, &["1", "stop", "stop it now"]).await;
    a.ann.presses_stop().await.presses_stop().await.says("2").await;
    world.probe.hold(false);
    hear_all(&a.ann, &["Refunded.", "Stopped.", "Stopped.", "Stopped.", "about 2"]).await;
    assert_eq!(world.probe.seen(), ["called", "2"]);
    let history = a.bot.handle().history(a.ann.chat()).await.unwrap();
    assert!(history.iter().any(|one| one.text == "1"));
}

#[tokio::test(start_paused = true)]
async fn ag6_a_stop_with_nothing_running_affects_no_later_answer() {
    let world = World::new();
    let a = world.start(assistant).await;
    a.ann.presses_stop().await.says("stop").await.says("1").await.hears("about 1").await;
    pass(SECOND).await;
    assert_eq!((world.probe.seen(), a.ann.heard().len()), (vec!["1".to_owned()], 1));
    assert_eq!(a.bot.handle().history(a.ann.chat()).await.unwrap().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn ag6_a_stop_during_the_quiet_period_stops_only_the_batch_before_it() {
    let world = World::new();
    let a = world.start(assistant).await;
    say_all(&a.ann, &["1", "2", "stop", "3"]).await;
    hear_all(&a.ann, &["Stopped.", "about 3"]).await;
    assert_eq!(world.probe.seen(), ["3"]);
}

#[tokio::test(start_paused = true)]
async fn ag6_neither_a_post_nor_another_participant_stops_an_answer() {
    let world = World::new();
    let a = world.start(assistant).await;
    let [bob, eve] = ["bob", "eve"].map(|name| a.provider.participant("group", name));
    bob.says("long").await;
    world.probe.has_seen(1).await;
    eve.says("stop").await.presses_stop().await;
    a.bot.handle().post(bob.chat(), "stop").await.unwrap();
    pass(5 * SECOND).await;
    assert!(bob.heard().is_empty());
    bob.presses_stop().await;
    hear_all(&bob, &["about long", "Stopped.", "stop"]).await;
}

#[tokio::test(start_paused = true)]
async fn ag7_a_stop_survives_a_failover_and_the_model_is_not_called_again() {
    let world = World::new();
    let (a, b) = (world.start(assistant).await, world.start(assistant).await);
    a.ann.says("long").await;
    world.probe.has_seen(1).await;
    a.coordinator.crash();
    b.ann.says("stop").await.says("next").await;
    hear_all(&b.ann, &["Stopped.", "about next"]).await;
    assert_eq!(world.probe.seen(), ["long", "next"]);
}

#[tokio::test(start_paused = true)]
async fn ag8_a_stop_does_not_interrupt_a_recorded_call() {
    let world = World::new();
    let a = world.start(assistant).await;
    world.probe.hold(true);
    a.ann.says("tool").await;
    world.probe.has_seen(1).await;
    a.ann.presses_stop().await;
    pass(5 * SECOND).await;
    assert!(a.ann.heard().is_empty());
    world.probe.hold(false);
    hear_all(&a.ann, &["Refunded.", "Stopped."]).await;
    assert_eq!(world.probe.seen(), ["called"]);
}
