//! What a replica keeps in memory of chats that are silent.

use std::time::Duration;

use botmesh::bot::{
    Bot, BotBuilder, Convo, Coordination, Durability, Flow, FlowId, Flows, Handover, Next, Result,
    Route,
};
use botmesh::clock::BootInstant;
use botmesh::coordinator::Coordinator;
use botmesh::steps;
use botmesh::testing::ScriptedProvider;

use super::support::{Bots, Replica, until};

const MINUTE: Duration = Duration::from_secs(60);
/// For the tasks to act on a time that has come.
const MOMENT: Duration = Duration::from_secs(3);

const TALK: FlowId<()> = FlowId::new("talk");
const KEPT: FlowId<()> = FlowId::new("kept");
const SHARED: FlowId<()> = FlowId::new("shared");
const HASTY: FlowId<()> = FlowId::new("hasty");
const TWO: FlowId<()> = FlowId::new("two");

/// One of one piece, one that is stored, and one that is forwarded where the bot does so.
const KINDS: [&str; 3] = ["talk", "kept", "shared"];

steps! { enum At { Name } }

async fn greet(c: &mut Convo<()>) -> Result {
    let name = c.ask("name?").await?;
    Ok(c.say(format!("hello {name}")).await?)
}

async fn step(_: At, c: &mut Convo<()>) -> Result<Next<At>> {
    greet(c).await?;
    c.end()
}

async fn two_questions(_: At, c: &mut Convo<()>) -> Result<Next<At>> {
    let title = c.ask("title?").await?;
    let name = c.ask("name?").await?;
    c.say(format!("hello {title} {name}")).await?;
    c.end()
}

fn flows(bot: BotBuilder) -> BotBuilder {
    let hasty =
        Flow::new(HASTY, step).persistent().timeout(10 * MINUTE).timeout_message("too late");
    bot.conversation(TALK, greet)
        .flow(Flow::new(KEPT, step).persistent())
        .flow(Flow::new(SHARED, step))
        .flow(Flow::new(TWO, two_questions).persistent())
        .flow(hasty)
        .on("talk", async |ctx| Ok(ctx.enter(TALK, ()).await?))
        .on("kept", async |ctx| Ok(ctx.enter(KEPT, ()).await?))
        .on("shared", async |ctx| Ok(ctx.enter(SHARED, ()).await?))
        .on("hasty", async |ctx| Ok(ctx.enter(HASTY, ()).await?))
        .on("two", async |ctx| Ok(ctx.enter(TWO, ()).await?))
        .on(Route::Any, async |ctx| Ok(ctx.reply("hello stranger").await?))
}

/// Two replicas for each way to hand conversations over, with durability and without.
async fn pairs() -> Vec<(Bots, Replica, Replica)> {
    let mut pairs = Vec::new();
    for how in [Flows::Keep, Flows::Forward] {
        for durability in [Durability::On, Durability::Off] {
            let set = |coordination: Coordination| {
                let handover = Handover { flows: how, ..Handover::default() };
                coordination.handover(handover).durability(durability)
            };
            let mut bots = Bots::new();
            let (a, b) = (bots.start_with(flows, set).await, bots.start_with(flows, set).await);
            pairs.push((bots, a, b));
        }
    }
    pairs
}

async fn keeps(replica: &Replica, chats: usize) {
    until(&format!("{chats} chats are in memory"), || replica.bot.chats_in_memory() == chats).await;
}

#[tokio::test]
async fn r5_the_copy_of_a_conversation_that_ended_elsewhere_is_freed() {
    for (bots, a, b) in pairs().await {
        for kind in KINDS {
            a.provider.user(kind).says(kind).await.hears("name?").await;
            let user = b.provider.user(kind);
            assert!(user.says("Ann").await.hears_any().await.text.starts_with("hello"));
        }
        keeps(&b, 0).await;
        keeps(&a, KINDS.len()).await;
        bots.pass(MINUTE + MOMENT).await;
        keeps(&a, 0).await;
    }
}

/// The forwarded one outlives its checkpoint, too.
#[tokio::test]
async fn q4_a_conversation_outlives_any_silence() {
    for (bots, a, _b) in pairs().await {
        for kind in KINDS {
            a.provider.user(kind).says(kind).await.hears("name?").await;
        }
        bots.pass(20 * MINUTE).await;
        assert_eq!(a.bot.chats_in_memory(), KINDS.len());
        for kind in KINDS {
            a.provider.user(kind).says("Ann").await.hears("hello Ann").await;
        }
    }
}

