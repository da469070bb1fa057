//! A conversation does not wait for the answer to a question that the platform has rejected.

use botmesh::bot::{
    BotBuilder, Convo, ConvoError, Durability, Event, Events, Flow, FlowId, Idle, Next, Result,
    Route, RuntimeError,
};
use botmesh::provider::{DeliveryFailure, SendError, SentId};
use botmesh::steps;

use super::support::{Bots, next_event, stored};

steps! { enum At { Name, City } }
const STORED: FlowId<()> = FlowId::new("stored");
const MEMORY: FlowId<()> = FlowId::new("memory");
const STUBBORN: FlowId<()> = FlowId::new("stubborn");

async fn city(c: &mut Convo<()>) -> Result {
    match c.ask("City?").await {
        Err(ConvoError::Send(_)) => c.say("No city.").await?,
        city => c.say(format!("In {}.", city?)).await?,
    }
    Ok(())
}

async fn in_steps(at: At, c: &mut Convo<()>) -> Result<Next<At>> {
    match at {
        At::Name => {
            c.idle(std::time::Duration::from_secs(1), Idle::say("Still there?"));
            c.ask("Name?").await?;
        }
        At::City => city(c).await?,
    }
    c.next()
}

async fn in_memory(c: &mut Convo<()>) -> Result {
    c.ask("Name?").await?;
    city(c).await
}

async fn stubborn(c: &mut Convo<()>) -> Result {
    while c.ask("Name?").await.is_err() {}
    Ok(())
}

/// Adds flows that return the error of "Name?" and handle the error of "City?".
pub(super) fn flows(bot: BotBuilder) -> BotBuilder {
    bot.failure_message("Sorry.")
        .flow(Flow::new(STORED, in_steps).persistent())
        .flow(Flow::from_fn(MEMORY, in_memory))
        .flow(Flow::from_fn(STUBBORN, stubborn))
        .on("stored", async |ctx| Ok(ctx.enter(STORED, ()).await?))
        .on("memory", async |ctx| Ok(ctx.enter(MEMORY, ()).await?))
        .on("stubborn", async |ctx| Ok(ctx.enter(STUBBORN, ()).await?))
        .on(Route::Any, async |ctx| Ok(ctx.reply(format!("echo: {}", ctx.text())).await?))
}

pub(super) async fn question_ended(events: &mut Events) {
    next_event(events, |event| match event {
        Event::Error { error, .. } => {
            matches!(**error, RuntimeError::QuestionUndelivered { .. }).then_some(())
        }
        _ => None,
    })
    .await;
}

fn refused() -> SendError {
    SendError::Refused { why: "invalid buttons".to_owned() }
}

#[tokio::test]
async fn w11_a_question_that_is_rejected_at_the_send_returns_an_error_to_its_step() {
    for (flow, durability) in
        [("stored", Durability::On), ("memory", Durability::On), ("stored", Durability::Off)]
    {
        let mut bots = Bots::new();
        let a = bots.start_with(flows, |coordination| coordination.durability(durability)).await;
        let (ann, mut events) = (a.provider.user("ann"), a.bot.events());
        a.provider.fail_next([refused()]);
        ann.says(flow).await.hears("Sorry.").await;
        question_ended(&mut events).await;
        ann.says("Ann").await.hears("echo: Ann").await;
        assert_eq!(stored(&a.bot, ann.chat()).await, None);

        ann.says(flow).await.hears("Name?").await;
        a.provider.fail_next([refused()]);
        ann.says("Ann").await.hears("No city.").await;
    }
}

#[tokio::test]
async fn w11_a_step_that_keeps_asking_is_ended() {
    let mut bots = Bots::new();
    let a = bots.start(flows).await;
    a.provider.fail_next((0..4).map(|_| refused()));
    a.provider.user("ann").says("stubborn").await.hears("Sorry.").await;
    assert_eq!(a.bot.handle().undelivered().await.unwrap().len(), 4);
}

#[tokio::test]
async fn w11_a_failed_idle_message_is_not_mistaken_for_the_question_on_any_replica() {
    let mut bots = Bots::new();
    let a = bots.start(flows).await;
    let (ann, bob) = (a.provider.user("ann"), a.provider.user("bob"));
    for user in [&ann, &bob] {
        user.says("stored").await.hears("Name?").await;
    }
    bots.pass(std::time::Duration::from_secs(2)).await;
    let b = bots.start(flows).await;
    for (user, failed) in [(&ann, 1), (&bob, 0)] {
        user.hears("Still there?").await;
        let sent = SentId(user.heard()[failed].id.clone());
        let failure = DeliveryFailure::new(user.chat().clone(), sent, refused());
        b.bot.link().report_failure(failure).await.unwrap();
    }
    ann.says("Ann").await.hears("City?").await;
    bob.hears("Sorry.").await;
}
