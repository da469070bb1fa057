//! Commands that put a chat into the states that the console has to explain.

use std::convert::Infallible;
use std::time::{Duration, SystemTime};

use botmesh::bot::{BotBuilder, Convo, Ctx, Flow, FlowId, Next, Result, RetryAfter};
use botmesh::steps;

const DAY: Duration = Duration::from_secs(86_400);

steps! { enum At { Seat } }

const BOOKING: FlowId<()> = FlowId::new("booking");

async fn booking(_: At, c: &mut Convo<()>) -> Result<Next<At>> {
    c.once("reserve", async |_| Ok::<_, Infallible>("private result".to_owned())).await?;
    c.remind("departure", SystemTime::now() + DAY, "private reminder").await?;
    c.ask("private question").timeout(DAY).await?;
    c.end()
}

/// Fails with an error that quotes the message, and is not retried for a long time.
async fn lookup(ctx: &mut Ctx) -> Result {
    let why = format!("the CRM has no entry for {:?}", ctx.text());
    Err(RetryAfter::new(Duration::from_secs(600)).because(why).into())
}

/// Uses up all attempts at once.
async fn divide(ctx: &mut Ctx) -> Result {
    panic!("division by zero in {}", ctx.text())
}

async fn charge(ctx: &mut Ctx) -> Result {
    let call = ctx.once("charge-card", async |_| std::future::pending::<Result<()>>().await);
    call.await
}

pub(crate) fn flows(bot: BotBuilder) -> BotBuilder {
    bot.flow(Flow::new(BOOKING, booking).persistent())
        .command("book", async |ctx| Ok(ctx.enter(BOOKING, ()).await?))
        .command("lookup", lookup)
        .command("divide", divide)
        .command("charge", charge)
}