#[tokio::test]
async fn q5_a_conversation_is_not_taken_for_outdated_after_a_turn_that_wrote_nothing() {
    let mut bots = Bots::new();
    let (a, b) = (bots.start(flows).await, bots.start(flows).await);
    let user = a.provider.user("ann");
    user.says("talk").await.hears("name?").await;
    let mut ticket = b.coordinator.take_ticket(user.chat()).await.unwrap();
    let turn = b.coordinator.wait_turn(&mut ticket, BootInstant::never()).await.unwrap();
    turn.release().await.unwrap();
    assert_eq!(a.coordinator.was_last_holder(user.chat()), Some(false));
    bots.pass(3 * MINUTE).await;
    user.says("Ann").await.hears("hello Ann").await;
}

#[tokio::test]
async fn r5_a_chat_that_speaks_after_a_long_silence_is_reviewed_soon_again() {
    let mut bots = Bots::before_upgrade();
    let (a, b) = (bots.start(flows).await, bots.start(flows).await);
    let user = a.provider.user("ann");
    user.says("two").await.hears("title?").await;
    bots.pass(17 * MINUTE).await;
    user.says("Dr").await.hears("name?").await;
    b.provider.user("ann").says("Ann").await.hears("title?").await;
    bots.pass(MINUTE + MOMENT).await;
    keeps(&a, 0).await;
    keeps(&b, 1).await;
}

#[tokio::test]
async fn r5_only_what_a_checkpoint_holds_whole_is_unloaded() {
    let mut bots = Bots::before_upgrade();
    let a = bots.start(|bot| flows(bot).unload_after(3 * MINUTE)).await;
    let users =
        ["talk", "kept", "shared", "hasty", "two"].map(|kind| (a.provider.user(kind), kind));
    for (user, kind) in &users {
        user.says(kind).await.hears_any().await;
    }
    let [talk, kept, shared, hasty, two] = users.map(|(user, _)| user);
    two.says("Dr").await.hears("name?").await;

    bots.pass(3 * MINUTE - MOMENT).await;
    assert_eq!(a.bot.chats_in_memory(), 5);
    bots.pass(2 * MOMENT).await;
    keeps(&a, 4).await;
    bots.pass(7 * MINUTE).await;
    hasty.hears("too late").await;
    two.says("Ann").await.hears("hello Dr Ann").await;
    for user in [talk, kept, shared] {
        user.says("Ann").await.hears("hello Ann").await;
        assert_eq!(user.heard_texts(), ["name?", "hello Ann"]);
    }
}

#[tokio::test]
async fn r5_a_bot_of_one_process_unloads_too_and_a_time_of_zero_is_taken() {
    let provider = ScriptedProvider::new("x");
    let bot = flows(Bot::builder()).unload_after(Duration::ZERO).provider(provider.clone());
    let bot = bot.build().await.unwrap();
    bot.start().await.unwrap();
    for kind in KINDS {
        provider.user(kind).says(kind).await.hears("name?").await;
    }
    until("the stored one is unloaded", || bot.chats_in_memory() == 2).await;
    for kind in KINDS {
        provider.user(kind).says("Ann").await.hears("hello Ann").await;
    }
}

#[tokio::test]
async fn r5_a_panic_in_dropping_one_conversation_keeps_no_other_in_memory() {
    struct Panics;
    impl Drop for Panics {
        fn drop(&mut self) {
            panic!("of the author's");
        }
    }
    async fn panics(at: At, c: &mut Convo<()>) -> Result<Next<At>> {
        let _kept = Panics;
        step(at, c).await
    }
    const PANICS: FlowId<()> = FlowId::new("panics");
    let make = |bot: BotBuilder| {
        let bot = bot.flow(Flow::new(PANICS, panics).persistent()).unload_after(MINUTE);
        flows(bot.on("panics", async |ctx| Ok(ctx.enter(PANICS, ()).await?)))
    };
    let mut bots = Bots::new();
    let a = bots.start(make).await;
    for kind in ["panics", "kept"] {
        a.provider.user(kind).says(kind).await.hears("name?").await;
        bots.pass(MINUTE + MOMENT).await;
        keeps(&a, 0).await;
    }
}
