//! A bot that is upgraded replica by replica: what only the newer version knows is left to it.

use std::time::Duration;

use botmesh::bot::{
    BotBuilder, Convo, Flow, FlowId, HandoverOutcome, Interruption, Next, Result, Route,
};
use botmesh::steps;
use serde::{Deserialize, Serialize};

use super::support::{Bots, Replica, next_outcome};

#[derive(Default, Serialize, Deserialize)]
struct Order {
    item: String,
    #[serde(default)]
    size: String,
}

const ORDER: FlowId<Order> = FlowId::new("order");
const SURVEY: FlowId<()> = FlowId::new("survey");

steps! { enum Old { Item, Count } }

fn old(bot: BotBuilder) -> BotBuilder {
    let order = async |at: Old, c: &mut Convo<Order>| match at {
        Old::Item => {
            c.state.item = c.ask("What?").await?;
            c.next()
        }
        Old::Count => last(c).await,
    };
    routes(bot.flow(Flow::new(ORDER, order).persistent()))
}

steps! { enum New { Item, Size, Count } }
steps! { enum Only { Question } }

/// One question more, and a flow more.
fn new(bot: BotBuilder) -> BotBuilder {
    let order = async |at: New, c: &mut Convo<Order>| match at {
        New::Item => {
            c.state.item = c.ask("What?").await?;
            c.next()
        }
        New::Size => {
            c.state.size = c.ask("Which size?").await?;
            c.next()
        }
        New::Count => last(c).await,
    };
    let survey = async |_: Only, c: &mut Convo<()>| {
        c.ask("How was it?").await?;
        c.end()
    };
    let bot = bot.flow(Flow::new(SURVEY, survey).persistent());
    routes(bot.flow(Flow::new(ORDER, order).persistent()))
}

async fn last<K: botmesh::bot::Steps>(c: &mut Convo<Order>) -> Result<Next<K>> {
    let count = c.ask("How many?").await?;
    c.say(format!("{count} × {} {}", c.state.size, c.state.item)).await?;
    c.end()
}

fn routes(bot: BotBuilder) -> BotBuilder {
    bot.on("order", async |ctx| Ok(ctx.enter(ORDER, Order::default()).await?))
        .on(Route::Any, async |ctx| Ok(ctx.reply(format!("echo: {}", ctx.text())).await?))
}

/// Two replicas of the old version, and one of the new, at which somebody is at the new question.
async fn at_the_new_question(bots: &mut Bots) -> ([Replica; 2], Replica) {
    let older = [bots.start(old).await, bots.start(old).await];
    let newer = bots.start(new).await;
    let ann = newer.provider.user("ann");
    ann.says("order").await.hears("What?").await;
    ann.says("tea").await.hears("Which size?").await;
    (older, newer)
}

#[tokio::test]
async fn report_u2_an_answer_goes_to_a_replica_that_knows_its_question() {
    let mut bots = Bots::new();
    let (older, _newer) = at_the_new_question(&mut bots).await;
    older[0].provider.user("ann").says("big").await.hears("How many?").await;
    // What both know, both go on with.
    let ann = older[1].provider.user("ann");
    ann.says("3").await.hears("3 × big tea").await;
    assert_eq!(ann.heard_texts(), ["What?", "Which size?", "How many?", "3 × big tea"]);
}

#[tokio::test]
async fn report_u2_an_answer_waits_for_the_only_replica_that_knows_its_question() {
    let mut bots = Bots::new();
    let (older, newer) = at_the_new_question(&mut bots).await;
    bots.kill(newer).await;
    let ann = older[0].provider.user("ann");
    ann.says("big").await;
    ann.says("3").await;
    bots.pass(Duration::from_secs(5)).await;
    assert_eq!(ann.heard_texts().len(), 2, "nobody decides about it");
    // Its machine is back.
    let _newer = bots.start(new).await;
    bots.pass(Duration::from_secs(1)).await;
    ann.hears("How many?").await.hears("3 × big tea").await;
}

#[tokio::test]
async fn report_u2_who_waited_in_vain_is_told() {
    let mut bots = Bots::new();
    let (older, newer) = at_the_new_question(&mut bots).await;
    bots.kill(newer).await;
    let mut events = [older[0].bot.events(), older[1].bot.events()];
    let ann = older[0].provider.user("ann");
    ann.says("big").await;
    bots.pass(Duration::from_secs(40)).await;
    ann.hears("Our conversation was interrupted. Please start again.").await;
    let [first, second] = &mut events;
    let outcome = tokio::select! {
        outcome = next_outcome(first) => outcome,
        outcome = next_outcome(second) => outcome,
    };
    assert_eq!(outcome, HandoverOutcome::Notified(Interruption::Changed));
    ann.says("hi").await.hears("echo: hi").await;
}

#[tokio::test]
async fn report_u2_a_flow_is_begun_by_a_replica_that_has_it() {
    let mut bots = Bots::new();
    let older = bots.start(old).await;
    let newer = bots.start(new).await;
    for n in 0..8 {
        let ann = older.provider.user(&format!("ann{n}"));
        newer.bot.handle().enter(ann.chat(), SURVEY, ()).await.unwrap();
        ann.hears("How was it?").await;
    }
}
