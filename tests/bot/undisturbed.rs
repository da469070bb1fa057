//! A conversation that waits in memory is disturbed by nobody: not by other chats, however many, and not by
//! what the bot says of its own accord, whoever says it.

use std::sync::Arc;

use botmesh::bot::{
    Bot, BotBuilder, Convo, Coordination, Durability, Flow, FlowId, Flows, Handover, Next, Result,
    Route,
};
use botmesh::group::Limits;
use botmesh::steps;
use botmesh::testing::{MemoryHub, ScriptedProvider, ScriptedUser};

use super::support::Bots;

const TALK: FlowId<()> = FlowId::new("talk");
const KEPT: FlowId<()> = FlowId::new("kept");
const SHARED: FlowId<()> = FlowId::new("shared");

steps! { enum At { Both } }

/// Two questions in a row: at the second, only memory knows the answer to the first.
async fn both(c: &mut Convo<()>) -> Result {
    let first = c.ask("first?").await?;
    let second = c.ask("second?").await?;
    Ok(c.say(format!("{first}+{second}")).await?)
}

async fn step(_: At, c: &mut Convo<()>) -> Result<Next<At>> {
    both(c).await?;
    c.end()
}

/// One of one piece, one that is stored, and one that is forwarded where the bot does so.
const KINDS: [&str; 3] = ["talk", "kept", "shared"];

fn flows(bot: BotBuilder) -> BotBuilder {
    bot.conversation(TALK, both)
        .flow(Flow::new(KEPT, step).persistent())
        .flow(Flow::new(SHARED, step))
        .on("talk", async |ctx| Ok(ctx.enter(TALK, ()).await?))
        .on("kept", async |ctx| Ok(ctx.enter(KEPT, ()).await?))
        .on("shared", async |ctx| Ok(ctx.enter(SHARED, ()).await?))
        .on(Route::Any, async |ctx| Ok(ctx.reply(format!("echo: {}", ctx.text())).await?))
}

fn set(flows: Flows, durability: Durability) -> impl Fn(Coordination) -> Coordination {
    move |coordination| {
        let handover = Handover { flows, ..Handover::default() };
        coordination.handover(handover).durability(durability)
    }
}

async fn at_the_second_question(provider: &ScriptedProvider) -> Vec<ScriptedUser> {
    let users: Vec<ScriptedUser> = KINDS.iter().map(|kind| provider.user(kind)).collect();
    for (user, kind) in users.iter().zip(KINDS) {
        user.says(kind).await.hears("first?").await;
        user.says("1").await.hears("second?").await;
    }
    users
}

async fn go_on(users: &[ScriptedUser]) {
    for user in users {
        user.says("2").await.hears("1+2").await;
    }
}

#[tokio::test]
async fn q4_a_conversation_outlives_any_number_of_other_chats() {
    const OTHERS: u32 = 40;
    for flows_are in [Flows::Keep, Flows::Forward] {
        for durability in [Durability::On, Durability::Off] {
            let mut bots = Bots::new();
            let limits = Limits { idle_keys_max: OTHERS / 4, ..Limits::default() };
            bots.hub = MemoryHub::with(limits, Arc::new(bots.clock.clone()));
            let a = bots.start_with(flows, set(flows_are, durability)).await;
            let users = at_the_second_question(&a.provider).await;
            for n in 0..OTHERS {
                a.provider.user(&format!("other{n}")).says("hi").await.hears("echo: hi").await;
            }
            go_on(&users).await;
        }
    }
}

/// As many as one process remembers the holders of, and more.
#[tokio::test]
async fn q4_nor_does_a_bot_of_one_process_forget_who_is_asked() {
    let provider = ScriptedProvider::new("x");
    let bot = flows(Bot::builder()).provider(provider.clone()).build().await.unwrap();
    bot.start().await.unwrap();
    let users = at_the_second_question(&provider).await;
    for n in 0..=Limits::default().idle_keys_max {
        provider.user(&format!("other{n}")).says("hi").await;
    }
    go_on(&users).await;
}

#[tokio::test]
async fn q5_a_post_disturbs_no_conversation_whoever_says_it() {
    for exclusive in [false, true] {
        for flows_are in [Flows::Keep, Flows::Forward] {
            let mut bots = if exclusive { Bots::exclusive() } else { Bots::new() };
            let set = set(flows_are, Durability::On);
            let a = bots.start_with(flows, &set).await;
            a.bot.ready().await;
            let others = [bots.start_with(flows, &set).await, bots.start_with(flows, &set).await];
            let users = at_the_second_question(&a.provider).await;
            for (user, kind) in users.iter().zip(KINDS) {
                // Its turn is taken by any of them.
                for n in 0..6 {
                    let by = [&a, &others[0], &others[1]][n % 3];
                    let news = format!("news {n} for {kind}");
                    by.bot.handle().post(user.chat(), news.as_str()).await.unwrap();
                    user.hears(&news).await;
                }
            }
            go_on(&users).await;
        }
    }
}
